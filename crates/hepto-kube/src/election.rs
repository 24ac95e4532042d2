//! Elects the master that runs the cluster-wide controllers.
//!
//! A master is a candidate only while it reaches no serving master that precedes it in the config,
//! and a candidate leads only while it holds the Lease. The Lease settles the case in which masters
//! see the mesh differently.
//!
//! The first rule makes the election safe beside masters of earlier releases, which ignore the
//! Lease. Such a master assigns zones only if it is ready and reaches no preceding master, so the
//! following masters defer to it, and it defers to the preceding ones. Its other cluster-wide jobs
//! run regardless, but compute the same result from the same objects.
//!
//! A preceding master may announce that it serves and still not campaign: its `/readyz` fails, its
//! config differs, or it ignores the Lease. So the other healthy masters are standbys. One takes a
//! Lease that stays vacant, and runs all controllers except the one that assigns zones. A candidate
//! takes the Lease from it at once. Until the standby's next renewal both lead, which is safe
//! because those controllers compute the same result on every master.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::backoff::Failures;
use crate::context::Context;
use crate::lease::{Holder, Lease};
use crate::state::State;
use crate::{K3sState, Master, Role};

const LEASE_NAME: &str = "hepto-controllers";
/// A successor must take over before Kubernetes evicts the pods of unreachable nodes, which takes
/// at least 150 s (see `controllers/homes/outage.rs`).
const LEASE_DURATION: Duration = Duration::from_secs(90);
/// Each renewal is a write to every master's disk (decision 025).
const RENEW_INTERVAL: Duration = Duration::from_secs(30);
/// The leader steps down this long after its last renewal. The rest of the lease duration is for
/// requests that are still in flight.
const RENEW_DEADLINE: Duration = Duration::from_secs(70);
/// Interval at which a candidate reads the Lease.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which a standby reads the Lease, from its own API server.
const STANDBY_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Candidacy {
    Ineligible,
    /// Defers to an earlier master.
    Standby,
    Candidate,
    /// The only master needs no Lease.
    Unopposed,
}

/// Keeps [`State::is_leader`] current.
pub async fn run(context: &Context) {
    let state = &context.state;
    let mut lease = Lease::new(LEASE_NAME, LEASE_DURATION, &context.target.node);
    let mut standby = Lease::standby(LEASE_NAME, LEASE_DURATION, &context.target.node);
    loop {
        let current = state.read(candidacy);
        let is_unchanged = |state: &State| candidacy(state) == current;
        state.set(|state| &mut state.is_standby, current == Candidacy::Standby);
        match current {
            Candidacy::Candidate => {
                let campaign = Box::pin(campaign(context, &mut lease));
                state.run_while(is_unchanged, campaign).await;
                set_leader(context, false);
                Box::pin(lease.release(&context.client)).await;
            }
            Candidacy::Standby => {
                let stand_by = Box::pin(stand_by(context, &mut standby));
                state.run_while(is_unchanged, stand_by).await;
                if state.read(|state| state.is_leader) {
                    set_leader(context, false);
                    Box::pin(standby.release(&context.client)).await;
                }
            }
            Candidacy::Ineligible | Candidacy::Unopposed => {
                set_leader(context, current == Candidacy::Unopposed);
                state.wait(|state| !is_unchanged(state)).await;
                set_leader(context, false);
            }
        }
    }
}

fn candidacy(state: &State) -> Candidacy {
    match (state.target.role, state.k3s) {
        (Role::Master, K3sState::Healthy) => rank(&state.target.node, &state.view.masters),
        _ => Candidacy::Ineligible,
    }
}

/// A master that is leaving is not in `masters`, and so comes last.
fn rank(own: &str, masters: &[Master]) -> Candidacy {
    let mut earlier = masters
        .iter()
        .take_while(|master| master.name.as_str() != own);
    match masters {
        [] => Candidacy::Ineligible,
        [only] if only.name.as_str() == own => Candidacy::Unopposed,
        _ if earlier.any(|master| master.is_live && master.is_serving) => Candidacy::Standby,
        _ => Candidacy::Candidate,
    }
}

async fn campaign(context: &Context, lease: &mut Lease) {
    loop {
        if let Some(acquired) = acquire(context, lease).await {
            lead(context, lease, acquired).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn stand_by(context: &Context, lease: &mut Lease) {
    let local = context.client_for([context.target.local_api]);
    loop {
        sleep(STANDBY_INTERVAL).await;
        let start = Instant::now();
        match lease.acquire(&local).await {
            Ok(Holder::ThisNode) => lead(context, lease, start).await,
            Ok(Holder::Other(_)) => {}
            Err(error) => tracing::debug!(%error, "cannot check the controllers' Lease"),
        }
    }
}

/// Leads until the Lease is lost, or is not renewed in time.
async fn lead(context: &Context, lease: &mut Lease, mut renewed: Instant) {
    set_leader(context, true);
    loop {
        let renewal = async {
            sleep(RENEW_INTERVAL).await;
            acquire(context, lease).await
        };
        match timeout_at(renewed + RENEW_DEADLINE, renewal).await {
            Ok(Some(at)) => renewed = at,
            Ok(None) | Err(_) => break,
        }
    }
    set_leader(context, false);
}

/// Retries until an API server responds. Returns the start of the successful attempt, or `None` if
/// another master holds the Lease.
async fn acquire(context: &Context, lease: &mut Lease) -> Option<Instant> {
    let mut backoff = Failures::default();
    loop {
        let start = Instant::now();
        match lease.acquire(&context.client).await {
            Ok(holder) => return (holder == Holder::ThisNode).then_some(start),
            Err(error) => tracing::debug!(%error, "cannot acquire the controllers' Lease"),
        }
        sleep(backoff.fail()).await;
    }
}

fn set_leader(context: &Context, is_leader: bool) {
    if context.state.read(|state| state.is_leader) != is_leader {
        tracing::debug!(is_leader, "the leadership of the controllers has changed");
        context.state.update(|state| state.is_leader = is_leader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Masters are separated by spaces. The prefix `-` means offline, `?` live but not serving.
    fn rank_of(own: &str, masters: &str) -> Candidacy {
        let master = |text: &str| Master {
            name: text.trim_start_matches(['-', '?']).parse().unwrap(),
            api: None,
            is_live: !text.starts_with('-'),
            is_serving: !text.starts_with('?'),
        };
        let masters: Vec<Master> = masters.split_whitespace().map(master).collect();
        rank(own, &masters)
    }

    #[test]
    fn first_serving_master_is_the_candidate() {
        assert_eq!(rank_of("mars", "mars"), Candidacy::Unopposed);
        assert_eq!(rank_of("mars", "mars venus ceres"), Candidacy::Candidate);
        assert_eq!(rank_of("venus", "mars venus ceres"), Candidacy::Standby);
        assert_eq!(rank_of("venus", "-mars venus ceres"), Candidacy::Candidate);
        assert_eq!(rank_of("ceres", "-mars ?venus ceres"), Candidacy::Candidate);
    }

    #[test]
    fn unlisted_master_comes_last() {
        assert_eq!(rank_of("pluto", "mars"), Candidacy::Standby);
        assert_eq!(rank_of("pluto", "?mars"), Candidacy::Candidate);
        assert_eq!(rank_of("pluto", ""), Candidacy::Ineligible);
    }
}
