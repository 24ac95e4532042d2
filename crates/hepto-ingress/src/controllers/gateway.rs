//! Keeps hepto-node's Gateway and its certificates in step with the HTTPRoutes.

use std::time::Duration;

use hepto_kube::Error;
use hepto_kube::feature::Context;
use tokio::time::Instant;

use super::leader_job::LeaderJob;
use crate::cluster::gateway;
use crate::cluster::manifests::CLUSTER_ISSUER;
use crate::model::setup::Settings;

/// Applies while the cache shows no change.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct IngressGateway {
    /// The fingerprint from before the last reconciliation, if that has succeeded, and its time.
    reconciled: Option<(u64, Instant)>,
}

impl LeaderJob for IngressGateway {
    const NAME: &'static str = "ingress-gateway";
    /// A new site waits up to two of these, besides the ACME server.
    const INTERVAL: Duration = Duration::from_secs(15);

    async fn poll(&mut self, context: &Context, settings: &Settings) -> Result<(), Error> {
        let client = &context.client;
        // The issuer exists once cert-manager accepts Certificates.
        if settings.gateway_api && CLUSTER_ISSUER.get(client).await?.is_some() {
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
        Ok(())
    }
}
