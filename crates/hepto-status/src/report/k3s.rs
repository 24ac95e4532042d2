//! The k3s section of the status report.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use hepto_base::{Seconds, Timestamp};
use hepto_k3s::certificate_expiry::{self, Expiry};
use hepto_k3s::datastore_size::DatastoreSize;
use hepto_k3s::pod_check::Verdict;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::format::duration;

/// The state of the supervised k3s.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct K3sStatus {
    /// The lifecycle state, in lower case.
    pub state: String,
    /// Seconds in that state.
    pub since_s: Seconds,
    /// Its PID on the host.
    pub pid: Option<i32>,
    /// Number of restarts.
    pub restarts: u32,
    /// Whether k3s is ready.
    pub ready: bool,
    /// Whether a test pod has started; `null` unless k3s is up, with its own containerd.
    #[serde(default)]
    pub pod_check: Option<PodCheck>,
    /// Name of the k3s version to which an upgrade is in progress.
    #[serde(default)]
    pub upgrade: Option<String>,
    /// The condition that k3s is waiting for, or the reason for its last exit.
    pub detail: Option<String>,
    /// The download of the configured k3s, while it is in progress.
    pub download: Option<Download>,
    /// The certificate that expires first among those that are renewed automatically; `null` before
    /// k3s has any.
    #[serde(default)]
    pub certificate: Option<CertificateStatus>,
    /// The CA certificate that expires first; `null` before k3s has any.
    #[serde(default)]
    pub ca_certificate: Option<CertificateStatus>,
    /// On a master, the size of the datastore.
    #[serde(default)]
    pub datastore: Option<DatastoreStatus>,
    /// The digest of the server settings of each other master that publishes one, by name.
    #[serde(default)]
    pub server_settings: BTreeMap<String, String>,
    /// The Kubernetes zone (`topology.kubernetes.io/zone`) of each node that has one, by name. The
    /// nodes of one home share a zone. A master lists all nodes, an agent only itself. Empty while
    /// no API server is reachable.
    #[serde(default)]
    pub zones: BTreeMap<String, String>,
}

/// The result of starting a test pod on the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PodCheck {
    /// There is no result yet.
    Pending,
    /// Pods can start.
    Passed,
    /// Pods cannot start. The problem `W-K3S-PODS` has the cause.
    Failed,
}

impl From<Verdict> for PodCheck {
    fn from(verdict: Verdict) -> PodCheck {
        match verdict {
            Verdict::Pending => PodCheck::Pending,
            Verdict::Passed => PodCheck::Passed,
            Verdict::Failed(_) => PodCheck::Failed,
        }
    }
}

impl K3sStatus {
    /// The lines that `status` shows.
    pub(super) fn lines(&self) -> impl Iterator<Item = String> {
        let state = &self.state;
        let since = duration(self.since_s);
        let restarts = self.restarts;
        let pid = self.pid.map(|pid| format!(", process {pid}"));
        let pid = pid.unwrap_or_default();
        let summary = format!("{state} since {since}{pid}, {restarts} restarts");
        let pods = match self.pod_check {
            Some(PodCheck::Pending) => Some("checking whether pods can start".to_owned()),
            Some(PodCheck::Failed) => Some("new pods cannot start".to_owned()),
            Some(PodCheck::Passed) | None => None,
        };
        let lines = [
            Some(summary),
            self.detail.clone(),
            pods,
            self.certificates_text(),
        ];
        lines.into_iter().flatten()
    }

    /// The line of `status` about certificates.
    fn certificates_text(&self) -> Option<String> {
        let leaf = self.certificate.as_ref()?.date();
        let ca = self.ca_certificate.as_ref()?.date();
        Some(format!("certificates valid until {leaf}, CA until {ca}"))
    }

    /// The line of `status` that lists each zone with its nodes.
    pub(super) fn zones_text(&self) -> Option<String> {
        let mut nodes_by_zone = BTreeMap::<&str, Vec<&str>>::new();
        for (node, zone) in &self.zones {
            nodes_by_zone.entry(zone).or_default().push(node);
        }
        let describe = |(zone, nodes): (&str, Vec<&str>)| format!("{zone} ({})", nodes.join(", "));
        let zones: Vec<String> = nodes_by_zone.into_iter().map(describe).collect();
        (!zones.is_empty()).then(|| zones.join(", "))
    }
}

/// A certificate of k3s.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateStatus {
    /// Its path on the host.
    pub file: String,
    /// Expiry time, in seconds since the Unix epoch.
    #[schemars(with = "u64")]
    pub expires: Timestamp,
}

impl CertificateStatus {
    fn date(&self) -> String {
        certificate_expiry::date(UNIX_EPOCH + Duration::from_secs(self.expires.0))
    }
}

impl From<Expiry> for CertificateStatus {
    fn from(expiry: Expiry) -> Self {
        CertificateStatus {
            file: expiry.file.display().to_string(),
            expires: Timestamp::from(expiry.not_after),
        }
    }
}

/// A master's datastore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DatastoreStatus {
    /// The size of its database file.
    pub bytes: u64,
    /// The size at which etcd rejects writes; `null` for SQLite, which has no quota.
    pub quota_bytes: Option<u64>,
}

impl From<DatastoreSize> for DatastoreStatus {
    fn from(DatastoreSize { bytes, quota_bytes }: DatastoreSize) -> Self {
        DatastoreStatus { bytes, quota_bytes }
    }
}

/// A download in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Download {
    /// Name of the file being downloaded.
    pub file: String,
    /// Bytes downloaded so far.
    pub done_bytes: u64,
    /// Total size in bytes; `null` if the server does not report it.
    pub total_bytes: Option<u64>,
    /// Progress in percent; `null` if the total size is unknown.
    pub percent: Option<u64>,
}
