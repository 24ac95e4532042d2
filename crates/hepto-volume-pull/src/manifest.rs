//! The list of a copy's files, by which a missing file is noticed, or damage to one that no digest names.
//!
//! Each line has a path, a size, and a SHA-256 digest if the file is [`Content::Mutable`]. The last line is the
//! digest of the others.

use std::path::Path;
use std::{fs, io};

use hepto_base::atomic_file;
use hepto_restic::{Id, content_id};

use crate::directory::files;
use crate::protocol::Content;

pub(super) const NAME: &str = "manifest";

/// A file of a copy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    /// The directory of the volume or the master snapshot.
    pub part: String,
    /// Below that.
    pub path: String,
    /// `None` without a manifest.
    pub size: Option<u64>,
    digest: Option<Id>,
}

impl Entry {
    fn parse(line: &str) -> Option<Entry> {
        let mut fields = line.split(' ');
        let (part, path) = fields.next()?.split_once('/')?;
        if part.is_empty() || part.starts_with('.') || Content::of(path).is_none() {
            return None;
        }
        Some(Entry {
            part: part.into(),
            path: path.into(),
            size: fields.next().and_then(|field| field.parse().ok()),
            digest: fields.next().and_then(|field| field.parse().ok()),
        })
    }

    pub(super) fn content(&self) -> Content {
        Content::of(&self.path).expect("the path was checked")
    }

    /// Returns whether `data` from elsewhere is known to be this file.
    pub(super) fn is_replacement(&self, data: &[u8]) -> bool {
        let is_identified = self.digest.is_some() || !matches!(self.content(), Content::Mutable);
        is_identified && self.matches(data)
    }

    pub(super) fn matches(&self, data: &[u8]) -> bool {
        self.content().matches(data) && self.digest.is_none_or(|id| id == content_id(data))
    }
}

/// Returns the files that a copy has now.
pub(super) fn list(copy: &Path) -> io::Result<Vec<Entry>> {
    let paths = files(copy)?.into_iter();
    Ok(paths
        .filter_map(|path| Entry::parse(path.to_str()?))
        .collect::<Vec<_>>())
}

/// Records the files that a copy has now.
pub(super) fn write(copy: &Path) -> io::Result<()> {
    let mut text = String::new();
    for entry in list(copy)? {
        let path = format!("{}/{}", entry.part, entry.path);
        let size = copy.join(&path).metadata()?.len();
        text += &match entry.content() {
            Content::Mutable => {
                let digest = content_id(&fs::read(copy.join(&path))?);
                format!("{path} {size} {}\n", digest.to_hex())
            }
            _ => format!("{path} {size}\n"),
        };
    }
    text += &content_id(text.as_bytes()).to_hex();
    atomic_file::write(&copy.join(NAME), 0o400, text.as_bytes())
}

/// Returns `None` if the manifest is damaged, or missing as in a copy by an earlier release.
pub(super) fn read(copy: &Path) -> Option<Vec<Entry>> {
    let text = fs::read_to_string(copy.join(NAME)).ok()?;
    let (lines, digest) = text.split_at(text.rfind('\n')? + 1);
    if content_id(lines.as_bytes()).to_hex() != digest {
        return None;
    }
    lines.lines().map(Entry::parse).collect()
}
