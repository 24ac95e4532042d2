//! The result of a chart's Helm job, and its retry.
//!
//! A successful Job proves little: once an upgrade has failed, the restarted container finds an
//! unexpected revision and exits with 0 (`check_revision` in klipper-helm).

use std::io::{BufReader, Read};

use flate2::read::GzDecoder;
use hepto_kube::feature::SYSTEM_NAMESPACE;
use hepto_kube::field::is_terminating;
use hepto_kube::{Cache, Error};
use k8s_openapi::ByteString;
use kube::Client;
use serde::Deserialize;
use serde_json::Value;

use crate::model::chart::Chart;
use crate::model::object_names::NAMESPACE;
use crate::rest::{self, Object, label, one_line};

/// A release includes its chart and its manifests: a few megabytes.
const MAX_RELEASE_BYTES: u64 = 64 << 20;

/// A release whose latest revision has failed. The Helm job does not upgrade such a release.
pub struct FailedRelease {
    chart: Chart,
    /// The Secrets of the failed revisions, oldest first.
    revisions: Vec<Value>,
}

impl FailedRelease {
    /// Returns false if the cache shows that no chart has a failed revision.
    pub async fn may_exist(cache: &Cache) -> bool {
        let secrets = rest::SECRET.path(NAMESPACE);
        let path = format!("{secrets}?labelSelector=status%3Dfailed");
        let revisions = cache.versions(&path).await;
        !revisions.is_ok_and(|revisions| revisions.is_empty())
    }

    pub async fn find(client: &Client, chart: Chart) -> Result<Option<FailedRelease>, Error> {
        let name = chart.release();
        let labels = [("owner", "helm"), ("name", name), ("status", "failed")];
        let mut revisions = rest::SECRET.select(client, NAMESPACE, &labels).await?;
        let number = |secret: &Value| label(secret, "version").parse::<u32>().unwrap_or(0);
        revisions.sort_by_key(number);
        let Some(last) = revisions.last().map(number) else {
            return Ok(None);
        };
        let next = format!("sh.helm.release.v1.{name}.v{}", last.saturating_add(1));
        let next = rest::SECRET.object(NAMESPACE, &next).get(client).await?;
        Ok(next.is_none().then_some(FailedRelease { chart, revisions }))
    }

    /// Returns Helm's error message.
    pub fn error(&self) -> String {
        let description = self.revisions.last().and_then(description);
        one_line(description.as_deref().unwrap_or("the release has failed"))
    }

    /// Deletes the records of the failed revisions, and the Job, which the Helm controller then
    /// recreates. Helm upgrades from the last deployed revision, or else installs the chart and
    /// adopts its existing objects.
    pub async fn retry(&self, client: &Client) -> Result<(), Error> {
        for secret in &self.revisions {
            Object::of(rest::SECRET, secret)
                .delete(client, secret)
                .await?;
        }
        if let Some(job) = job(client, self.chart).await? {
            Object::of(rest::JOB, &job).delete(client, &job).await?;
        }
        Ok(())
    }
}

/// Returns whether the chart's Job exists and has not succeeded.
pub async fn is_installing(client: &Client, chart: Chart) -> Result<bool, Error> {
    let job = job(client, chart).await?;
    Ok(job.is_some_and(|job| job["status"]["succeeded"].as_u64().unwrap_or(0) == 0))
}

/// Returns an error that occurred before Helm created a revision, such as a failed download or an
/// invalid value. Only the log has it, which may be unavailable.
pub async fn logged_error(client: &Client, chart: Chart) -> Option<String> {
    let labels = [("job-name", &*job_name(chart))];
    let pods = rest::POD
        .select(client, SYSTEM_NAMESPACE, &labels)
        .await
        .ok()?;
    let pod = pods.iter().find(|pod| !is_terminating(pod))?;
    last_error(&Object::of(rest::POD, pod).log(client).await.ok()?)
}

/// The log is a shell trace, so an error extends to the next command.
fn last_error(log: &str) -> Option<String> {
    let errors = log.split("\nError: ").skip(1);
    let errors = errors.filter_map(|rest| rest.split("\n+").next());
    // `helm status` prints this before every first installation.
    let errors = errors.filter(|error| !error.starts_with("release: not found"));
    errors.last().map(one_line)
}

fn job_name(chart: Chart) -> String {
    format!("helm-install-{}", chart.release())
}

async fn job(client: &Client, chart: Chart) -> Result<Option<Value>, Error> {
    let name = job_name(chart);
    rest::JOB.object(SYSTEM_NAMESPACE, &name).get(client).await
}

/// Helm stores a release as gzipped JSON in Base64, which the Secret encodes again.
fn description(secret: &Value) -> Option<String> {
    #[derive(Deserialize)]
    struct Release {
        info: Value,
    }
    let base64 = ByteString::deserialize(&secret["data"]["release"]).ok()?;
    let gzip = ByteString::deserialize(Value::from(String::from_utf8(base64.0).ok()?)).ok()?;
    let json = GzDecoder::new(gzip.0.as_slice()).take(MAX_RELEASE_BYTES);
    let release: Release = serde_json::from_reader(BufReader::new(json)).ok()?;
    release.info["description"].as_str().map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_cut_out_of_the_shell_trace() {
        let start = "++ helm status\nError: release: not found\n+ helm install\n";
        assert_eq!(last_error(start), None);
        let log =
            format!("{start}Error: invalid values:\ntraefik:\n- 'logs' not allowed\n\n+ exit\n");
        assert_eq!(
            last_error(&log).unwrap(),
            "invalid values: traefik: - 'logs' not allowed"
        );
    }
}
