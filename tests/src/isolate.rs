//! Runs each test in its own process, with private mount, network and PID namespaces.

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::mount::{MsFlags, mount};
use nix::unistd::geteuid;

use crate::{interrupt, inventory, scale_timeout, wait};

/// Environment variable that holds the test directory. Set only in the isolated process.
const DIRECTORY_VAR: &str = "HEPTO_LAB";
/// Time for SIGKILL to take effect on the processes of a test that has timed out.
const KILL_DELAY: Duration = Duration::from_secs(1);
/// Time for the last process of a killed test to exit. Until then, its cgroup cannot be removed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time for a test that has timed out to name its pending step and print its logs.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Calls [`isolated_for`] with a timeout of two minutes, for a test that takes up to 40 s.
///
/// # Panics
/// If the test fails or times out, or if not run as root.
pub fn isolated(body: impl FnOnce()) {
    isolated_for(Duration::from_secs(120), body);
}

/// Runs `body` in a new process with private mount, network and PID namespaces and an empty `/run`.
/// Its output is shown on failure or with `--show-output`.
///
/// The test fails if it takes longer than `timeout`, scaled by [`scale_timeout`]. Choose about
/// three times its usual duration.
///
/// # Panics
/// If the test fails or times out, or if not run as root.
pub fn isolated_for(timeout: Duration, body: impl FnOnce()) {
    let timeout = scale_timeout(timeout);
    let Some(directory) = env::var_os(DIRECTORY_VAR) else {
        let thread = thread::current();
        let name = thread
            .name()
            .expect("libtest names a thread after its test");
        return run_in_child(name, timeout + REPORT_TIMEOUT);
    };
    wait::set_test_timeout(timeout);
    set_up_mounts(Path::new(&directory));
    body();
    wait::check_test_timeout().unwrap_or_else(|error| panic!("{error}"));
}

/// Returns this test's directory, a tmpfs that is removed when the test ends.
///
/// # Panics
/// If called outside of [`isolated`].
#[must_use]
pub fn directory() -> PathBuf {
    env::var_os(DIRECTORY_VAR)
        .expect("must be called inside `isolated`")
        .into()
}

/// Returns a unique cluster name for this test. All tests share the host's cgroup hierarchies, and
/// the name distinguishes their cgroups.
///
/// # Panics
/// If called outside of [`isolated`].
#[must_use]
pub fn cluster_name() -> String {
    cluster_of(&directory())
}

fn run_in_child(name: &str, timeout: Duration) {
    assert!(
        geteuid().is_root(),
        "this test builds network namespaces and needs root; try: make test-all ONLY={name}"
    );
    interrupt::catch();
    let directory = tempfile::Builder::new()
        .prefix("hepto-lab.")
        .rand_bytes(8)
        .tempdir()
        .expect("a temporary directory");
    let log = directory.path().join("log");
    let mut child = spawn(name, directory.path(), &log);
    let cluster = cluster_of(directory.path());
    let status = wait(&mut child, timeout, &cluster);
    let cgroups = remove_cgroups(&cluster);
    let output = fs::read(&log).unwrap_or_default();
    let output = String::from_utf8_lossy(&output);
    let failure = match status {
        // libtest succeeds if the filter matches no test.
        Some(_) if !output.contains("running 1 test") => {
            format!("no test is named {name}: call `isolated` on the test's own thread")
        }
        Some(status) if status.success() && cgroups.is_empty() => return print!("{output}"),
        Some(status) if status.success() => format!("{name} left cgroups behind: {cgroups:?}"),
        Some(status) => format!("{name} failed ({status})"),
        None if interrupt::is_pending() => format!("{name} was interrupted"),
        None => format!("{name} timed out after {} s", timeout.as_secs()),
    };
    panic!("{failure}\n{output}");
}

