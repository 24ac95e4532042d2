//! The k3s binaries that a node has used. They are recorded in `<storage>/<node>/k3s.toml` for the
//! next supervisor, for rollbacks and for pruning the store.

use std::fs;
use std::io;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::Path;
use std::sync::Mutex;

use hepto_base::sync::lock;
use serde::{Deserialize, Serialize};

use super::write_atomic;
use super::{Acquired, Digest, Error};

/// Relative to the node directory.
const FILE_NAME: &str = "k3s.toml";

/// Identity of a k3s binary. The store keeps the binary as long as a history refers to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BinaryInfo {
    /// Digest of the binary, which is also its key in the store.
    pub sha256: Digest,
    /// Display name: a version or a path.
    pub name: String,
    /// Digest of the accompanying image archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images: Option<Digest>,
}

impl From<&Acquired> for BinaryInfo {
    fn from(acquired: &Acquired) -> BinaryInfo {
        BinaryInfo {
            sha256: acquired.digest,
            name: acquired.name.clone(),
            images: acquired.images.as_ref().map(|images| images.digest),
        }
    }
}

/// The k3s binaries that a node has used. The store keeps every digest listed here.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// Last acquired binary. It is running or will be started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acquired: Option<BinaryInfo>,
    /// Last binary that was started or adopted.
    #[serde(rename = "ran", skip_serializing_if = "Option::is_none")]
    pub last_started: Option<BinaryInfo>,
    /// Last binary with which the node was ready.
    #[serde(rename = "good", skip_serializing_if = "Option::is_none")]
    pub last_good: Option<BinaryInfo>,
}

impl History {
    /// Reads the history from the node directory. A missing or unreadable file yields an empty
    /// history, because it is a record rather than configuration.
    pub fn read(node_directory: &Path) -> History {
        History::try_read(node_directory).unwrap_or_default()
    }

    /// Like [`History::read`], but reports an unreadable file. Pruning must not treat that as
    /// empty.
    pub(super) fn try_read(node_directory: &Path) -> io::Result<History> {
        match fs::read_to_string(node_directory.join(FILE_NAME)) {
            // The file always starts with a comment, so an empty one was truncated by a power
            // failure.
            Ok(text) if text.is_empty() => Err(io::Error::other("it is empty")),
            Ok(text) => toml::from_str(&text).map_err(io::Error::other),
            // The storage directory also contains entries that are not nodes, including plain
            // files.
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => {
                Ok(History::default())
            }
            Err(error) => Err(error),
        }
    }

    /// Updates the file atomically. Writes nothing if the history is unchanged.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn update(node_directory: &Path, change: impl FnOnce(&mut History)) -> Result<(), Error> {
        // Serialize updates: k3s is acquired and started on different threads.
        static UPDATE_LOCK: Mutex<()> = Mutex::new(());
        let _guard = lock(&UPDATE_LOCK);
        let before = History::read(node_directory);
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return Ok(());
        }
        let text = toml::to_string(&after).expect("a history is tables of text");
        let header = "# Which k3s this node has had. Written by hepto-node.\n\n";
        write_atomic(&node_directory.join(FILE_NAME), &format!("{header}{text}"))
    }

    /// Returns the digests of all listed binaries and image archives.
    pub fn digests(&self) -> impl Iterator<Item = Digest> {
        let binary = [&self.acquired, &self.last_started, &self.last_good];
        binary
            .into_iter()
            .flatten()
            .flat_map(|binary| [Some(binary.sha256), binary.images])
            .flatten()
    }
}

/// Returns the k3s of this number.
#[cfg(test)]
pub fn version(number: u8) -> BinaryInfo {
    BinaryInfo {
        sha256: Digest::of(&[number][..]).unwrap(),
        name: format!("v{number}"),
        images: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binary(byte: u8) -> BinaryInfo {
        BinaryInfo {
            images: (byte == 2).then(|| Digest::of(&b"images"[..]).unwrap()),
            ..version(byte)
        }
    }

    #[test]
    fn history_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(History::read(dir.path()), History::default());
        History::update(dir.path(), |history| history.last_good = Some(binary(1))).unwrap();
        History::update(dir.path(), |history| history.last_started = Some(binary(2))).unwrap();
        let expected = History {
            acquired: None,
            last_started: Some(binary(2)),
            last_good: Some(binary(1)),
        };
        assert_eq!(History::read(dir.path()), expected);
        assert_eq!(expected.digests().count(), 3);
    }

    #[test]
    fn corrupt_history_reads_as_empty_but_fails_try_read() {
        let dir = tempfile::tempdir().unwrap();
        for content in ["good = 5", "", "\0\0\0\0"] {
            fs::write(dir.path().join(FILE_NAME), content).unwrap();
            assert_eq!(History::read(dir.path()), History::default());
            assert!(History::try_read(dir.path()).is_err(), "{content:?}");
        }
    }

    #[test]
    fn reads_history_of_earlier_releases() {
        for release in hepto_tests::releases() {
            let history = History::try_read(&release.join("stored")).unwrap();
            assert!(history.acquired.is_some() && history.last_good.is_some());
            assert_eq!(history.last_started, history.last_good);
        }
    }
}
