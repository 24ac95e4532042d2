//! Detects the version of a k3s binary by running it. Parts of the configuration depend on it.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

pub use hepto_k3s_settings::KubernetesVersion;
use hepto_sandbox as sandbox;

/// Timeout for `k3s --version`. The binary is large, and the disk may be slow.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between checks for the child's exit.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Runs `program` to get its version, and falls back to parsing `name`. Blocks until it exits.
pub fn detect(program: &Path, name: &str) -> KubernetesVersion {
    let stdout = query(program).map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let stdout = stdout.inspect_err(|error| {
        tracing::debug!(
            name,
            why = error.to_string(),
            "k3s does not report its version"
        )
    });
    let parsed = stdout.ok().as_deref().and_then(KubernetesVersion::parse);
    parsed
        .or_else(|| KubernetesVersion::parse(name))
        .unwrap_or(KubernetesVersion::UNKNOWN)
}

/// Runs `program --version` and returns its output.
///
/// # Errors
/// Fails if it cannot be started or times out.
pub fn query(program: &Path) -> io::Result<Output> {
    let deadline = Instant::now() + TIMEOUT;
    let mut child = loop {
        match start(program) {
            // A child forked by another thread still has the file open for writing.
            Err(error)
                if error.kind() == ErrorKind::ExecutableFileBusy && Instant::now() < deadline =>
            {
                thread::sleep(POLL_INTERVAL);
            }
            started => break started?,
        }
    };
    loop {
        match child.try_wait() {
            Ok(Some(_)) => return child.wait_with_output(),
            Ok(None) if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
            Ok(None) => {
                // Ignore errors: it may have exited in the meantime.
                let _ = child.kill();
                let _ = child.wait();
                let message = format!("it timed out after {} s", TIMEOUT.as_secs());
                return Err(io::Error::new(ErrorKind::TimedOut, message));
            }
            Err(error) => return Err(error),
        }
    }
}

fn start(program: &Path) -> io::Result<Child> {
    Command::new(program)
        .arg("--version")
        // Use k3s's normal environment: no `K3S_…` from this shell, and no socket of our service.
        .env_clear()
        .envs(sandbox::environment())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn binary_output_takes_precedence_over_name() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("k3s");
        fs::write(
            &program,
            "#!/bin/sh\necho k3s version v1.33.4+k3s1 \"($1)\"\n",
        )
        .unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let version = |text| KubernetesVersion::parse(text).unwrap();
        assert_eq!(detect(&program, "k3s v1.36.2+k3s1"), version("v1.33.4"));
        let none = dir.path().join("none");
        assert_eq!(detect(&none, "k3s v1.36.2+k3s1"), version("v1.36.2"));
        let unknown = detect(&none, "/usr/local/bin/k3s");
        assert!(
            unknown.refuses_cgroup_v1(),
            "an unknown version counts as the newest"
        );
    }
}
