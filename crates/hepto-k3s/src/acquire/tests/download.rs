//! Download tests against a mirror that injects faults.

use std::cell::RefCell;
use std::time::Duration;

use hepto_tests::{Fault, Identity, Mirror, Request};

use super::super::download_url::Assets;
use super::*;

const VERSION: &str = "v1.33.4+k3s1";

pub(super) fn assets() -> Assets {
    Assets::current().expect("tests run where k3s does")
}

pub(super) fn path(file: &str) -> String {
    format!("/{VERSION}/{file}")
}

/// Returns a fake k3s that is too long for a single read.
fn program() -> Vec<u8> {
    (0..400_000u32)
        .flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes())
        .collect()
}

/// A mirror with one release, and a storage directory.
pub(super) struct Scenario {
    pub(super) fixture: Fixture,
    pub(super) mirror: Mirror,
    pub(super) program: Vec<u8>,
}

impl Scenario {
    pub(super) fn new() -> Scenario {
        Scenario::of(Identity::Valid)
    }

    fn of(identity: Identity) -> Scenario {
        let mirror = Mirror::local(identity);
        let fixture = Fixture::new();
        fs::write(fixture.directory.path().join("ca.pem"), &mirror.authority).unwrap();
        let scenario = Scenario {
            fixture,
            mirror,
            program: program(),
        };
        scenario.publish(&scenario.program);
        scenario
    }

    /// Publishes a binary with its checksum, like a release.
    pub(super) fn publish(&self, program: &[u8]) {
        self.mirror.put(&path(assets().program), program);
        let images = digest(b"images");
        let sums = format!(
            "{images}  {}\n{}  {}\n",
            assets().images,
            digest(program),
            assets().program
        );
        self.mirror.put(&path(assets().checksums), sums.as_bytes());
        self.mirror.put(&path(assets().images), b"images");
    }

    pub(super) fn request(&self) -> AcquireRequest {
        self.request_for("mars", None)
    }

    pub(super) fn request_for(&self, node: &str, pin: Option<Digest>) -> AcquireRequest {
        let source = Source::Release(Release {
            version: VERSION.parse().unwrap(),
            pin,
            mirror: self.mirror.url.clone(),
            ca_file: Some(self.fixture.directory.path().join("ca.pem")),
        });
        self.fixture.request(node, source)
    }

    /// Sets or clears the fault in the download of the binary.
    pub(super) fn inject(&self, fault: Option<Fault>) {
        self.mirror.fault(&path(assets().program), fault);
    }

    pub(super) fn failure(&self) -> Error {
        get(&self.request()).unwrap_err()
    }

    /// Injects `fault`, and returns the resulting error.
    fn error(&self, fault: Fault) -> Error {
        self.inject(Some(fault));
        let error = self.failure();
        self.assert_nothing_usable();
        error
    }

    /// Asserts that the store has no committed or executable file.
    pub(super) fn assert_nothing_usable(&self) {
        let dir = self.fixture.store.dir();
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let name = entry.file_name().into_string().unwrap();
            assert!(
                ["partial", ".lock", ".quiet", "lock.toml"].contains(&name.as_str()),
                "{name}"
            );
        }
        for path in self.fixture.partial_files() {
            assert_eq!(mode(&path) & 0o111, 0, "{path:?}");
        }
    }

    /// Counts the files in `partial/`.
    pub(super) fn partial(&self) -> usize {
        self.fixture.partial_files().len()
    }

    /// Returns the range start of each request for the binary.
    pub(super) fn range_starts(&self) -> Vec<Option<usize>> {
        let requests = self.mirror.requests();
        let program = requests
            .iter()
            .filter(|requests| requests.path == path(assets().program));
        program.map(|Request { from, .. }| *from).collect()
    }

    fn assert_download_succeeds(&self) {
        let acquired = get(&self.request()).unwrap();
        assert_eq!(fs::read(&acquired.path).unwrap(), self.program);
        assert_eq!(mode(&acquired.path), 0o755);
        assert_eq!(self.partial(), 0);
    }
}

#[test]
fn release_is_verified_and_downloaded_once() {
    let scenario = Scenario::new();
    let stages = RefCell::new(Vec::new());
    let report = |stage| stages.borrow_mut().push(stage);
    let acquired = acquire(&scenario.request(), &Cancel::default(), &report).unwrap();
    assert_eq!(acquired.name, VERSION);
    let last = stages
        .into_inner()
        .into_iter()
        .filter_map(|stage| match stage {
            Stage::Downloading(progress) => progress.percent(),
            _ => None,
        });
    assert_eq!(last.max(), Some(100));
    scenario.assert_download_succeeds();
    // A second node of the same storage does not need the mirror.
    scenario.mirror.remove(&path(assets().program));
    scenario.mirror.remove(&path(assets().checksums));
    assert_eq!(get(&scenario.request_for("venus", None)).unwrap(), acquired);
    assert_eq!(
        scenario.mirror.requests().len(),
        2,
        "{:?}",
        scenario.mirror.requests()
    );
    let lock = fs::read_to_string(scenario.fixture.store.dir().join("lock.toml")).unwrap();
    assert!(
        lock.contains(&digest(&scenario.program).to_string()) && lock.contains(VERSION),
        "{lock}"
    );
}

