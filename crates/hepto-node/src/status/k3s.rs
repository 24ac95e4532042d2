//! The supervised k3s.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use hepto_k3s::certificates::{self, Expiry};
use hepto_k3s::datastore_size::DatastoreSize;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Timestamp;

/// The supervised k3s.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct K3sStatus {
    /// The state of its life cycle, lower case.
    pub state: String,
    /// Seconds in that state.
    pub since_s: u64,
    /// Its process, as the host numbers it.
    pub pid: Option<i32>,
    /// Starts after the first.
    pub restarts: u32,
    /// Whether it serves.
    pub ready: bool,
    /// The k3s that is on its way into another's place, by its name.
    #[serde(default)]
    pub upgrade: Option<String>,
    /// What it waits for, or why it last ended.
    pub detail: Option<String>,
    /// The download of the wanted k3s, while there is one.
    pub download: Option<Download>,
    /// The certificate that expires first among those that are renewed automatically; `null` before k3s has any.
    #[serde(default)]
    pub certificate: Option<CertificateStatus>,
    /// The CA certificate that expires first; `null` likewise.
    #[serde(default)]
    pub ca_certificate: Option<CertificateStatus>,
    /// On a master, the size of the datastore.
    #[serde(default)]
    pub datastore: Option<DatastoreStatus>,
    /// The digest of the server settings of each other master that publishes one, by name.
    #[serde(default)]
    pub server_settings: BTreeMap<String, String>,
}

impl K3sStatus {
    /// The line of `status` about certificates.
    pub(super) fn certificates_text(&self) -> Option<String> {
        let leaf = self.certificate.as_ref()?.date();
        let ca = self.ca_certificate.as_ref()?.date();
        Some(format!("certificates valid until {leaf}, CA until {ca}"))
    }
}

/// A certificate of k3s.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateStatus {
    /// Its file on the machine.
    pub file: String,
    /// When it expires, in seconds since 1970.
    pub expires: u64,
}

impl CertificateStatus {
    fn date(&self) -> String {
        certificates::date(UNIX_EPOCH + Duration::from_secs(self.expires))
    }
}

impl From<Expiry> for CertificateStatus {
    fn from(expiry: Expiry) -> Self {
        CertificateStatus {
            file: expiry.file.display().to_string(),
            expires: Timestamp::from(expiry.not_after).0,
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

/// A download under way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Download {
    /// The file.
    pub file: String,
    /// Bytes that are there.
    pub done_bytes: u64,
    /// Bytes in all; `null` where the server does not say.
    pub total_bytes: Option<u64>,
    /// How much of it is there; `null` likewise.
    pub percent: Option<u64>,
}
