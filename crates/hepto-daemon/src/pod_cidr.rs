//! Detects that Kubernetes has given this node another pod CIDR.
//!
//! That happens when the Node is registered again or rolled back, as after a restore of the master.
//! The pods, their bridge and its routes would keep the previous range, which Kubernetes is free to
//! give to another node. Only a new network namespace removes all of them, so the node restarts.

use std::path::Path;
use std::time::Duration;

use hepto_base::StateFile;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Kube;
use tokio::time::timeout;

/// It is in the run directory, which lasts as long as the network namespace.
const FILE_NAME: &str = "pod-cidrs.json";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Remembers the pod CIDRs with which the network namespace was set up.
pub struct PodCidrWatch {
    file: StateFile<String>,
    in_use: Option<String>,
}

impl PodCidrWatch {
    pub fn new(run_directory: &Path) -> Self {
        let file = StateFile::new(run_directory.join(FILE_NAME));
        let in_use = file.read().ok().flatten();
        PodCidrWatch { file, in_use }
    }

    /// # Errors
    /// `W-K3S-POD-CIDR` if the node must restart.
    pub async fn check(&mut self, kube: &Kube) -> Result<(), Diagnostic> {
        let Some(new) = kube.pod_cidrs() else {
            return Ok(());
        };
        let old = self.in_use.get_or_insert_with(|| {
            // With a full /run, only a change during a reload is missed.
            let _ = self.file.save(&new);
            new.clone()
        });
        if *old == new {
            return Ok(());
        }
        // The restart is needed even if this fails.
        let _ = timeout(REQUEST_TIMEOUT, kube.invalidate_pod_routes().recv()).await;
        // An incomplete teardown leaves the run directory, which must not cause a restart loop.
        let _ = self.file.remove();
        let reason = diagnostic!(W_K3S_POD_CIDR, old, new);
        reason.log();
        Err(reason)
    }
}
