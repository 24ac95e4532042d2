//! Recognizes the disk of `backup.directory`, so that backups never land in an empty mount point
//! or on another disk.
//!
//! A marker file in the directory holds a random ID, which the node also records in its own
//! storage. Device and inode numbers would not do: they change when a USB disk is plugged in again.
//! An empty marker is the owner's request to use that disk from now on.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use hepto_base::StateFile;
use hepto_base::state_file::LoadError;
use hepto_config::secret_file::quote;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::StoreError;
use hepto_volume::directory_identity::create_private_directory;
use hepto_volume::model::VolumeId;
use hepto_volume::system::random;
use serde::{Deserialize, Serialize};

use super::disk_health::{HOST, missing_mount, resolve, write_error};
use super::settings::Settings;

const MARKER_FILE: &str = ".hepto-store";
const RECORD_FILE: &str = "store.json";

/// Why the disk accepts no backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unavailable {
    /// It is the right disk, and its backups can still be restored.
    pub is_readable: bool,
    pub diagnostic: Diagnostic,
}

/// Which disk the directory is on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Identity {
    /// The node's usual or first one.
    Usual,
    /// One that the owner has just accepted.
    Replacement,
}

/// The disk in use. It is empty until the node has seen one.
#[derive(Default, Serialize, Deserialize)]
struct Record {
    directory: PathBuf,
    id: String,
}

pub struct BackupDisk<'a>(pub &'a Settings);

impl BackupDisk<'_> {
    /// Checks that the right disk is mounted, and marks it on its first use. `assigned` are the
    /// volumes of which this node is a backup node.
    pub fn identify(&self, assigned: &[VolumeId]) -> Result<Identity, Unavailable> {
        let store = &self.0.store;
        let directory = self.directory();
        // A directory elsewhere is never created, because its disk may be unmounted.
        let is_default = directory.parent() == Some(&self.0.node_directory);
        if is_default && store.offered > 0 && !directory.exists() && !directory.is_symlink() {
            let created = self.save(&Record::default());
            let created = created.and_then(|()| create_private_directory(directory));
            created.map_err(|error| self.unwritable(error))?;
        }
        let marker = read(&self.marker())?;
        let record = match self.record_file().read() {
            Err(LoadError::Io(error)) => return Err(unreadable(self.record_file().path(), error)),
            record => record.ok().flatten(),
        };
        let current = record
            .as_ref()
            .filter(|record| record.directory == directory);
        let written = match (marker.as_deref(), current) {
            (Some(""), _) => self.mark().map(|()| Identity::Replacement),
            (Some(id), Some(record)) if id == record.id => Ok(Identity::Usual),
            (Some(_), Some(_)) => return Err(self.foreign()),
            (None, Some(_)) => return Err(self.absent()),
            // The disk comes from another machine, or has a new mount point.
            (Some(id), None) => self.record(id).map(|()| Identity::Usual),
            (None, None) => {
                // An earlier release kept no record, but had a repository for each assignment.
                self.check_unmarked(if record.is_none() { assigned } else { &[] })?;
                let created = File::create(self.marker());
                created.and_then(|_| self.mark()).map(|()| Identity::Usual)
            }
        };
        match written {
            // Pruning must remain possible. The next check tries again.
            Err(error) if error.kind() == ErrorKind::StorageFull => Ok(Identity::Usual),
            written => written.map_err(|error| self.unwritable(error)),
        }
    }

    /// Checks that the disk accepts writes. Without `probe`, this does not spin it up.
    pub fn check_writable(&self, probe: bool) -> Result<(), Unavailable> {
        if let Some(error) = write_error(Path::new(HOST), &resolve(self.directory())) {
            return Err(match error.kind() {
                ErrorKind::ReadOnlyFilesystem => self.unwritable(error),
                _ => unreadable(self.directory(), error),
            });
        }
        match probe.then(|| self.0.store.open().probe()) {
            None | Some(Ok(()) | Err(StoreError::Full(_))) => Ok(()),
            Some(Err(error)) => Err(self.unwritable(error)),
        }
    }

    /// Checks that a directory without a marker is not merely a mount point. It must have one of
    /// the `expected` repositories.
    fn check_unmarked(&self, expected: &[VolumeId]) -> Result<(), Unavailable> {
        let names = self.0.store.open().volumes();
        let names = names.map_err(|error| unreadable(self.directory(), error))?;
        let is_found = |volume: &VolumeId| names.contains(&volume.to_string());
        if names.is_empty() && self.0.store.offered == 0 {
            return Err(Unavailable {
                is_readable: false,
                diagnostic: diagnostic!(W_BACKUP_DISK::no_offer),
            });
        }
        if !(expected.is_empty() || expected.iter().any(is_found)) {
            return Err(self.absent());
        }
        if expected.is_empty() && !self.record_file().path().exists() {
            // Later assignments must not be taken for those of an earlier release. If this fails,
            // the owner has to accept the disk.
            let _ = self.save(&Record::default());
        }
        let directory = self.directory().canonicalize().map_err(|_| self.absent())?;
        if missing_mount(&directory, &self.0.node_directory).is_some() {
            return Err(self.absent());
        }
        Ok(())
    }

    /// Gives an empty marker a new ID. After a crash, the marker is still empty.
    fn mark(&self) -> io::Result<()> {
        // On a read-only disk, this fails before the record changes.
        let mut marker = File::options().write(true).open(self.marker())?;
        let id = format!("{:016x}{:016x}", random(), random());
        self.record(&id)?;
        io::Write::write_all(&mut marker, format!("{id}\n").as_bytes())?;
        marker.sync_all()?;
        tracing::info!(path = %self.directory().display(), "marked the backup disk");
        File::open(self.directory())?.sync_all()
    }

    fn record(&self, id: &str) -> io::Result<()> {
        self.save(&Record {
            directory: self.directory().into(),
            id: id.into(),
        })
    }

    fn save(&self, record: &Record) -> io::Result<()> {
        create_private_directory(&self.0.state_directory())?;
        self.record_file().save(record)
    }

    fn directory(&self) -> &Path {
        &self.0.store.directory
    }

    fn marker(&self) -> PathBuf {
        self.directory().join(MARKER_FILE)
    }

    fn record_file(&self) -> StateFile<Record> {
        StateFile::new(self.0.state_directory().join(RECORD_FILE))
    }

    fn absent(&self) -> Unavailable {
        let path = self.directory().display();
        let marker = quote(&self.marker());
        Unavailable {
            is_readable: false,
            diagnostic: diagnostic!(W_BACKUP_DISK::absent, path, marker),
        }
    }

    fn foreign(&self) -> Unavailable {
        let path = self.directory().display();
        let marker = quote(&self.marker());
        Unavailable {
            is_readable: false,
            diagnostic: diagnostic!(W_BACKUP_DISK::foreign, path, marker),
        }
    }

    fn unwritable(&self, error: impl Display) -> Unavailable {
        let path = self.directory().display();
        Unavailable {
            is_readable: true,
            diagnostic: diagnostic!(W_BACKUP_DISK::unwritable, path, error),
        }
    }
}

fn unreadable(path: &Path, error: impl Display) -> Unavailable {
    Unavailable {
        is_readable: false,
        diagnostic: diagnostic!(W_BACKUP_DISK::unreadable, path = path.display(), error),
    }
}

/// Returns `None` if the file does not exist.
fn read(path: &Path) -> Result<Option<String>, Unavailable> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).trim().into())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unreadable(path, error)),
    }
}
