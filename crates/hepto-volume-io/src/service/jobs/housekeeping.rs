//! The periodic job that deletes leftovers, and verifies the repositories that get no backups.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use hepto_volume::core::node::Job;
use hepto_volume::system::now;

use super::{CACHE_DIR, Context, NEW_DIR, PREFETCH_DIR};
use crate::service::error::Result;
use crate::service::imports::{IMPORT_DIR, UPLOAD_RETENTION};
use crate::service::repositories;
use crate::service::repository_permit::Permit;
use crate::service::round::cache_name;
use crate::worker::store::Operation;

/// After this time, a prefetch belongs to a restore that never started.
const PREFETCH_RETENTION: Duration = Duration::from_secs(24 * 3600);

impl Context<'_> {
    /// Finishes interrupted removals, and deletes the caches and drafts that nothing needs.
    pub(super) fn clean_up(&self) -> Result<()> {
        let shared = self.0.shared;
        let settings = &self.0.shared.settings;
        if names(&settings.store.directory)
            .iter()
            .any(|name| name.starts_with(".removing-"))
        {
            self.0.store::<()>(Operation::FinishRemovals, &mut || ())?;
        }
        // The store's disk may have been mounted or lost since the start.
        repositories::scan(shared);
        let Some(sandbox) = shared.state().sandbox.clone() else {
            return Ok(());
        };
        let list = |purpose| {
            let directories = [
                settings.work_directory(&sandbox, purpose),
                settings.bulk_work_directory(&sandbox, purpose),
            ];
            directories.into_iter().flat_map(|directory| {
                let names = names(&directory).into_iter();
                names.map(move |name| (directory.join(&name), name))
            })
        };
        // Listed first, so that whatever a newer assignment creates is not among them.
        let found: Vec<_> = list(CACHE_DIR).chain(list(NEW_DIR)).collect();
        let needed = self.needed_temporary_names();
        let unused = found.into_iter().filter(|(_, name)| !needed.contains(name));
        let prefetches = list(PREFETCH_DIR).filter(|(path, _)| is_older(path, PREFETCH_RETENTION));
        let uploads = list(IMPORT_DIR).filter(|(path, _)| is_older(path, UPLOAD_RETENTION));
        let unused = unused.chain(prefetches).chain(uploads);
        let unused: Vec<_> = unused.map(|(path, _)| path).collect();
        if unused.is_empty() {
            Ok(())
        } else {
            self.remove(unused)
        }
    }

    pub(super) fn scrub(&self) {
        let shared = self.0.shared;
        let cancel = self.0.cancel;
        let volumes = repositories::known_volumes(shared);
        for volume in volumes.into_iter().take_while(|_| !cancel.is_cancelled()) {
            Permit::scrub(shared, volume, cancel);
        }
    }

    fn needed_temporary_names(&self) -> BTreeSet<String> {
        let state = self.0.shared.state();
        let mut needed = BTreeSet::new();
        for assignment in state.node.assignments() {
            needed.extend(assignment.restore.iter().map(|task| task.id.to_string()));
            if assignment.primary == *self.0.shared.settings.name && !assignment.is_purged() {
                let nodes = assignment.backup_nodes.iter();
                needed.extend(nodes.map(|node| cache_name(assignment.id(), node)));
            }
        }
        let rounds = state.running.iter().filter_map(|job| job.round.as_ref());
        needed.extend(rounds.map(|round| round.name.clone()));
        for job in state.node.jobs(now()) {
            if let Job::UploadDiverged {
                volume, copy, to, ..
            } = job
            {
                needed.insert(format!("{}.{copy}", cache_name(volume, &to)));
            }
        }
        needed
    }
}

fn is_older(path: &Path, limit: Duration) -> bool {
    let time = fs::metadata(path).and_then(|metadata| metadata.modified());
    time.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > limit))
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}
