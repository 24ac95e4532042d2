//! Refuses a reload that would restart the only master's k3s with a key that cannot decrypt its
//! datastore.

use std::fs;
use std::path::Path;

use hepto_config::{ClusterSecret, Config};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s::paths::{DATA_DIR, host_path};
use zeroize::Zeroizing;

/// Precedes the key in k3s's token file.
const KEY_PREFIX: &str = "::server:";

/// Compares the configured key with the one that k3s has recorded.
///
/// # Errors
/// `E-RELOAD-KEY` if they differ.
pub(super) fn check_before_reload(config: &Config) -> Result<(), Diagnostic> {
    let is_only_master = config.cluster.masters.iter().count() == 1;
    match config.k3s.as_ref().map(|k3s| &k3s.secret) {
        // With several masters, `k3s token rotate` updates the file on only one of them.
        Some(ClusterSecret::Master(key)) if is_only_master => {
            check(&config.node_directory(), key.expose())
        }
        _ => Ok(()),
    }
}

fn check(directory: &Path, key: &str) -> Result<(), Diagnostic> {
    // k3s writes it after a successful start, and when its token is rotated.
    let path = host_path(directory, &format!("{DATA_DIR}/server/token"));
    let token = Zeroizing::new(fs::read_to_string(&path).unwrap_or_default());
    match token.trim().split_once(KEY_PREFIX) {
        Some((_, recorded)) if recorded != key => {
            Err(diagnostic!(E_RELOAD_KEY, path = path.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    #[test]
    fn only_a_key_that_differs_from_the_recorded_one_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        assert_eq!(check(directory, "first"), Ok(()));
        let server = directory.join("rancher/server");
        fs::create_dir_all(&server).unwrap();
        fs::write(server.join("token"), "K10abcdef::server:first\n").unwrap();
        assert_eq!(check(directory, "first"), Ok(()));
        let error = check(directory, "second").unwrap_err();
        assert_eq!(error.code(), Code::E_RELOAD_KEY);
        assert!(!error.to_string().contains("server:first"));
    }
}
