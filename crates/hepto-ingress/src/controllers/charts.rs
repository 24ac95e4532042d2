//! Keeps a failed Helm upgrade from uninstalling a chart, and retries it.
//!
//! This also protects charts that an earlier release installed. It never changes a version.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_kube::Error;
use hepto_kube::feature::{Change, Context, SYSTEM_NAMESPACE};
use serde_json::Value;
use tokio::time::Instant;

use super::leader_job::LeaderJob;
use crate::cluster::failure_policy;
use crate::cluster::helm::FailedRelease;
use crate::model::chart::Chart;
use crate::model::setup::Settings;
use crate::rest;

/// How often the admission policy is repaired.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);
/// Applies while the configuration is unchanged. The cause may have been temporary.
const RETRY_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub struct IngressCharts {
    /// When the admission policy was last applied.
    applied: Option<Instant>,
    /// The specs of each chart at its last retry, and the time.
    retries: BTreeMap<Chart, (Vec<Value>, Instant)>,
}

impl LeaderJob for IngressCharts {
    const NAME: &'static str = "ingress-charts";
    /// Without the admission policy, a new HelmChartConfig is unprotected for this long.
    const INTERVAL: Duration = Duration::from_secs(5);

    async fn poll(&mut self, context: &Context, settings: &Settings) -> Result<(), Error> {
        let client = &context.client;
        for chart in Chart::managed(settings) {
            let specs = failure_policy::correct(client, chart).await?;
            let is_recent = |(retried, time): &(_, Instant)| {
                *retried == specs && time.elapsed() < RETRY_INTERVAL
            };
            if !self.retries.get(&chart).is_some_and(is_recent)
                && FailedRelease::may_exist(&context.cache).await
                && let Some(release) = FailedRelease::find(client, chart).await?
            {
                let object = rest::HELM_CHART.object(SYSTEM_NAMESPACE, chart.release());
                let object = object.reference(&object.require(client).await?);
                release.retry(client).await?;
                self.retries.insert(chart, (specs, Instant::now()));
                let note = format!("retrying a failed Helm release: {}", release.error());
                let change = Change::warning("HelmRetried", note);
                context.record(object, change).await;
            }
        }
        let is_stale = self
            .applied
            .is_none_or(|time| time.elapsed() >= RESYNC_INTERVAL);
        if is_stale && settings.manages_traefik() {
            failure_policy::apply_admission_policy(client).await?;
            self.applied = Some(Instant::now());
        }
        Ok(())
    }
}
