//! The service's durable state on disk. It contains passwords.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use hepto_base::{Timestamp, atomic_file};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::schedule::Schedule;
use crate::core::node::Saved;
use crate::identity::create_private_directory;
use crate::model::{Snapshot, VolumeId};

const FILE: &str = "state.json";
/// An unreadable state is kept under this name, for a person to inspect.
const DAMAGED_FILE: &str = "state.damaged.json";
/// Their blocks take the state when the disk is full, so that a node can still store a new epoch.
const RESERVE_FILES: [&str; 2] = ["reserve", "reserve-2"];
const RESERVE_BYTES: usize = 256 << 10;

/// The contents of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stored {
    /// Leases are valid only during this boot.
    pub boot_id: String,
    pub node: Saved,
    pub schedule: Schedule,
    /// The last committed snapshot, by volume and backup node.
    pub sent: BTreeMap<VolumeId, BTreeMap<String, Snapshot>>,
    /// The directories that were set aside and that pods may still have mounted.
    pub evicting: BTreeSet<PathBuf>,
    /// For the volumes of which this node is a backup node.
    pub histories: BTreeMap<VolumeId, HistoryState>,
}

/// What a backup node remembers about a repository, in order to notice its loss.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryState {
    pub has_backups: bool,
    /// When its backups last disappeared.
    pub lost_at: Option<Timestamp>,
}

/// Returns the ID of the current boot, or an empty string.
pub fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

/// Returns the path of the file.
pub fn path(directory: &Path) -> PathBuf {
    directory.join(FILE)
}

/// Reads the state. A file that cannot be read is renamed.
pub fn load(directory: &Path) -> io::Result<Stored> {
    let result = match fs::read(path(directory)).map(Zeroizing::new) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Stored::default()),
        bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
    };
    if result.is_err() {
        let _ = fs::rename(path(directory), directory.join(DAMAGED_FILE));
    }
    result
}

/// Writes the state durably.
pub fn save(directory: &Path, stored: &Stored) -> io::Result<()> {
    let json = Zeroizing::new(serde_json::to_vec(stored)?);
    create_private_directory(directory)?;
    let reserves = RESERVE_FILES.map(|name| directory.join(name));
    let write = || atomic_file::write(&path(directory), 0o600, &json);
    match write() {
        Err(error) if error.kind() == ErrorKind::StorageFull => {
            let reserve = reserves.iter().find(|it| it.exists()).ok_or(error)?;
            write_into_reserve(directory, reserve, &json).or_else(|_| {
                // A copy-on-write file system needs free blocks even to overwrite a file.
                atomic_file::remove(reserve)?;
                write()
            })
        }
        Ok(()) => {
            // This also erases the passwords of an earlier state. The next save tries again.
            for reserve in reserves.iter().filter(|it| !is_blank(it)) {
                let _ = atomic_file::write(reserve, 0o600, &vec![0; RESERVE_BYTES]);
            }
            Ok(())
        }
        result => result,
    }
}

fn is_blank(reserve: &Path) -> bool {
    let mut first = [0];
    let read = File::open(reserve).and_then(|mut file| file.read_exact(&mut first));
    read.is_ok() && first == [0]
}

/// Replaces the state atomically, and neither allocates nor frees a reserve's blocks. Whatever has
/// filled the disk would take freed blocks before the next save, and a failover needs several.
fn write_into_reserve(directory: &Path, reserve: &Path, json: &[u8]) -> io::Result<()> {
    let mut file = File::options().write(true).open(reserve)?;
    let padding = file.metadata()?.len().saturating_sub(json.len() as u64);
    file.write_all(json)?;
    io::copy(&mut io::repeat(b' ').take(padding), &mut file)?;
    file.sync_all()?;
    let state = path(directory);
    if fs::metadata(&state).is_ok_and(|it| it.len() >= RESERVE_BYTES as u64) {
        renameat_with(CWD, reserve, CWD, &state, RenameFlags::EXCHANGE)?;
    } else {
        fs::rename(reserve, &state)?;
    }
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// A small tmpfs in a mount namespace that ends with its process.
    struct Disk(std::process::Child);

    impl Drop for Disk {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    #[test]
    fn as_root_state_is_saved_repeatedly_on_a_disk_that_stays_full() {
        let point = tempfile::tempdir().unwrap();
        let script = "mount -t tmpfs -o size=1m tmpfs \"$0\" && echo && exec sleep 3600";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]);
        command
            .arg(point.path())
            .stdout(std::process::Stdio::piped());
        let mut disk = Disk(command.spawn().unwrap());
        let output = disk.0.stdout.as_mut().unwrap();
        output.read_exact(&mut [0]).unwrap();
        let root = format!("/proc/{}/root{}", disk.0.id(), point.path().display());
        let (directory, filler) = (Path::new(&root).join("state"), Path::new(&root).join("pod"));
        let save_and_load = |boot_id: &str| {
            let stored = Stored {
                boot_id: boot_id.into(),
                ..Stored::default()
            };
            save(&directory, &stored).unwrap();
            assert_eq!(load(&directory).unwrap().boot_id, boot_id);
        };
        save_and_load("first");
        let mut file = File::create(&filler).unwrap();
        for boot_id in ["secret 1", &"secret 2".repeat(2000), "secret 3", "secret 4"] {
            let error = io::copy(&mut io::repeat(1), &mut file).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::StorageFull);
            save_and_load(boot_id);
        }
        file.set_len(0).unwrap();
        save_and_load("last");
        for name in RESERVE_FILES {
            assert!(fs::read(directory.join(name)).unwrap() == [0; RESERVE_BYTES]);
        }
    }
}