#[test]
fn pinned_digest_overrides_checksums() {
    let scenario = Scenario::new();
    let other = digest(b"another");
    let error = get(&scenario.request_for("mars", Some(other))).unwrap_err();
    assert_eq!(error.code(), Code::E_K3S_DIGEST);
    for named in [other, digest(&scenario.program)] {
        assert!(error.to_string().contains(&named.to_string()), "{error}");
    }
    scenario.assert_nothing_usable();
    assert_eq!(scenario.partial(), 0);
    scenario.mirror.remove(&path(assets().checksums));
    get(&scenario.request_for("mars", Some(digest(&scenario.program)))).unwrap();
    assert!(
        scenario
            .mirror
            .requests()
            .iter()
            .all(|requests| requests.path == path(assets().program))
    );
}

#[test]
fn tampered_binary_is_rejected_and_removed() {
    let scenario = Scenario::new();
    assert_eq!(scenario.error(Fault::Tampered).code(), Code::E_K3S_DIGEST);
    assert_eq!(scenario.partial(), 0);
    scenario.inject(None);
    scenario.assert_download_succeeds();
}

#[test]
fn changed_published_digest_is_rejected() {
    let scenario = Scenario::new();
    let acquired = get(&scenario.request()).unwrap();
    scenario.publish(b"another program");
    get(&scenario.request()).expect("the stored binary is still usable");
    fs::remove_file(&acquired.path).unwrap();
    let error = scenario.failure();
    assert_eq!(error.code(), Code::E_K3S_CHANGED);
    for named in [digest(b"another program"), digest(&scenario.program)] {
        assert!(error.to_string().contains(&named.to_string()), "{error}");
    }
    scenario.publish(&scenario.program);
    scenario.assert_download_succeeds();
}

#[test]
fn interrupted_download_resumes() {
    let scenario = Scenario::new();
    for at in [500_000, 700_000] {
        let error = scenario.error(Fault::DisconnectAfter(at));
        assert_eq!(error.code(), Code::E_K3S_CUT, "{error}");
        assert!(error.made_progress() && error.is_transient());
    }
    scenario.inject(None);
    scenario.assert_download_succeeds();
    assert_eq!(
        scenario.range_starts(),
        [None, Some(500_000), Some(1_200_000)]
    );
}

#[test]
fn unresumable_download_restarts() {
    for fault in [Some(Fault::NoRange), Some(Fault::WrongRange), None] {
        let scenario = Scenario::new();
        scenario.error(Fault::DisconnectAfter(300_000));
        if fault.is_none() {
            // Uploading the file again changes its entity tag.
            scenario.publish(&scenario.program);
        }
        let mut starts = vec![None, Some(300_000)];
        if fault == Some(Fault::WrongRange) {
            starts.push(None);
        }
        scenario.inject(fault);
        scenario.assert_download_succeeds();
        assert_eq!(scenario.range_starts(), starts);
    }
}

#[test]
fn corrupt_partial_file_is_discarded() {
    // The second partial file is longer than the remote file.
    for length in [300_000, program().len() + 1] {
        let scenario = Scenario::new();
        scenario.error(Fault::DisconnectAfter(300_000));
        let partial = format!("partial/{}", digest(&scenario.program));
        fs::write(scenario.fixture.store.dir().join(partial), vec![0; length]).unwrap();
        scenario.inject(None);
        scenario.assert_download_succeeds();
        assert_eq!(scenario.range_starts(), [None, Some(length), None]);
    }
}

#[test]
fn wrong_content_length_is_detected() {
    let scenario = Scenario::new();
    assert_eq!(scenario.error(Fault::Longer(10)).code(), Code::E_K3S_CUT);
    let scenario = Scenario::new();
    assert_eq!(
        scenario.error(Fault::Shorter(10)).code(),
        Code::E_K3S_DIGEST
    );
    assert_eq!(
        scenario.error(Fault::Claims(1 << 40)).code(),
        Code::E_K3S_LENGTH
    );
    assert_eq!(scenario.partial(), 0);
    scenario.inject(Some(Fault::NoLength));
    scenario.assert_download_succeeds();
}

