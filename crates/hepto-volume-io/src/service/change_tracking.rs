//! Serves the workers' queries for changed files, and reports why a volume gets full listings or
//! is read again.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use hepto_base::sync::lock;
use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};
use hepto_restic::{ChangeQuery, ChangeResponse, FullListing, Watcher};
use hepto_volume::core::node::Node;
use hepto_volume::model::VolumeId;

const REREAD_HINT_LIFETIME: Duration = Duration::from_hours(7 * 24);

#[derive(Default)]
pub struct ChangeTracking {
    pub watcher: Watcher,
    /// The directories whose last query required a full listing.
    reasons: Mutex<BTreeMap<PathBuf, FullListing>>,
    /// When new ctimes last made a backup read much of a volume again.
    rereads: Mutex<BTreeMap<VolumeId, Instant>>,
}

impl ChangeTracking {
    pub fn query(&self, query: &ChangeQuery) -> ChangeResponse {
        let response = self.watcher.query(query);
        let mut reasons = lock(&self.reasons);
        let directory = in_sandbox(&query.directory);
        let previous = reasons.remove(&directory);
        if let Err(reason) = &response.inodes {
            if previous.as_ref() != Some(reason) {
                let path = directory.display();
                let reason = describe(reason);
                tracing::info!(%path, %reason, "listing all files of a volume");
            }
            reasons.insert(directory, reason.clone());
        }
        response
    }

    pub fn record_reread(&self, volume: VolumeId) {
        lock(&self.rereads).insert(volume, Instant::now());
    }

    /// Returns the hints for the volumes whose primary is `name`, and forgets all others.
    pub fn problems(&self, node: &Node, name: &str) -> Vec<Diagnostic> {
        let mut problems = Vec::new();
        let own = node.assignments().filter(|own| own.primary == name);
        let by_path: HashMap<_, _> = own.map(|own| (&own.volume.path, own)).collect();
        lock(&self.reasons).retain(|directory, reason| {
            let own = by_path.get(directory);
            if is_lasting(reason)
                && let Some(own) = own
            {
                let volume = own.volume.name();
                let reason = describe(reason);
                problems.push(diagnostic!(W_BACKUP_FULL_LISTING, volume, reason));
            }
            own.is_some()
        });
        lock(&self.rereads).retain(|id, time| {
            let is_recent = time.elapsed() < REREAD_HINT_LIFETIME;
            let own = node
                .assignment(*id)
                .filter(|own| is_recent && own.primary == name);
            problems
                .extend(own.map(|own| diagnostic!(W_BACKUP_REREAD, volume = own.volume.name())));
            own.is_some()
        });
        problems
    }
}

/// Removes the prefix `/proc/PID/root`.
fn in_sandbox(directory: &Path) -> PathBuf {
    match directory.strip_prefix("/proc") {
        Ok(rest) => Path::new("/").iter().chain(rest.iter().skip(2)).collect(),
        Err(_) => directory.to_owned(),
    }
}

fn is_lasting(reason: &FullListing) -> bool {
    use FullListing::{Expired, Overflow, Started};
    !matches!(reason, Started | Expired | Overflow)
}

fn describe(reason: &FullListing) -> Text {
    match reason {
        FullListing::Started => text!(listing_started),
        FullListing::Expired => text!(listing_expired),
        FullListing::Overflow => text!(listing_overflow),
        FullListing::Unsupported => text!(listing_unsupported),
        FullListing::NestedMount => text!(listing_nested_mount),
        FullListing::RegisteredFiles => text!(listing_registered_files),
        FullListing::Failed(error) => text!(listing_failed, error),
    }
}
