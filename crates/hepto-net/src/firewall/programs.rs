//! Finds and runs the host's firewall programs.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use crate::error::ToolError;

pub(super) fn search_path() -> Vec<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .chain(["/usr/local/sbin", "/usr/sbin", "/sbin"].map(PathBuf::from))
        .collect()
}

/// Searches for a program in `PATH` and the sbin directories.
pub(crate) fn find_program(name: &str) -> Option<PathBuf> {
    program(&search_path(), name)
}

pub(super) fn program(dirs: &[PathBuf], name: &str) -> Option<PathBuf> {
    let is_program = |path: &Path| {
        fs::metadata(path)
            .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
    };
    dirs.iter()
        .map(|dir| dir.join(name))
        .find(|path| is_program(path))
}

/// Runs a program with `input` on stdin. Returns its stdout, or the first line of its stderr.
pub(crate) fn run(program: &Path, arguments: &[&str], input: &str) -> Result<String, ToolError> {
    let to_error = |source| ToolError::Spawn {
        program: program.to_owned(),
        source,
    };
    let mut child = Command::new(program)
        .args(arguments)
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(to_error)?;
    let mut stdin = child.stdin.take().expect("stdin is piped");
    // These programs read all input before they write. On a broken pipe, stderr has the cause.
    let _ = stdin.write_all(input.as_bytes());
    drop(stdin);
    let output = child.wait_with_output().map_err(to_error)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(ToolError::Failed(stderr.lines().next().map(str::to_owned)))
}
