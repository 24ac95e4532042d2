//! The host resources of a running node: the lock on its storage and its run directory. `owner`
//! checks to which node a storage belongs.

pub mod compat;
pub mod immutable;
pub mod lock;
mod owner;
pub mod probation;
pub mod relocation;
pub mod saved_config;

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::{Path, PathBuf};

use hepto_base::{StateFile, atomic_file, shared_dir};
use hepto_config::Config;
use hepto_diagnostic::{Code, Diagnostic, Exit, diagnostic};
use hepto_mesh::core::Notice;
use nix::fcntl::Flock;
use rustix::io::{FdFlags, fcntl_setfd};
use serde::{Deserialize, Serialize};

pub use immutable::{Change, Immutable, MASTERS_KEY, MODE_KEY, changes, immutable};
pub use lock::take as lock;
pub use owner::{
    check_identity, check_or_save_fingerprint, fingerprint_file, identity_error,
    replace_fingerprint,
};

/// File in the run directory that records what the node created, so that `stop` can clean up after
/// a crash.
const RECORD_FILE: &str = "node.json";

/// File in the run directory with the config in use, unaffected by later edits of the original.
const CONFIG_FILE: &str = "config.toml";

/// Path of the copy of the config with which the node was started.
pub fn config_copy(run_directory: &Path) -> PathBuf {
    run_directory.join(CONFIG_FILE)
}

/// File in the run directory that passes the tolerated problems to the successor.
const TOLERATED_CODES_FILE: &str = "lives-with";

/// Saves the codes of the host's existing problems, so that they are not blamed on the successor.
///
/// # Errors
/// If `/run` is full.
pub fn save_tolerated_codes(
    run_directory: &Path,
    codes: impl Iterator<Item = Code>,
) -> std::io::Result<()> {
    let lines: String = codes.map(|code| format!("{code}\n")).collect();
    atomic_file::write(
        &run_directory.join(TOLERATED_CODES_FILE),
        0o644,
        lines.as_bytes(),
    )
}

/// Reads and removes the codes that the previous binary saved.
pub fn take_tolerated_codes(run_directory: &Path) -> Vec<Code> {
    let path = run_directory.join(TOLERATED_CODES_FILE);
    let text = fs::read_to_string(&path).unwrap_or_default();
    // If this fails, the next reload overwrites the file.
    let _ = atomic_file::remove(&path);
    text.lines().map(Code::received).collect()
}

/// The record that a running node keeps about itself in its run directory.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RunRecord {
    /// The cluster's name.
    pub cluster: String,
    /// The node's name.
    pub node: String,
    /// The supervisor's PID.
    pub pid: i32,
    /// The config file, as returned by [`config_path`](hepto_config::config_path).
    pub config: PathBuf,
    /// `<storage>/<node>`.
    pub directory: PathBuf,
    /// The namespace's name under `/run/netns`.
    pub namespace: String,
    /// The uplink's parent interface on the host.
    pub interface: String,
    /// The settings that cannot change while it runs, with their values.
    #[serde(default, rename = "fixed")]
    pub immutable: Immutable,
}

impl RunRecord {
    /// Reads the record from a run directory. Returns `None` if it is missing or unreadable.
    pub fn read(run_directory: &Path) -> Option<RunRecord> {
        RunRecord::file(run_directory).read().ok()?
    }

    /// Returns the file of the record.
    pub fn file(run_directory: &Path) -> StateFile<RunRecord> {
        StateFile::new(run_directory.join(RECORD_FILE)).with_mode(0o644)
    }
}

/// The lock and run directory of a running node. Dropping this releases only the lock.
#[derive(Debug)]
pub struct State {
    lock: Flock<File>,
    run_directory: PathBuf,
}

impl State {
    /// Locks the node's storage and creates its run directory. `inherited` is the descriptor of the
    /// lock that was held before a reload. `prepare` runs once the storage is locked and verified.
    ///
    /// # Errors
    /// - `E-RUN-TWICE` (exit code 75) while another process holds the lock.
    /// - `E-STORAGE-OTHER` if the storage belongs to another cluster.
    /// - `E-STORAGE-COPY` if it is a copy of another node's.
    /// - `E-MESH-MOVED` if the node has moved to another machine.
    /// - `E-STORAGE-MOVED` if the storage is an old copy.
    /// - `E-STORAGE-ABSENT` if the storage with the node's identity is missing.
    /// - `E-STORAGE` or `E-RUN-DIR` if a directory cannot be created.
    pub fn acquire(
        config: &Config,
        inherited: Option<i32>,
        prepare: impl FnOnce(&Config) -> Result<(), Diagnostic>,
    ) -> Result<State, Diagnostic> {
        owner::check_storage_present(config)?;
        let directory = create_node_directory(config)?;
        let lock = match inherited {
            Some(descriptor) => lock::inherit(descriptor, &directory)?,
            None => lock::take(&directory)?,
        };
        check_not_moved(&directory)?;
        relocation::check(config)?;
        owner::check_not_copied(&directory, config)?;
        prepare(config)?;
        let run_directory = config.run_directory();
        let created =
            create_directory(&run_directory).and_then(|()| write_record(&run_directory, config));
        if let Err(error) = created {
            let exit = match error.kind() {
                ErrorKind::PermissionDenied => Exit::NoPermission,
                _ => Exit::Failed,
            };
            let error =
                diagnostic!(E_RUN_DIR, path = run_directory.display(), error).with_exit(exit);
            // An earlier run's record describes the same node, so a full /run is tolerated.
            match RunRecord::read(&run_directory) {
                Some(_) => error.log(),
                None => return Err(error),
            }
        }
        Ok(State {
            lock,
            run_directory,
        })
    }

