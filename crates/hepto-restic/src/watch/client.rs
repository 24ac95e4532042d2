//! A capture's side of change tracking: adds the open files to the watcher's events.

use std::collections::HashSet;
use std::path::Path;

use super::inodes::Inodes;
use super::query::{ChangeQuery, ChangeResponse, Cursor, FullListing};
use crate::error::Result;
use crate::freezer::{Cgroup, add_open_inodes, all_pids};

/// What may have changed in a volume. The default means that it is unknown.
#[derive(Debug, Clone, Default)]
pub struct Changes {
    /// Replaces the volume's cursor once the next walk has completed.
    pub cursor: Option<Cursor>,
    /// A superset of the inodes whose status has changed. `None` requires a full listing.
    pub inodes: Option<Inodes>,
    /// A superset of the inodes whose content has changed, if that is known.
    pub written: Option<Inodes>,
}

/// Finds the changes for one capture.
#[derive(Default)]
pub struct ChangeClient {
    /// Whether `open` has the files of the host's processes, which are inspected once.
    pub(super) has_host_files: bool,
    /// A file stays here once it is closed, because the kernel may defer its release and with it the event.
    pub(super) open: HashSet<u64>,
}

impl ChangeClient {
    /// Returns the changes of each directory since its cursor. `send` passes a query to the watcher.
    pub fn changes(
        &mut self,
        pods: &[Cgroup],
        volumes: &[(&Path, Option<Cursor>)],
        send: &mut dyn FnMut(&ChangeQuery) -> ChangeResponse,
    ) -> Vec<Changes> {
        let mut error = None;
        // This precedes the queries, so that a file that is closed in between has its event.
        if volumes.iter().any(|(_, since)| since.is_some()) {
            error = match self.find_open_files(pods) {
                Ok(is_complete) => (!is_complete).then_some(FullListing::RegisteredFiles),
                Err(error) => Some(FullListing::Failed(error.to_string())),
            };
        }
        let open: Inodes = self.open.iter().copied().collect();
        let add_open_files = |reported: Inodes| reported.union(&open);
        let changes = volumes.iter().map(|&(directory, since)| {
            let response = send(&ChangeQuery {
                directory: directory.to_owned(),
                since,
                error: error.clone(),
            });
            Changes {
                cursor: response.cursor,
                inodes: response.inodes.ok().map(add_open_files),
                written: response.written.map(add_open_files),
            }
        });
        changes.collect()
    }

    /// Returns whether all files of the pods were identified.
    fn find_open_files(&mut self, pods: &[Cgroup]) -> Result<bool> {
        if !std::mem::replace(&mut self.has_host_files, true) {
            // The host's processes may write to a volume too, but must not prolong a freeze or force a full listing.
            for pid in all_pids()? {
                let _ = add_open_inodes(pid, &mut self.open, &mut false);
            }
        }
        let mut is_complete = true;
        for pod in pods {
            for pid in pod.pids()? {
                add_open_inodes(pid, &mut self.open, &mut is_complete)?;
            }
        }
        Ok(is_complete)
    }
}
