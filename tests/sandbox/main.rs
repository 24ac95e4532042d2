//! Integration tests of the sandbox: real namespaces, mounts and cgroups, with a shell in place of
//! k3s.
//!
//! Each test runs in its own mount, network and PID namespaces, with a tmpfs on each directory that
//! it writes to, so everything disappears afterwards, even on failure. Cgroups are the exception:
//! they carry a prefix and are removed, and a leaked one fails the test. The tests fail without
//! root.

/// Lists async functions as tests, under their own names.
macro_rules! tests {
    ($($name:ident),* $(,)?) => {
        &[$((stringify!($name), || $crate::host::block_on($name()))),*]
    };
}

mod adoption;
mod disk;
mod exec;
mod host;
mod isolation;
mod limits;
mod shutdown;

use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hepto_tests::scale_timeout;

/// A test's name and body.
type Test = (&'static str, fn() -> Result<()>);

/// A test that takes longer is considered hung.
const TEST_TIMEOUT: Duration = Duration::from_secs(600);

const TESTS: &[&[Test]] = &[
    isolation::TESTS,
    exec::TESTS,
    adoption::TESTS,
    shutdown::TESTS,
    limits::TESTS,
    disk::TESTS,
];

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--inside", name] => run_test(name),
        ["--supervise", node] => host::block_on(adoption::supervise(node)),
        ["--move", directory, limit] => disk::move_to(directory, limit),
        ["--list", ..] => return ExitCode::SUCCESS,
        _ => run_all(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the tests whose names match a filter and no `--skip` pattern. `cargo test` passes the same
/// arguments to every test binary, so this follows libtest.
fn run_all(arguments: &[String]) -> Result<()> {
    ensure!(
        nix::unistd::geteuid().is_root(),
        "these tests create namespaces: run them as root"
    );
    let (mut filters, mut skipped) = (Vec::new(), Vec::new());
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        match word.as_str() {
            "--skip" => skipped.extend(words.next()),
            option if option.starts_with('-') => {}
            _ => filters.push(word),
        }
    }
    let matches_any = |name: &str, words: &[&String]| words.iter().any(|word| name.contains(*word));
    let is_selected = |(name, _): &&Test| {
        (filters.is_empty() || matches_any(name, &filters)) && !matches_any(name, &skipped)
    };
    let mut failed = Vec::new();
    for (name, _) in TESTS.iter().copied().flatten().filter(is_selected) {
        let start = Instant::now();
        match spawn_in_namespaces(name) {
            Ok(()) => println!(
                "test {name} ... ok ({:.1} s)",
                start.elapsed().as_secs_f32()
            ),
            Err(error) => {
                println!("test {name} ... FAILED: {error:#}");
                failed.push(*name);
            }
        }
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

/// Re-executes this program to run one test in new namespaces.
fn spawn_in_namespaces(name: &str) -> Result<()> {
    let cluster = format!("t{}", std::process::id());
    let mut unshare = Command::new("unshare");
    unshare.args([
        "--mount",
        "--net",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
    ]);
    // unshare of util-linux 2.36 ignores these two signals, and a shell that inherits this cannot
    // trap them.
    unshare
        .args(["env", "--default-signal=INT,TERM"])
        .arg(std::env::current_exe()?)
        .args(["--inside", name])
        .env(host::CLUSTER_ENV, &cluster);
    let mut child = unshare.spawn().context("cannot run unshare (util-linux)")?;
    let start = Instant::now();
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            // This kills everything in its PID namespace.
            None if start.elapsed() > scale_timeout(TEST_TIMEOUT) => child.kill()?,
            None => std::thread::sleep(Duration::from_millis(10)),
        }
    };
    let leaked = host::sweep_cgroups(&cluster)?;
    ensure!(status.success(), "{status}");
    ensure!(leaked.is_empty(), "leaked cgroups: {leaked:?}");
    Ok(())
}

fn run_test(name: &str) -> Result<()> {
    let mut tests = TESTS.iter().copied().flatten();
    let found = tests.find(|(known, _)| *known == name);
    let (_, test) = found.with_context(|| format!("no test {name}"))?;
    host::isolate()?;
    test()
}
