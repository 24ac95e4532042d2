//! Keeps hepto-node's Gateway and its certificates in step with the HTTPRoutes.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Error;
use hepto_kube::feature::{Context, Outcome, Reconciler, Requeue, State};
use tokio::time::Instant;

use super::own_node::read_setup;
use super::state::StateExt;
use crate::cluster::gateway;
use crate::cluster::manifests::CLUSTER_ISSUER;

/// A new site waits up to two of these, besides the ACME server.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
/// Applies while the cache shows no change.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);

/// Runs on the leader while an ingress node is set up.
#[derive(Default)]
pub struct IngressGateway {
    /// The fingerprint from before the last reconciliation, if that has succeeded, and its time.
    reconciled: Option<(u64, Instant)>,
}

impl Reconciler for IngressGateway {
    const NAME: &'static str = "ingress-gateway";
    type Input = ();
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.is_leading() && state.is_ingress_set_up()
    }

    fn input(_: &State) {}

    async fn reconcile(&mut self, context: &Context, (): &()) -> Outcome {
        let client = &context.client;
        // The issuer exists once cert-manager accepts Certificates.
        if read_setup(client).await?.settings.gateway_api
            && CLUSTER_ISSUER.get(client).await?.is_some()
        {
            // Without the cache, every poll reconciles.
            let fingerprint = gateway::fingerprint(&context.cache).await.ok();
            let is_current = self.reconciled.is_some_and(|(previous, time)| {
                Some(previous) == fingerprint && time.elapsed() < RESYNC_INTERVAL
            });
            if !is_current {
                self.reconciled = None;
                gateway::reconcile(client).await?;
                self.reconciled = fingerprint.map(|fingerprint| (fingerprint, Instant::now()));
            }
        }
        Ok(Requeue::After(POLL_INTERVAL))
    }

    fn diagnostic(error: &Error) -> Option<Diagnostic> {
        Some(diagnostic!(W_INGRESS_SYNC::cluster, error))
    }
}