    /// `/run/hepto/<cluster>.<node>`.
    pub fn run_directory(&self) -> &Path {
        &self.run_directory
    }

    /// The lock's descriptor.
    pub fn descriptor(&self) -> i32 {
        self.lock.as_raw_fd()
    }

    /// Borrows the lock, to share it with another process.
    pub fn lock(&self) -> BorrowedFd<'_> {
        self.lock.as_fd()
    }

    /// Sets whether the lock stays open across an exec.
    ///
    /// # Errors
    /// If `fcntl` fails.
    pub fn set_inheritable(&self, inheritable: bool) -> std::io::Result<()> {
        let flags = match inheritable {
            true => FdFlags::empty(),
            false => FdFlags::CLOEXEC,
        };
        Ok(fcntl_setfd(&*self.lock, flags)?)
    }

    /// Removes the run directory, and `/run/hepto` if it is then empty.
    ///
    /// # Errors
    /// If it cannot be removed. The error names the directory.
    pub fn release(self) -> anyhow::Result<()> {
        remove_run_directory(&self.run_directory)
    }
}

/// Removes a run directory, and `/run/hepto` if it is then empty.
///
/// # Errors
/// If it cannot be removed. The error names the directory.
pub fn remove_run_directory(run_directory: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(run_directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            anyhow::bail!("cannot remove {}: {error}", run_directory.display());
        }
        _ => {}
    }
    // This fails harmlessly while other nodes have their directories there.
    if let Some(parent) = run_directory.parent() {
        let _ = fs::remove_dir(parent);
    }
    Ok(())
}

/// Creates the node directory if it is missing, and claims it for the cluster before anything else
/// is written to it.
///
/// # Errors
/// `E-STORAGE` on an I/O error, `E-STORAGE-OTHER` if the directory belongs to another cluster.
pub fn create_node_directory(config: &Config) -> Result<PathBuf, Diagnostic> {
    let directory = config.node_directory();
    create_directory(&directory).map_err(|error| {
        diagnostic!(
            E_STORAGE::create_node_directory,
            path = directory.display(),
            error
        )
    })?;
    owner::claim(&directory, config)?;
    Ok(directory)
}

fn create_directory(path: &Path) -> std::io::Result<()> {
    shared_dir::create(path, 0o700)
}

/// Locks a node while its leftovers are removed. Returns `None` if its storage is gone, in which
/// case nothing can run it.
///
/// # Errors
/// `E-STOP-SILENT` while its supervisor is alive.
pub fn lock_for_cleanup(record: &RunRecord) -> Result<Option<Flock<File>>, Diagnostic> {
    match lock::take(&record.directory) {
        Ok(lock) => Ok(Some(lock)),
        Err(error) if error.exit() == Exit::AlreadyRunning => {
            Err(diagnostic!(E_STOP_SILENT, pid = record.pid))
        }
        Err(_) => Ok(None),
    }
}

/// Marker file in the node directory: the node has moved to another machine.
pub const MOVED_MARKER: &str = "moved";

/// Marks the node as moved, so that no later start on this machine disturbs it.
///
/// # Errors
/// If the marker cannot be written.
pub fn mark_moved(config: &Config) -> std::io::Result<()> {
    let text = format!("{}\n", moved().message());
    atomic_file::write(
        &config.node_directory().join(MOVED_MARKER),
        0o644,
        text.as_bytes(),
    )
}

/// Whether k3s has run in this node directory. A snapshot does not have the path that shows it.
pub fn has_started_k3s(directory: &Path) -> bool {
    directory.join("rancher/agent/client-kubelet.crt").exists()
}

/// Fails if the node has moved to another machine.
fn check_not_moved(directory: &Path) -> Result<(), Diagnostic> {
    match directory.join(MOVED_MARKER).exists() {
        false => Ok(()),
        true => Err(moved()),
    }
}

/// The error for a node that has moved to another machine.
pub fn moved() -> Diagnostic {
    Notice::Moved.diagnostic().with_exit(Exit::BadConfig)
}

fn write_record(run_directory: &Path, config: &Config) -> std::io::Result<()> {
    let record = RunRecord {
        cluster: config.cluster.name.to_string(),
        node: config.node.name.to_string(),
        pid: std::process::id() as i32,
        config: config.path.clone(),
        directory: config.node_directory(),
        namespace: config.namespace(),
        interface: config.network.interface.clone(),
        immutable: immutable(config),
    };
    RunRecord::file(run_directory).save(&record)?;
    // If the config was deleted after it was read, there is no copy and a reload is stricter.
    match fs::read(&config.text_path) {
        Ok(text) => atomic_file::write(&config_copy(run_directory), 0o600, &text),
        Err(_) => atomic_file::remove(&config_copy(run_directory)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A newer binary must be able to take over such a node, and `stop` must clean up after it.
    #[test]
    fn reads_records_of_released_versions() {
        for release in hepto_tests::releases() {
            let record = RunRecord::read(&release.join("run")).expect("a valid record");
            assert_eq!((&*record.cluster, &*record.node), ("labo", "grumpy"));
            assert_eq!(record.namespace, "hepto-labo.grumpy");
            assert_eq!(record.directory, Path::new("/srv/grumpy"));
            assert_eq!(record.config, Path::new("/etc/hepto/grumpy.toml"));
            assert!(record.pid > 0 && record.immutable != Immutable::default());
        }
    }
}
