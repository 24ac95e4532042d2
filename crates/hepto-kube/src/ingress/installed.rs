//! The versions of Traefik and cert-manager that run in the cluster.
//!
//! They come from the pods, because an upgrade may have failed or its rollout may be stuck.

use hepto_diagnostic::{Diagnostic, diagnostic};
use kube::Client;
use serde_json::Value;

use crate::Error;
use crate::ingress_objects::chart::{Chart, is_older, precedence};
use crate::ingress_objects::names::NAMESPACE;
use crate::ingress_objects::setup::Settings;
use crate::rest::{self, is_terminating, label, text};

/// A chart, with the versions of its oldest running pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstalledChart {
    /// The chart.
    pub chart: Chart,
    /// The chart's version.
    pub version: String,
    /// The tag of the pod's image.
    pub image_tag: Option<String>,
}

impl InstalledChart {
    /// Returns a warning if the chart or its image is older than this release's default.
    pub fn diagnostic(&self) -> Option<Diagnostic> {
        let (chart, default) = (self.chart.name(), self.chart.default_version());
        if is_older(&self.version, default) {
            let version = &self.version;
            return Some(diagnostic!(
                W_INGRESS_OUTDATED::chart,
                chart,
                version,
                default
            ));
        }
        let (version, default) = self
            .image_tag
            .as_ref()
            .zip(self.chart.default_image_tag())?;
        is_older(version, default)
            .then(|| diagnostic!(W_INGRESS_OUTDATED::image, chart, version, default))
    }

    fn of(chart: Chart, pod: &Value) -> Option<InstalledChart> {
        let image = text(&pod["spec"]["containers"][0]["image"]);
        let name = image.split('@').next()?.rsplit('/').next()?;
        Some(InstalledChart {
            chart,
            version: chart_version(chart, pod)?.into(),
            image_tag: name.split_once(':').map(|(_, tag)| tag.into()),
        })
    }
}

/// Lists hepto-node's charts that have a running pod.
pub async fn list(client: &Client, settings: &Settings) -> Result<Vec<InstalledChart>, Error> {
    let pods = rest::POD.select(client, NAMESPACE, &[]).await?;
    let is_running = |pod: &&Value| pod["status"]["phase"] == "Running" && !is_terminating(pod);
    let oldest = |chart| {
        let running = pods.iter().filter(is_running);
        let versions = running.filter_map(|pod| InstalledChart::of(chart, pod));
        versions.min_by_key(|pod| {
            (
                precedence(&pod.version),
                pod.image_tag.as_deref().map(precedence),
            )
        })
    };
    Ok(Chart::managed(settings).filter_map(oldest).collect())
}

/// Returns the version of `chart` that has rendered the object.
pub fn chart_version(chart: Chart, object: &Value) -> Option<&str> {
    let version = label(object, "helm.sh/chart").strip_prefix(chart.name())?;
    version.strip_prefix('-')
}
