//! Size of a master's datastore, and etcd's quota.
//!
//! A file with much live data is too large for [`crate::defragmentation`]. k3s shrinks it at startup:
//! SQLite is vacuumed, and etcd is defragmented if 100 MB are free
//! (`BootstrapDefragThresholdMegabytes` in its pkg/etcd). An etcd that reaches its quota rejects
//! all writes until k3s restarts and clears the alarm.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s_settings::extra_args::component_setting;

use crate::{datastore, etcd_version, ha};

/// etcd's default `quota-backend-bytes`.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;
/// From this share of the quota on, etcd is defragmented and `status` reports it.
const NEARLY_FULL_PERCENT: u64 = 80;

/// The size of a datastore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DatastoreSize {
    /// Length of the database file.
    pub bytes: u64,
    /// The size at which etcd rejects writes; `None` for SQLite, and if the quota is disabled.
    pub quota_bytes: Option<u64>,
}

impl DatastoreSize {
    /// Measures the datastore of the master in `<storage>/<node>`, whose `k3s.args` are `args`.
    /// Returns `None` if there is none yet.
    pub(crate) fn read(directory: &Path, args: &[String]) -> Option<DatastoreSize> {
        let has_etcd = ha::has_etcd(directory);
        let bytes = fs::metadata(file(directory, has_etcd)).ok()?.len();
        let quota_bytes = if has_etcd { quota(args) } else { None };
        Some(DatastoreSize { bytes, quota_bytes })
    }

    /// Whether etcd is close to its quota.
    pub(crate) fn is_nearly_full(self) -> bool {
        self.quota_bytes
            .is_some_and(|quota| self.bytes >= quota / 100 * NEARLY_FULL_PERCENT)
    }

    /// Whether etcd has reached its quota.
    pub(crate) fn is_full(self) -> bool {
        self.quota_bytes.is_some_and(|quota| self.bytes >= quota)
    }

    /// Returns the quota warning for `status`, if any.
    pub(crate) fn diagnostic(self) -> Option<Diagnostic> {
        if !self.is_nearly_full() {
            return None;
        }
        let quota = self.quota_bytes? >> 20;
        Some(diagnostic!(
            W_K3S_ETCD_QUOTA,
            percent = NEARLY_FULL_PERCENT,
            quota
        ))
    }
}

/// Returns the database file of the master in `<storage>/<node>`.
pub(crate) fn file(directory: &Path, has_etcd: bool) -> PathBuf {
    if has_etcd {
        etcd_version::database(directory)
    } else {
        datastore::path(directory)
    }
}

/// Parses the quota as etcd does: 0 is the default, and a negative number disables it.
pub(crate) fn quota(args: &[String]) -> Option<u64> {
    let configured = component_setting(args, "etcd-arg", "quota-backend-bytes");
    match configured.and_then(|text| text.parse::<i64>().ok()) {
        None | Some(0) => Some(DEFAULT_QUOTA_BYTES),
        Some(bytes) => bytes.try_into().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(file: &Path, bytes: u64) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::File::create(file).unwrap().set_len(bytes).unwrap();
    }

    #[test]
    fn only_etcd_has_a_quota() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let read = |args: &[&str]| {
            let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
            DatastoreSize::read(directory, &args)
        };
        let is_reported = |args: &[&str]| read(args).unwrap().diagnostic().is_some();
        assert_eq!(read(&[]), None);
        create(&datastore::path(directory), 3 << 30);
        assert_eq!(read(&[]).unwrap().bytes, 3 << 30);
        assert!(!is_reported(&[]));

        let database = etcd_version::database(directory);
        create(&database, 1630 << 20);
        fs::create_dir(database.parent().unwrap().with_file_name("wal")).unwrap();
        assert!(!is_reported(&[]));
        create(&database, 1640 << 20);
        assert!(is_reported(&[]));
        assert!(is_reported(&["--etcd-arg=quota-backend-bytes=0"]));
        assert!(!is_reported(&["--etcd-arg=quota-backend-bytes=4294967296"]));
        assert!(!is_reported(&["--etcd-arg", "quota-backend-bytes=-1"]));
    }
}
