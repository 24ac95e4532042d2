//! Locations of k3s's files in the sandbox and on the host.

use std::fs;
use std::path::{Path, PathBuf};

pub use hepto_k3s_settings::{CONFIG_DIR, DATA_DIR};
use hepto_sandbox as sandbox;

/// Maps a sandbox path to its host path under the node directory.
pub fn host_path(directory: &Path, inside: &str) -> PathBuf {
    sandbox::host_path(directory, Path::new(inside))
        .expect("k3s's folders are among those that the sandbox binds")
}

/// Returns a path to one of the sandbox's mount points. Only it shows the content of a disk image.
pub(crate) fn sandbox_path(pid: i32, mount_point: &str) -> PathBuf {
    // An absolute symbolic link on the host would lead out of /proc/PID/root.
    let resolved = fs::canonicalize(mount_point).unwrap_or_else(|_| mount_point.into());
    format!("/proc/{pid}/root{}", resolved.display()).into()
}
