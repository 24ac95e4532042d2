//! The table of `volume list`.

use hepto_base::table;
use hepto_diagnostic::Diagnostic;
use hepto_status::format::bytes;
use hepto_status::{ApplicationStatus, FailoverMode, VolumeState, VolumeStatus, VolumesStatus};

/// `--json` has all of them.
const MAX_TARGETS: usize = 2;

/// Formats the volumes, notes, the operations in progress, this node's store and the applications.
pub fn text(status: &VolumesStatus) -> String {
    let row = |volume: &VolumeStatus| {
        let mut parts = status
            .applications
            .iter()
            .flat_map(|application| &application.parts);
        let failover = match volume.failover {
            _ if parts.any(|part| part.replicated && part.volumes.contains(&volume.name)) => {
                "replica"
            }
            FailoverMode::Manual => "manual",
            FailoverMode::Automatic => "automatic",
        };
        [
            volume.name.clone(),
            volume.primary.clone(),
            volume.size.map_or_else(|| "-".to_owned(), bytes),
            if volume.backups_unknown {
                "unknown".to_owned()
            } else {
                volume.state.name().to_owned()
            },
            failover.to_owned(),
            volume.backups_text(),
        ]
    };
    let headers = ["VOLUME", "PRIMARY", "SIZE", "STATE", "FAILOVER", "BACKUPS"];
    let mut text = match status.volumes.is_empty() {
        true => "no volumes\n".to_owned(),
        false => table(&headers, status.volumes.iter().map(row)),
    };
    let mut notes: Vec<String> = Vec::new();
    for volume in &status.volumes {
        let VolumeStatus { name, id, .. } = volume;
        notes.extend(volume.diverged.iter().map(|node| {
            format!("{name} has a diverged copy from {node}: hepto-node volume history {name}")
        }));
        let expires = volume.expires.iter();
        notes.extend(
            expires.map(|time| format!("the backups of the deleted {name} expire at {time}")),
        );
        let is_namesake = |other: &VolumeStatus| other.name == *name && other.id != *id;
        if volume.state == VolumeState::Deleted && status.volumes.iter().any(is_namesake) {
            notes.push(format!("to select the deleted {name}, use its ID: {id}"));
        }
    }
    notes.extend(status.uncovered.iter().map(|name| {
        format!("{name} has NO BACKUP: its PersistentVolume is not from the local-path provisioner")
    }));
    for data in &status.node_local {
        let name = &data.name;
        let node = &data.node;
        notes.push(format!(
            "{name} is only on {node}: no backup of its namespace, move or failover copies it"
        ));
    }
    notes.extend(status.operations.iter().map(|operation| operation.text()));
    let store = status.store.iter();
    notes.extend(store.map(|store| format!("backup space on this node: {}", store.text())));
    if !notes.is_empty() {
        text += &format!("\n{}\n", notes.join("\n"));
    }
    if !status.applications.is_empty() {
        text += &applications(&status.applications);
    }
    text
}

fn applications(applications: &[ApplicationStatus]) -> String {
    let mut rows = Vec::new();
    let mut notes = String::new();
    for application in applications {
        let name = &application.namespace;
        let mut note = |label: &str, problem: &Diagnostic| {
            let code = problem.code();
            let message = problem.message();
            let fix = problem.fix_or_default();
            notes += &format!("{label}: [{code}] {message}\n  fix: {fix}\n");
        };
        for part in &application.parts {
            let primary = &part.primary;
            let rehearsal = application.rehearsal_text();
            rows.push([
                name.clone(),
                primary.clone(),
                part.text(MAX_TARGETS),
                rehearsal,
            ]);
            if let Some(obstacle) = &part.obstacle {
                note(
                    &format!("{name} cannot recover from the loss of {primary}"),
                    obstacle,
                );
            }
        }
        for warning in &application.warnings {
            note(name, warning);
        }
    }
    let table = table(
        &["APPLICATION", "PRIMARY", "RECOVERY", "LAST REHEARSAL"],
        rows,
    );
    let separator = if notes.is_empty() { "" } else { "\n" };
    format!("\n{table}{separator}{notes}")
}

#[cfg(test)]
mod tests {
    use hepto_status::testing::sample_volumes;

    use super::*;

    #[test]
    fn table_shows_every_state() {
        insta::assert_snapshot!(text(&sample_volumes()));
    }

    #[test]
    fn first_backup_shows_its_progress_and_deleted_claim_its_expiry() {
        let mut status = sample_volumes();
        status.volumes[3].expires = Some("2027-01-25T12:00:00Z".into());
        let progress =
            serde_json::json!({ "done": 1 << 30, "total": 3_u64 << 30, "remaining_s": 840 });
        status.volumes[4].backups[0].progress = serde_json::from_value(progress).unwrap();
        status.uncovered.push("media/nfs".into());
        let text = text(&status);
        assert!(text.contains("\nmedia/nfs has NO BACKUP"));
        assert!(text.contains("happy in progress (1.0 GiB of 3.0 GiB, about 14 min left)\n"));
        assert!(text.contains("deleted old/data expire at 2027-01-25T12:00:00Z\n"));
    }
}
