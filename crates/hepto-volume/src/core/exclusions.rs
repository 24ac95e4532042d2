//! Names the paths that an application's backups leave out.

use std::collections::BTreeSet;

use super::placement::World;
use crate::model::Assignment;
use crate::printable::printable;

/// Returns `PATH, PATH in VOLUME` for each volume that has any. The last backup names the caches.
pub fn describe<'a>(
    world: World,
    volumes: impl IntoIterator<Item = &'a Assignment>,
) -> Option<String> {
    let mut parts = Vec::new();
    for assignment in volumes {
        let mut paths = BTreeSet::new();
        if let Some(found) = world.view.found.get(&assignment.id()) {
            paths.extend(found.policy.exclusions.patterns.iter().cloned());
        }
        if let Some(newest) = world.peers.newest(assignment.id()) {
            paths.extend(newest.excluded.iter().map(printable));
        }
        if !paths.is_empty() {
            let paths = Vec::from_iter(paths).join(", ");
            parts.push(format!("{paths} in {}", assignment.volume.name()));
        }
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}
