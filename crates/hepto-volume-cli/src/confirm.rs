//! Describes what an operation deletes or interrupts, and prompts for confirmation.

use std::collections::BTreeSet;

use hepto_base::Timestamp;
use hepto_control::terminal;
use hepto_diagnostic::diagnostic;
use hepto_status::format::{duration, join, rfc3339};
use hepto_status::{VolumeState, VolumeStatus};
use hepto_volume::clock;
use hepto_volume::command::Plan;
use hepto_volume::model::OperationKind;
use hepto_volume_objects::Preview;

/// Prints `description`, and returns whether to proceed.
///
/// # Errors
/// `E-VOLUME-CONFIRM` without `yes` and without a terminal.
pub fn confirm(description: &str, yes: bool) -> anyhow::Result<bool> {
    eprintln!("{description}");
    if yes {
        return Ok(true);
    }
    let is_accepted = terminal::confirm("Continue?", diagnostic!(E_VOLUME_CONFIRM))?;
    if !is_accepted {
        eprintln!("nothing was changed");
    }
    Ok(is_accepted)
}

/// Describes a restore, below the description of its backup.
pub fn restore(plan: &Plan, objects: &Preview) -> String {
    let mut lines = lists(&[
        ("These missing objects are created", &objects.created),
        (
            "These objects are REVERTED to the backup",
            &objects.reverted,
        ),
        ("These newer objects are DELETED", &objects.deleted),
    ]);
    lines.push(restored_data(plan) + &replicas(plan));
    lines.join("\n")
}

/// Returns a sentence for each list that is not empty.
pub fn lists(lists: &[(&str, &Vec<String>)]) -> Vec<String> {
    let lists = lists.iter().filter(|(_, names)| !names.is_empty());
    lists
        .map(|(text, names)| format!("{text}: {}.", names.join(", ")))
        .collect()
}

fn restored_data(plan: &Plan) -> String {
    let mut subject = plan.volumes.join(", ");
    if let OperationKind::RestoreClaims {
        points,
        nodes,
        in_place,
        ..
    } = &plan.kind
    {
        let nodes: BTreeSet<_> = nodes.values().collect();
        let nodes = join(nodes);
        let source = points
            .values()
            .map(|point| &point.node)
            .find(|node| **node != nodes);
        let hint = source.map(|node| format!(" --to {node} would avoid the download from there."));
        let others = if in_place.is_empty() {
            hint.as_deref().unwrap_or_default()
        } else {
            "\nThe other volumes above are backed up, and then REPLACED with the backup. Their pods stop meanwhile."
        };
        return format!("These deleted claims come back on {nodes}: {subject}.{others}");
    }
    if let OperationKind::Restore {
        path: Some(path), ..
    }
    | OperationKind::RestoreInto {
        path: Some(path), ..
    } = &plan.kind
    {
        subject = format!("{} in {subject}", path.display());
    }
    if let OperationKind::RestoreInto { claim, node, .. } = &plan.kind {
        return format!("{subject} is restored into the new claim {claim} on {node}.");
    }
    let pods = if plan.application.starts_with("node.") {
        "Pods that use a host directory are NOT stopped: stop them first."
    } else {
        "The pods that use the data stop during the restore."
    };
    let safety = if plan.missing == plan.volumes {
        "The directory is missing or was replaced, so there is no safety backup."
    } else {
        "The current contents are backed up first, and stay in hepto-node volume history."
    };
    if plan.kind.reads_earlier_claim() && plan.replaced.is_empty() {
        subject += " (recreated since then)";
    }
    format!("This is REPLACED with the backup: {subject}.\n{pods} {safety}")
}

/// Returns a further line if the operation deletes replicas.
pub fn replicas(plan: &Plan) -> String {
    if plan.replaced.is_empty() {
        return String::new();
    }
    let risk = match plan.kind {
        OperationKind::Failover { .. } => {
            " One that was online after the backup may hold NEWER commits: if its node is offline and can return, wait for it instead."
        }
        _ => "",
    };
    format!(
        "\nThese replicas are DELETED, and their operator copies them from the restored instance: {}.{risk}",
        plan.replaced.join(", ")
    ) + &kept_replicas(plan)
}

