//! Lists a directory, and merges its names into the cached entries.

use std::iter::from_fn;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;

use rustix::fs::{FileType, RawDir};

use crate::capture::entry::{Directory, Entry};
use crate::capture::excluded::Names;

pub(super) fn sorted_names(
    directory: &OwnedFd,
    buffer: &mut [MaybeUninit<u8>],
) -> rustix::io::Result<Names> {
    let mut names = Vec::new();
    let mut dirents = RawDir::new(directory, buffer);
    while let Some(dirent) = dirents.next() {
        let dirent = dirent?;
        if !matches!(dirent.file_name().to_bytes(), b"." | b"..")
            && dirent.file_type() != FileType::Socket
        {
            names.push((dirent.file_name().to_owned(), dirent.ino()));
        }
    }
    names.sort_unstable();
    // A name that is deleted and created again during the listing may appear twice.
    names.dedup_by(|next, previous| next.0 == previous.0);
    Ok(names)
}

/// Makes the children match the sorted `names`, in place, keeping what is known about the names that remain.
///
/// With `compare_inodes`, a name that has another inode becomes pending: there are no events for the contents of a directory that was moved here.
pub(super) fn merge(listed: &mut Directory, names: Names, compare_inodes: bool) {
    let mut names = names.into_iter().peekable();
    let mut added = Vec::new();
    let children = &mut listed.children;
    let mut is_modified = false;
    children.retain_mut(|child| {
        added.extend(from_fn(|| names.next_if(|(name, _)| *name < child.name)));
        let found = names.next_if(|(name, _)| *name == child.name);
        let inode = found.map(|(_, inode)| inode);
        if inode.is_none_or(|inode| compare_inodes && inode != child.stat.inode) {
            child.invalidate();
            is_modified = true;
        }
        inode.is_some()
    });
    added.extend(names);
    is_modified |= !added.is_empty();
    let mut end = children.len();
    children.reserve_exact(added.len());
    children.resize_with(end + added.len(), Entry::default);
    while let Some((name, _)) = added.pop() {
        while end > 0 && children[end - 1].name > name {
            children.swap(end - 1, end + added.len());
            end -= 1;
        }
        children[end + added.len()].name = name;
    }
    if is_modified {
        listed.mark_modified();
    }
}
