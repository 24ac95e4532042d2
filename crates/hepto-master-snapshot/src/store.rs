//! The snapshots on this node's disk: a master's own, and those received from other masters.
//!
//! Files are named `<storage>/<node>/snapshots/<master>-<time>.age` and have mode 0600. Each is
//! written to a temporary file whose name starts with a dot, then synced and renamed. Rotation
//! limits their number and total size. It runs only after a new snapshot is stored, so a full disk
//! leaves the older ones intact.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use hepto_base::deletion::{DataCopy, Deletion};
use hepto_base::name::NodeName;
use hepto_base::{StateFile, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::status::MasterSnapshot;

/// The suffix of partially received snapshots.
const PARTIAL_SUFFIX: &str = ".part";

/// Retention limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The maximum number of snapshots per master.
    pub keep: usize,
    /// The maximum total size, in bytes.
    pub space: u64,
}

/// What a snapshot's name does not show. It is stored beside the snapshot, where earlier releases
/// ignore it; their snapshots have the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Label {
    /// That of the master. A higher one outranks any time.
    pub generation: u64,
    /// It followed a change. It is not part of the history, and the next snapshot replaces it.
    pub interim: bool,
}

/// A node's snapshot directory.
#[derive(Debug, Clone)]
pub struct MasterSnapshotStore {
    dir: PathBuf,
}

impl MasterSnapshotStore {
    /// Returns the store of the node in `<storage>/<node>`.
    pub fn for_node(directory: &Path) -> MasterSnapshotStore {
        MasterSnapshotStore {
            dir: directory.join("snapshots"),
        }
    }

    /// Creates the directory with mode 0700, if it does not exist.
    ///
    /// # Errors
    /// Any I/O error.
    pub(crate) fn create_dir(&self) -> io::Result<()> {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(0o700).create(&self.dir)
    }

