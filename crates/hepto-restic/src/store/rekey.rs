//! Encrypts a repository with a new master key, one file at a time, so it needs little free space.
//!
//! A new password alone would not help against someone who has read the old key file. The new key
//! file stays in `hepto/rekey` until the end, so that no session or maintenance opens a repository
//! with two keys. Each file shows which key it has, so an interrupted run needs no other state.

use std::collections::HashMap;

use super::error::{Result, StoreError};
use super::health::Health;
use super::layout::{Layout, list};
use super::{Store, catalog, disk, labels};
use crate::cipher::Cipher;
use crate::error::Error;
use crate::format::{
    Blob, IndexFile, IndexPack, PackBuilder, decode_index, encode_file, read_file, verify_pack,
};
use crate::id::{FileType, Id};
use crate::password::Password;
use crate::repository::{create_key, find_key, to_json};
use crate::storage::{Directory, Storage, content_id};

/// An index file is complete at this many blobs.
const INDEX_BLOBS: usize = 4096;

impl Store {
    /// In a worker: makes a repository that one of the `former` passwords opens readable with
    /// `password` only. The IDs of its snapshots change. After a failure, repeat it.
    pub fn rekey(
        &self,
        volume: &str,
        former: &[Password],
        password: &Password,
        sealed_password: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        let layout = &self.layout(volume)?;
        let _writer = self.lock_and_recover(layout)?;
        let _readers = layout.lock_out_readers()?;
        let draft = Directory::new(layout.path("rekey"));
        let mut old = Vec::new();
        for former in former {
            old.extend(open(&layout.files, former)?);
            old.extend(open(&draft, former)?);
        }
        if !old.is_empty() {
            let new = match open(&draft, password)? {
                Some(cipher) => cipher,
                None => Cipher::new(&create_key(&draft, password)?),
            };
            Rekey { layout, old, new }.run()?;
            replace_key_files(layout, &draft)?;
        } else if !list(&layout.files, FileType::Key)?.is_empty() {
            find_key(&layout.files, password)?;
        }
        disk::remove_all(draft.root())?;
        if let Some(sealed) = sealed_password {
            let _state = layout.lock_state()?;
            disk::write(&layout.path("password.age"), sealed)?;
        }
        self.space.recount(layout).map(drop)
    }
}

fn open(directory: &Directory, password: &Password) -> Result<Option<Cipher>> {
    match find_key(directory, password) {
        Err(Error::WrongPassword) => Ok(None),
        key => Ok(Some(Cipher::new(&key?))),
    }
}

fn read(directory: &Directory, kind: FileType, id: &Id) -> Result<Vec<u8>> {
    Ok(directory
        .read(kind, id)
        .map_err(Error::storage("read", kind))?)
}

fn write(layout: &Layout, kind: FileType, data: &[u8]) -> Result<Id> {
    let id = content_id(data);
    disk::write_via(&layout.temporary(), &layout.files.path(kind, &id), data)?;
    Ok(id)
}

fn replace_key_files(layout: &Layout, draft: &Directory) -> Result<()> {
    let new = list(draft, FileType::Key)?;
    for (id, _) in &new {
        write(layout, FileType::Key, &read(draft, FileType::Key, id)?)?;
    }
    for file in list(&layout.files, FileType::Key)? {
        if !new.contains(&file) {
            disk::remove(&layout.files.path(FileType::Key, &file.0))?;
        }
    }
    Ok(())
}

struct Rekey<'a> {
    layout: &'a Layout,
    old: Vec<Cipher>,
    new: Cipher,
}