/// Removes the cgroups that a test has left, and returns their paths.
fn remove_cgroups(cluster: &str) -> Vec<PathBuf> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    let cgroups = inventory::remove_cgroups(cluster);
    while cgroups.iter().any(|path| path.exists()) && Instant::now() < deadline {
        thread::sleep(POLL_INTERVAL);
        inventory::remove_cgroups(cluster);
    }
    cgroups
}

fn cluster_of(directory: &Path) -> String {
    let suffix = directory.extension().expect("a random suffix");
    format!("t{}", suffix.to_string_lossy().to_lowercase())
}

fn spawn(name: &str, directory: &Path, log: &Path) -> Child {
    let log = File::create(log).expect("a log file for the test");
    let test = env::current_exe().expect("the test binary's path");
    Command::new("unshare")
        .args([
            "--mount",
            "--net",
            "--pid",
            "--fork",
            "--kill-child=SIGKILL",
            "--mount-proc",
            "--",
        ])
        // A shell runs as PID 1 and reaps orphans, like a host's init.
        .args(["sh", "-c", "\"$@\"; exit $?", "sh"])
        // nohup, a background job and the unshare of util-linux 2.36 and 2.37 leave these
        // ignored in every child.
        .args(["env", "--default-signal=HUP,INT,QUIT,TERM"])
        .arg(test)
        .args([
            "--exact",
            name,
            "--include-ignored",
            "--nocapture",
            "--test-threads=1",
        ])
        .env(DIRECTORY_VAR, directory)
        .stdin(Stdio::null())
        .stdout(log.try_clone().expect("duplicate the descriptor"))
        .stderr(log)
        .spawn()
        .expect("spawn unshare (util-linux)")
}

/// Waits for the test process. After `timeout` or an interrupt, kills it and its descendants.
fn wait(child: &mut Child, timeout: Duration, cluster: &str) -> Option<ExitStatus> {
    let deadline = Instant::now() + timeout;
    loop {
        if is_exiting(child) {
            inventory::thaw_cgroups(cluster);
        }
        if let Some(status) = child.try_wait().expect("wait for the child") {
            return Some(status);
        }
        if Instant::now() > deadline || interrupt::is_pending() {
            // It may have exited already.
            child.kill().ok();
            child.wait().expect("wait for the child");
            thread::sleep(KILL_DELAY);
            inventory::thaw_cgroups(cluster);
            thread::sleep(KILL_DELAY);
            return None;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Whether PID 1 of the test has begun to exit, and waits for the other processes to die.
fn is_exiting(unshare: &Child) -> bool {
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", unshare.id()));
    let command = |init: String| fs::read(format!("/proc/{}/cmdline", init.trim_end()));
    children.is_ok_and(|init| !init.is_empty() && command(init).is_ok_and(|line| line.is_empty()))
}

/// Sets up the isolated process: mounts a tmpfs on `/run` and on the test directory.
fn set_up_mounts(directory: &Path) {
    if fs::read_link("/etc/resolv.conf").is_ok() {
        copy_resolv_conf(directory);
    }
    for path in [Path::new("/run"), directory] {
        mount(
            Some("tmpfs"),
            path,
            Some("tmpfs"),
            MsFlags::empty(),
            Some("mode=755"),
        )
        .unwrap_or_else(|errno| panic!("cannot mount a tmpfs on {}: {errno}", path.display()));
    }
}

/// Mounts a private `/etc` in which `resolv.conf` is a regular file. On many hosts it is a symlink
/// into `/run`, which is empty here and in each home. Uses `directory` as a temporary mount point.
fn copy_resolv_conf(directory: &Path) {
    let script = "mount -t tmpfs -o mode=755 tmpfs \"$1\"
        cp -a /etc/. \"$1\"
        rm \"$1/resolv.conf\"
        cp -L /etc/resolv.conf \"$1\" || touch \"$1/resolv.conf\"
        mount --move \"$1\" /etc";
    let mut shell = Command::new("sh");
    let status = shell.args(["-ec", script, "sh"]).arg(directory).status();
    assert!(status.expect("spawn sh").success(), "create a private /etc");
}
