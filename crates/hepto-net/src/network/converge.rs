//! Brings the network to its desired state, and schedules a retry if it does not get there.

use hepto_diagnostic::{diagnostic, log};
use tokio::time::Instant;

use super::{Converged, Network, first_error};
use crate::error::Error;
use crate::plan::{Action, Step, plan, validate_parent};
use crate::stable_address;
use crate::state::{Desired, Observed};

/// One change can require another, as when removing an address also removes a route.
const MAX_PASSES: usize = 3;

/// The result of one convergence.
#[derive(Default)]
struct Attempt {
    applied: Vec<Step>,
    /// Still needed after the last pass, although no step has failed.
    pending: Vec<Step>,
    errors: Vec<Error>,
}

impl Network {
    /// Observes, plans and applies until the network is in the desired state. Idempotent.
    ///
    /// Independent parts are applied even if one fails: the overlay without the uplink, or one
    /// address family without the other. Returns the first error; [`Network::diagnostics`] has all
    /// of them. [`crate::Event::RetryDue`] follows an error, and also a convergence during which
    /// another program kept changing the network.
    pub async fn converge(&mut self) -> Result<Converged, Error> {
        // Its result would be outdated. It stays due.
        self.check = None;
        let attempt = self.run_passes().await.unwrap_or_else(|error| Attempt {
            errors: vec![error],
            ..Attempt::default()
        });
        self.diagnostics = attempt.errors.iter().map(Error::diagnostic).collect();
        let remaining = [&attempt.pending[..], &self.unapplied_steps].concat();
        let is_repeated = self.retry.set_remaining(remaining);
        let is_complete = attempt.errors.is_empty() && attempt.pending.is_empty();
        self.retry.record(is_complete, Instant::now());
        // A sysctl that cannot be set has its own warning.
        let is_drift = |step: &&Step| !matches!(step.action, Action::SetSysctl { .. });
        if let Some(step) = attempt.pending.iter().find(is_drift) {
            let drift = diagnostic!(W_NET_DRIFT::step_pending, count = MAX_PASSES);
            log!(WARN, drift, %step);
            if is_repeated {
                self.diagnostics.push(drift);
            }
        }
        first_error(attempt.errors)?;
        Ok(Converged {
            uplink: self.uplink,
            steps: attempt.applied,
        })
    }

    async fn run_passes(&mut self) -> Result<Attempt, Error> {
        let mut attempt = Attempt::default();
        let mut passes = 0;
        let observed = loop {
            self.ruleset = self.desired_ruleset().await?;
            let mut desired = self.desired();
            let observed = self.observe(&desired).await?;
            attempt.errors = self.drop_unsatisfiable(&mut desired, &observed).await?;
            let steps = plan(&desired, &observed);
            if steps.is_empty() || passes == MAX_PASSES {
                attempt.pending = steps;
                break observed;
            }
            self.retry_duplicates = false;
            let failed = self.apply(&steps).await;
            if !failed.is_empty() {
                attempt.errors.extend(failed);
                break self.observe_links().await?;
            }
            attempt.applied.extend(steps);
            passes += 1;
        };
        self.record_observation(&observed);
        self.unapplied_steps = self.drift(&observed);
        attempt.errors.extend(self.converge_nat(&observed).await);
        Ok(attempt)
    }

    /// Removes from `desired` what the host's current state does not allow, and returns the
    /// reasons.
    async fn drop_unsatisfiable(
        &self,
        desired: &mut Desired,
        observed: &Observed,
    ) -> Result<Vec<Error>, Error> {
        let host = stable_address::addresses_of(&self.host).await?;
        let mut errors = stable_address::host_conflicts(&self.settings.uplink.addresses, &host);
        let Some(uplink) = &mut desired.uplink else {
            return Ok(errors);
        };
        for error in &errors {
            if let Error::HostAddress { address, .. } = error {
                uplink.remove_address(*address);
            }
        }
        match validate_parent(uplink, observed) {
            Ok(()) => {}
            // An uplink with a smaller MTU is better than none.
            Err(error @ Error::MtuAboveParent { .. }) => errors.push(error),
            Err(error) => {
                desired.uplink = None;
                errors.push(error);
            }
        }
        Ok(errors)
    }
}
