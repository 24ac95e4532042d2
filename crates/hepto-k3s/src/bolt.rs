//! Reads the bbolt databases of etcd and containerd, for when those programs do not run.
//!
//! A database (format version 2, in the machine's byte order) is a B+tree of buckets, each another
//! B+tree. Only its two meta pages have a checksum. Every function returns `None` for damage.

mod writer;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

pub use self::writer::Writer;

const MAGIC: u32 = 0xED0C_DAED;
/// Page id (8 bytes), flags (2), element count (2), overflow pages (4).
const PAGE_HEADER: usize = 16;
/// Branch: key offset (4), key size (4), child page (8). Leaf: flags (4), key offset (4), key size
/// (4), value size (4).
const ELEMENT: usize = 16;
/// Root page (8 bytes), sequence (8). With root page 0 the bucket's only page follows inline.
const BUCKET_HEADER: usize = 16;
/// Magic (4 bytes), version (4), page size (4), flags (4), root bucket (16), freelist (8), page
/// count (8), transaction (8).
const META: usize = 56;
const BRANCH_PAGE: u16 = 1;
const LEAF_PAGE: u16 = 2;
const FREELIST_PAGE: u16 = 0x10;
/// The freelist's page number in a database that does not store one.
const NO_FREELIST: u64 = u64::MAX;
/// Flag of a leaf element whose value is a bucket.
const BUCKET_FLAG: usize = 1;
/// The second meta page follows the first, whose size is that of the machine's memory pages.
const META_OFFSETS: [u64; 4] = [0, 4 << 10, 16 << 10, 64 << 10];
/// Limits for a corrupt file.
const MAX_PAGE_BYTES: u64 = 256 << 20;
const MAX_NESTING: usize = 32;

/// The last committed transaction of a database.
pub struct Database {
    file: File,
    meta: Meta,
}

struct Meta {
    transaction: u64,
    page_size: u64,
    page_count: u64,
    root: Vec<u8>,
    freelist: u64,
}

/// An element of a bucket.
pub struct Entry {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
    is_bucket: bool,
    /// The value's position in the file or, if its bucket is inline, in that bucket.
    offset: u64,
}

impl Meta {
    fn read(file: &File, offset: u64) -> Option<Meta> {
        let bytes = read(file, offset + PAGE_HEADER as u64, META + 8)?;
        let number = |at| field(&bytes, at).map(u64::from_ne_bytes);
        if field(&bytes, 0)? != MAGIC.to_ne_bytes() || number(META)? != fnv1a(&bytes[..META]) {
            return None;
        }
        Some(Meta {
            transaction: number(48)?,
            page_size: u32::from_ne_bytes(field(&bytes, 8)?).into(),
            page_count: number(40)?,
            root: bytes[16..16 + BUCKET_HEADER].to_vec(),
            freelist: number(32)?,
        })
    }
}

impl Database {
    /// The meta pages are written in turn; the valid one with the later transaction counts.
    pub fn open(path: &Path) -> Option<Database> {
        let file = File::open(path).ok()?;
        let meta_at = |offset| {
            Meta::read(&file, offset).filter(|meta| offset == 0 || offset == meta.page_size)
        };
        let metas = META_OFFSETS.into_iter().filter_map(meta_at);
        let meta = metas.max_by_key(|meta| meta.transaction)?;
        Some(Database { file, meta })
    }

    /// Like [`Database::open`], and checks the structure of every page that is in use.
    pub fn open_verified(path: &Path) -> Option<Database> {
        let database = Database::open(path)?;
        if database.meta.freelist != NO_FREELIST
            && page_type(&database.page(database.meta.freelist)?)? != FREELIST_PAGE
        {
            return None;
        }
        database.verify(&database.meta.root, 0)?;
        Some(database)
    }

    fn verify(&self, bucket: &[u8], nesting: usize) -> Option<()> {
        self.visit(bucket, &mut |entry| {
            if !entry.is_bucket {
                return Some(());
            }
            if nesting >= MAX_NESTING {
                return None;
            }
            self.verify(&entry.value, nesting + 1)
        })
    }

    /// Returns the value or the bucket at a path of keys.
    pub fn get(&self, path: &[&str]) -> Option<Vec<u8>> {
        let root = self.meta.root.clone();
        path.iter()
            .try_fold(root, |bucket, key| self.get_in(&bucket, key))
    }

