//! Makes a snapshot of what is still readable of a damaged one.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::cipher::Cipher;
use crate::error::{Error, Result};
use crate::format::{
    Blob, BlobDecoder, BlobKind, IndexFile, IndexPack, MAX_TREE_DEPTH, NodeKind, PackBuilder,
    decode_index, decode_snapshot, decode_tree, encode_file, read_file, read_range, verify_pack,
};
use crate::id::{FileType, Id};
use crate::password::Password;
use crate::repository::{SNAPSHOT_ROOT, read_config, to_json, unlock};
use crate::storage::{Storage, content_id};

/// An index file is complete at this many blobs.
const INDEX_BLOBS: usize = 32_768;

/// The new files, together with `packs` and the source's config and keys, are an intact repository.
#[derive(Debug)]
pub struct Salvaged {
    /// Its only snapshot.
    pub snapshot: Id,
    /// The source's intact packs.
    pub packs: Vec<Id>,
    /// The files and directories that the snapshot lacks, relative to the volume.
    pub lost: Vec<PathBuf>,
}

struct Salvage<'a> {
    source: &'a dyn Storage,
    target: &'a dyn Storage,
    cipher: &'a Cipher,
    decoder: BlobDecoder<'a>,
    /// The packs of the new repository.
    index: Vec<IndexPack>,
    data: HashSet<Id>,
    /// Each readable tree, and its pack in the source.
    trees: HashMap<Id, (Id, Blob)>,
    new_data: PackBuilder,
    new_trees: PackBuilder,
    lost: Vec<PathBuf>,
}

/// Reads all of `source`, and writes the new packs, indexes and snapshot to `target`. A file is kept
/// only if it is whole. Fails if the keys, the snapshot file or the volume's own directory are lost.
pub fn salvage(
    source: &dyn Storage,
    password: &Password,
    snapshot: &Id,
    target: &dyn Storage,
) -> Result<Salvaged> {
    let cipher = &Cipher::new(&unlock(source, password)?);
    read_config(source, cipher)?;
    let json = read_file(source, cipher, FileType::Snapshot, snapshot)?;
    let mut salvage = Salvage {
        source,
        target,
        cipher,
        decoder: BlobDecoder::new(cipher),
        index: Vec::new(),
        data: HashSet::new(),
        trees: HashMap::new(),
        new_data: PackBuilder::default(),
        new_trees: PackBuilder::default(),
        lost: Vec::new(),
    };
    let packs = salvage.scan()?;
    let tree = salvage.rewrite(&decode_snapshot(&json)?, Path::new(""), 0)?;
    let paths = salvage.lost.iter();
    let lost: Vec<_> = paths
        .map(|path| path.strip_prefix(SNAPSHOT_ROOT).unwrap_or(path).into())
        .collect();
    let tree = match tree {
        Some(tree) if !lost.contains(&PathBuf::new()) => tree,
        _ => return Err(Error::Damaged("the volume's directory is lost".into())),
    };
    let mut file = parse(&json)?;
    file["tree"] = tree.to_hex().into();
    salvage.finish()?;
    let snapshot = salvage.create(FileType::Snapshot, &encode_file(cipher, &to_json(&file)))?;
    Ok(Salvaged {
        snapshot,
        packs,
        lost,
    })
}

fn parse(json: &[u8]) -> Result<Value> {
    let value = serde_json::from_slice(json).ok().filter(Value::is_object);
    value.ok_or_else(|| Error::Damaged("a file is not a JSON object".into()))
}

/// Turns damage into `None`.
fn readable<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_damage() => Ok(None),
        result => result.map(Some),
    }
}

