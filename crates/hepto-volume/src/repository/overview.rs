//! What every backup needs to know about its repository. The primary caches it, because reading it
//! again would take more traffic than a small backup itself.

use std::collections::BTreeMap;
use std::io;

use base64::prelude::{BASE64_STANDARD, Engine};
use hepto_restic::{FileType, Id, Storage, content_id};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// In Base64, this fits into the response's frame.
const MAX_INLINE_INDEX_BYTES: u32 = 2900;
/// The engine tries no more than these.
const MAX_KEY_FILES: usize = 16;

/// A small encrypted file. In JSON it is Base64.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Contents(pub Vec<u8>);

impl Serialize for Contents {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Contents {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let decoded = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
        decoded.map(Contents).map_err(de::Error::custom)
    }
}

/// How a repository differs from a cached [`Overview`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Difference {
    /// Not at all.
    Unchanged,
    /// By this index file, as after one small backup.
    NewIndex(Contents),
}

/// The key files, the config file, and the list of the index files.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    pub(super) keys: BTreeMap<Id, Contents>,
    pub(super) config: Contents,
    /// With their sizes in bytes.
    pub(super) indexes: BTreeMap<Id, u32>,
}

impl Overview {
    pub(super) fn read(storage: &dyn Storage) -> io::Result<Overview> {
        let mut keys = BTreeMap::new();
        for (id, _) in storage.list(FileType::Key)?.into_iter().take(MAX_KEY_FILES) {
            keys.insert(id, Contents(storage.read(FileType::Key, &id)?));
        }
        Ok(Overview {
            keys,
            config: Contents(storage.read(FileType::Config, &Id::default())?),
            indexes: storage.list(FileType::Index)?.into_iter().collect(),
        })
    }

    /// Returns the XOR of the files' digests. If two overviews differ by one file, the XOR of their
    /// fingerprints is its ID.
    pub(super) fn fingerprint(&self) -> Id {
        let files = self.keys.values().chain([&self.config]);
        let digests = files.map(|file| content_id(&file.0));
        digests
            .chain(self.indexes.keys().copied())
            .fold(Id::default(), xor)
    }

    /// Compares a repository with a client's fingerprint. `None` makes the client read it again.
    pub fn compare(storage: &dyn Storage, known: Id) -> Option<Difference> {
        let current = Overview::read(storage).ok()?;
        let added = xor(current.fingerprint(), known);
        if added == Id::default() {
            return Some(Difference::Unchanged);
        }
        if *current.indexes.get(&added)? > MAX_INLINE_INDEX_BYTES {
            return None;
        }
        let data = storage.read(FileType::Index, &added).ok()?;
        (content_id(&data) == added).then_some(Difference::NewIndex(Contents(data)))
    }
}

fn xor(left: Id, right: Id) -> Id {
    Id::new(std::array::from_fn(|index| {
        left.as_bytes()[index] ^ right.as_bytes()[index]
    }))
}

#[cfg(test)]
mod tests {
    use hepto_restic::{Directory, Password, create_repository};
    use hepto_rpc::frame::{self, Kind};

    use super::*;

    #[test]
    fn only_one_small_new_index_is_sent_as_a_difference() {
        let root = tempfile::tempdir().unwrap();
        let storage = Directory::new(root.path());
        create_repository(&storage, &Password::generate(), 0).unwrap();
        let add = |data: &[u8]| {
            storage
                .create(FileType::Index, &content_id(data), data)
                .unwrap()
        };
        let after = |change: &dyn Fn()| {
            let known = Overview::read(&storage).unwrap().fingerprint();
            change();
            Overview::compare(&storage, known)
        };
        assert_eq!(after(&|| ()), Some(Difference::Unchanged));

        let largest = vec![1; MAX_INLINE_INDEX_BYTES as usize];
        let difference = after(&|| add(&largest));
        assert_eq!(difference, Some(Difference::NewIndex(Contents(largest))));
        frame::encode(Kind::Stream, &difference).unwrap();
        assert_eq!(after(&|| add(&[1; 4000])), None);

        let add_two = || {
            add(b"a");
            add(b"b");
        };
        assert_eq!(after(&add_two), None);
        let prune = || storage.remove(FileType::Index, &content_id(b"a")).unwrap();
        assert_eq!(after(&prune), None);
        let damage = || {
            storage.remove(FileType::Config, &Id::default()).unwrap();
            storage
                .create(FileType::Config, &Id::default(), b"damaged")
                .unwrap();
        };
        assert_eq!(after(&damage), None);
    }
}
