//! Round trips, and rejection of corrupted and forged archives.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use flate2::Compression;
use flate2::write::GzEncoder;
use hepto_config::secret_file::SystemRandom;
use hepto_diagnostic::text;
use tar::Builder;

use super::writer::header;
use super::*;

const KEY: &str = "ClusterKeyClusterKeyClusterKey02";

fn put(root: &Path, name: &str, mode: u32, bytes: &[u8]) {
    let path = root.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, bytes).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
}

/// A node's storage with typical k3s files, and the other snapshot inputs.
struct Fixture {
    dir: tempfile::TempDir,
    keys: [hepto_age::Identity; 1],
}

impl Fixture {
    fn new() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let node = dir.path().join("grumpy");
        for (name, mode, text) in [
            ("cluster", 0o644, "acides\n"),
            ("drained", 0o644, "stop\n"),
            ("identity/node.key", 0o600, "wireguard …"),
            ("mesh/book", 0o600, "book"),
            ("etc-rancher/node/password", 0o600, "node-password"),
            ("etc-rancher/k3s/founded-by-hepto", 0o600, ""),
            ("rancher/server/token", 0o600, "K10…"),
            ("rancher/server/tls/server-ca.key", 0o600, "the authority"),
            ("rancher/server/tls/etcd/peer-ca.crt", 0o644, "another"),
            ("rancher/server/cred/encryption-config.json", 0o600, "{}"),
            (
                "rancher/server/manifests/mine.yaml",
                0o600,
                "kind: Namespace",
            ),
            // None of these is archived.
            ("rancher/server/db/state.db", 0o600, "live and inconsistent"),
            ("rancher/agent/client-kubelet.key", 0o600, "regenerated"),
            ("kubelet/pods/x", 0o600, "a volume"),
            ("snapshots/.draft", 0o600, "itself"),
        ] {
            put(&node, name, mode, text.as_bytes());
        }
        symlink(
            "/var/lib/rancher/k3s/server/token",
            node.join("rancher/server/node-token"),
        )
        .unwrap();
        put(dir.path(), "copy.db", 0o600, &vec![7; 300_000]);
        put(
            dir.path(),
            "overlay.key",
            0o600,
            b"0verlayKey0verlayKey0verlayKey01\n",
        );
        let keys = [hepto_age::Identity::generate(&mut SystemRandom)];
        Fixture { dir, keys }
    }

    fn snapshot(&self, metadata: Metadata) -> Vec<u8> {
        let root = self.dir.path();
        let inputs = Inputs {
            kind: Datastore::of(metadata.format).unwrap_or(Datastore::Etcd),
            metadata,
            directory: &root.join("grumpy"),
            datastore: &root.join("copy.db"),
            config: b"\xef\xbb\xbf[node]\n",
            overlay_key: &root.join("overlay.key"),
            cluster_key: KEY,
        };
        write(&inputs, &self.keys[0].recipient(), Vec::new()).unwrap()
    }

    /// Builds an arbitrary tar, encrypted to the operator's key.
    fn forged(
        &self,
        fill: impl FnOnce(&mut Builder<GzEncoder<hepto_age::Writer<Vec<u8>>>>),
    ) -> Vec<u8> {
        let encrypted = hepto_age::encrypt(&self.keys[0].recipient(), Vec::new());
        let mut tar = Builder::new(GzEncoder::new(encrypted.unwrap(), Compression::fast()));
        fill(&mut tar);
        tar.into_inner()
            .unwrap()
            .finish()
            .unwrap()
            .finish()
            .unwrap()
    }

    fn rejection(&self, bytes: &[u8], key: Option<&str>) -> Error {
        let into = tempfile::tempdir().unwrap();
        let root = into.path().join("inner");
        fs::create_dir(&root).unwrap();
        let error = read(bytes, &self.keys, key, Some(&root)).expect_err("must be rejected");
        let outside: Vec<_> = fs::read_dir(into.path()).unwrap().collect();
        assert_eq!(outside.len(), 1, "nothing is written elsewhere");
        error
    }

    /// Returns the reason why an archive is rejected as malformed.
    #[track_caller]
    fn malformed(&self, bytes: &[u8]) -> Text {
        match self.rejection(bytes, None) {
            Error::Malformed(reason) => reason,
            other => panic!("expected a malformed archive, got {other:?}"),
        }
    }
}

