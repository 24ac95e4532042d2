//! Which contents of a volume are left out of its snapshots.

use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags, fstat, openat};
use serde::{Deserialize, Serialize};

/// The file that marks a cache, according to the Cache Directory Tagging Specification.
pub(crate) const CACHE_TAG: &CStr = c"CACHEDIR.TAG";
const CACHE_TAG_SIGNATURE: &[u8; 43] = b"Signature: 8a477f597d28d172789f06886806bc55";
const MAX_PATTERNS: usize = 32;
const MAX_PATTERN_BYTES: usize = 255;

/// An excluded directory stays in the snapshot, with its owner and mode but without its contents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exclusions {
    /// Paths from the volume's root. `*` matches any part of one name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub patterns: Vec<String>,
    /// Also excludes the directories that have a `CACHEDIR.TAG`, except the root.
    pub excludes_caches: bool,
}

impl Exclusions {
    /// Parses patterns that are separated by commas or line breaks. Returns `None` if one is invalid,
    /// or would exclude the whole volume.
    pub fn parse_patterns(text: &str) -> Option<Vec<String>> {
        let entries = text.split([',', '\n']).map(str::trim);
        let entries = entries.filter(|entry| !entry.is_empty());
        let patterns: Vec<String> = entries.map(normalize).collect::<Option<_>>()?;
        (patterns.len() <= MAX_PATTERNS).then_some(patterns)
    }

    /// Returns whether nothing is excluded.
    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty() && !self.excludes_caches
    }

    /// Returns whether a pattern names exactly this path, which is relative to the volume's root.
    pub fn matches(&self, path: &Path) -> bool {
        self.patterns.iter().any(|pattern| {
            let mut names = path.iter();
            let mut parts = pattern.split('/');
            parts.all(|part| {
                let name = names.next();
                name.is_some_and(|name| matches_name(part.as_bytes(), name.as_bytes()))
            }) && names.next().is_none()
        })
    }

    /// Returns whether anything may be excluded below a directory at this depth. The root has depth 0.
    pub(crate) fn reaches_below(&self, depth: usize) -> bool {
        let is_deeper = |pattern: &String| pattern.split('/').count() > depth;
        self.excludes_caches || self.patterns.iter().any(is_deeper)
    }

    /// Returns whether the open directory is a cache to exclude. A tag that cannot be read is none.
    pub(crate) fn is_cache(&self, directory: BorrowedFd<'_>) -> bool {
        self.excludes_caches && read_signature(directory).as_ref() == Some(CACHE_TAG_SIGNATURE)
    }
}

pub(crate) fn is_cache_tag(name: &OsStr) -> bool {
    name.as_bytes() == CACHE_TAG.to_bytes()
}

fn normalize(pattern: &str) -> Option<String> {
    let parts = pattern.split('/').filter(|part| !matches!(*part, "" | "."));
    let parts: Vec<_> = parts.collect();
    let is_invalid = pattern.len() > MAX_PATTERN_BYTES
        || pattern.contains("**")
        || pattern.contains(char::is_control)
        || parts.contains(&"..")
        || parts.iter().all(|part| *part == "*");
    (!is_invalid).then(|| parts.join("/"))
}

/// Takes the first occurrence of each literal part, so the time is polynomial for any pattern.
fn matches_name(pattern: &[u8], name: &[u8]) -> bool {
    let mut literals = pattern.split(|byte| *byte == b'*');
    let Some(mut rest) = name.strip_prefix(literals.next().unwrap_or_default()) else {
        return false;
    };
    let Some(last) = literals.next_back() else {
        return rest.is_empty();
    };
    for literal in literals {
        let Some(start) = (0..=rest.len()).find(|start| rest[*start..].starts_with(literal)) else {
            return false;
        };
        rest = &rest[start + literal.len()..];
    }
    rest.ends_with(last)
}

/// Pods control the directory, so this opens nothing but a regular file.
fn read_signature(directory: BorrowedFd<'_>) -> Option<[u8; 43]> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = openat(directory, CACHE_TAG, flags, Mode::empty()).ok()?;
    if !FileType::from_raw_mode(fstat(&handle).ok()?.st_mode).is_file() {
        return None;
    }
    let mut file = File::open(format!("/proc/self/fd/{}", handle.as_raw_fd())).ok()?;
    let mut signature = [0; 43];
    file.read_exact(&mut signature).ok()?;
    Some(signature)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_normalized_or_rejected() {
        let patterns = Exclusions::parse_patterns(" /cache/, ./media//remote_*\r\n*.log,\n");
        assert_eq!(patterns.unwrap(), ["cache", "media/remote_*", "*.log"]);
        assert_eq!(Exclusions::parse_patterns(""), Some(Vec::new()));
        let too_many = "a,".repeat(MAX_PATTERNS + 1);
        for text in ["/", ".", "*", "*/*", "a,../b", "**/cache", &too_many] {
            assert_eq!(Exclusions::parse_patterns(text), None, "{text}");
        }
    }

    #[test]
    fn pattern_matches_whole_names_from_the_root() {
        let exclusions = Exclusions {
            patterns: Exclusions::parse_patterns("cache,*/remote_*,a*b*ba").unwrap(),
            excludes_caches: false,
        };
        for path in ["cache", "media/remote_", "media/remote_x", "abba", "a-b-ba"] {
            assert!(exclusions.matches(Path::new(path)), "{path}");
        }
        for path in ["", "caches", "x/cache", "remote_x", "a/b/remote_x", "aba"] {
            assert!(!exclusions.matches(Path::new(path)), "{path}");
        }
    }
}
