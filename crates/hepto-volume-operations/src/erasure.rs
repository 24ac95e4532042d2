//! Selects the backups that `volume erase` deletes, and has the backup nodes delete them.
//!
//! An erasure is not recorded, so it never deletes a backup that its prompt has not counted.

use hepto_base::deletion::{DataCopy, Deletion};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::MaintenanceReport;
use hepto_volume::core::peers::Peers;
use hepto_volume::history::{self, Point, rfc3339};
use hepto_volume::model::{Assignment, Lifecycle, Snapshot, SnapshotKind};
use hepto_volume::requests::{EraseRequest, Erasure, HistoryRequest};
use hepto_volume::system::now;
use hepto_volume::{client, command};

use crate::{Admin, all_nodes};

/// What an erasure does to one repository.
#[derive(Debug)]
pub struct Target {
    /// The volume.
    pub assignment: Assignment,
    /// The node that has the repository.
    pub node: String,
    /// Newest first.
    pub erased: Vec<Snapshot>,
    /// Those that it selects but keeps: diverged, named, or the newest.
    pub kept: Vec<Snapshot>,
}

/// What an erasure would do.
#[derive(Debug, Default)]
pub struct ErasurePlan {
    /// It includes repositories without a selected backup, which may still have expired data.
    pub targets: Vec<Target>,
    /// The repositories that it cannot erase.
    pub errors: Vec<Diagnostic>,
    /// The offline nodes that are not backup nodes now, but may have been.
    pub warnings: Vec<Diagnostic>,
}

impl Admin {
    /// Plans the erasure for a namespace, for all claims that have had a name, or for a volume's ID.
    pub async fn plan_erasure(
        &self,
        subject: &str,
        erasure: &Erasure,
    ) -> Result<ErasurePlan, Diagnostic> {
        let view = &self.view().await?;
        let application = command::find_application(view, subject)?;
        let (record, _) = self.read(&application).await?;
        command::check_idle(&record, &application)?;
        let peers = &self.reports(all_nodes(view)).await;
        let now = now();
        if let Erasure::Before(time) = erasure
            && *time > now.wall
        {
            return Err(diagnostic!(
                E_VOLUME_ERASE::future,
                time = rfc3339(*time),
                now = rfc3339(now.wall)
            ));
        }
        let volumes = record.assignments().filter(|volume| {
            let names = [
                application.clone(),
                volume.volume.name(),
                volume.id().to_string(),
            ];
            volume.lifecycle != Lifecycle::Discarded && names.iter().any(|name| name == subject)
        });
        let mut plan = ErasurePlan::default();
        for node in all_nodes(view)
            .into_iter()
            .filter(|node| !peers.is_reachable(node))
        {
            let problem = diagnostic!(E_VOLUME_ERASE::unreachable, node);
            if volumes.clone().any(|volume| volume.is_backup_node(node)) {
                plan.errors.push(problem);
            } else {
                plan.warnings.push(problem);
            }
        }
        for assignment in volumes {
            self.add_targets(peers, assignment, erasure, &mut plan)
                .await;
        }
        if let Erasure::Name(name) = erasure
            && plan.errors.is_empty()
            && plan.targets.is_empty()
        {
            return Err(diagnostic!(E_BACKUP_NAME::unknown, subject, name));
        }
        Ok(plan)
    }

    async fn add_targets(
        &self,
        peers: &Peers,
        assignment: &Assignment,
        erasure: &Erasure,
        plan: &mut ErasurePlan,
    ) {
        let id = assignment.id();
        let mut lists = Vec::new();
        let mut nodes = Vec::new();
        for (node, report) in peers.holders(id) {
            let facts = &report.facts;
            let is_unreadable = facts.is_store_unavailable || facts.is_damaged;
            if facts.repository.is_none() && !is_unreadable {
                continue;
            }
            let snapshots = match client::call(&self.members, node, &HistoryRequest(id)).await {
                Ok(snapshots) => snapshots,
                Err(error) => {
                    let volume = assignment.volume.name();
                    plan.errors
                        .push(diagnostic!(E_VOLUME_ERASE::failed, volume, node, error));
                    continue;
                }
            };
            let mut names = facts
                .repository
                .iter()
                .flat_map(|repository| repository.names());
            let is_affected = match erasure {
                Erasure::Before(_) => !snapshots.is_empty() || facts.is_damaged,
                Erasure::Name(name) => names.any(|own| own == name),
            };
            if is_affected && peers.precedes_retention(node) {
                plan.errors
                    .push(diagnostic!(E_VOLUME_ERASE::old_node, node));
            } else if is_affected {
                nodes.push(node);
            }
            lists.push((node.to_owned(), snapshots));
        }
        let history = history::merge(lists, now().wall);
        plan.targets.extend(
            nodes
                .iter()
                .map(|node| target(assignment, node, &history, erasure)),
        );
    }

