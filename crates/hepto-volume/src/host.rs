//! Where a running sandbox keeps its volumes and pods, and the clock of leases.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_sandbox::NodeCgroups;
use hepto_sandbox::disk::path_via_init;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// A running sandbox, as seen from the host. With `limits.disk`, volumes are only visible in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sandbox {
    /// `/proc/PID` of its init.
    pub init: PathBuf,
    pub cgroups: NodeCgroups,
}

impl Sandbox {
    /// Returns the node's sandbox if it is running. `known` is the previous result.
    pub fn find(run_directory: &Path, known: Option<Sandbox>) -> Option<Sandbox> {
        let root = path_via_init(run_directory, Path::new("/"))?;
        let init = root.parent()?.to_owned();
        if known.as_ref().is_some_and(|known| known.init == init) {
            return known;
        }
        // init listens before it mounts, and responds only afterwards.
        hepto_sandbox::programs(run_directory).ok()?;
        Some(Sandbox {
            init,
            cgroups: NodeCgroups::of(run_directory),
        })
    }

    /// Translates a path in the sandbox. The result must not be canonicalized.
    pub fn host_path(&self, inside: &Path) -> PathBuf {
        let relative = inside.strip_prefix("/").unwrap_or(inside);
        self.init.join("root").join(relative)
    }

    /// Whether its init is still running.
    pub fn is_running(&self) -> bool {
        self.init.join("root").exists()
    }
}

/// Returns the time since boot. It includes suspend, and all processes share it.
pub fn boot_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).expect("CLOCK_BOOTTIME is not negative")
}
