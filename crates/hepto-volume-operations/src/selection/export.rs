//! Selects the export of the objects that belongs to a backup.

use std::collections::BTreeSet;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::core::objects::holders;
use hepto_volume::model::{ExportId, StoredExport, VolumeId};
use hepto_volume_objects::Export;
use hepto_volume_objects::members::{Graph, claim_title};
use hepto_volume_objects::remote::{all_ids, nodes_with};

use super::{ApplicationBackup, Search};

/// As many as a backup node keeps without a backup.
const MAX_EARLIER_EXPORTS: usize = 16;

impl Search<'_> {
    pub(super) async fn add_export(
        &self,
        backup: &mut ApplicationBackup,
    ) -> Result<(), Diagnostic> {
        let remote = self.admin.remote(self.request.application)?;
        let points = backup.points.iter();
        let volumes = points
            .map(|(id, point)| point.source.unwrap_or(*id))
            .collect();
        let points = backup.selection.points.iter().flatten();
        let Some((source, snapshot)) = points.max_by_key(|(_, snapshot)| snapshot.time) else {
            return Ok(());
        };
        let holders = holders(self.world, &volumes);
        let lists = remote.list(&holders, Some(&snapshot.id)).await;
        if let Some(Err(_)) = lists.get(source) {
            return Err(diagnostic!(E_VOLUME_REFUSED::unreachable, node = source));
        }
        let captured = lists
            .get(source)
            .and_then(|list| list.as_ref().ok()?.captured);
        let time = captured.unwrap_or(snapshot.time).min(snapshot.time);
        let ids = all_ids(&lists);
        let Some(id) = ExportId::at(&ids, time) else {
            return Ok(());
        };
        backup.is_export_later = id.since > time;
        // A claim may have outlived its application, and the Secrets that its data needs.
        let is_ordinary = |id: &VolumeId| self.world.view.member(*id).is_none();
        let is_recreated = backup
            .points
            .iter()
            .any(|(id, point)| point.source.is_some() && is_ordinary(id));
        let count = if is_recreated { MAX_EARLIER_EXPORTS } else { 1 };
        for &id in ids.range(..=id).rev().take(count) {
            let stored = StoredExport {
                id,
                nodes: nodes_with(&lists, id),
                volumes: volumes.clone(),
            };
            let export = remote.read(&stored).await?;
            let is_used = is_recreated && has_workload(&export, &volumes);
            if is_used || backup.export.is_none() {
                backup.export = Some(export);
                backup.stored = Some(stored);
            }
            if is_used {
                break;
            }
        }
        Ok(())
    }
}

/// Returns whether the export has a workload that uses one of the volumes.
fn has_workload(export: &Export, volumes: &BTreeSet<VolumeId>) -> bool {
    let claims = export.claims.iter().filter(|(_, id)| volumes.contains(id));
    let claims = claims.map(|(name, _)| claim_title(name)).collect();
    !Graph::new(export.objects.iter()).users(&claims).is_empty()
}