fn kept_replicas(plan: &Plan) -> String {
    let names: Vec<_> = plan.kept_replicas.iter().map(String::as_str).collect();
    if names.is_empty() {
        return String::new();
    }
    format!(
        "\nThese may have commits that exist nowhere else, so their files are kept: {}. They become \
         diverged data, or a released PersistentVolume if the claim has no backups.",
        names.join(", ")
    )
}

/// Describes the replacement of lost replicas.
pub fn replacement(plan: &Plan) -> String {
    format!(
        "These replicas on {} are DELETED: {}.\nTheir operator copies them from the primary instance, \
         once a node can take them. Nothing is rolled back.",
        plan.primary,
        plan.replaced.join(", ")
    ) + &kept_replicas(plan)
}

/// Describes a move.
pub fn switchover(plan: &Plan, to: &str) -> String {
    let from = &plan.primary;
    let volumes = plan.volumes.join(", ");
    let promise = match plan.excluded {
        None => " No data in these volumes is lost.",
        Some(_) => "",
    };
    format!(
        "These volumes move from {from} to {to}: {volumes}.\nTheir pods stop while the last changes are \
         copied, and then start on {to}.{promise}\nPods without a claim restart to follow them, with new emptyDir volumes."
    )
}

/// Returns a further line if the pods that the operation stops have ephemeral volumes.
pub fn ephemeral(plan: &Plan) -> String {
    if plan.omissions.ephemeral.is_empty() {
        return String::new();
    }
    let volumes = plan.omissions.ephemeral.join(", ");
    format!("\nThese emptyDir and ephemeral volumes start EMPTY: {volumes}.")
}

/// Returns a further line if the application may not be notified of its older data.
pub fn rewind(plan: &Plan) -> String {
    let Some(master) = &plan.omissions.master_without_rewinds else {
        return String::new();
    };
    format!(
        "\nThe master {master} runs an earlier release. If it is the leader, the ConfigMap hepto-rewind \
         does NOT change, and the pods serve the older data unprepared. Upgrade {master} first."
    )
}

/// Describes a failover from the backup of this `time`.
pub fn failover(
    volumes: &[String],
    from: &str,
    to: Option<&str>,
    time: Option<Timestamp>,
) -> String {
    let age = time.map_or_else(String::new, |time| {
        format!(
            ", of {} ({} ago)",
            rfc3339(time),
            duration(clock::now().duration_since(time))
        )
    });
    format!(
        "These volumes fail over from {from} to {}: {}.\nThey start from their newest backup{age}. \
         Later writes are MISSING there; if {from} returns, they are kept as a diverged copy.\n\
         Make sure that {from} is off or has lost these volumes. Otherwise two nodes may write at \
         the same time.",
        to.unwrap_or("another node"),
        volumes.join(", ")
    )
}

/// Describes a discard. `excluded` names the excluded paths that former primaries keep.
pub fn discard(volume: &VolumeStatus, excluded: Option<&str>) -> String {
    let name = &volume.name;
    let mut lines = Vec::new();
    if !volume.diverged.is_empty() {
        lines.push(format!(
            "The diverged copy of {name} from {} is DELETED, with the writes that only it \
             contains.\nTo keep them, first run: hepto-node volume restore {name} --snapshot ID \
             --into CLAIM",
            volume.diverged.join(", ")
        ));
    } else if volume.state == VolumeState::Deleted {
        lines.push(format!(
            "ALL backups of the deleted claim {name} are DELETED."
        ));
    }
    if let Some(paths) = excluded {
        lines.push(format!(
            "These excluded paths of {name}, which are in NO backup, are DELETED: {paths}."
        ));
    }
    lines.join("\n")
}
