//! Arranges the members of an archive, which may be in any order, into directories.
//!
//! The scan records where each directory ends, so the upload keeps only unfinished ones in memory.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsString;
use std::hash::Hash;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::format::{Node, NodeKind};

use crate::decompress::Input;
use crate::error::{changed, printable, unreadable};
use crate::summary::{Summary, version};
use crate::tar::{Member, Reader};
use crate::upload::{Upload, implied_directory};

/// What the upload must know in advance.
#[derive(Default)]
pub struct Layout {
    /// Every member is at or below this path.
    pub common_ancestor: PathBuf,
    /// For each directory, the position of the last member at or below it.
    last_members: HashMap<PathBuf, u64>,
    link_targets: HashSet<PathBuf>,
    version: [i64; 4],
}

struct OpenDirectory {
    node: Node,
    /// Of two members with one name, the later one counts.
    children: BTreeMap<OsString, Node>,
}

pub fn scan(archive: &Path, summary: &mut Summary) -> Result<Layout, Diagnostic> {
    let mut layout = Layout {
        version: file_version(archive)?,
        ..Layout::default()
    };
    layout.version.hash(&mut summary.hasher);
    let mut symlinks = Vec::new();
    visit(archive, |position, member, _| {
        summary.add(&member.path, &member.node, member.data_bytes)?;
        if position == 0 {
            layout.common_ancestor.clone_from(&member.path);
        }
        while !member.path.starts_with(&layout.common_ancestor) {
            layout.common_ancestor.pop();
        }
        for directory in directories(&member) {
            layout.last_members.insert(directory.into(), position);
        }
        layout.link_targets.extend(member.link);
        if matches!(member.node.kind, NodeKind::Symlink(_)) {
            symlinks.push(member.path);
        }
        Ok(())
    })?;
    for path in symlinks {
        layout.check_not_a_directory(&path)?;
    }
    Ok(layout)
}

/// Returns the root directory.
pub fn upload(archive: &Path, layout: &Layout, output: &mut Upload) -> Result<Node, Diagnostic> {
    let mut open: HashMap<PathBuf, OpenDirectory> = HashMap::new();
    let mut linked: HashMap<PathBuf, Node> = HashMap::new();
    let mut root = None;
    visit(archive, |position, member, reader| {
        // The entry that is complete, and not yet in its parent.
        let mut complete = None;
        if !is_directory(&member) {
            layout.check_not_a_directory(&member.path)?;
            let mut node = store(&member, &linked, reader, output)?;
            if layout.link_targets.contains(&member.path) {
                node.hard_link.get_or_insert((0, position + 1));
                linked.insert(member.path.clone(), node.clone());
            }
            complete = Some(node);
        }
        for path in directories(&member) {
            let mut directory = open.remove(path).unwrap_or_else(|| OpenDirectory {
                node: implied_directory(path, &member.node),
                children: BTreeMap::new(),
            });
            if path == member.path {
                directory.node = member.node.clone();
            }
            if let Some(child) = complete.take() {
                directory.children.insert(child.name.clone(), child);
            }
            if layout.last_members.get(path) == Some(&position) {
                let OpenDirectory { mut node, children } = directory;
                node.kind = output.directory(path, children.into_values().collect())?;
                complete = Some(node);
            } else {
                open.insert(path.into(), directory);
            }
        }
        root = complete;
        Ok(())
    })?;
    match root {
        Some(root) if open.is_empty() && file_version(archive)? == layout.version => Ok(root),
        _ => Err(changed(archive)),
    }
}

impl Layout {
    fn check_not_a_directory(&self, path: &Path) -> Result<(), Diagnostic> {
        if self.last_members.contains_key(path) {
            return Err(diagnostic!(
                E_IMPORT_ARCHIVE::parent,
                name = printable(path)
            ));
        }
        Ok(())
    }
}

/// Returns the node of a member that is not a directory, with its content.
fn store(
    member: &Member,
    linked: &HashMap<PathBuf, Node>,
    reader: &mut Reader,
    output: &mut Upload,
) -> Result<Node, Diagnostic> {
    let mut node = member.node.clone();
    if let Some(target) = &member.link {
        let missing = || diagnostic!(E_IMPORT_ARCHIVE::link, name = printable(&member.path));
        let first = linked.get(target).ok_or_else(missing)?;
        node = Node {
            name: node.name,
            ..first.clone()
        };
    } else if matches!(node.kind, NodeKind::File(_)) {
        node.kind = output.file(&member.path, node.size, reader)?;
    }
    Ok(node)
}

fn is_directory(member: &Member) -> bool {
    matches!(member.node.kind, NodeKind::Directory(_))
}

/// Returns the directories at and above a member, the root last.
fn directories(member: &Member) -> impl Iterator<Item = &Path> {
    let ancestors = member.path.ancestors();
    ancestors.skip(usize::from(!is_directory(member)))
}

/// Calls `visitor` with each member and its position. Its paths are validated.
fn visit(
    archive: &Path,
    mut visitor: impl FnMut(u64, Member, &mut Reader) -> Result<(), Diagnostic>,
) -> Result<(), Diagnostic> {
    let failed = |error: io::Error| {
        let path = printable(archive);
        match error.kind() {
            _ if error.raw_os_error().is_some() => unreadable(archive)(error),
            io::ErrorKind::UnexpectedEof => diagnostic!(E_IMPORT_ARCHIVE::truncated, path),
            _ => diagnostic!(E_IMPORT_ARCHIVE::format, path, error),
        }
    };
    let mut reader = Reader::new(Input::open(archive).map_err(failed)?);
    let mut position = 0;
    while let Some(mut member) = reader.next_member().map_err(failed)? {
        member.path = confine(&member.path)?;
        member.link = member.link.as_deref().map(confine).transpose()?;
        member.node.name = member.path.file_name().unwrap_or_default().into();
        visitor(position, member, &mut reader)?;
        position += 1;
    }
    Ok(())
}

/// Returns the path without `.`, if it is inside the claim.
fn confine(path: &Path) -> Result<PathBuf, Diagnostic> {
    let components = path.components().filter(|part| *part != Component::CurDir);
    let names = components.map(|part| match part {
        Component::Normal(name) if !name.as_encoded_bytes().contains(&0) => Ok(name),
        _ => Err(diagnostic!(
            E_IMPORT_ARCHIVE::outside,
            name = printable(path)
        )),
    });
    names.collect()
}

fn file_version(archive: &Path) -> Result<[i64; 4], Diagnostic> {
    let metadata = fs::metadata(archive).map_err(unreadable(archive))?;
    Ok(version(&metadata))
}
