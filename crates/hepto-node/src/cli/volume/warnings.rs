//! What an operation leaves undone, although it succeeds.

use hepto_volume::admin::{OtherVolume, Plan};
use hepto_volume::model::OperationKind;

use crate::status::format::rfc3339;

/// Returns the warnings, which hold both before and after the operation.
pub fn of(plan: &Plan) -> Vec<String> {
    let (application, volumes) = (&plan.application, plan.volumes.join(", "));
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
                format!(" To restore all of them: hepto-node volume restore {application} --snapshot {id}")
            });
            let command = command.unwrap_or_default();
            let excluded = list(&|other| !other.is_included);
            vec![
                newer.map(|others| differ_in_age(&volumes, &others) + &command),
                excluded.map(|others| format!("Claims without backups stay unchanged: {others}.")),
            ]
        }
        OperationKind::Failover { .. } => {
            let time = rfc3339(plan.backup_times.map_or(0, |(_, time)| time.0));
            let newer = newer.map(|others| {
                let text = differ_in_age(&volumes, &others);
                format!("{text} To roll the others back to their last backups before that: hepto-node volume restore {application} --at {time}")
            });
            let missing = plan.missing.first().filter(|_| plan.missing.len() < plan.volumes.len());
            let intact = missing.map(|missing| {
                format!("A failover also rolls back the intact volumes, unlike: hepto-node volume restore {missing}")
            });
            vec![newer, staying, intact]
        }
        OperationKind::Move { .. } => vec![staying],
        _ => Vec::new(),
    };
    let unlisted = plan.unlisted_target.iter().map(|node| {
        format!("{node} gets the data, although hepto-node/backup-nodes of {application} does not name it.")
    });
    warnings.into_iter().flatten().chain(unlisted).collect()
}

fn differ_in_age(older: &str, newer: &str) -> String {
    format!(
        "The volumes differ in age, and may not match. From the backup: {older}. Unchanged: {newer}."
    )
}
