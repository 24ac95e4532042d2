//! Minimal bbolt files, as etcd and containerd have them.

use std::fs;
use std::path::Path;

const PAGE_SIZE: usize = 4096;

/// Writes a database whose last transaction has the cluster version `version`, and whose previous
/// one has 3.0.0. The previous one is a single leaf with an inline bucket; the last one has a
/// branch page and a bucket on its own page.
///
/// # Panics
/// If the file cannot be written.
pub fn write_etcd_database(path: &Path, version: &str) {
    let cluster = |version: &str| leaf(&[("clusterVersion", version.into())]);
    let bucket = |root: u64, inline: Vec<u8>| [&root.to_ne_bytes()[..], &[0; 8], &inline].concat();
    let empty = || bucket(0, leaf(&[]));
    let pages = [
        meta(2, 8),
        meta(3, 9),
        leaf(&[("cluster", bucket(0, cluster("3.0.0")))]),
        branch(&[("alarm", 4), ("auth", 5), ("key", 4)]),
        leaf(&[("alarm", empty())]),
        leaf(&[("auth", empty()), ("cluster", bucket(6, Vec::new()))]),
        cluster(version),
    ];
    write_pages(path, pages);
}

/// Writes the database and the log that an intact etcd has in its `member` directory.
///
/// # Panics
/// If they cannot be written.
pub fn write_etcd_member(member: &Path) {
    write_bolt_database(&member.join("snap/db"), &[]);
    let initial_crc_record = [4, 0, 0, 0, 0, 0, 0, 0x84, 0x08, 4, 0x10, 0, 0, 0, 0, 0];
    // Like etcd, create the log's directory atomically.
    let temporary = member.join("wal.tmp");
    fs::create_dir_all(&temporary).expect("the directory");
    fs::write(temporary.join("0.wal"), initial_crc_record).expect("the log");
    fs::rename(temporary, member.join("wal")).expect("the directory");
}

/// A value in a bbolt database.
pub enum BoltValue<'a> {
    /// Plain data.
    Bytes(Vec<u8>),
    /// A nested bucket.
    Bucket(Vec<(&'a str, BoltValue<'a>)>),
}

/// Writes a database whose entries fit into one page.
pub fn write_bolt_database(path: &Path, entries: &[(&str, BoltValue)]) {
    write_pages(path, [meta(2, 8), meta(2, 9), nested_leaf(entries)]);
}

fn nested_leaf(entries: &[(&str, BoltValue)]) -> Vec<u8> {
    let encoded = entries.iter().map(|(key, value)| match value {
        BoltValue::Bytes(bytes) => (*key, bytes.clone()),
        BoltValue::Bucket(inner) => (*key, [vec![0; 16], nested_leaf(inner)].concat()),
    });
    let mut page = leaf(&encoded.collect::<Vec<_>>());
    for (index, (_, value)) in entries.iter().enumerate() {
        let flags = u32::from(matches!(value, BoltValue::Bucket(_)));
        page[16 + index * 16..][..4].copy_from_slice(&flags.to_ne_bytes());
    }
    page
}

fn write_pages<const N: usize>(path: &Path, pages: [Vec<u8>; N]) {
    let padded = pages.map(|mut page| {
        page.resize(PAGE_SIZE, 0);
        page
    });
    fs::create_dir_all(path.parent().expect("a parent")).expect("the directory");
    fs::write(path, padded.concat()).expect("the database");
}

fn header(flags: u16, count: usize) -> Vec<u8> {
    let count = count as u16;
    [
        &[0; 8][..],
        &flags.to_ne_bytes(),
        &count.to_ne_bytes(),
        &[0; 4],
    ]
    .concat()
}

fn meta(root: u64, transaction: u64) -> Vec<u8> {
    let mut meta = [0xED0C_DAED, 2, PAGE_SIZE as u32, 0]
        .map(u32::to_ne_bytes)
        .concat();
    meta.extend(
        [root, 0, u64::MAX, 7, transaction]
            .map(u64::to_ne_bytes)
            .concat(),
    );
    let mut checksum = 14_695_981_039_346_656_037_u64;
    for byte in &meta {
        checksum = (checksum ^ u64::from(*byte)).wrapping_mul(1_099_511_628_211);
    }
    [header(4, 0), meta, checksum.to_ne_bytes().to_vec()].concat()
}

fn leaf(entries: &[(&str, Vec<u8>)]) -> Vec<u8> {
    let mut page = header(2, entries.len());
    let mut data = Vec::new();
    for (index, (key, value)) in entries.iter().enumerate() {
        let offset = (entries.len() - index) * 16 + data.len();
        for number in [0, offset, key.len(), value.len()] {
            page.extend((number as u32).to_ne_bytes());
        }
        data.extend([key.as_bytes(), value].concat());
    }
    [page, data].concat()
}

fn branch(children: &[(&str, u64)]) -> Vec<u8> {
    let mut page = header(1, children.len());
    let mut data = Vec::new();
    for (index, (key, child)) in children.iter().enumerate() {
        let offset = (children.len() - index) * 16 + data.len();
        for number in [offset, key.len()] {
            page.extend((number as u32).to_ne_bytes());
        }
        page.extend(child.to_ne_bytes());
        data.extend(key.as_bytes());
    }
    [page, data].concat()
}
