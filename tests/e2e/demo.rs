//! `hepto-node demo`, the first command that a new user runs.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use hepto_config::default_k3s;
use hepto_tests::{
    Fault, Home, Identity, Inventory, Lab, Mirror, Outcome, TIMEOUT, assert_contains, assert_lacks,
    ensure, enter, isolated, replace_file, sha256, stand_in, within,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::{PROGRAM, new_lab};

/// The mock mirror's CA certificate, in the test's directory.
const CA_FILE: &str = "mirror.pem";
/// The image archive of a k3s release.
const IMAGES: &str = if cfg!(target_arch = "aarch64") {
    "k3s-airgap-images-arm64.tar.zst"
} else {
    "k3s-airgap-images-amd64.tar.zst"
};

#[test]
fn demo_shows_three_nodes_and_an_outage_and_cleans_up() {
    isolated(|| {
        let (lab, home) = set_up();
        let before = Inventory::of(&home);
        let stdout = run(&lab, &home, &["--break"]).success();
        assert_contains(&stdout, &["grumpy", "sleepy", "happy"]);
        assert_contains(
            &stdout,
            &["from \\ to", "bit/s", "100 % loss", "again after"],
        );
        assert_contains(&stdout, &["mesh only", "--k3s PATH", "hepto-node create"]);
        assert_no_leaks(&lab, &home, &before);
    });
}

#[test]
fn demo_runs_the_stand_in_without_calling_it_kubernetes() {
    isolated(|| {
        let (lab, home) = set_up();
        let before = Inventory::of(&home);
        let k3s = stand_in(PROGRAM);
        let k3s = k3s.to_str().expect("a path in UTF-8");
        let outcome = run(&lab, &home, &["--auto", "--k3s", k3s]);
        assert_contains(&outcome.stdout, &["mesh only", "stand-in"]);
        assert_lacks(&outcome.text, &["Ready", "Kubernetes runs", "k3s of"]);
        let stderr = &outcome.assert(0, &[]).stderr;
        for name in ["grumpy", "sleepy", "happy"] {
            assert_contains(stderr, &[&format!("the stand-in of {name} is ready")]);
        }
        assert!(!stderr.contains("warning"), "{stderr}");
        assert_no_leaks(&lab, &home, &before);
    });
}

#[test]
fn interrupted_demo_cleans_up() {
    isolated(|| {
        let (lab, home) = set_up();
        let before = Inventory::of(&home);
        for (signal, stage) in [
            (Signal::SIGINT, "building"),
            (Signal::SIGTERM, "waiting"),
            (Signal::SIGINT, "grumpy reaches"),
        ] {
            interrupt(start(&lab, &home, &["--nodes", "2"]), signal, stage);
            assert_no_leaks(&lab, &home, &before);
        }
    });
}

#[test]
fn failed_demo_reports_the_cause_and_cleans_up() {
    isolated(|| {
        let (lab, home) = set_up();
        let before = Inventory::of(&home);
        let fails = |k3s: &str| {
            let outcome = run(&lab, &home, &["--nodes", "2", "--k3s", k3s]);
            outcome.assert(1, &[]);
            assert_no_leaks(&lab, &home, &before);
            outcome.stderr
        };
        for (program, value) in [
            ("/bin/false", "/bin/false"),
            ("/bin/cat", "\"cat"),
            ("/bin/nothing", "No such file"),
        ] {
            let stderr = fails(program);
            assert_contains(&stderr, &["[E-DEMO-K3S]", program, value]);
            assert!(
                !stderr.contains("building"),
                "must fail before setup: {stderr}"
            );
        }
        // A fake k3s that reports a version but fails to serve.
        let script = lab.directory.join("refuses");
        let text = "#!/bin/sh\n[ \"$1\" = --version ] && exec echo k3s version v0.0.0\n\
                    echo \"no k3s for you: $1\"; exit 64\n";
        replace_file(&script, text.as_bytes());
        let stderr = fails(script.to_str().expect("a path in UTF-8"));
        assert!(stderr.contains("no k3s for you: server"), "{stderr}");
    });
}

#[test]
fn kept_demo_runs_until_its_teardown_command() {
    isolated(|| {
        let (lab, home) = set_up();
        let before = Inventory::of(&home);
        let stdout = run(&lab, &home, &["--nodes", "2", "--keep"]).success();
        let sh = |line| Outcome::of(Command::new("sh").args(["-c", line])).into_result();
        let inspect = stdout
            .lines()
            .find(|line| line.contains("nsenter"))
            .expect("the nsenter command");
        sh(inspect).expect("the printed command reaches the nodes");
        let teardown = stdout
            .lines()
            .find_map(|line| line.strip_prefix("To stop the demo: "))
            .expect("a command");
        sh(teardown).expect("the command works");
        within(TIMEOUT, "nothing is left", || {
            let left = Inventory::of(&home).added_since(&before);
            ensure(left.is_empty(), format!("{left:?}"))
        });
        assert_no_leaks(&lab, &home, &before);
    });
}

#[test]
fn demo_downloads_k3s_once_for_all_homes() {
    isolated(|| {
        let (lab, home) = set_up();
        let k3s = std::fs::read(stand_in(PROGRAM)).expect("read the stand-in");
        let mirror = serve_release(&lab, &home, default_k3s(), &k3s);
        let before = Inventory::of(&home);
        let arguments = ["--nodes=2", "--k3s=download", "--mirror", &mirror.url];
        run(&lab, &home, &arguments).assert(0, &["100 %", "stand-in of sleepy is ready"]);
        let requests = mirror.requests();
        assert_eq!(requests.len(), 2, "the checksums and k3s: {requests:?}");
        assert_no_leaks(&lab, &home, &before);
    });
}

#[test]
fn cached_download_is_verified_and_causes_no_request() {
    isolated(|| {
        let (lab, home) = set_up();
        let k3s = std::fs::read(stand_in(PROGRAM)).expect("read the stand-in");
        let mirror = serve_release(&lab, &home, default_k3s(), &k3s);
        let cache = lab.directory.join("cache");
        let cache_option = format!("--cache={}", cache.display());
        let arguments = ["--auto", &cache_option, "--mirror", &mirror.url];
        let start_nodes = || {
            interrupt(start(&lab, &home, &arguments), Signal::SIGINT, "building");
            let requests = mirror.requests();
            let files = requests.iter().map(|request| &request.path);
            files.filter(|path| !path.ends_with(".txt")).count()
        };
        assert_eq!(start_nodes(), 2, "k3s and its images");
        let requests = mirror.requests().len();
        start_nodes();
        assert_eq!(mirror.requests().len(), requests);

        let digest = sha256(&stand_in(PROGRAM));
        let cached = cache.join(".hepto/k3s").join(digest).join("k3s");
        replace_file(&cached, b"damaged");
        assert_eq!(start_nodes(), 3, "k3s is downloaded again");
        assert_no_files(&lab);
    });
}

#[test]
fn unavailable_k3s_falls_back_to_the_mesh() {
    isolated(|| {
        let (lab, home) = set_up();
        let version = default_k3s();
        let mirror = serve_release(&lab, &home, version, b"k3s");
        let images = format!("/{version}/{IMAGES}");
        let before = Inventory::of(&home);
        let falls_back = |url: &str, cause: &str| {
            let outcome = run(&lab, &home, &["--nodes=2", "--auto", "--mirror", url]);
            let expected = ["mesh only", cause, "--k3s PATH --images ARCHIVE", "bit/s"];
            assert_contains(&outcome.assert(0, &[]).stdout, &expected);
            assert_lacks(&outcome.text, &["Ready"]);
        };
        falls_back("https://127.0.0.1:1", "refused");
        mirror.fault(&images, Some(Fault::Status(429)));
        falls_back(&mirror.url, "status 429");
        // It accepts connections, and never responds.
        let listener = enter(home.space(), || TcpListener::bind("127.0.0.1:0"));
        let address = listener.local_addr().expect("an address");
        falls_back(&format!("https://{address}"), "stalled");
        drop(listener);
        assert_no_leaks(&lab, &home, &before);
    });
}

#[test]
fn failed_checksum_is_an_error_although_k3s_is_optional() {
    isolated(|| {
        let (lab, home) = set_up();
        let version = default_k3s();
        let mirror = serve_release(&lab, &home, version, b"k3s");
        mirror.fault(&format!("/{version}/{IMAGES}"), Some(Fault::Tampered));
        let outcome = run(&lab, &home, &["--auto", "--mirror", &mirror.url]);
        assert_lacks(&outcome.assert(1, &["[E-K3S-DIGEST]"]).text, &["building"]);
        assert_no_files(&lab);
    });
}

#[test]
fn failed_or_interrupted_download_cleans_up() {
    isolated(|| {
        let (lab, home) = set_up();
        let version = default_k3s();
        let mirror = serve_release(&lab, &home, version, b"k3s");
        let images = format!("/{version}/{IMAGES}");
        let arguments = ["--k3s=download", "--break", "--mirror", &mirror.url];
        for (fault, code) in [
            (Fault::Tampered, "[E-K3S-DIGEST]"),
            (Fault::Status(404), "[E-K3S-RELEASE]"),
            (Fault::Status(503), "[E-K3S-STATUS]"),
            (Fault::DisconnectAfter(0), "[E-K3S-CUT]"),
        ] {
            mirror.fault(&images, Some(fault));
            let outcome = run(&lab, &home, &arguments);
            outcome.assert(1, &[code, IMAGES, "--images"]);
            assert_no_files(&lab);
        }
        mirror.fault(&images, Some(Fault::StallAfter(1)));
        interrupt(start(&lab, &home, &arguments), Signal::SIGINT, IMAGES);
        assert_no_files(&lab);
    });
}

#[test]
fn local_k3s_gets_the_images_of_its_own_release() {
    isolated(|| {
        let (lab, home) = set_up();
        let mirror = serve_release(&lab, &home, "v1.30.1+k3s1", b"k3s");
        let script = lab.directory.join("k3s");
        let k3s = script.to_str().expect("a path in UTF-8");
        let arguments = ["--k3s", k3s, "--break", "--mirror", &mirror.url];
        for (version, expected) in [
            ("v1.30.1+k3s-0123abcd", "--break runs no application"),
            ("v1.30.1+k3s1", IMAGES),
        ] {
            assert!(mirror.requests().is_empty());
            let text = format!("#!/bin/sh\necho k3s version {version}\n");
            replace_file(&script, text.as_bytes());
            interrupt(start(&lab, &home, &arguments), Signal::SIGINT, expected);
        }
    });
}

#[test]
fn invalid_images_or_mirror_fail_before_setup() {
    isolated(|| {
        let (lab, home) = set_up();
        let before = Inventory::of(&home);
        for (argument, code) in [
            ("--images=/missing.tar", "[E-K3S-IMAGES]"),
            ("--images=/bin/sh", "[E-K3S-IMAGES]"),
            ("--images=/bin", "[E-K3S-IMAGES]"),
            ("--mirror=http://127.0.0.1", "[E-K3S-MIRROR]"),
        ] {
            let outcome = run(&lab, &home, &["--k3s=/bin/false", argument]);
            assert_lacks(&outcome.assert(1, &[code]).text, &["building"]);
            run(&lab, &home, &[argument]).assert(2, &["--k3s"]);
            assert_no_leaks(&lab, &home, &before);
        }
    });
}

/// Serves a release with an image archive on the home's loopback interface.
fn serve_release(lab: &Lab, home: &Home, version: &str, k3s: &[u8]) -> Mirror {
    let listener = enter(home.space(), || TcpListener::bind("127.0.0.1:0"));
    let mirror = Mirror::start(listener, Identity::Valid);
    replace_file(&lab.directory.join(CA_FILE), mirror.authority.as_bytes());
    mirror.publish_with_images(version, k3s, Some(b"images"));
    mirror
}

/// Sends `signal` once the demo has printed `stage`, and asserts that it exits with 130.
fn interrupt(mut demo: Child, signal: Signal, stage: &str) {
    // Keep the reader open, so that the demo can write its last lines.
    let mut lines = BufReader::new(demo.stderr.take().expect("a pipe")).lines();
    let reached = lines
        .by_ref()
        .map_while(Result::ok)
        .any(|line| line.contains(stage));
    assert!(reached, "the demo did not reach {stage}");
    kill(Pid::from_raw(demo.id().try_into().expect("a PID")), signal)
        .expect("the child process exists");
    let status = within(TIMEOUT, "the demo exits", || {
        demo.try_wait()
            .expect("the child process exists")
            .ok_or("still running")
    })
    .0;
    assert_eq!(status.code(), Some(130), "{signal} at {stage}");
}

fn set_up() -> (Lab, Arc<Home>) {
    let lab = new_lab();
    let home = lab.home(1);
    (lab, home)
}

fn start(lab: &Lab, home: &Home, arguments: &[&str]) -> Child {
    let mut command = Command::new(PROGRAM);
    command
        .arg("demo")
        .args(arguments)
        .env("TMPDIR", &lab.directory)
        .env("SSL_CERT_FILE", lab.directory.join(CA_FILE))
        .env("no_proxy", "127.0.0.1");
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    home.space().spawn(&mut command).expect("spawn hepto-node")
}

fn run(lab: &Lab, home: &Home, arguments: &[&str]) -> Outcome {
    let output = start(lab, home, arguments).wait_with_output();
    output.expect("wait for the command").into()
}

fn assert_no_leaks(lab: &Lab, home: &Home, before: &Inventory) {
    before.assert_no_leaks(home);
    assert_no_files(lab);
}

fn assert_no_files(lab: &Lab) {
    let files = std::fs::read_dir(&lab.directory)
        .expect("the test's directory")
        .flatten();
    for entry in files {
        assert_lacks(entry.file_name().display(), &["hepto-demo"]);
    }
}
