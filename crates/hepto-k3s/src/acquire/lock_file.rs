//! The store's `lock.toml`: trust on first use for the digests that releases publish.

use std::fs;
use std::io;
use std::path::Path;

use hepto_diagnostic::diagnostic;
use serde::{Deserialize, Serialize};

use super::write_atomic;
use super::{BinaryInfo, Digest, Error, Version};

/// Relative to the store directory.
const FILE_NAME: &str = "lock.toml";
/// Comment at the top of the file.
const HEADER: &str = "\
# The SHA-256 digests of what was downloaded, as its release published them at the first use. Written by hepto-node, which
# refuses whatever has another digest later. Remove an entry only when you know why the release changed.

";

/// Contents of `lock.toml`.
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
    /// Origin of the digest. Informational only.
    from: String,
}

impl LockFile {
    /// Reads the lock file from the store directory.
    ///
    /// # Errors
    /// Fails if the file is unreadable or corrupt. Treating it as empty would disable the check.
    pub fn read(dir: &Path) -> Result<LockFile, Error> {
        let path = dir.join(FILE_NAME);
        match fs::read_to_string(&path) {
            Ok(text) => toml::from_str(&text).map_err(|error| {
                Error::Persistent(diagnostic!(E_K3S_LOCK, path = path.display(), error))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(LockFile::default()),
            Err(error) => Err(Error::disk("read", &path, error)),
        }
    }

    /// Returns whether a power failure has left the file empty or zero-filled.
    pub fn is_lost(dir: &Path) -> bool {
        let zeros = |text: Vec<u8>| text.iter().all(|byte| *byte == 0);
        fs::read(dir.join(FILE_NAME)).is_ok_and(zeros)
    }

    /// Rebuilds the lock file from the nodes' histories, whose digests were verified on download.
    /// `program` and `images` are the asset names in a release.
    pub fn of(used: &[BinaryInfo], program: &str, images: &str) -> LockFile {
        let entries = used.iter().filter_map(|binary| {
            let version: Version = binary.name.parse().ok()?;
            let files = [(program, Some(binary.sha256)), (images, binary.images)];
            Some(files.into_iter().filter_map(move |(name, sha256)| {
                Some(Entry {
                    version: version.clone(),
                    name: name.to_owned(),
                    sha256: sha256?,
                    from: "a node that shares this storage".to_owned(),
                })
            }))
        });
        let file = entries.flatten().collect();
        LockFile { file }
    }

    /// Returns the recorded digest of a release asset.
    pub fn digest(&self, version: &Version, name: &str) -> Option<Digest> {
        let is_match = |entry: &&Entry| entry.version == *version && entry.name == name;
        self.file.iter().find(is_match).map(|entry| entry.sha256)
    }

    /// Records the digest of a release asset, unless it already has one.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn record(
        mut self,
        dir: &Path,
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
        write_atomic(&dir.join(FILE_NAME), &format!("{HEADER}{text}"))
    }
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    #[test]
    fn first_recorded_digest_wins() {
        let dir = tempfile::tempdir().unwrap();
        let version: Version = "v1.33.4+k3s1".parse().unwrap();
        let [first, second] = [&b"1"[..], b"2"].map(|content| Digest::of(content).unwrap());
        for digest in [first, second] {
            let lock_file = LockFile::read(dir.path()).unwrap();
            lock_file
                .record(dir.path(), &version, "k3s", digest, "https://x")
                .unwrap();
        }
        let lock_file = LockFile::read(dir.path()).unwrap();
        assert_eq!(lock_file.digest(&version, "k3s"), Some(first));
        assert_eq!(lock_file.digest(&version, "k3s-arm64"), None);
        assert_eq!(
            lock_file.digest(&"v1.33.5+k3s1".parse().unwrap(), "k3s"),
            None
        );
    }

    #[test]
    fn lost_lock_file_is_rebuilt_from_histories() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!LockFile::is_lost(dir.path()), "there is none yet");
        for (content, lost) in [("", true), ("\0\0\0", true), (HEADER, false)] {
            fs::write(dir.path().join(FILE_NAME), content).unwrap();
            assert_eq!(LockFile::is_lost(dir.path()), lost, "{content:?}");
        }
        let digest = Digest::of(&b"k3s"[..]).unwrap();
        let binary = |name: &str| BinaryInfo {
            sha256: digest,
            name: name.to_owned(),
            images: None,
        };
        let lock_file = LockFile::of(
            &[binary("/opt/k3s"), binary("v1.33.4+k3s1")],
            "k3s",
            "images",
        );
        let version = "v1.33.4+k3s1".parse().unwrap();
        assert_eq!(lock_file.digest(&version, "k3s"), Some(digest));
        assert_eq!(lock_file.digest(&version, "images"), None);
        assert_eq!(lock_file.file.len(), 1);
    }

    #[test]
    fn corrupt_lock_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE_NAME), "[[file]]\nversion = 5\n").unwrap();
        let error = LockFile::read(dir.path()).unwrap_err();
        assert_eq!(error.code(), Code::E_K3S_LOCK);
    }

    #[test]
    fn reads_lock_file_of_earlier_releases() {
        for release in hepto_tests::releases() {
            let lock_file = LockFile::read(&release.join("stored")).unwrap();
            let digest = lock_file.digest(&"v1.33.4+k3s1".parse().unwrap(), "k3s");
            assert_eq!(digest, Some(Digest::of(&b"k3s"[..]).unwrap()));
        }
    }
}