fn metadata() -> Metadata {
    Metadata {
        format: Datastore::Sqlite.format(),
        cluster: "acides".into(),
        node: "grumpy".into(),
        created_at: Timestamp(1_795_539_620),
        version: "0.1.0".into(),
        identity: "fingerprint".into(),
        generation: Some(3),
    }
}

/// Lists the name, mode and content of every file under `root`.
fn files(root: &Path, prefix: &str) -> Vec<(String, u32, Vec<u8>)> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(root).unwrap().flatten() {
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let kind = fs::symlink_metadata(entry.path()).unwrap();
        if kind.is_dir() {
            entries.extend(files(&entry.path(), &format!("{name}/")));
        } else if kind.is_symlink() {
            let target = fs::read_link(entry.path()).unwrap();
            entries.push((name, 0, target.to_string_lossy().into_owned().into_bytes()));
        } else {
            entries.push((name, kind.mode() & 0o777, fs::read(entry.path()).unwrap()));
        }
    }
    entries.sort();
    entries
}

#[test]
fn round_trip_restores_only_required_files_with_modes() {
    let fixture = Fixture::new();
    let snapshot = fixture.snapshot(metadata());
    let into = tempfile::tempdir().unwrap();
    let contents = read(&snapshot[..], &fixture.keys, Some(KEY), Some(into.path())).unwrap();
    assert_eq!(contents.metadata, metadata());
    assert_eq!(
        contents.overlay_key.as_str(),
        "0verlayKey0verlayKey0verlayKey01"
    );
    assert_eq!(contents.cluster_key.as_str(), KEY);
    let mut expected = files(&fixture.dir.path().join("grumpy"), "");
    let excluded = ["rancher/agent", "kubelet", "snapshots"];
    expected.retain(|(name, ..)| !excluded.iter().any(|part| name.starts_with(part)));
    for (name, _, bytes) in &mut expected {
        if name == "rancher/server/db/state.db" {
            *bytes = vec![7; 300_000];
        }
    }
    assert_eq!(files(into.path(), ""), expected);
    // The paths match the sandbox's bind mounts.
    let inside = |path: &str| hepto_sandbox::host_path(Path::new(""), Path::new(path)).unwrap();
    let path = hepto_k3s::datastore::path(Path::new(""));
    assert_eq!(path, Path::new(DATASTORE).join("state.db"));
    assert_eq!(inside("/etc/rancher"), Path::new("etc-rancher"));
}

#[test]
fn large_manifest_is_restored() {
    let fixture = Fixture::new();
    let name = "rancher/server/manifests/large.yaml";
    let bytes = vec![b'#'; usize::try_from(MAX_BUFFERED_BYTES).unwrap() + 1];
    put(&fixture.dir.path().join("grumpy"), name, 0o600, &bytes);
    let snapshot = fixture.snapshot(metadata());
    let into = tempfile::tempdir().unwrap();
    read(&snapshot[..], &fixture.keys, Some(KEY), Some(into.path())).unwrap();
    assert!(fs::read(into.path().join(name)).unwrap() == bytes);
}

#[test]
fn mac_is_verified_without_extraction() {
    let fixture = Fixture::new();
    let snapshot = fixture.snapshot(metadata());
    read(&snapshot[..], &fixture.keys, Some(KEY), None).unwrap();
    read(&snapshot[..], &fixture.keys, None, None).unwrap();
    let error = read(&snapshot[..], &fixture.keys, Some("another"), None).unwrap_err();
    assert!(matches!(error, Error::Unauthenticated));
}

