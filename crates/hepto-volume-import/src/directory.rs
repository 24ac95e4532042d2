//! Reads a directory, without following its symbolic links. Only the listings on the way to the
//! current file are in memory.

use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::hash::Hash;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use hepto_diagnostic::Diagnostic;
use hepto_restic::Id;
use hepto_restic::format::{Node, NodeKind, Xattr};
use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::error::{changed, unreadable};
use crate::summary::{Summary, version};
use crate::upload::Upload;

/// `XATTR_SIZE_MAX` and `XATTR_LIST_MAX`.
const MAX_XATTR_BYTES: usize = 64 << 10;

/// Counts `relative` and everything below it, and checks that it is readable.
pub fn scan(root: &Path, relative: &Path, summary: &mut Summary) -> Result<(), Diagnostic> {
    let path = &root.join(relative);
    let (node, metadata) = inspect(path).map_err(unreadable(path))?;
    (relative, version(&metadata)).hash(&mut summary.hasher);
    summary.add(relative, &node, node.size.min(metadata.blocks() * 512))?;
    if metadata.is_file() {
        open(path)?;
    } else if metadata.is_dir() {
        for name in list(path).map_err(unreadable(path))? {
            scan(root, &relative.join(name), summary)?;
        }
    }
    Ok(())
}

/// Stores `path` and everything below it.
pub fn upload(path: &Path, output: &mut Upload) -> Result<Node, Diagnostic> {
    let (mut node, metadata) = inspect(path).map_err(unreadable(path))?;
    node.xattrs = xattrs(path).map_err(unreadable(path))?;
    if metadata.is_file() {
        node.kind = output.file(path, node.size, &mut open(path)?)?;
    } else if metadata.is_dir() {
        let mut children = Vec::new();
        for name in list(path).map_err(unreadable(path))? {
            children.push(upload(&path.join(name), output)?);
        }
        node.kind = output.directory(path, children)?;
    }
    let after = fs::symlink_metadata(path).map_err(unreadable(path))?;
    if version(&after) != version(&metadata) {
        return Err(changed(path));
    }
    Ok(node)
}

fn list(path: &Path) -> io::Result<Vec<OsString>> {
    let names = fs::read_dir(path)?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable();
    Ok(names)
}

fn open(path: &Path) -> Result<File, Diagnostic> {
    // The file may have been replaced by a link or a FIFO.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = rustix::fs::open(path, flags, Mode::empty()).map_err(io::Error::from);
    file.map(File::from).map_err(unreadable(path))
}

/// Returns the node without its content and its extended attributes.
fn inspect(path: &Path) -> io::Result<(Node, Metadata)> {
    let metadata = fs::symlink_metadata(path)?;
    let kind = match FileType::from_raw_mode(metadata.mode()) {
        FileType::RegularFile => NodeKind::File(Vec::new()),
        FileType::Directory => NodeKind::Directory(Id::default()),
        FileType::Symlink => NodeKind::Symlink(fs::read_link(path)?.into()),
        FileType::Fifo => NodeKind::Fifo,
        FileType::CharacterDevice if metadata.rdev() == 0 => NodeKind::Whiteout,
        _ => NodeKind::Other,
    };
    let is_linked = metadata.is_file() && metadata.nlink() > 1;
    let node = Node {
        name: path.file_name().unwrap_or_default().into(),
        kind,
        size: if metadata.is_file() {
            metadata.len()
        } else {
            0
        },
        mode: metadata.mode() & 0o7777,
        uid: metadata.uid(),
        gid: metadata.gid(),
        mtime: Some((metadata.mtime(), metadata.mtime_nsec() as u32)),
        hard_link: is_linked.then_some((metadata.dev(), metadata.ino())),
        xattrs: Vec::new(),
    };
    Ok((node, metadata))
}

fn xattrs(path: &Path) -> io::Result<Vec<Xattr>> {
    let mut buffer = vec![0_u8; MAX_XATTR_BYTES];
    let length = match rustix::fs::llistxattr(path, &mut buffer[..]) {
        Err(Errno::NOTSUP) => 0,
        result => result?,
    };
    let names = buffer[..length].to_vec();
    let mut xattrs = Vec::new();
    for name in names
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty())
    {
        let length = rustix::fs::lgetxattr(path, name, &mut buffer[..])?;
        xattrs.push(Xattr {
            name: String::from_utf8_lossy(name).into_owned(),
            value: buffer[..length].to_vec(),
        });
    }
    Ok(xattrs)
}