    /// Returns the value of `key`. It reads the whole bucket.
    pub fn get_in(&self, bucket: &[u8], key: &str) -> Option<Vec<u8>> {
        Some(self.find(bucket, key)?.value)
    }

    /// Returns the position in the file of a value in a top-level bucket.
    pub fn offset_of(&self, bucket: &str, key: &str) -> Option<u64> {
        let bucket = self.find(&self.meta.root, bucket)?;
        let entry = self.find(&bucket.value, key)?;
        Some(match u64::from_ne_bytes(field(&bucket.value, 0)?) {
            0 => bucket.offset + entry.offset,
            _ => entry.offset,
        })
    }

    fn find(&self, bucket: &[u8], key: &str) -> Option<Entry> {
        let mut entries = self.entries(bucket)?.into_iter();
        entries.find(|entry| entry.key == key.as_bytes())
    }

    /// Lists the bucket at a path of keys, in any order. A missing one is empty.
    pub fn list(&self, path: &[&str]) -> Vec<Entry> {
        let entries = self.get(path).and_then(|bucket| self.entries(&bucket));
        entries.unwrap_or_default()
    }

    /// Whether the bucket at a path of keys exists, and has no entries.
    pub fn is_empty(&self, path: &[&str]) -> bool {
        let entries = self.get(path).and_then(|bucket| self.entries(&bucket));
        entries.is_some_and(|entries| entries.is_empty())
    }

    fn entries(&self, bucket: &[u8]) -> Option<Vec<Entry>> {
        let mut entries = Vec::new();
        self.visit(bucket, &mut |entry| {
            entries.push(entry);
            Some(())
        })?;
        Some(entries)
    }

    fn visit(&self, bucket: &[u8], visitor: &mut dyn FnMut(Entry) -> Option<()>) -> Option<()> {
        let (mut page, mut offset) = match u64::from_ne_bytes(field(bucket, 0)?) {
            0 => (bucket.get(BUCKET_HEADER..)?.to_vec(), BUCKET_HEADER as u64),
            id => (self.page(id)?, id * self.meta.page_size),
        };
        let mut pending = Vec::new();
        // More visits than pages mean a cycle.
        for _ in 0..self.meta.page_count {
            let count = usize::from(u16::from_ne_bytes(field(&page, 10)?));
            let mut elements = (0..count).map(|index| PAGE_HEADER + index * ELEMENT);
            match page_type(&page)? {
                LEAF_PAGE => elements
                    .try_for_each(|at| visitor(leaf_entry(page.get(at..)?, offset + at as u64)?))?,
                BRANCH_PAGE => {
                    for at in elements.rev() {
                        pending.push(u64::from_ne_bytes(field(&page, at + 8)?));
                    }
                }
                _ => return None,
            }
            match pending.pop() {
                Some(id) => {
                    page = self.page(id)?;
                    offset = id * self.meta.page_size;
                }
                None => return Some(()),
            }
        }
        None
    }

    /// A page with its overflow pages.
    fn page(&self, id: u64) -> Option<Vec<u8>> {
        let offset = id.checked_mul(self.meta.page_size)?;
        let overflow = u32::from_ne_bytes(field(&read(&self.file, offset, PAGE_HEADER)?, 12)?);
        let length = (u64::from(overflow) + 1) * self.meta.page_size;
        if length > MAX_PAGE_BYTES {
            return None;
        }
        read(&self.file, offset, length as usize)
    }
}

fn page_type(page: &[u8]) -> Option<u16> {
    field(page, 8).map(u16::from_ne_bytes)
}

/// Decodes the element at the start of `rest`, which extends from `offset` to the end of its page.
fn leaf_entry(rest: &[u8], offset: u64) -> Option<Entry> {
    let number = |at| field(rest, at).map(|bytes| u32::from_ne_bytes(bytes) as usize);
    let (key, after) = rest.get(number(4)?..)?.split_at_checked(number(8)?)?;
    // Neither etcd nor containerd has such a key.
    if key.iter().all(|byte| *byte == 0) {
        return None;
    }
    Some(Entry {
        key: key.to_vec(),
        value: after.get(..number(12)?)?.to_vec(),
        is_bucket: number(0)? & BUCKET_FLAG != 0,
        offset: offset + (rest.len() - after.len()) as u64,
    })
}

fn read(file: &File, offset: u64, length: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset).ok()?;
    Some(bytes)
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
