//! Recognizes a volume's directory, so that a missing or replaced one is never backed up.
//!
//! The identity is the inode number and the birth time. It is recorded in a file outside the
//! volume, together with the identity of that file's own directory. If the latter has changed, the
//! whole tree was copied (into an image, or to another disk), and the copy is accepted.

use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use hepto_base::state_file::LoadError;
use hepto_base::{StateFile, atomic_file};
use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, statx};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::fence::hide;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Identity {
    inode: u64,
    /// File systems reuse inode numbers at once. Not all of them have a birth time.
    born: Option<(i64, u32)>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    volume: Identity,
    records: Identity,
}

/// A volume's directory and the file that records its identity, as host paths.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Marked {
    /// Where the directory is unless it is hidden.
    pub directory: PathBuf,
    /// The file that records its identity.
    pub record: PathBuf,
}

impl Marked {
    /// Accepts the current directory as the volume's.
    pub fn record(&self) -> io::Result<()> {
        let volume = self.current()?.ok_or(ErrorKind::NotFound)?;
        let parent = atomic_file::folder(&self.record);
        create_private_directory(parent)?;
        let records = identify(parent)?.ok_or(ErrorKind::NotFound)?;
        StateFile::new(&self.record).save(&Record { volume, records })
    }

    /// Whether the directory is the recorded one.
    pub fn is_intact(&self) -> io::Result<bool> {
        let record: Record = match StateFile::new(&self.record).read() {
            Ok(Some(record)) => record,
            Err(LoadError::Io(error)) => return Err(error),
            _ => return Ok(false),
        };
        let Some(current) = self.current()? else {
            return Ok(false);
        };
        if identify(atomic_file::folder(&self.record))? != Some(record.records) {
            return self.record().map(|()| true);
        }
        Ok(current == record.volume)
    }

    /// Whether the record is missing or damaged, although the directory has entries.
    pub fn has_lost_record(&self) -> bool {
        let record = StateFile::<Record>::new(&self.record).read();
        matches!(record, Ok(None) | Err(LoadError::Damaged(_)))
            && hide::locate(&self.directory)
                .read_dir()
                .is_ok_and(|mut entries| entries.next().is_some())
    }

    fn current(&self) -> io::Result<Option<Identity>> {
        // The guard may hide or reveal the directory between two checks.
        let hidden = hide::hidden_path(&self.directory);
        for path in [&hidden, &self.directory, &hidden] {
            if let Some(identity) = identify(path)? {
                return Ok(Some(identity));
            }
        }
        Ok(None)
    }
}

/// Returns `None` if there is no directory at `path`.
fn identify(path: &Path) -> io::Result<Option<Identity>> {
    let wanted = StatxFlags::TYPE | StatxFlags::INO | StatxFlags::BTIME;
    let status = match statx(CWD, path, AtFlags::empty(), wanted) {
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
        status => status?,
    };
    let has_birth_time = status.stx_mask & StatxFlags::BTIME.bits() != 0;
    let is_directory = FileType::from_raw_mode(status.stx_mode.into()) == FileType::Directory;
    Ok(is_directory.then_some(Identity {
        inode: status.stx_ino,
        born: has_birth_time.then_some((status.stx_btime.tv_sec, status.stx_btime.tv_nsec)),
    }))
}

/// Creates a directory and its parents with mode 0700.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn marked(root: &Path) -> Marked {
        Marked {
            directory: root.join("data"),
            record: root.join("identity/id"),
        }
    }

    #[test]
    fn replaced_directory_is_detected_but_copied_tree_is_accepted() {
        let old = tempfile::tempdir().unwrap();
        let new = tempfile::tempdir().unwrap();
        let volume = marked(old.path());
        let copy = marked(new.path());
        assert!(volume.record().is_err());
        fs::create_dir(&volume.directory).unwrap();
        assert!(!volume.is_intact().unwrap());
        volume.record().unwrap();
        hide::hide(&volume.directory).unwrap();
        assert!(volume.is_intact().unwrap());
        hide::reveal(&volume.directory).unwrap();

        fs::create_dir(new.path().join("identity")).unwrap();
        fs::copy(&volume.record, &copy.record).unwrap();
        assert!(!copy.is_intact().unwrap());
        fs::create_dir(&copy.directory).unwrap();
        assert!(copy.is_intact().unwrap());

        fs::rename(&volume.directory, old.path().join("moved")).unwrap();
        assert!(!volume.is_intact().unwrap());
        fs::create_dir(&volume.directory).unwrap();
        assert!(!volume.is_intact().unwrap());
    }
}
