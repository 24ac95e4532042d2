//! Finds the safety backup that undoes a restore.

use std::collections::BTreeMap;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::history::Selector;
use hepto_volume::model::{Record, SnapshotKind, TaskId};

use crate::{Admin, History};

impl Admin {
    /// Returns the IDs of the safety snapshots of a finished restore, by the volumes' names.
    pub async fn safety_snapshots(
        &self,
        application: &str,
        id: TaskId,
    ) -> Result<BTreeMap<String, String>, Diagnostic> {
        let (record, _) = self.read(application).await?;
        if record
            .operation
            .as_ref()
            .is_some_and(|running| running.id == id)
        {
            return Err(diagnostic!(
                E_VOLUME_BUSY,
                application,
                operation = "restore"
            ));
        }
        let backups = record
            .safety_backups
            .iter()
            .filter(|backup| backup.operation == id);
        let named =
            backups
                .flat_map(|backup| &backup.snapshots)
                .filter_map(|(volume, snapshot)| {
                    Some((
                        record.volumes.get(volume)?.assignment.volume.name(),
                        snapshot.clone(),
                    ))
                });
        Ok(named.collect())
    }
}

/// If the selector names the safety backup of a recorded restore, keeps only that restore's volumes and
/// safety snapshots. Their times alone would also match another restore on another primary.
pub fn narrow(histories: &mut Vec<History>, record: &Record, selector: &Selector) {
    let Selector::Id(text) = selector else {
        return;
    };
    let snapshots = histories.iter().flat_map(|history| &history.snapshots);
    let matches: Vec<_> = snapshots
        .filter(|(_, snapshot)| snapshot.matches(text))
        .collect();
    let [(_, named)] = matches[..] else {
        return;
    };
    let mut backups = record.safety_backups.iter();
    let Some(backup) = backups.find(|backup| backup.snapshots.values().any(|id| *id == named.id))
    else {
        return;
    };
    histories.retain(|history| {
        history
            .entries
            .iter()
            .any(|entry| backup.snapshots.contains_key(&entry.assignment.id()))
    });
    for history in histories {
        history.snapshots.retain(|(_, snapshot)| {
            snapshot.kind != SnapshotKind::Safety
                || backup.snapshots.values().any(|id| *id == snapshot.id)
        });
    }
}

#[cfg(test)]
mod tests {
    use hepto_volume::model::SafetyBackup;

    use super::*;
    use crate::claim_history::tests::history;

    #[test]
    fn undo_ignores_the_safety_backups_of_other_restores() {
        let mut histories = vec![
            history("a", "venus", &[(None, &[(100, 1)])], 1),
            history("b", "pluto", &[(None, &[(130, 1), (90, 1)])], 1),
            history("c", "ceres", &[(None, &[(95, 1)])], 1),
        ];
        for (_, snapshot) in histories
            .iter_mut()
            .flat_map(|history| &mut history.snapshots)
        {
            snapshot.kind = SnapshotKind::Safety;
        }
        let snapshots = histories[..2]
            .iter()
            .map(|history| (history.present.unwrap(), history.snapshots[0].1.id.clone()));
        let mut record = Record::default();
        record.safety_backups.push(SafetyBackup {
            operation: TaskId(1),
            snapshots: snapshots.collect(),
            restored_epochs: BTreeMap::new(),
        });
        narrow(&mut histories, &record, &Selector::Id("a100".into()));
        let remaining: Vec<_> = histories
            .iter()
            .flat_map(|history| &history.snapshots)
            .map(|(_, snapshot)| &snapshot.id)
            .collect();
        assert_eq!(remaining, ["a100.", "b130."]);
    }
}
