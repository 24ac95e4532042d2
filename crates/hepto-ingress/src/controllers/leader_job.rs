//! The reconcilers that poll the cluster on the leader, while an ingress node is set up.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Error;
use hepto_kube::feature::{Context, Outcome, Reconciler, Requeue, State};

use super::own_node::read_setup;
use super::state::StateExt;
use crate::model::setup::Settings;

/// A periodic job that depends on the cluster's ingress settings.
pub trait LeaderJob: Default {
    /// Identifies it in the log and in the state.
    const NAME: &'static str;
    /// The time from a successful poll to the next one.
    const INTERVAL: Duration;

    /// Makes the cluster match the settings. A failure appears in `status`, and is retried with backoff.
    async fn poll(&mut self, context: &Context, settings: &Settings) -> Result<(), Error>;
}

/// Runs a [`LeaderJob`].
#[derive(Default)]
pub struct OnLeader<J>(J);

impl<J: LeaderJob> Reconciler for OnLeader<J> {
    const NAME: &'static str = J::NAME;
    type Input = ();
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.is_leading() && state.is_ingress_set_up()
    }

    fn input(_: &State) {}

    async fn reconcile(&mut self, context: &Context, (): &()) -> Outcome {
        let settings = read_setup(&context.client).await?.settings;
        self.0.poll(context, &settings).await?;
        Ok(Requeue::After(J::INTERVAL))
    }

    fn diagnostic(error: &Error) -> Option<Diagnostic> {
        Some(diagnostic!(W_INGRESS_SYNC::cluster, error))
    }
}
