//! Starts a node on a machine without systemd.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use hepto_config::Config;
use hepto_control::Client;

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
    wait_for_response(&mut child, &config.run_directory(), START_TIMEOUT)
}

/// After a timeout, the node keeps starting, and another run continues with it.
fn wait_for_response(node: &mut Child, run: &Path, timeout: Duration) -> anyhow::Result<()> {
    let start = Instant::now();
    while Client::connect(run).is_err() {
        ensure!(start.elapsed() < timeout, "no response in {timeout:?}");
        if let Some(status) = node.try_wait()? {
            bail!(status);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_node_hits_the_start_timeout() {
        let run = tempfile::tempdir().unwrap();
        let mut node = Command::new("sleep").arg("60").spawn().unwrap();
        assert!(wait_for_response(&mut node, run.path(), POLL_INTERVAL).is_err());
        assert!(node.try_wait().unwrap().is_none());
        node.kill().unwrap();
        node.wait().unwrap();
    }
}
