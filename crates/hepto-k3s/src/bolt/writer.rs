//! Writes a new bbolt database in one pass. Only the first key of each page stays in memory.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::{
    BRANCH_PAGE, BUCKET_FLAG, ELEMENT, FREELIST_PAGE, LEAF_PAGE, MAGIC, PAGE_HEADER, fnv1a,
};

/// bbolt takes it from the file, whatever the machine's page size.
const PAGE_SIZE: usize = 4096;
const FORMAT_VERSION: u32 = 2;
const META_PAGE: u16 = 4;
/// The number of the page that follows the two meta pages.
const FREELIST: u64 = 2;
/// With keys as short as etcd's, a branch of this many children fits into one page.
const MAX_CHILDREN: usize = 100;

/// A database whose buckets are written one after the other, in the order of their names.
pub struct Writer<'a> {
    file: &'a File,
    page_count: u64,
    /// The finished buckets, as elements of the root bucket.
    buckets: Vec<Element>,
    /// The pages of the current bucket.
    leaves: Vec<Child>,
    /// The elements of its next page.
    pending: Vec<Element>,
}

struct Element {
    key: Vec<u8>,
    value: Vec<u8>,
}

struct Child {
    first_key: Vec<u8>,
    page: u64,
}

impl Element {
    fn size(&self) -> usize {
        ELEMENT + self.key.len() + self.value.len()
    }
}

impl<'a> Writer<'a> {
    /// `file` must be empty.
    pub fn new(file: &'a File) -> Writer<'a> {
        Writer {
            file,
            page_count: FREELIST + 1,
            buckets: Vec::new(),
            leaves: Vec::new(),
            pending: Vec::new(),
        }
    }

    /// Adds an entry to the current bucket. Its keys must ascend.
    pub fn put(&mut self, key: &[u8], value: Vec<u8>) -> io::Result<()> {
        let key = key.to_vec();
        let element = Element { key, value };
        let used: usize = self.pending.iter().map(Element::size).sum();
        if used > 0 && PAGE_HEADER + used + element.size() > PAGE_SIZE {
            self.flush_leaf()?;
        }
        self.pending.push(element);
        Ok(())
    }

    /// Gives the current bucket its name, and starts the next.
    pub fn finish_bucket(&mut self, name: &str) -> io::Result<()> {
        self.flush_leaf()?;
        let mut level = std::mem::take(&mut self.leaves);
        while level.len() > 1 {
            // Equal shares, because bbolt requires at least two children in each branch.
            let branches = level.len().div_ceil(MAX_CHILDREN);
            let bound = |index: usize| index * level.len() / branches;
            let shares = (0..branches).map(|index| &level[bound(index)..bound(index + 1)]);
            let parents = shares.map(|children| self.write_branch(children));
            level = parents.collect::<io::Result<_>>()?;
        }
        self.buckets.push(Element {
            key: name.into(),
            value: bucket_header(level[0].page),
        });
        Ok(())
    }

    /// Writes the root bucket and the meta pages. Returns the file's length.
    pub fn finish(mut self) -> io::Result<u64> {
        let buckets = std::mem::take(&mut self.buckets);
        let root = self.write_leaf(&buckets, BUCKET_FLAG)?;
        self.write_page(FREELIST, FREELIST_PAGE, 0, &[])?;
        for transaction in 0..2_u64 {
            let format = [MAGIC, FORMAT_VERSION, PAGE_SIZE as u32, 0];
            let mut meta = format.map(u32::to_ne_bytes).concat();
            meta.extend(bucket_header(root));
            for number in [FREELIST, self.page_count, transaction] {
                meta.extend(number.to_ne_bytes());
            }
            meta.extend(fnv1a(&meta).to_ne_bytes());
            self.write_page(transaction, META_PAGE, 0, &meta)?;
        }
        Ok(self.page_count * PAGE_SIZE as u64)
    }

    fn flush_leaf(&mut self) -> io::Result<()> {
        let elements = std::mem::take(&mut self.pending);
        let page = self.write_leaf(&elements, 0)?;
        let first_key = elements.into_iter().next().map(|element| element.key);
        let first_key = first_key.unwrap_or_default();
        self.leaves.push(Child { first_key, page });
        Ok(())
    }

    fn write_leaf(&mut self, elements: &[Element], flags: usize) -> io::Result<u64> {
        let mut headers = Vec::new();
        let mut data = Vec::new();
        for (index, Element { key, value }) in elements.iter().enumerate() {
            let offset = (elements.len() - index) * ELEMENT + data.len();
            for number in [flags, offset, key.len(), value.len()] {
                headers.extend((number as u32).to_ne_bytes());
            }
            data.extend_from_slice(key);
            data.extend_from_slice(value);
        }
        self.append(LEAF_PAGE, elements.len(), &[headers, data].concat())
    }

    fn write_branch(&mut self, children: &[Child]) -> io::Result<Child> {
        let mut headers = Vec::new();
        let mut keys = Vec::new();
        for (index, child) in children.iter().enumerate() {
            let offset = (children.len() - index) * ELEMENT + keys.len();
            for number in [offset, child.first_key.len()] {
                headers.extend((number as u32).to_ne_bytes());
            }
            headers.extend(child.page.to_ne_bytes());
            keys.extend_from_slice(&child.first_key);
        }
        Ok(Child {
            first_key: children[0].first_key.clone(),
            page: self.append(BRANCH_PAGE, children.len(), &[headers, keys].concat())?,
        })
    }

    /// Returns the number of the new page.
    fn append(&mut self, kind: u16, count: usize, body: &[u8]) -> io::Result<u64> {
        let id = self.page_count;
        self.page_count += self.write_page(id, kind, count, body)?;
        Ok(id)
    }

    /// Returns the number of pages that it takes with its overflow.
    fn write_page(&self, id: u64, kind: u16, count: usize, body: &[u8]) -> io::Result<u64> {
        let pages = (PAGE_HEADER + body.len()).div_ceil(PAGE_SIZE);
        let mut page = id.to_ne_bytes().to_vec();
        page.extend(kind.to_ne_bytes());
        page.extend((count as u16).to_ne_bytes());
        page.extend((pages as u32 - 1).to_ne_bytes());
        page.extend_from_slice(body);
        page.resize(pages * PAGE_SIZE, 0);
        self.file.write_all_at(&page, id * PAGE_SIZE as u64)?;
        Ok(pages as u64)
    }
}

/// The root page, and a sequence that etcd does not use.
fn bucket_header(root: u64) -> Vec<u8> {
    [root, 0].map(u64::to_ne_bytes).concat()
}