#[test]
fn corruption_and_wrong_key_are_distinguished() {
    let fixture = Fixture::new();
    let snapshot = fixture.snapshot(metadata());
    // The header's length is random. Its last line and the nonce have 64 bytes.
    let last_line = snapshot
        .windows(4)
        .position(|bytes| bytes == b"\n---")
        .unwrap()
        + 1;
    let payload = last_line + 64;
    let middle = payload.midpoint(snapshot.len());
    for cut in [snapshot.len() - 1, middle, payload + 100] {
        let error = read(&snapshot[..cut], &fixture.keys, Some(KEY), None).unwrap_err();
        assert!(
            matches!(error, Error::Age(hepto_age::Error::Corrupted)),
            "{cut}: {error:?}"
        );
    }
    for position in [payload + 50, middle, snapshot.len() - 1] {
        let mut changed = snapshot.clone();
        changed[position] ^= 0x10;
        let error = read(&changed[..], &fixture.keys, Some(KEY), None).unwrap_err();
        assert!(
            matches!(error, Error::Age(hepto_age::Error::Corrupted)),
            "{position}: {error:?}"
        );
    }
    let other = hepto_age::Identity::generate(&mut SystemRandom);
    let error = read(&snapshot[..], &[other], Some(KEY), None).unwrap_err();
    assert!(
        matches!(error, Error::Age(hepto_age::Error::NoMatchingKey)),
        "{error:?}"
    );
}

#[test]
fn newer_format_is_reported() {
    let fixture = Fixture::new();
    let newer = fixture.snapshot(Metadata {
        format: MAX_FORMAT + 1,
        ..metadata()
    });
    assert_eq!(
        fixture
            .rejection(&newer, Some(KEY))
            .diagnostic(Path::new("new.age")),
        diagnostic!(E_RESTORE_FORMAT, file = "new.age", format = 3, max = 2)
    );
}

#[test]
fn etcd_snapshot_is_extracted_to_restore_path() {
    let fixture = Fixture::new();
    let format = Datastore::Etcd.format();
    let snapshot = fixture.snapshot(Metadata {
        format,
        ..metadata()
    });
    let into = tempfile::tempdir().unwrap();
    let contents = read(&snapshot[..], &fixture.keys, Some(KEY), Some(into.path())).unwrap();
    assert_eq!(contents.kind, Datastore::Etcd);
    let copy = fs::read(Datastore::Etcd.path(into.path())).unwrap();
    assert_eq!(copy, vec![7; 300_000]);
    assert!(!Datastore::Sqlite.path(into.path()).exists());
}

fn file(tar: &mut Builder<impl Write>, name: &str, text: &str) {
    let mut header = header(EntryType::Regular, 0o600, text.len() as u64);
    // Bypass the tar crate's check, which would reject some of these names.
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.set_cksum();
    tar.append(&header, text.as_bytes()).unwrap();
}

fn link(tar: &mut Builder<impl Write>, name: &str, target: &str) {
    let mut header = header(EntryType::Symlink, 0o777, 0);
    tar.append_link(&mut header, name, target).unwrap();
}

/// An agent knows the public key. Its forgeries must be rejected, and must not escape the staging
/// directory.
#[test]
fn forged_archives_are_rejected() {
    let fixture = Fixture::new();
    let text = serde_json::to_string(&metadata()).unwrap();
    let begin = |tar: &mut Builder<_>| {
        file(tar, METADATA_ENTRY, &text);
        file(tar, OVERLAY_KEY, "x");
        file(tar, CLUSTER_KEY, KEY);
    };
    let bad_mac = fixture.forged(|tar| {
        begin(tar);
        file(tar, MAC_ENTRY, &"0".repeat(64));
    });
    assert!(matches!(
        fixture.rejection(&bad_mac, Some(KEY)),
        Error::Unauthenticated
    ));
    for name in ["../out", "/out", "node/../../out", "node/a/../../../out"] {
        let forged = fixture.forged(|tar| {
            begin(tar);
            file(tar, name, "evil");
        });
        assert_eq!(
            fixture.malformed(&forged),
            text!(snapshot_unexpected_entry, name = format!("{name:?}"))
        );
    }
    let through = fixture.forged(|tar| {
        begin(tar);
        link(tar, "node/rancher", "..");
        file(tar, "node/rancher/out", "evil");
    });
    assert_eq!(
        fixture.malformed(&through),
        text!(snapshot_missing_parent, name = "rancher/out")
    );
    let over = fixture.forged(|tar| {
        begin(tar);
        link(tar, "node/cluster", "../out");
        file(tar, "node/cluster", "evil");
    });
    assert!(matches!(
        fixture.rejection(&over, None),
        Error::Write { .. }
    ));
    let without_metadata = fixture.forged(|tar| file(tar, "node/x", "x"));
    assert_eq!(
        fixture.malformed(&without_metadata),
        text!(snapshot_first_entry)
    );
    let without_mac = fixture.forged(begin);
    assert_eq!(fixture.malformed(&without_mac), text!(snapshot_missing_mac));
    let device = fixture.forged(|tar| {
        begin(tar);
        let mut header = header(EntryType::Block, 0o600, 0);
        tar.append_data(&mut header, "node/disk", io::empty())
            .unwrap();
    });
    assert_eq!(
        fixture.malformed(&device),
        text!(
            snapshot_unsupported_type,
            name = "node/disk",
            kind = "Block"
        )
    );
}

