//! The persisted upgrade state and the datastore backup, both in `<storage>/<node>/upgrade`.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use hepto_base::{StateFile, atomic_file};
use hepto_diagnostic::{Diagnostic, diagnostic, log};

use super::{Attempt, Plan};
use crate::acquire::{BinaryInfo, PROGRAM, Store};
use crate::etcd_version::EtcdVersion;
use crate::{Error, config_files, datastore};

const UPGRADE_DIR: &str = "upgrade";
const STATE_FILE: &str = "state.json";
/// Backup of the datastore, taken after the previous k3s stopped.
const BACKUP_FILE: &str = "state.db";
/// etcd's cluster version at that time; missing if there was no etcd.
const ETCD_VERSION: &str = "etcd-version";

/// Reads the current or failed attempt. Returns `None` if the file is missing or unreadable.
pub fn read(directory: &Path) -> Option<Attempt> {
    let file = state_file(directory);
    file.read().unwrap_or_else(|error| {
        log!(WARN, diagnostic!(W_K3S_NOTE::read), %error, path = %file.path().display());
        None
    })
}

fn state_file(directory: &Path) -> StateFile<Attempt> {
    StateFile::new(directory.join(UPGRADE_DIR).join(STATE_FILE))
}

/// Writes the attempt atomically. With `None`, removes the whole directory.
pub fn write(directory: &Path, attempt: Option<&Attempt>) -> io::Result<()> {
    let dir = directory.join(UPGRADE_DIR);
    let Some(attempt) = attempt else {
        return match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
    };
    create_dir(&dir)?;
    state_file(directory).save(attempt)
}

fn create_dir(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
}

/// Executes the disk work of `plan`. k3s must not be running. Blocks on disk I/O.
///
/// # Errors
/// Fails if the previous binary is unusable, or the backup or restore fails.
pub fn prepare(directory: &Path, store: &Store, plan: &Plan) -> Result<(), Diagnostic> {
    let datastore = datastore::path(directory);
    let backup = backup_path(directory);
    match plan {
        Plan::Upgrade(Attempt {
            from: Some(from), ..
        }) => {
            verify_stored(store, from)?;
            back_up(&datastore, &backup)?;
            record_etcd_version(directory)
        }
        Plan::Rollback(from) => {
            verify_stored(store, from)?;
            if backup.exists() {
                Ok(datastore::restore(&backup, &datastore)?)
            } else {
                Ok(())
            }
        }
        Plan::Upgrade(_) | Plan::Start(_) => Ok(()),
    }
}

/// Returns the reason why the previous k3s may be unable to open the datastore, if any. etcd's data
/// is never restored, because the other masters keep writing. The previous k3s is only known to
/// open the cluster version that it left.
pub fn rollback_obstacle(directory: &Path) -> Option<String> {
    let current = EtcdVersion::of_data(directory)?;
    let recorded = fs::read_to_string(directory.join(UPGRADE_DIR).join(ETCD_VERSION)).ok();
    match recorded.as_deref().and_then(EtcdVersion::parse) {
        Some(previous) if previous >= current => None,
        Some(previous) => Some(format!(
            "etcd has upgraded its data from version {previous} to {current}"
        )),
        None => Some(format!(
            "the data is now in etcd {current}, which the previous k3s is not known to open"
        )),
    }
}

fn record_etcd_version(directory: &Path) -> Result<(), Diagnostic> {
    let path = directory.join(UPGRADE_DIR).join(ETCD_VERSION);
    let written = match EtcdVersion::of_data(directory) {
        Some(version) => atomic_file::write(&path, 0o600, format!("{version}\n").as_bytes()),
        None => atomic_file::remove(&path),
    };
    written.map_err(|error| Error::file("write", &path, error).into())
}

/// Backs up the datastore if it exists. Agents have none, nor has a server before its first start.
fn back_up(datastore: &Path, backup: &Path) -> Result<(), Diagnostic> {
    if let Some(dir) = backup.parent() {
        create_dir(dir).map_err(|error| Error::file("create", dir, error))?;
    }
    match datastore::copy(datastore, backup) {
        Ok(_) => Ok(()),
        Err(datastore::Error::Absent(_)) => Ok(config_files::remove(backup)?),
        Err(error) => Err(error.into()),
    }
}

fn backup_path(directory: &Path) -> PathBuf {
    directory.join(UPGRADE_DIR).join(BACKUP_FILE)
}

/// Verifies that the rollback target is still in the store and intact.
fn verify_stored(store: &Store, binary: &BinaryInfo) -> Result<(), Diagnostic> {
    if store.verified(&binary.sha256, PROGRAM)?.is_some() {
        return Ok(());
    }
    let path = store.path(&binary.sha256, PROGRAM);
    Err(diagnostic!(
        W_K3S_DAMAGED::rollback_target,
        path = path.display()
    ))
}

#[cfg(test)]
mod tests {
    use hepto_tests::write_etcd_database;

    use super::*;
    use crate::etcd_version;

    /// The obstacle after an upgrade that found and left these cluster versions.
    fn obstacle(before: Option<&str>, after: Option<&str>) -> Option<String> {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let write = |version| write_etcd_database(&etcd_version::database(directory), version);
        create_dir(&directory.join(UPGRADE_DIR)).unwrap();
        before.into_iter().for_each(write);
        record_etcd_version(directory).unwrap();
        after.into_iter().for_each(write);
        rollback_obstacle(directory)
    }

    #[test]
    fn rollback_needs_the_cluster_version_from_before() {
        assert_eq!(obstacle(None, None), None, "SQLite, or an agent");
        assert_eq!(obstacle(Some("3.6.0"), Some("3.6.0")), None);
        let upgraded = obstacle(Some("3.6.0"), Some("3.7.0")).unwrap();
        assert!(upgraded.contains("from version 3.6 to 3.7"), "{upgraded}");
        assert!(
            obstacle(None, Some("3.6.0")).is_some(),
            "migrated meanwhile"
        );
    }
}
