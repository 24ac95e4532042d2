//! Snapshots, which agents store and anyone can encrypt to the public key: the age format, then
//! gzip, then tar.
//!
//! The first byte selects the layer. The input is wrapped in the layers around it, which no
//! mutation would get past. It is also decoded as a listing, and as a row of the datastore.
#![no_main]

use std::fs;
use std::io::Write;
use std::sync::LazyLock;

use flate2::Compression;
use flate2::write::GzEncoder;
use hepto_age as age;
use hepto_config::secret_file::SystemRandom;
use hepto_fuzz as _;
use hepto_master_snapshot::{archive, fetch};
use libfuzzer_sys::fuzz_target;

static IDENTITY: LazyLock<[age::Identity; 1]> =
    LazyLock::new(|| [age::Identity::generate(&mut SystemRandom)]);

fuzz_target!(|data: &[u8]| {
    let Some((layer, data)) = data.split_first() else {
        return;
    };
    let (old, new) = data.split_at(data.len().min(usize::from(*layer)));
    for prefix in [&b"k8s\0"[..], b""] {
        let [old, new] = [old, new].map(|value| [prefix, value].concat());
        let is_change =
            |old, new| hepto_k3s::datastore::changes::is_change("/registry/pods/a", old, new);
        assert_eq!(is_change(&old, &new), is_change(&new, &old));
    }
    if let Ok(listing) = serde_json::from_slice(data) {
        fetch::newest_first([(&"doc".parse().expect("a name"), &listing)]);
    }
    match layer % 4 {
        0 => assert!(!read(data), "the input is not encrypted to this key"),
        // A valid header and nonce, and the input as the payload.
        1 => {
            let empty = encrypt(&[]);
            let header = &empty[..empty.len() - 16];
            assert!(!read(&[header, data].concat()), "it is not authentic");
        }
        2 => drop(read(&encrypt(data))),
        _ => {
            let mut gzip = GzEncoder::new(Vec::new(), Compression::none());
            gzip.write_all(&with_checksums(data)).expect("memory");
            read(&encrypt(&gzip.finish().expect("memory")));
        }
    }
});

fn encrypt(plain: &[u8]) -> Vec<u8> {
    let writer = age::encrypt(&IDENTITY[0].recipient(), Vec::new());
    let mut writer = writer.expect("memory");
    writer.write_all(plain).expect("memory");
    writer.finish().expect("memory")
}

/// Corrects the checksum of every block that looks like a tar header.
fn with_checksums(tar: &[u8]) -> Vec<u8> {
    let mut tar = tar.to_vec();
    for block in tar.chunks_exact_mut(512) {
        if block[257..].starts_with(b"ustar") {
            let mut header = tar::Header::from_byte_slice(block).clone();
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
    tar
}

/// Unpacks like `restore --unproved` and checks that nothing is written outside the target. Returns
/// true if the snapshot was accepted.
fn read(file: &[u8]) -> bool {
    let proved = archive::read(file, &*IDENTITY, Some("a key that no seed knows"), None);
    assert!(proved.is_err(), "the input lacks the cluster key");
    let metadata = archive::read_metadata(&mut &*file, &*IDENTITY);
    if let Ok(contents) = archive::inspect(file, &*IDENTITY, &|_key| true) {
        assert_eq!(metadata.ok().as_ref(), Some(&contents.metadata));
        let key = Some(contents.cluster_key.as_str());
        assert!(archive::read(file, &*IDENTITY, key, None).is_ok());
    }
    let parent = tempfile::tempdir().expect("a directory");
    let target = parent.path().join("node");
    fs::create_dir(&target).expect("a directory");
    let accepted = archive::read(file, &*IDENTITY, None, Some(&target)).is_ok();
    assert_eq!(fs::read_dir(parent.path()).expect("a directory").count(), 1);
    accepted
}
