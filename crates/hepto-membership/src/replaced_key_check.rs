//! Detects that the only master's cluster key was replaced, and cannot decrypt its datastore.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_config::{ClusterSecret, Config};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s::paths::{DATA_DIR, host_path};
use zeroize::Zeroizing;

/// Precedes the key in k3s's token file.
const KEY_PREFIX: &str = "::server:";

/// Checks the configured key before it is given to k3s, or an agent key is derived from it.
///
/// # Errors
/// `E-K3S-KEY` if k3s has recorded another key.
pub fn check(config: &Config) -> Result<(), Diagnostic> {
    match conflicting_token_file(config) {
        Some(path) => Err(diagnostic!(E_K3S_KEY, path = path.display())),
        None => Ok(()),
    }
}

/// Like [`check`], with the code `E-RELOAD-KEY`.
pub fn check_before_reload(config: &Config) -> Result<(), Diagnostic> {
    match conflicting_token_file(config) {
        Some(path) => Err(diagnostic!(E_RELOAD_KEY, path = path.display())),
        None => Ok(()),
    }
}

fn conflicting_token_file(config: &Config) -> Option<PathBuf> {
    let ClusterSecret::Master(key) = &config.k3s.as_ref()?.secret else {
        return None;
    };
    // With several masters, `k3s token rotate` updates the file on only one of them.
    let is_only_master = config.cluster.masters.iter().count() == 1;
    let server = host_path(&config.node_directory(), DATA_DIR).join("server");
    (is_only_master && needs_other_key(&server, key.expose())).then(|| server.join("token"))
}

fn needs_other_key(server: &Path, key: &str) -> bool {
    // k3s writes it after a successful start, and when its token is rotated.
    let token = Zeroizing::new(fs::read_to_string(server.join("token")).unwrap_or_default());
    // Without its newline, the file was truncated by a power failure.
    let parts = token
        .strip_suffix('\n')
        .and_then(|line| line.split_once(KEY_PREFIX));
    server.join("db").exists() && parts.is_some_and(|(_, recorded)| recorded != key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_token_of_an_existing_datastore_is_compared() {
        let server = tempfile::tempdir().unwrap();
        let server = server.path();
        fs::write(server.join("token"), "K10abcdef::server:first\n").unwrap();
        assert!(!needs_other_key(server, "second"));
        fs::create_dir(server.join("db")).unwrap();
        assert!(needs_other_key(server, "second"));
        assert!(!needs_other_key(server, "first"));
        for damaged in ["", "K10abcdef::server:fir", "K10abcdef::server:fir\0\0\0"] {
            fs::write(server.join("token"), damaged).unwrap();
            assert!(!needs_other_key(server, "first"));
        }
    }
}