#[test]
fn snapshots_of_all_releases_pass_inspection() {
    for directory in hepto_tests::releases() {
        let keys = fs::read_to_string(directory.join("operator.key")).unwrap();
        let keys = hepto_age::Identity::in_file(&keys).unwrap();
        let bytes = fs::read(directory.join("master.age")).unwrap();
        let contents = inspect(&bytes[..], &keys, &|_key| true).unwrap();
        assert!(contents.config.contains("[cluster]") && !contents.peer_store.is_empty());
        let error = inspect(&bytes[..bytes.len() - 100], &keys, &|_key| true).unwrap_err();
        assert!(
            matches!(error, Error::Age(hepto_age::Error::Corrupted)),
            "{error:?}"
        );
    }
}

#[test]
fn snapshots_in_pulled_copies_of_releases_pass_inspection() {
    for release in hepto_tests::releases_with("volumes/pulled.tar.gz") {
        let copies = tempfile::tempdir().unwrap();
        hepto_tests::unpack(&release.join("volumes/pulled.tar.gz"), copies.path());
        let mut files = hepto_tests::files_under(copies.path()).into_iter();
        let snapshot = files.find(|path| path.parent().unwrap().ends_with("master/snapshots"));
        let bytes = fs::read(snapshot.unwrap()).unwrap();
        let keys = fs::read_to_string(release.join("volumes/operator.key")).unwrap();
        let keys = hepto_age::Identity::in_file(&keys).unwrap();
        let contents = inspect(&bytes[..], &keys, &|key| key == KEY).unwrap();
        assert!(contents.config.contains(r#"name = "mars""#));
    }
}

#[test]
fn inspection_checks_the_key_before_the_datastore() {
    let fixture = Fixture::new();
    for format in [1, 2] {
        let snapshot = fixture.snapshot(Metadata {
            format,
            ..metadata()
        });
        let run = |expected: &str| inspect(&snapshot[..], &fixture.keys, &|key| key == expected);
        let contents = read(&snapshot[..], &fixture.keys, Some(KEY), None).unwrap();
        assert_eq!(
            read_metadata(&mut &snapshot[..], &fixture.keys).unwrap(),
            contents.metadata
        );
        assert_eq!(
            (&*contents.config, &contents.peer_store[..]),
            ("[node]\n", &b"book"[..])
        );
        assert!((300_000..301_000).contains(&contents.unpacked_bytes));
        assert!(matches!(run("another"), Err(Error::Unauthenticated)));
        assert!(matches!(run(KEY), Err(Error::Datastore(_))));
    }
}

#[test]
fn inspection_rejects_a_false_proof_and_a_late_or_second_key() {
    let fixture = Fixture::new();
    let text = serde_json::to_string(&metadata()).unwrap();
    let rejection = |names: &[&str]| {
        let forged = fixture.forged(|tar| {
            file(tar, METADATA_ENTRY, &text);
            names.iter().for_each(|name| file(tar, name, KEY));
            file(tar, MAC_ENTRY, &"0".repeat(64));
        });
        inspect(&forged[..], &fixture.keys, &|_key| true).unwrap_err()
    };
    assert!(matches!(
        rejection(&[OVERLAY_KEY, CLUSTER_KEY]),
        Error::Unauthenticated
    ));
    for second in [CLUSTER_KEY, CONFIG] {
        assert!(matches!(
            rejection(&[OVERLAY_KEY, second, CLUSTER_KEY]),
            Error::Malformed(_)
        ));
    }
}