#[test]
fn stalled_or_slow_download_times_out() {
    let scenario = Scenario::new();
    let mut request = scenario.request();
    request.timeouts.idle = Duration::from_secs(2);
    for fault in [Fault::StallAfter(100_000), Fault::Trickle] {
        scenario.inject(Some(fault));
        // On a busy machine, an attempt may time out before its first byte.
        let mut errors = (0..30).map(|_| get(&request).unwrap_err());
        let error = errors.find(Error::made_progress).unwrap();
        assert_eq!(error.code(), Code::E_K3S_STALL, "{error}");
        scenario.assert_nothing_usable();
    }
    scenario.inject(None);
    scenario.assert_download_succeeds();
}

#[test]
fn http_errors_and_bad_redirects_are_reported() {
    let scenario = Scenario::new();
    for (fault, code) in [
        (Fault::Status(404), Code::E_K3S_RELEASE),
        (Fault::Status(503), Code::E_K3S_STATUS),
        (
            Fault::Redirect(scenario.mirror.url.clone() + &path(assets().program)),
            Code::E_K3S_REDIRECT,
        ),
        (
            Fault::Redirect("http://127.0.0.1:1/k3s".into()),
            Code::E_K3S_REDIRECT,
        ),
    ] {
        let error = scenario.error(fault.clone());
        assert_eq!(error.code(), code, "{fault:?}: {error}");
        assert!(error.diagnostic().fix().is_some());
    }
    // A valid redirect, like GitHub's, is followed.
    scenario.mirror.put("/elsewhere", &scenario.program);
    let to = format!("{}/elsewhere", scenario.mirror.url);
    scenario.inject(Some(Fault::Redirect(to)));
    scenario.assert_download_succeeds();
}

#[test]
fn missing_release_differs_from_missing_checksum() {
    let scenario = Scenario::new();
    scenario
        .mirror
        .put(&path(assets().checksums), b"nothing of use\n");
    assert_eq!(scenario.failure().code(), Code::E_K3S_CHECKSUM);
    scenario
        .mirror
        .put(&path(assets().checksums), &vec![b'x'; 300_000]);
    assert_eq!(scenario.failure().code(), Code::E_K3S_LENGTH);
    scenario.mirror.remove(&path(assets().checksums));
    let error = scenario.failure();
    assert_eq!(error.code(), Code::E_K3S_RELEASE);
    scenario.assert_nothing_usable();
}

#[test]
fn untrusted_certificate_is_rejected() {
    for (identity, expected) in [
        (Identity::Expired, text!(k3s_mirror_certificate_expired)),
        (
            Identity::Untrusted,
            text!(k3s_mirror_certificate_unknown_issuer),
        ),
    ] {
        let scenario = Scenario::of(identity);
        let error = scenario.failure();
        let url =
            format!("{}{}", scenario.mirror.url, path(assets().checksums)).replace('+', "%2B");
        let expected = diagnostic!(E_K3S_CERTIFICATE, url, reason = expected);
        assert_eq!(error.diagnostic(), expected);
        scenario.assert_nothing_usable();
    }
    let scenario = Scenario::new();
    fs::write(
        scenario.fixture.directory.path().join("ca.pem"),
        "no certificate",
    )
    .unwrap();
    assert_eq!(scenario.failure().code(), Code::E_K3S_CA);
}

#[test]
fn network_failure_is_reported_as_transient() {
    let scenario = Scenario::new();
    let mut request = scenario.request();
    let Source::Release(release) = &mut request.source else {
        unreachable!("the request is for a release");
    };
    // Use a port that was just free, and a name that never resolves (RFC 6761, §6.4).
    let free = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    for mirror in [format!("https://{free}"), "https://nobody.invalid".into()] {
        release.mirror = mirror;
        let request = AcquireRequest {
            source: Source::Release(release.clone()),
            ..scenario.request()
        };
        let error = get(&request).unwrap_err();
        assert_eq!(error.code(), Code::E_K3S_NETWORK, "{error}");
        assert!(error.is_transient());
    }
}

#[test]
fn release_images_are_verified() {
    let scenario = Scenario::new();
    let request = AcquireRequest {
        images: Some(Archive::Release),
        ..scenario.request()
    };
    scenario
        .mirror
        .fault(&path(assets().images), Some(Fault::Tampered));
    assert_eq!(get(&request).unwrap_err().code(), Code::E_K3S_DIGEST);
    scenario.mirror.fault(&path(assets().images), None);
    let acquired = get(&request).unwrap();
    assert_eq!(
        acquired.images.as_ref().map(|images| images.digest),
        Some(digest(b"images"))
    );
    let dir = crate::paths::host_path(&request.node_directory, "/var/lib/rancher/k3s/agent/images");
    assert_eq!(
        fs::read(dir.join("hepto-airgap-images.tar.zst")).unwrap(),
        b"images"
    );
    assert_eq!(
        scenario.range_starts(),
        [None],
        "the binary is requested only once"
    );
}
