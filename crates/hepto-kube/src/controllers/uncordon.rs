//! Removes the cordon from the last stop once k3s is healthy again. The owner's drain stays.

use hepto_diagnostic::Diagnostic;

use crate::context::Context;
use crate::drain::{self, Initiator, Uncordoned};
use crate::reconciler::{Outcome, Reconciler, Requeue};
use crate::state::State;

/// Undoes a drain that a stop initiated.
#[derive(Default)]
pub struct Uncordon;

impl Reconciler for Uncordon {
    const NAME: &'static str = "uncordon";
    /// Whether there is such a drain.
    type Input = bool;
    type Error = drain::Error;

    fn is_active(state: &State) -> bool {
        state.is_operational() && state.own_node().is_some()
    }

    fn input(state: &State) -> bool {
        drain::initiator(&state.target.directory) == Some(Initiator::Stop)
    }

    async fn reconcile(&mut self, context: &Context, is_drained: &bool) -> Outcome<drain::Error> {
        if *is_drained {
            let result = drain::uncordon(&context.client, &context.target).await?;
            if let Uncordoned::CordonedBy(client) = result {
                tracing::info!(
                    client,
                    "the node stays cordoned: another client cordoned it"
                );
            }
            // The report depends on the marker file, which is gone now.
            context.state.update(|_| {});
        }
        Ok(Requeue::Never)
    }

    fn diagnostic(error: &drain::Error) -> Option<Diagnostic> {
        Some(error.diagnostic())
    }
}
