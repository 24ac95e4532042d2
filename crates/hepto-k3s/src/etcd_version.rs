//! The cluster version in etcd's database. etcd raises it as soon as all members run a newer minor
//! version, and an older etcd then refuses to start (`MustDetectDowngrade` in its
//! server/etcdserver/version).
//!
//! It is read from the file because it is needed exactly when k3s does not start.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::bolt::Database;
use crate::paths::{DATA_DIR, host_path};

/// A version of etcd without its patch level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdVersion {
    major: u32,
    minor: u32,
}

impl EtcdVersion {
    /// Parses `3.6` or `3.6.0`.
    pub fn parse(text: &str) -> Option<EtcdVersion> {
        let mut numbers = text.trim().split('.').map(|part| part.parse().ok());
        Some(EtcdVersion {
            major: numbers.next()??,
            minor: numbers.next()??,
        })
    }

    /// The cluster version of the master in `<storage>/<node>`; `None` without an etcd, or if its
    /// database is unreadable.
    pub fn of_data(directory: &Path) -> Option<EtcdVersion> {
        let database = Database::open(&database(directory))?;
        let version = database.get(&["cluster", "clusterVersion"])?;
        EtcdVersion::parse(str::from_utf8(&version).ok()?)
    }
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// etcd's database file of the master in `<storage>/<node>`.
pub(crate) fn database(directory: &Path) -> PathBuf {
    host_path(directory, DATA_DIR).join("server/db/etcd/member/snap/db")
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::FileExt;

    use hepto_tests::write_etcd_database;

    use super::*;

    #[test]
    fn reads_the_version_of_the_last_valid_transaction() {
        let directory = tempfile::tempdir().unwrap();
        let version = || EtcdVersion::of_data(directory.path()).map(|version| version.to_string());
        assert_eq!(version(), None);
        let file = database(directory.path());
        write_etcd_database(&file, "3.7.0");
        assert_eq!(version().as_deref(), Some("3.7"));
        // A torn write of the newer meta page leaves the previous transaction.
        let mut bytes = fs::read(&file).unwrap();
        bytes[4096 + 64] ^= 4;
        fs::write(&file, bytes).unwrap();
        assert_eq!(version().as_deref(), Some("3.0"));
    }

    #[test]
    fn corrupt_database_never_panics() {
        let directory = tempfile::tempdir().unwrap();
        let path = database(directory.path());
        write_etcd_database(&path, "3.6.0");
        let original = fs::read(&path).unwrap();
        let file = File::options().write(true).open(&path).unwrap();
        let mut unreadable = 0;
        for at in (0..original.len()).filter(|at| at % 4096 < 128) {
            for byte in [0, 0xff, original[at]] {
                file.write_all_at(&[byte], at as u64).unwrap();
                unreadable += usize::from(EtcdVersion::of_data(directory.path()).is_none());
            }
        }
        assert!(unreadable > 0);
        file.set_len(3 * 4096).unwrap();
        assert_eq!(EtcdVersion::of_data(directory.path()), None);
    }

    #[test]
    fn versions_compare_numerically() {
        assert!(EtcdVersion::parse("3.10.0") > EtcdVersion::parse("3.9\n"));
        assert_eq!(EtcdVersion::parse("3"), None);
    }
}
