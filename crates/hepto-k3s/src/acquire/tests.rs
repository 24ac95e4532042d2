use std::fs;
use std::os::unix::fs::PermissionsExt;

use hepto_diagnostic::{Code, diagnostic, text};
use hepto_k3s_settings::compression;

use super::*;

fn embedded(program: &[u8]) -> Embedded {
    let compressed = compression::compress(program).unwrap();
    Embedded {
        sha256: compressed.sha256.leak(),
        length: compressed.length as u64,
        compressed: compressed.bytes.leak(),
    }
}

struct Fixture {
    directory: tempfile::TempDir,
    store: Store,
}

impl Fixture {
    fn new() -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        for node in ["mars", "venus"] {
            fs::create_dir(directory.path().join(node)).unwrap();
        }
        let store = Store::of(directory.path());
        Fixture { directory, store }
    }

    /// Lists the store's incomplete files.
    fn partial_files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.store.dir().join("partial"));
        let entries = entries.into_iter().flatten();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    fn request(&self, node: &str, source: Source) -> AcquireRequest {
        AcquireRequest {
            source,
            storage: self.directory.path().to_owned(),
            node_directory: self.directory.path().join(node),
            images: None,
            timeouts: Timeouts::default(),
        }
    }
}

fn digest(content: &[u8]) -> Digest {
    Digest::of(content).unwrap()
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn modified(path: &Path) -> std::time::SystemTime {
    fs::metadata(path).unwrap().modified().unwrap()
}

fn get(request: &AcquireRequest) -> Result<Acquired, Error> {
    acquire(request, &Cancel::default(), &|_| ())
}

#[test]
fn embedded_binary_is_unpacked_once_and_repaired() {
    let fixture = Fixture::new();
    // Several chunks long, and hard to compress.
    let program: Vec<u8> = (0..1_000_000u32)
        .flat_map(|n| n.wrapping_mul(n).to_le_bytes())
        .collect();
    let request = fixture.request("mars", Source::Embedded(embedded(&program)));
    let acquired = get(&request).unwrap();
    assert_eq!(fs::read(&acquired.path).unwrap(), program);
    assert_eq!(mode(&acquired.path), 0o755);
    assert_eq!(
        History::read(&request.node_directory).acquired,
        Some((&acquired).into())
    );

    let written = modified(&acquired.path);
    let other = fixture.request("venus", request.source.clone());
    assert_eq!(get(&other).unwrap(), acquired);
    assert_eq!(modified(&acquired.path), written, "unpacked once");

    fs::write(&acquired.path, "damaged").unwrap();
    assert_eq!(get(&request).unwrap(), acquired);
    assert_eq!(fs::read(&acquired.path).unwrap(), program);
}

#[test]
fn corrupt_embedded_binary_is_rejected() {
    let fixture = Fixture::new();
    let good = embedded(b"k3s k3s k3s");
    for damaged in [
        Embedded {
            sha256: embedded(b"other").sha256,
            ..good
        },
        Embedded {
            compressed: &good.compressed[..good.compressed.len() / 2],
            ..good
        },
        Embedded { length: 4, ..good },
    ] {
        let request = fixture.request("mars", Source::Embedded(damaged));
        let error = get(&request).unwrap_err();
        assert_eq!(error.code(), Code::E_K3S_DIGEST, "{error}");
        assert_eq!(History::read(&request.node_directory), History::default());
    }
}

#[test]
fn local_binary_is_copied_and_replacement_is_detected() {
    let fixture = Fixture::new();
    let path = fixture.directory.path().join("k3s");
    let request = fixture.request("mars", Source::Binary(path.clone()));
    assert_eq!(get(&request).unwrap_err().code(), Code::E_K3S_BINARY);
    let install = |program: &[u8]| hepto_tests::replace_file(&path, program);
    install(b"one");
    let one = get(&request).unwrap();
    assert_eq!(one.digest, digest(b"one"));
    assert_eq!(one.path, fixture.store.path(&one.digest, PROGRAM));
    assert_eq!(one.name, path.display().to_string());
    assert_eq!(mode(&one.path), 0o755);

    let written = modified(&one.path);
    assert_eq!(get(&request).unwrap(), one);
    assert_eq!(modified(&one.path), written, "copied once");
    fs::write(&one.path, "damaged").unwrap();
    assert_eq!(get(&request).unwrap(), one);

    install(b"two");
    let written_to = |stage| {
        if stage == Stage::Storing {
            fs::write(&path, "half").unwrap();
        }
    };
    let error = acquire(&request, &Cancel::default(), &written_to).unwrap_err();
    let reason = text!(k3s_binary_modified);
    let expected = diagnostic!(E_K3S_BINARY, path = path.display(), reason);
    assert_eq!(error.diagnostic(), expected);
    install(b"two");
    let two = get(&request).unwrap();
    fs::remove_file(&path).unwrap();
    let read = |acquired: &Acquired| fs::read(&acquired.path).unwrap();
    assert_eq!((read(&two), two.name), (b"two".to_vec(), one.name));
}

#[test]
fn upgrade_keeps_last_good_and_prunes_older() {
    let fixture = Fixture::new();
    let mut paths = Vec::new();
    for version in [&b"one"[..], b"two", b"three"] {
        let request = fixture.request("mars", Source::Embedded(embedded(version)));
        let acquired = get(&request).unwrap();
        History::update(&request.node_directory, |history| {
            history.last_started = Some((&acquired).into());
            history.last_good = Some((&acquired).into());
        })
        .unwrap();
        paths.push(acquired.path);
    }
    let exists: Vec<bool> = paths.iter().map(|path| path.exists()).collect();
    assert_eq!(
        exists,
        [false, true, true],
        "the last good one and the new one"
    );
}

mod concurrency;
mod download;
mod store;