    /// Returns once the node has deleted the backups and their data.
    pub async fn erase(
        &self,
        target: &Target,
        erasure: &Erasure,
    ) -> Result<MaintenanceReport, Diagnostic> {
        let volume = &target.assignment.volume;
        // A restore of one of these backups may have started during the prompt.
        let application = volume.application();
        command::check_idle(&self.read(&application).await?.0, &application)?;
        let request = EraseRequest {
            volume: volume.id,
            password: self.keys()?.password(volume.id),
            snapshots: target
                .erased
                .iter()
                .map(|snapshot| snapshot.id.clone())
                .collect(),
            erasure: erasure.clone(),
        };
        let node = &target.node;
        let response = client::call(&self.members, node, &request).await;
        response.map_err(|error| {
            diagnostic!(E_VOLUME_ERASE::failed, volume = volume.name(), node, error)
        })
    }
}

/// A person has selected a part of the history, not the volume's last copy. So a backup is erased
/// only if a newer regular one exists: on the same node or, for a former backup node, on any but the
/// primary. A live copy does not replace a consistent one.
fn target(assignment: &Assignment, node: &str, history: &[Point], erasure: &Erasure) -> Target {
    let mut target = Target {
        assignment: assignment.clone(),
        node: node.to_owned(),
        erased: Vec::new(),
        kept: Vec::new(),
    };
    for (position, (holder, snapshot)) in history.iter().enumerate() {
        if holder != node || !erasure.matches(snapshot) {
            continue;
        }
        let newer = history[..position].iter().filter(|(other, _)| {
            other == node || (!assignment.is_backup_node(node) && *other != assignment.primary)
        });
        let copies = newer.map(|(_, copy)| DataCopy {
            version: copy.age_key(),
            is_complete: copy.kind == SnapshotKind::Regular
                && (copy.is_consistent || !snapshot.is_consistent),
            // A history lists no damaged snapshot.
            is_verified: true,
        });
        if !erasure.spares(snapshot) && Deletion::automatic(snapshot.age_key()).is_allowed(copies) {
            target.erased.push(snapshot.clone());
        } else {
            target.kept.push(snapshot.clone());
        }
    }
    target
}

#[cfg(test)]
mod tests {
    use hepto_base::Timestamp;
    use hepto_volume::model::{Label, fixtures};

    use super::*;

    #[test]
    fn erasure_keeps_named_diverged_and_newest_backups() {
        let mut assignment = Assignment::new(fixtures::claim("data"), "sleepy");
        assignment.backup_nodes = vec!["happy".into(), "late".into()];
        let nodes = ["happy", "happy", "happy", "happy", "late", "former"];
        let point = |(node, time): (&str, u64)| (node.to_owned(), fixtures::snapshot("a1", time));
        let mut history: Vec<Point> = nodes.into_iter().zip((1..=6).rev()).map(point).collect();
        history[2].1.kind = SnapshotKind::Diverged;
        history[3].1.label = Some(Label {
            operation: 1,
            name: Some("v1".into()),
        });
        let before = |time| Erasure::Before(Timestamp(time));
        for (node, erasure, erased, kept) in [
            ("happy", before(5), vec![], vec![4, 3]),
            ("happy", before(9), vec![5], vec![6, 4, 3]),
            ("happy", Erasure::Name("v1".into()), vec![3], vec![]),
            ("late", before(9), vec![], vec![2]),
            ("former", before(9), vec![1], vec![]),
        ] {
            let target = target(&assignment, node, &history, &erasure);
            let times =
                |all: &[Snapshot]| -> Vec<u64> { all.iter().map(|one| one.time.0).collect() };
            assert_eq!(
                (times(&target.erased), times(&target.kept)),
                (erased, kept),
                "{node} {erasure:?}"
            );
        }
        assert!(
            target(&assignment, "former", &history[5..], &before(9))
                .erased
                .is_empty()
        );
        history[4].0 = "sleepy".into();
        assert!(
            target(&assignment, "former", &history[4..], &before(9))
                .erased
                .is_empty()
        );
        history[0].1.is_consistent = false;
        assert!(
            target(&assignment, "happy", &history, &before(9))
                .erased
                .is_empty()
        );
    }
}
