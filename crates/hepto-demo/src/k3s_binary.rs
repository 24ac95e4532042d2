//! Validates the demo's k3s binary before setup, and reads its log after a failure.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s::acquire::binary;
use hepto_k3s::version;
use hepto_k3s_settings::download_url::Version;

/// Number of lines of the k3s log to show.
const LOG_TAIL_LINES: usize = 12;

/// A k3s binary on this machine.
#[derive(Debug)]
pub struct Binary {
    /// Its canonical path.
    pub path: PathBuf,
    /// Its version, unless it was built from an untagged commit.
    pub release: Option<Version>,
    /// Whether it is the tests' stand-in, which runs no containers.
    pub is_stand_in: bool,
}

/// Locates a k3s binary, and queries its version.
///
/// # Errors
/// Fails if the file does not exist, would not be visible in the homes, or is not k3s.
pub fn find(path: &Path) -> Result<Binary, Diagnostic> {
    let shown = path.display();
    let found = path
        .canonicalize()
        .map_err(|error| diagnostic!(E_DEMO_K3S::not_found, path = shown, error))?;
    binary::check(&found)?;
    let output = version::query(&found)
        .map_err(|error| diagnostic!(E_DEMO_K3S::no_version, path = shown, error))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let first = stdout.lines().next().unwrap_or_default();
    if output.status.success() && first.starts_with("k3s version v") {
        let version = first.split(' ').nth(2);
        return Ok(Binary {
            path: found,
            release: version.and_then(|version| version.parse().ok()),
            is_stand_in: first.ends_with("(stand-in)"),
        });
    }
    Err(match first {
        "" => diagnostic!(E_DEMO_K3S::no_output, path = shown, status = output.status),
        line => diagnostic!(
            E_DEMO_K3S::other_output,
            path = shown,
            output = format!("{line:.80}")
        ),
    })
}

/// Returns the end of a k3s log, indented.
pub fn log_tail(log: &Path) -> String {
    let text = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    let last = &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..];
    if last.is_empty() {
        return "it logged nothing".to_owned();
    }
    format!("its last log lines:\n  {}", last.join("\n  "))
}
