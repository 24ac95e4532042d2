//! Repair of the files that k3s and its components can recreate.
//!
//! They write most files in place and without a sync, so a power failure can leave them empty,
//! zero-filled or truncated. They recreate a missing file, but fail on a damaged one at every start.

mod credentials;
mod files;
mod images;
mod pod_state;
mod programs;

use std::path::Path;

use hepto_diagnostic::{Diagnostic, diagnostic};

pub use self::images::request_image_reset;
use crate::paths::{CONFIG_DIR, DATA_DIR, host_path, sandbox_path};

/// Repairs the node in `<storage>/<node>`. `init` is the host PID of its sandbox's init, if that is
/// alive. k3s must not be running. Blocks on disk I/O.
pub fn run(directory: &Path, init: Option<i32>) -> Result<(), Diagnostic> {
    let Some(init) = init else {
        return Ok(());
    };
    // Each sandbox has a new /run. Pods outlive k3s, but none exists before containerd has run.
    let run = sandbox_path(init, "/run");
    let is_boot = !run.join("k3s/containerd").exists() && run.exists();
    let data = host_path(directory, DATA_DIR);
    credentials::run(&data)?;
    programs::run(&data, is_boot)?;
    pod_state::repair_kubelet(&sandbox_path(init, "/var/lib/kubelet"))?;
    if is_boot {
        pod_state::repair_cni(&host_path(directory, "/var/lib/cni"))?;
        images::run(directory, &sandbox_path(init, DATA_DIR))?;
    }
    // Only the owner can write this file again.
    let registries = host_path(directory, CONFIG_DIR).join("registries.yaml");
    if files::content_matches(&registries, |content| content.contains(&0)) {
        return Err(diagnostic!(E_K3S_REGISTRIES, path = registries.display()));
    }
    Ok(())
}

/// Reports the disk space that a repair has left in use. `k3s` is the host PID of the running k3s.
pub fn leftovers(k3s: i32) -> Option<Diagnostic> {
    images::leftovers(&sandbox_path(k3s, DATA_DIR))
}
