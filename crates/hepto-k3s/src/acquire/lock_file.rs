//! `lock.toml` of the store: the digests that releases published when they were first used, and which they are held to
//! ever after.

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::write_whole;
use super::{Digest, Error, Known, Version};

/// The file's name in the store.
const NAME: &str = "lock.toml";
/// What a reader is told.
const HEADER: &str = "\
# The SHA-256 digests of what was downloaded, as its release published them at the first use. Written by hepto-node, which
# refuses whatever has another digest later. Remove an entry only when you know why the release changed.

";

/// All entries.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LockFile {
    #[serde(default)]
    file: Vec<Entry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    version: Version,
    name: String,
    sha256: Digest,
    /// Where the digest was read, for a person.
    from: String,
}

impl LockFile {
    /// What is recorded in the store's folder.
    ///
    /// # Errors
    /// When it cannot be read: a record that is damaged holds nobody to anything, and must not look like none.
    pub fn read(folder: &Path) -> Result<LockFile, Error> {
        let path = folder.join(NAME);
        match fs::read_to_string(&path) {
            Ok(text) => toml::from_str(&text).map_err(|error| Error::LockFile {
                path,
                why: error.to_string(),
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(LockFile::default()),
            Err(error) => Err(Error::disk("read", &path, error)),
        }
    }

    /// Whether a power cut has left nothing of the record.
    pub fn is_lost(folder: &Path) -> bool {
        let zeros = |text: Vec<u8>| text.iter().all(|byte| *byte == 0);
        fs::read(folder.join(NAME)).is_ok_and(zeros)
    }

    /// The record of what nodes have had, each digest of which was checked when it came. `program` and `images` are what a
    /// release calls these files.
    pub fn of(had: &[Known], program: &str, images: &str) -> LockFile {
        let entries = had.iter().filter_map(|known| {
            let version: Version = known.name.parse().ok()?;
            let files = [(program, Some(known.sha256)), (images, known.images)];
            Some(files.into_iter().filter_map(move |(name, sha256)| {
                Some(Entry {
                    version: version.clone(),
                    name: name.to_owned(),
                    sha256: sha256?,
                    from: "a node of this storage".to_owned(),
                })
            }))
        });
        let file = entries.flatten().collect();
        LockFile { file }
    }

    /// The digest that a file of a release is held to.
    pub fn digest(&self, version: &Version, name: &str) -> Option<Digest> {
        let is_it = |entry: &&Entry| entry.version == *version && entry.name == name;
        self.file.iter().find(is_it).map(|entry| entry.sha256)
    }

    /// Holds a file of a release to a digest, from now on.
    ///
    /// # Errors
    /// When the disk refuses.
    pub fn hold(
        mut self,
        folder: &Path,
        version: &Version,
        name: &str,
        sha256: Digest,
        from: &str,
    ) -> Result<(), Error> {
        if self.digest(version, name).is_some() {
            return Ok(());
        }
        self.file.push(Entry {
            version: version.clone(),
            name: name.to_owned(),
            sha256,
            from: from.to_owned(),
        });
        let text = toml::to_string(&self).expect("a record is tables of text");
        write_whole(&folder.join(NAME), &format!("{HEADER}{text}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_recorded_once_stays() {
        let folder = tempfile::tempdir().unwrap();
        let version: Version = "v1.33.4+k3s1".parse().unwrap();
        let [first, second] = [&b"1"[..], b"2"].map(|content| Digest::of(content).unwrap());
        for digest in [first, second] {
            let record = LockFile::read(folder.path()).unwrap();
            record
                .hold(folder.path(), &version, "k3s", digest, "https://x")
                .unwrap();
        }
        let record = LockFile::read(folder.path()).unwrap();
        assert_eq!(record.digest(&version, "k3s"), Some(first));
        assert_eq!(record.digest(&version, "k3s-arm64"), None);
        assert_eq!(record.digest(&"v1.33.5+k3s1".parse().unwrap(), "k3s"), None);
    }

    #[test]
    fn a_lost_record_is_made_of_what_nodes_have_had() {
        let folder = tempfile::tempdir().unwrap();
        assert!(!LockFile::is_lost(folder.path()), "there is none yet");
        for (left, lost) in [("", true), ("\0\0\0", true), (HEADER, false)] {
            fs::write(folder.path().join(NAME), left).unwrap();
            assert_eq!(LockFile::is_lost(folder.path()), lost, "{left:?}");
        }
        let digest = Digest::of(&b"k3s"[..]).unwrap();
        let known = |name: &str| Known {
            sha256: digest,
            name: name.to_owned(),
            images: None,
        };
        let record = LockFile::of(&[known("/opt/k3s"), known("v1.33.4+k3s1")], "k3s", "images");
        let version = "v1.33.4+k3s1".parse().unwrap();
        assert_eq!(record.digest(&version, "k3s"), Some(digest));
        assert_eq!(record.digest(&version, "images"), None);
        assert_eq!(record.file.len(), 1);
    }

    #[test]
    fn a_damaged_record_is_an_error_and_not_an_empty_one() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(NAME), "[[file]]\nversion = 5\n").unwrap();
        let error = LockFile::read(folder.path()).unwrap_err();
        assert_eq!(error.code(), "E-K3S-LOCK");
    }

    #[test]
    fn a_release_is_held_to_what_was_recorded_before() {
        for release in hepto_tests::releases() {
            let record = LockFile::read(&release.join("stored")).unwrap();
            let digest = record.digest(&"v1.33.4+k3s1".parse().unwrap(), "k3s");
            assert_eq!(digest, Some(Digest::of(&b"k3s"[..]).unwrap()));
        }
    }
}
