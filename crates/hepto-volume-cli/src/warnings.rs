//! What an operation leaves undone, although it succeeds.

use hepto_base::Timestamp;
use hepto_status::format::rfc3339;
use hepto_volume::command::{OtherVolume, Plan};
use hepto_volume::model::OperationKind;
use hepto_volume_objects::Preview;

/// Returns the warnings, which hold both before and after the operation.
pub fn of(plan: &Plan) -> Vec<String> {
    let application = &plan.application;
    let volumes = plan.volumes.join(", ");
    let list = |is_listed: &dyn Fn(&OtherVolume) -> bool| {
        let others = plan.others.iter().filter(|other| is_listed(other));
        let names: Vec<_> = others
            .map(|other| format!("{} on {}", other.name, other.node))
            .collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let newer = list(&|other| other.is_included);
    let staying = list(&|other| !other.is_included && other.node == plan.primary);
    let staying = staying
        .map(|staying| format!("Claims without backups stay behind, with their pods: {staying}."));
    let warnings = match &plan.kind {
        OperationKind::Restore { .. } if plan.is_unchanged => vec![Some(
            "The data already equals this backup. If it is damaged, select an older one with --at or --snapshot.".into(),
        )],
        OperationKind::Restore { point, path: None, .. } => {
            let id = point.snapshot.get(..8).unwrap_or(&point.snapshot);
            // With several volumes, the person has already named the namespace.
            let command = (plan.volumes.len() == 1).then(|| {
                format!(" If they are all one application, restore them together: hepto-node volume restore {application} --snapshot {id}")
            });
            let command = command.unwrap_or_default();
            let excluded = list(&|other| !other.is_included);
            vec![
                newer.map(|others| differ_in_age(&volumes, &others) + &command),
                excluded.map(|others| format!("Claims without backups stay unchanged: {others}.")),
            ]
        }
        OperationKind::Failover { .. } => {
            let time = rfc3339(plan.backup_times.map_or(Timestamp::EPOCH, |(_, time)| time));
            let newer = newer.map(|others| {
                let text = differ_in_age(&volumes, &others);
                format!("{text} If they are all one application, roll the others back too: hepto-node volume restore {application} --at {time}")
            });
            let intact = match plan.missing.first() {
                Some(missing) if plan.missing.len() < plan.volumes.len() => Some(format!(
                    "A failover also rolls back the intact volumes, unlike: hepto-node volume restore {missing}"
                )),
                _ => None,
            };
            let replicas = plan.remaining_replicas.first().map(|replica| {
                format!("Other instances take over from {}, so no backup is used for them. To replace one: hepto-node volume failover {replica}", plan.remaining_replicas.join(", "))
            });
            vec![newer, staying, intact, replicas]
        }
        OperationKind::Move { .. } => {
            vec![staying, plan.fewer_backups.as_ref().map(ToString::to_string)]
        }
        _ => Vec::new(),
    };
    let unlisted = plan.unlisted_target.iter().map(|node| {
        format!("{node} gets the data, although hepto-node/backup-nodes of {application} does not name it.")
    });
    let excluded = plan.excluded.as_ref().and_then(|paths| match plan.kind {
        OperationKind::Backup { .. }
        | OperationKind::Discard { .. }
        | OperationKind::Replace { .. } => None,
        OperationKind::Restore { .. } => Some(format!(
            "These paths are excluded from backups, and stay as they are: {paths}."
        )),
        OperationKind::Move { .. } => Some(format!(
            "These paths are excluded from backups, and start EMPTY: {paths}. Each node keeps its own \
             files in them until `volume discard`, and puts them back when the volumes return to it. To \
             move them too, first remove hepto-node/backup-exclude and hepto-node/backup-caches."
        )),
        _ => Some(format!(
            "These paths are excluded from backups, and start EMPTY: {paths}."
        )),
    });
    warnings
        .into_iter()
        .flatten()
        .chain(plan.architecture_warnings.iter().map(ToString::to_string))
        .chain(omissions(plan))
        .chain(unlisted)
        .chain(excluded)
        .collect()
}

fn omissions(plan: &Plan) -> Vec<String> {
    let omissions = &plan.omissions;
    let mut warnings = Vec::new();
    if let Some(obstacle) = &omissions.obstacle {
        let cause = obstacle.message();
        warnings.push(format!(
            "The application may STAY DOWN or lack data, even once all nodes are online: {cause}."
        ));
    }
    let consequence = match plan.kind {
        OperationKind::Backup { .. } => "This data is NOT in the backup",
        OperationKind::Move { .. } => "This data is NOT copied, and stays where it is",
        OperationKind::Failover { .. }
        | OperationKind::Restore { path: None, .. }
        | OperationKind::RestoreClaims { .. } => {
            "This data is NOT in the backup, so it is neither copied nor rolled back"
        }
        _ => return warnings,
    };
    let names = omissions.uncovered.iter().map(|data| match &data.node {
        Some(node) => format!("{} on {node}", data.name),
        None => data.name.clone(),
    });
    let names: Vec<_> = names.collect();
    warnings.extend(crate::confirm::lists(&[
        (
            "These volumes have no backup and stay behind, so their pods STAY DOWN",
            &omissions.without_backup,
        ),
        (consequence, &names),
    ]));
    warnings
}

/// Returns what a restore leaves undone about the objects.
pub fn about_objects(objects: &Preview) -> Vec<String> {
    let kept = if objects.is_rollback {
        "These objects are newer than the backup and stay, because deleting them could delete data"
    } else {
        "These objects differ from the backup and stay as they are (--objects reverts them)"
    };
    let mut warnings = crate::confirm::lists(&[
        (kept, &objects.kept),
        (
            "Other applications use these too, so they stay as they are",
            &objects.shared,
        ),
        (
            "These claims count as those of other applications, and stay as they are. If one holds this application's database, select both with --selector",
            &objects.neighbours,
        ),
        (
            "These claims have no data in the backup, and are created EMPTY",
            &objects.empty_claims,
        ),
        (
            "These claims have no data in the backup. They are bound to their former PersistentVolumes, whose data stays as it is. If that is on the disk of one node, their pods need that node",
            &objects.rebound_claims,
        ),
        (
            "These objects are NOT restored, because the cluster does not serve their kinds now. Install or repair their operator before you restore, or apply their manifests afterwards",
            &objects.skipped,
        ),
        (
            "These cluster-wide objects do not exist, so pods may not start or may lack permissions. To create them, apply the application's manifests or run `helm upgrade`",
            &objects.unresolved,
        ),
        (
            "These Jobs had finished and are not run again. If a pod waits for one, apply the application's manifests or run `helm upgrade`",
            &objects.finished_jobs,
        ),
        (
            "Helm was changing these releases during the backup. Their unfinished revision is dropped, but some objects may be from it; run `helm upgrade --install`",
            &objects.pending_releases,
        ),
        (
            "These kinds could not be listed during the backup, so their objects may be outdated or missing",
            &objects.unreadable_kinds,
        ),
        (
            "These released PersistentVolumes still have the data of the deleted claims, which may be NEWER than the backup. They stay as they are",
            &objects.released_volumes,
        ),
    ]);
    warnings.extend(objects.losses.iter().map(|loss| not_restored(loss)));
    warnings.extend(
        objects
            .managers
            .iter()
            .map(|manager| manager.advice.clone()),
    );
    warnings
}

/// Takes an entry of [`Preview::losses`].
pub fn not_restored(loss: &str) -> String {
    format!("NOT restored as it was: {loss}.")
}

fn differ_in_age(older: &str, newer: &str) -> String {
    format!(
        "The volumes differ in age, and may not match. From the backup: {older}. Unchanged: {newer}."
    )
}