impl Salvage<'_> {
    fn list(&self, kind: FileType) -> Result<Vec<(Id, u32)>> {
        self.source.list(kind).map_err(Error::storage("list", kind))
    }

    fn create(&self, kind: FileType, data: &[u8]) -> Result<Id> {
        let id = content_id(data);
        let created = self.target.create(kind, &id, data);
        created.map(|()| id).map_err(Error::storage("create", kind))
    }

    /// Finds the intact blobs, and returns the intact packs. Those need no index, since they have headers.
    fn scan(&mut self) -> Result<Vec<Id>> {
        let mut intact = Vec::new();
        let mut damaged = HashMap::new();
        for (id, size) in self.list(FileType::Pack)? {
            let data = self.source.read(FileType::Pack, &id);
            let data = data.map_err(Error::storage("read", FileType::Pack));
            match readable(data.and_then(|data| verify_pack(self.cipher, &id, &data)))? {
                Some(pack) => {
                    pack.blobs.iter().for_each(|blob| self.register(id, blob));
                    self.index.push(pack);
                    intact.push(id);
                }
                None => drop(damaged.insert(id, size)),
            }
        }
        for (id, _) in self.list(FileType::Index)? {
            let json = read_file(self.source, self.cipher, FileType::Index, &id);
            let index = readable(json.and_then(|json| decode_index(&json)))?;
            for pack in index.unwrap_or_default().packs {
                if let Some(size) = damaged.remove(&pack.id) {
                    self.repack(&pack, size)?;
                }
            }
        }
        Ok(intact)
    }

    fn register(&mut self, pack: Id, blob: &Blob) {
        match blob.kind {
            BlobKind::Data => drop(self.data.insert(blob.id)),
            BlobKind::Tree => drop(self.trees.insert(blob.id, (pack, *blob))),
        }
    }

    /// Copies the intact blobs of a damaged pack, of which `size` bytes exist.
    fn repack(&mut self, pack: &IndexPack, size: u32) -> Result<()> {
        for blob in pack
            .blobs
            .iter()
            .filter(|blob| blob.offset + blob.length <= size)
        {
            let stored = read_range(self.source, &pack.id, blob.offset, blob.length);
            let verified = stored.and_then(|stored| {
                self.decoder
                    .decode(&blob.id, blob.uncompressed_length, &stored)?;
                Ok(stored)
            });
            if let Some(stored) = readable(verified)? {
                self.register(pack.id, blob);
                self.add(blob, &stored)?;
            }
        }
        Ok(())
    }

    fn builder(&mut self, kind: BlobKind) -> &mut PackBuilder {
        match kind {
            BlobKind::Data => &mut self.new_data,
            BlobKind::Tree => &mut self.new_trees,
        }
    }

    fn add(&mut self, blob: &Blob, stored: &[u8]) -> Result<()> {
        let builder = self.builder(blob.kind);
        builder.add(blob, stored);
        if builder.is_full() {
            self.write_pack(blob.kind)?;
        }
        Ok(())
    }

    fn write_pack(&mut self, kind: BlobKind) -> Result<()> {
        let cipher = self.cipher;
        if let Some(data) = self.builder(kind).finish(cipher) {
            let id = self.create(FileType::Pack, &data)?;
            self.index.push(verify_pack(cipher, &id, &data)?);
        }
        Ok(())
    }

    /// Returns the tree without its unreadable entries, or `None` if it is unreadable itself.
    fn rewrite(&mut self, id: &Id, path: &Path, depth: usize) -> Result<Option<Id>> {
        if depth > MAX_TREE_DEPTH {
            return Ok(None);
        }
        let Some((pack, blob)) = self.trees.get(id).copied() else {
            return Ok(None);
        };
        let stored = read_range(self.source, &pack, blob.offset, blob.length)?;
        let mut tree = parse(self.decoder.decode(id, blob.uncompressed_length, &stored)?)?;
        let lost_before = self.lost.len();
        let mut kept = Vec::new();
        let entries = tree["nodes"].as_array_mut().map(std::mem::take);
        for mut entry in entries.unwrap_or_default() {
            // The JSON is kept, since a `Node` lacks the fields that only restic uses.
            let node = decode_tree(&to_json(&serde_json::json!({ "nodes": [&entry] })))?.remove(0);
            let path = path.join(&node.name);
            let is_readable = match &node.kind {
                NodeKind::Directory(subtree) => {
                    let subtree = self.rewrite(subtree, &path, depth + 1)?;
                    entry["subtree"] = subtree.map(Id::to_hex).into();
                    subtree.is_some()
                }
                _ => node.content().iter().all(|id| self.data.contains(id)),
            };
            match is_readable {
                true => kept.push(entry),
                false => self.lost.push(path),
            }
        }
        if self.lost.len() == lost_before {
            return Ok(Some(*id));
        }
        tree["nodes"] = kept.into();
        self.add_tree(&to_json(&tree)).map(Some)
    }

    fn add_tree(&mut self, json: &[u8]) -> Result<Id> {
        let stored = self.cipher.encrypt(json);
        let blob = Blob {
            id: content_id(json),
            kind: BlobKind::Tree,
            offset: 0,
            length: stored.len() as u32,
            uncompressed_length: None,
        };
        self.add(&blob, &stored).map(|()| blob.id)
    }

    fn finish(&mut self) -> Result<()> {
        self.write_pack(BlobKind::Data)?;
        self.write_pack(BlobKind::Tree)?;
        let mut file = IndexFile::default();
        let mut blobs = 0;
        while let Some(pack) = self.index.pop() {
            blobs += pack.blobs.len();
            file.packs.push(pack);
            if blobs >= INDEX_BLOBS || self.index.is_empty() {
                self.create(FileType::Index, &encode_file(self.cipher, &to_json(&file)))?;
                file.packs.clear();
                blobs = 0;
            }
        }
        Ok(())
    }
}