    /// Returns the path of a file in the store.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Lists the snapshots, oldest first. With a single master, the generation outranks the time.
    pub fn list(&self) -> Vec<MasterSnapshot> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut snapshots: Vec<MasterSnapshot> = entries
            .filter_map(|entry| {
                let name = entry.file_name().into_string().ok()?;
                let (_, made) = parse_name(&name)?;
                let metadata = entry.metadata().ok().filter(fs::Metadata::is_file)?;
                Some(MasterSnapshot {
                    name,
                    made,
                    size: metadata.len(),
                })
            })
            .collect();
        let masters = snapshots
            .iter()
            .filter_map(|snapshot| Some(parse_name(&snapshot.name)?.0));
        let has_one_master = masters.collect::<BTreeSet<_>>().len() == 1;
        snapshots.sort_by_cached_key(|MasterSnapshot { name, made, .. }| {
            (
                has_one_master.then(|| self.label(name).generation),
                *made,
                name.clone(),
            )
        });
        snapshots
    }

    /// Lists the snapshots of one master with their labels, oldest first.
    pub(crate) fn labeled(&self, master: &NodeName) -> Vec<(MasterSnapshot, Label)> {
        let with_label = |snapshot: MasterSnapshot| {
            let label = self.label(&snapshot.name);
            (parse_name(&snapshot.name)?.0 == *master).then_some((snapshot, label))
        };
        self.list().into_iter().filter_map(with_label).collect()
    }

    fn label_file(&self, name: &str) -> StateFile<Label> {
        StateFile::new(self.path(&format!(".{name}.json")))
    }

    pub(crate) fn label(&self, name: &str) -> Label {
        let label = self.label_file(name).read();
        label.ok().flatten().unwrap_or_default()
    }

    /// Labels a snapshot before it is committed. The mesh admits a master's generations only in
    /// ascending order, so a higher one is from a former node of that name, and no longer counts.
    pub(crate) fn set_label(&self, master: &NodeName, name: &str, label: &Label) -> io::Result<()> {
        for (snapshot, other) in self.labeled(master) {
            if other.generation > label.generation {
                self.label_file(&snapshot.name).remove()?;
            }
        }
        if self.label(name) == *label {
            return Ok(());
        }
        self.label_file(name).save(label)
    }

    /// Opens or creates a temporary file. Its content is kept for resuming unless `fresh` is set.
    ///
    /// # Errors
    /// Any I/O error.
    pub(crate) fn open_temp(&self, name: &str, fresh: bool) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(fresh);
        options.mode(0o600).open(self.path(name))
    }

    /// Syncs a finished temporary file and renames it to `name`, then applies the retention limits.
    /// The new snapshot is never deleted.
    ///
    /// # Errors
    /// Any I/O error. Older snapshots are unaffected.
    pub(crate) fn commit(&self, temp: &str, name: &str, retention: Retention) -> io::Result<()> {
        hepto_base::atomic_file::commit(&self.path(temp), &self.path(name))?;
        self.rotate(name, retention)
    }

    fn rotate(&self, new: &str, retention: Retention) -> io::Result<()> {
        let master = |name: &str| parse_name(name).map(|(master, _)| master);
        let mut snapshots = Vec::new();
        let mut is_older = true;
        for snapshot in self.list() {
            let name = &snapshot.name;
            is_older &= name != new;
            if is_older && master(name) == master(new) && self.label(name).interim {
                self.remove(name)?;
            } else if !self.label(name).interim {
                snapshots.push(snapshot);
            }
        }
        if self.label(new).interim {
            return Ok(());
        }
        let mut bytes: u64 = snapshots.iter().map(|snapshot| snapshot.size).sum();
        snapshots.retain(|snapshot| snapshot.name != new);
        let mut counts: BTreeMap<Option<NodeName>, usize> = BTreeMap::from([(master(new), 1)]);
        for snapshot in &snapshots {
            *counts.entry(master(&snapshot.name)).or_default() += 1;
        }
        // Delete each master's latest snapshot last: it may be all that is left of that master.
        let mut seen: BTreeSet<Option<NodeName>> = BTreeSet::from([master(new)]);
        let mut latest = Vec::new();
        let mut older = Vec::new();
        for snapshot in snapshots.into_iter().rev() {
            if seen.insert(master(&snapshot.name)) {
                latest.push(snapshot)
            } else {
                older.push(snapshot)
            }
        }
        // The masters share their datastore, so only a snapshot that is as recent replaces those.
        let replacement = parse_name(new).map(|(_, made)| DataCopy {
            version: made,
            is_complete: true,
            is_verified: true,
        });
        latest.retain(|old| Deletion::automatic(old.made).is_allowed(replacement));
        for old in older.into_iter().rev().chain(latest.into_iter().rev()) {
            let count = counts.entry(master(&old.name)).or_default();
            if *count <= retention.keep.max(1) && bytes <= retention.space {
                continue;
            }
            *count -= 1;
            bytes -= old.size;
            self.remove(&old.name)?;
        }
        Ok(())
    }

    /// The file may be gone: the producer and the receiver rotate concurrently.
    fn remove(&self, name: &str) -> io::Result<()> {
        hepto_base::atomic_file::remove(&self.path(name))?;
        self.label_file(name).remove()
    }

    /// Returns the temporary name for an incoming snapshot with this digest.
    pub(crate) fn partial_name(digest: &str) -> String {
        format!(".{}{PARTIAL_SUFFIX}", &digest[..32])
    }

    /// Removes partially received snapshots, except the one named `except`.
    pub(crate) fn remove_partial(&self, except: Option<&str>) {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        for entry in entries {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with('.')
                && name.ends_with(PARTIAL_SUFFIX)
                && Some(name.as_str()) != except
            {
                // The next cleanup retries.
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

/// Returns the file name of a master's snapshot.
pub fn name(master: &NodeName, made: Timestamp) -> String {
    format!("{master}-{made}.age")
}

/// Parses the master and creation time from a file name; `None` for other files.
pub fn parse_name(file: &str) -> Option<(NodeName, Timestamp)> {
    let (master, made) = file.strip_suffix(".age")?.rsplit_once('-')?;
    Some((master.parse().ok()?, made.parse().ok()?))
}

/// Computes the hex-encoded SHA-256 digest of a reader's content.
///
/// # Errors
/// Any error from `reader`.
pub fn digest(reader: &mut impl Read) -> io::Result<String> {
    let mut digest = Sha256::new();
    let mut buffer = vec![0; 64 * 1024];
    loop {
        match reader.read(&mut buffer) {
            Ok(0) => return Ok(hex::encode(digest.finalize())),
            Ok(count) => digest.update(&buffer[..count]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests;
