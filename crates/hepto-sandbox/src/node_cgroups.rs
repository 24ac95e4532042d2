//! The cgroups of a running sandbox, for processes that work on its pods from outside.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::cgroup::{self, Hierarchy};
use super::cleanup_record::CleanupRecord;
use super::error::Error;

/// The host paths of a sandbox's cgroups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCgroups {
    /// The node's cgroup in the hierarchy that freezes: the v1 freezer if there is one, else v2.
    pub freezer: Option<PathBuf>,
    /// The cgroups that [`NodeCgroups::join`] enters.
    entries: Vec<PathBuf>,
}

impl NodeCgroups {
    /// Reads the cgroups from a node's run directory. There are none without a sandbox.
    pub fn of(run_directory: &Path) -> NodeCgroups {
        let record = CleanupRecord::read(run_directory).unwrap_or_default();
        let is_freezer =
            |hierarchy: &&Hierarchy| hierarchy.name.split(',').any(|name| name == "freezer");
        let all = || record.hierarchies.iter();
        let freezer = all()
            .find(is_freezer)
            .or_else(|| all().find(|hierarchy| hierarchy.version1.is_none()));
        NodeCgroups {
            freezer: freezer.map(|hierarchy| hierarchy.directory.clone()),
            entries: cgroup::entry_cgroups(&record.hierarchies),
        }
    }

    /// Moves the calling process into the node's cgroups. The node's limits then apply to it, it
    /// outlives the supervisor's systemd service, and the sandbox's teardown kills it.
    ///
    /// # Errors
    /// Fails if the sandbox has been removed meanwhile.
    pub fn join(&self) -> Result<(), Error> {
        self.entries.iter().try_for_each(|entry| {
            match fs::write(entry.join("cgroup.procs"), "0") {
                // Create only the leaf: recreating the node's own cgroup would leak it.
                Err(error) if error.kind() == ErrorKind::NotFound && entry.ends_with("exec") => {
                    cgroup::join(entry)
                }
                result => result.map_err(|error| Error::cgroup("enter", entry, error)),
            }
        })
    }
}
