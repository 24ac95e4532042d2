//! Starts a node on a machine without systemd, and waits for one that is starting.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use hepto_config::Config;
use hepto_control::Client;
use hepto_control::state::{RunRecord, lock};
use hepto_diagnostic::{Diagnostic, Exit};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts a node that outlives this command and its terminal, and waits until it responds.
pub fn start_in_background(config: &Config, log: &Path) -> anyhow::Result<()> {
    let log = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(log)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["run", "--config"]).arg(&config.path);
    command
        .current_dir("/")
        .process_group(0)
        .stdin(Stdio::null());
    let mut child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
    let run = config.run_directory();
    wait_for_response(&mut child, &run, &config.node_directory(), START_TIMEOUT)
}

/// After a timeout, the node keeps starting, and another run continues with it.
fn wait_for_response(
    node: &mut Child,
    run: &Path,
    directory: &Path,
    timeout: Duration,
) -> anyhow::Result<()> {
    let start = Instant::now();
    while Client::connect(run).is_err() {
        ensure!(start.elapsed() < timeout, "no response in {timeout:?}");
        if let Some(status) = node.try_wait()? {
            // The process that an interrupted run has spawned may have taken the lock first.
            let is_duplicate = status.code() == Some(Exit::AlreadyRunning as i32);
            ensure!(
                is_duplicate && lock::holder(directory, None).is_some(),
                status
            );
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Returns the record in the run directory `run`, or `None` if the node is stopped. A node writes
/// it only after it has locked and prepared `directory`, so this waits while that is locked.
///
/// # Errors
/// `E-RUN-TWICE` if the lock is still held after the timeout of a start.
pub fn wait_for_run_record(run: &Path, directory: &Path) -> Result<Option<RunRecord>, Diagnostic> {
    wait_for_run_record_within(run, directory, START_TIMEOUT)
}

fn wait_for_run_record_within(
    run: &Path,
    directory: &Path,
    timeout: Duration,
) -> Result<Option<RunRecord>, Diagnostic> {
    let start = Instant::now();
    let mut holder = None;
    loop {
        if let Some(record) = RunRecord::read(run) {
            return Ok(Some(record));
        }
        let Some(pid) = lock::holder(directory, holder) else {
            return Ok(None);
        };
        if start.elapsed() >= timeout {
            return Err(lock::held_error(directory, pid));
        }
        if holder.replace(pid).is_none() {
            eprintln!("Waiting for process {pid}, which uses this storage.");
        }
        thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use hepto_diagnostic::Code;

    use super::*;

    /// A process that has the lock file open, like a node that is starting.
    struct Holder(Child);

    impl Holder {
        fn spawn(directory: &Path) -> Holder {
            let lock = File::create(directory.join("lock")).unwrap();
            Holder(Command::new("sleep").arg("60").stdin(lock).spawn().unwrap())
        }
    }

    impl Drop for Holder {
        fn drop(&mut self) {
            self.0.kill().unwrap();
            self.0.wait().unwrap();
        }
    }

    #[test]
    fn unresponsive_node_hits_the_start_timeout() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let mut node = Holder::spawn(path);
        assert!(wait_for_response(&mut node.0, path, path, POLL_INTERVAL).is_err());
        assert!(node.0.try_wait().unwrap().is_none());
    }

    #[test]
    fn duplicate_start_waits_only_while_the_first_is_alive() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let error_after = |script: &str| {
            let mut node = Command::new("sh").args(["-c", script]).spawn().unwrap();
            node.wait().unwrap();
            let result = wait_for_response(&mut node, path, path, 5 * POLL_INTERVAL);
            result.unwrap_err().to_string()
        };
        let first = Holder::spawn(path);
        assert_eq!(error_after("exit 75"), "no response in 500ms");
        assert_eq!(error_after("exit 1"), "exit status: 1");
        drop(first);
        assert_eq!(error_after("exit 75"), "exit status: 75");
    }

    #[test]
    fn locked_storage_without_a_record_is_not_taken_for_a_stopped_node() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let wait = || wait_for_run_record_within(path, path, POLL_INTERVAL);
        assert!(wait().unwrap().is_none());

        let _node = Holder::spawn(path);
        let start = Instant::now();
        assert_eq!(wait().unwrap_err().code(), Code::E_RUN_TWICE);
        assert!(start.elapsed() >= POLL_INTERVAL);

        RunRecord::file(path).save(&RunRecord::default()).unwrap();
        assert!(wait().unwrap().is_some());
    }
}