impl Rekey<'_> {
    fn run(&self) -> Result<()> {
        let layout = self.layout;
        // Unfinished uploads have the old key. The quarantine itself carries the lock.
        for path in disk::list(layout.quarantine.root())? {
            disk::remove_all(&path)?;
        }
        disk::remove_all(&layout.path("incoming"))?;
        self.replace_packs_and_indexes()?;
        self.replace_snapshots()?;
        let config = disk::read(&layout.files.path(FileType::Config, &Id::default()))?;
        if let Some(config) = config.and_then(|data| self.reencrypt(&data)) {
            write(layout, FileType::Config, &config)?;
        }
        Health::update(layout, |health| {
            health.expected_files = 0;
            health.requested = true;
        })
    }

    /// Returns `None` if the data has the new key already, or is damaged.
    fn reencrypt(&self, data: &[u8]) -> Option<Vec<u8>> {
        self.old
            .iter()
            .find_map(|old| self.new.reencrypt(old, data))
    }

    fn replace_packs_and_indexes(&self) -> Result<()> {
        let files = &self.layout.files;
        let old_indexes = list(files, FileType::Index)?;
        let mut data = IndexFile::default();
        let mut trees = IndexFile::default();
        for (id, _) in list(files, FileType::Pack)? {
            let Some(pack) = self.replace_pack(&id)? else {
                continue;
            };
            let index = if pack.has_trees() {
                &mut trees
            } else {
                &mut data
            };
            index.packs.push(pack);
            let blobs: usize = index.packs.iter().map(|pack| pack.blobs.len()).sum();
            if blobs >= INDEX_BLOBS {
                self.write_index(&std::mem::take(index))?;
            }
        }
        self.write_index(&data)?;
        self.write_index(&trees)?;
        for (id, _) in old_indexes {
            disk::remove(&files.path(FileType::Index, &id))?;
        }
        Ok(())
    }

    fn write_index(&self, index: &IndexFile) -> Result<()> {
        if !index.packs.is_empty() {
            write(
                self.layout,
                FileType::Index,
                &encode_file(&self.new, &to_json(index)),
            )?;
        }
        Ok(())
    }

    /// Deletes a pack only after a verified one with all its intact blobs is durable.
    fn replace_pack(&self, id: &Id) -> Result<Option<IndexPack>> {
        let files = &self.layout.files;
        let data = read(files, FileType::Pack, id)?;
        let blobs = match self
            .old
            .iter()
            .find_map(|old| verify_pack(old, id, &data).ok())
        {
            Some(pack) => pack.blobs,
            None => match verify_pack(&self.new, id, &data) {
                Ok(pack) => return Ok(Some(pack)),
                Err(_) => self.blobs_of_damaged_pack(id)?,
            },
        };
        let mut builder = PackBuilder::default();
        for blob in &blobs {
            let stored = data.get(blob.offset as usize..(blob.offset + blob.length) as usize);
            if let Some(stored) = stored.and_then(|stored| self.reencrypt(stored)) {
                builder.add(blob, &stored);
            }
        }
        let Some(data) = builder.finish(&self.new) else {
            return Ok(None);
        };
        let pack = verify_pack(&self.new, &content_id(&data), &data)?;
        write(self.layout, FileType::Pack, &data)?;
        disk::remove(&files.path(FileType::Pack, id))?;
        Ok(Some(pack))
    }

    fn blobs_of_damaged_pack(&self, id: &Id) -> Result<Vec<Blob>> {
        Health::update(self.layout, |health| health.suspect = true)?;
        let files = &self.layout.files;
        for (file, _) in list(files, FileType::Index)? {
            let decode = |old: &Cipher| {
                decode_index(&read_file(files, old, FileType::Index, &file).ok()?).ok()
            };
            let index = self.old.iter().find_map(decode).unwrap_or_default();
            if let Some(pack) = index.packs.into_iter().find(|pack| pack.id == *id) {
                return Ok(pack.blobs);
            }
        }
        Ok(Vec::new())
    }

    /// A repeated run computes the same new IDs.
    fn replace_snapshots(&self) -> Result<()> {
        let layout = self.layout;
        let old_labels = labels::load(layout)?;
        let mut renamed = HashMap::new();
        for (id, _) in list(&layout.files, FileType::Snapshot)? {
            if let Some(data) = self.reencrypt(&read(&layout.files, FileType::Snapshot, &id)?) {
                let new = write(layout, FileType::Snapshot, &data)?;
                if let Some(label) = old_labels.get(&id) {
                    labels::add(layout, &new, label)?;
                }
                renamed.insert(id, new);
            }
        }
        let rename = |id: &mut Id| *id = renamed.get(&*id).copied().unwrap_or(*id);
        Health::update(layout, |health| {
            health.pinned.iter_mut().for_each(|(id, _)| rename(id));
        })?;
        let state = layout.lock_state()?;
        let mut entries = catalog::load(layout)?;
        entries
            .iter_mut()
            .for_each(|entry| rename(&mut entry.snapshot));
        catalog::save(layout, &state, &entries)?;
        for id in renamed.keys() {
            disk::remove(&layout.files.path(FileType::Snapshot, id))?;
        }
        Ok(())
    }
}
