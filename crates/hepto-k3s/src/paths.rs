//! Locations of k3s's files in the sandbox and on the host.

use std::path::{Path, PathBuf};

pub use hepto_k3s_settings::{CONFIG_DIR, DATA_DIR};
use hepto_sandbox as sandbox;

/// Maps a sandbox path to its host path under the node directory.
pub fn host_path(directory: &Path, inside: &str) -> PathBuf {
    sandbox::host_path(directory, Path::new(inside))
        .expect("k3s's folders are among those that the sandbox binds")
}
