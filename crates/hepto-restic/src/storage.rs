//! Access to the files of a repository.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::id::{FileType, Id};

/// The files of one restic repository. Each is named by its [`content_id`], except the config file, whose ID is `Id::default()`.
pub trait Storage: Send + Sync {
    /// Returns the ID and the size in bytes of every file of a type, in any order.
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>>;

    /// Reads a whole file.
    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>>;

    /// Reads exactly `length` bytes at `offset`.
    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>>;

    /// Creates a file atomically. It never replaces an existing file.
    fn create(&self, kind: FileType, id: &Id, data: &[u8]) -> io::Result<()>;

    /// Deletes a file. Only maintenance needs this, so a storage is append-only by default.
    fn remove(&self, _kind: FileType, _id: &Id) -> io::Result<()> {
        Err(io::Error::new(
            ErrorKind::Unsupported,
            "the repository is append-only",
        ))
    }
}

/// Returns the SHA-256 digest that names a file or a blob.
pub fn content_id(data: &[u8]) -> Id {
    // On a processor without SHA extensions, ring's assembly is twice as fast as the sha2 crate.
    let digest = digest(&SHA256, data);
    Id::new(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// A repository in a local directory, in restic's layout. It enforces no quota and verifies nothing.
#[derive(Debug, Clone)]
pub struct Directory {
    root: PathBuf,
    creates_root: bool,
}

impl Directory {
    /// Uses `root`, which is created with the first file.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            creates_root: true,
        }
    }

    /// Uses `root`, but never creates it, because its disk may have been unmounted.
    pub(crate) fn existing(root: PathBuf) -> Self {
        Self {
            root,
            creates_root: false,
        }
    }

    /// Returns the repository's directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns where a file is, or would be.
    pub fn path(&self, kind: FileType, id: &Id) -> PathBuf {
        let name = id.to_hex();
        match kind {
            FileType::Config => self.root.join("config"),
            FileType::Pack => self
                .root
                .join(kind.dirname())
                .join(&name[..2])
                .join(name.as_str()),
            _ => self.root.join(kind.dirname()).join(name.as_str()),
        }
    }
}

impl Storage for Directory {
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        let mut files = Vec::new();
        let path = self.root.join(kind.dirname());
        match kind {
            FileType::Config => files.extend(file_size(&path)?.map(|size| (Id::default(), size))),
            FileType::Pack => {
                for prefix in entries(&path)?.iter().filter(|prefix| prefix.is_dir()) {
                    list_into(prefix, &mut files)?;
                }
            }
            _ => list_into(&path, &mut files)?,
        }
        Ok(files)
    }

    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>> {
        fs::read(self.path(kind, id))
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>> {
        let file = File::open(self.path(kind, id))?;
        // The range may come from a peer: check it before allocating.
        if u64::from(offset) + u64::from(length) > file.metadata()?.len() {
            return Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the range ends after the file",
            ));
        }
        let mut data = vec![0; length as usize];
        file.read_exact_at(&mut data, offset.into())?;
        Ok(data)
    }

    fn create(&self, kind: FileType, id: &Id, data: &[u8]) -> io::Result<()> {
        let path = self.path(kind, id);
        let parent = path.parent().unwrap_or(&self.root);
        if self.creates_root || self.root.exists() {
            create_directory(parent)?;
        }
        // restic ignores names that are not IDs.
        let temporary = parent.join(format!("tmp-{}", Id::random().to_hex().as_str()));
        let result = write_new(&temporary, data).and_then(|()| rename_new(&temporary, &path));
        if result.is_err() {
            let _ = fs::remove_file(&temporary);
        }
        result?;
        File::open(parent)?.sync_all()
    }

    fn remove(&self, kind: FileType, id: &Id) -> io::Result<()> {
        fs::remove_file(self.path(kind, id))
    }
}

fn write_new(path: &Path, data: &[u8]) -> io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(data)?;
    file.sync_all()
}

fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // NFS and older ZFS lack the flag. A hard link does not replace its target either.
        Err(Errno::INVAL) => match fs::hard_link(from, to) {
            Ok(()) => fs::remove_file(from),
            // FUSE drivers for FAT and exFAT have neither. The store's lock excludes other writers.
            Err(_) if !to.try_exists()? => fs::rename(from, to),
            Err(error) => Err(error),
        },
        result => Ok(result?),
    }
}

/// Creates a directory and its missing ancestors so that they survive a power failure.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    create_directory(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    File::open(parent)?.sync_all()
}

fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn list_into(directory: &Path, files: &mut Vec<(Id, u32)>) -> io::Result<()> {
    for path in entries(directory)? {
        if let Some(id) = path
            .file_name()
            .and_then(|name| name.to_str()?.parse().ok())
        {
            files.extend(file_size(&path)?.map(|size| (id, size)));
        }
    }
    Ok(())
}

fn file_size(path: &Path) -> io::Result<Option<u32>> {
    match fs::metadata(path) {
        Ok(metadata) => u32::try_from(metadata.len())
            .map(Some)
            .map_err(|_| ErrorKind::FileTooLarge.into()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn created_files_are_listed_and_never_replaced() {
        let root = tempfile::tempdir().unwrap();
        let storage = Directory::new(root.path().join("repository"));
        for (kind, id) in [
            (FileType::Pack, content_id(b"abcd")),
            (FileType::Index, content_id(b"abcd")),
            (FileType::Config, Id::default()),
        ] {
            assert_eq!(storage.list(kind).unwrap(), []);
            storage.create(kind, &id, b"abcd").unwrap();
            assert_eq!(
                storage.create(kind, &id, b"other").unwrap_err().kind(),
                ErrorKind::AlreadyExists
            );
            assert_eq!(storage.list(kind).unwrap(), [(id, 4)]);
            assert_eq!(storage.read(kind, &id).unwrap(), b"abcd");
            assert_eq!(storage.read_range(kind, &id, 1, 2).unwrap(), b"bc");
            assert_eq!(
                storage
                    .read_range(kind, &id, 1, u32::MAX)
                    .unwrap_err()
                    .kind(),
                ErrorKind::UnexpectedEof
            );
        }
        assert_eq!(
            entries(&storage.root().join("index")).unwrap().len(),
            1,
            "a temporary file was left"
        );
    }
}
