//! The table of `volume list`.

use hepto_base::table;

use crate::status::format::bytes;
use crate::status::{FailoverMode, VolumeState, VolumeStatus, VolumesStatus};

/// Formats the volumes, followed by notes, the operations in progress and this node's store.
pub fn text(status: &VolumesStatus) -> String {
    let row = |volume: &VolumeStatus| {
        let failover = match volume.failover {
            FailoverMode::Manual => "manual",
            FailoverMode::Automatic => "automatic",
        };
        [
            volume.name.clone(),
            volume.primary.clone(),
            volume.size.map_or_else(|| "-".to_owned(), bytes),
            volume.state.name().to_owned(),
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
    notes.extend(status.operations.iter().map(|operation| operation.text()));
    let store = status.store.iter();
    notes.extend(store.map(|store| format!("backup space on this node: {}", store.text())));
    if !notes.is_empty() {
        text += &format!("\n{}\n", notes.join("\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::tests::sample_volumes;

    #[test]
    fn table_shows_every_state() {
        insta::assert_snapshot!(text(&sample_volumes()));
    }

    #[test]
    fn first_backup_shows_its_progress_and_deleted_claim_its_expiry() {
        let mut status = sample_volumes();
        status.volumes[3].expires = Some("2027-01-25T12:00:00Z".into());
        let progress = serde_json::json!({ "done": 1 << 30, "total": 3_u64 << 30 });
        status.volumes[4].backups[0].progress = serde_json::from_value(progress).unwrap();
        status.uncovered.push("media/nfs".into());
        let text = text(&status);
        assert!(text.contains("\nmedia/nfs has NO BACKUP"));
        assert!(text.contains("happy in progress (1.0 GiB of 3.0 GiB)\n"));
        assert!(text.contains("deleted old/data expire at 2027-01-25T12:00:00Z\n"));
    }
}
