//! Names the paths that an application's backups leave out, and those that former primaries keep.

use std::collections::BTreeSet;

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::peers::Peers;
use super::placement::World;
use crate::model::{Assignment, Branch, LeftBehind, Lifecycle};
use crate::printable::printable;

/// Keeps a faulty node from inflating the status and the record.
const MAX_COPIES_PER_NODE: usize = 16;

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
            let paths = paths.into_iter().collect::<Vec<_>>().join(", ");
            parts.push(format!("{paths} in {}", assignment.volume.name()));
        }
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// Returns the former directories with excluded paths that have not been discarded.
fn left_behind<'a>(peers: &'a Peers, assignment: &Assignment) -> Vec<(Branch, &'a LeftBehind)> {
    let mut found = Vec::new();
    for (node, report) in peers.holders(assignment.id()) {
        for copy in report
            .left_behind
            .iter()
            .flatten()
            .take(MAX_COPIES_PER_NODE)
        {
            let branch = Branch {
                node: node.into(),
                epoch: copy.epoch,
            };
            if !assignment.discarded.contains(&branch) {
                found.push((branch, copy));
            }
        }
    }
    found
}

fn list_paths(copy: &LeftBehind) -> String {
    let mut paths: Vec<_> = copy.paths.patterns.iter().map(printable).collect();
    if copy.paths.excludes_caches {
        paths.push("CACHEDIR.TAG caches".into());
    }
    paths.join(", ")
}

/// Returns the branches that `volume discard` deletes: the diverged ones, or else those that moves
/// have left behind. The latter go with the history if the claim was deleted.
pub fn discardable(peers: &Peers, assignment: &Assignment) -> BTreeSet<Branch> {
    let mut branches = assignment.diverged.clone();
    if assignment.lifecycle == Lifecycle::Bound && branches.is_empty() {
        branches.extend(
            left_behind(peers, assignment)
                .into_iter()
                .map(|(branch, _)| branch),
        );
    }
    branches
}

/// Returns `PATH, PATH on NODE` for each former directory that `volume discard` deletes.
pub fn describe_left_behind(peers: &Peers, assignment: &Assignment) -> Option<String> {
    let diverged = &assignment.diverged;
    describe_branches(peers, assignment, |branch| {
        diverged.is_empty() || diverged.contains(branch)
    })
}

/// Like [`describe_left_behind`], for the directories of the selected branches.
pub fn describe_branches(
    peers: &Peers,
    assignment: &Assignment,
    is_selected: impl Fn(&Branch) -> bool,
) -> Option<String> {
    let copies = left_behind(peers, assignment)
        .into_iter()
        .filter(|(branch, _)| is_selected(branch));
    let parts: Vec<_> = copies
        .map(|(branch, copy)| format!("{} on {}", list_paths(copy), branch.node))
        .collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// Returns a warning for each former directory of an existing claim that has excluded paths.
pub fn problems(peers: &Peers, assignment: &Assignment) -> Vec<Diagnostic> {
    let name = printable(assignment.volume.path.file_name().unwrap_or_default());
    let mut problems = Vec::new();
    for (Branch { node, .. }, copy) in left_behind(peers, assignment) {
        let has_returned = node == assignment.primary && !copy.is_trimmed;
        if assignment.lifecycle == Lifecycle::Bound && !has_returned {
            let volume = assignment.volume.name();
            let directory = format!("{name}.old-{}", copy.copy);
            let paths = list_paths(copy);
            problems.push(diagnostic!(
                W_VOLUME_LEFT_BEHIND,
                node,
                volume,
                paths,
                directory
            ));
        }
    }
    problems
}

/// Fails if `node` would have to spare excluded paths of these volumes, and its release may not.
pub fn check_release(world: World, node: &str, volumes: &[&Assignment]) -> Result<(), Diagnostic> {
    for assignment in volumes {
        let Some(report) = world.peers.volume(node, assignment.id()) else {
            continue;
        };
        let policy = world.view.policy(assignment.id());
        let has_exclusions = policy.is_some_and(|policy| !policy.exclusions.is_empty());
        // Still earlier releases exclude nothing.
        if has_exclusions && report.left_behind.is_none() && !world.peers.precedes_format_4(node) {
            let volume = assignment.volume.name();
            return Err(diagnostic!(E_VOLUME_REFUSED::old_primary, node, volume));
        }
    }
    Ok(())
}
