//! What a restore would do to the objects, and what it would leave undone.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::Diagnostic;

use super::apply::{Restore, rejected, versioned_kind};
use super::changes::{Action, pending_release};
use super::cluster_scoped;
use super::object::{CLAIM, Object};

/// What a restore would do. Objects are named as `KIND/NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Preview {
    /// They are missing.
    pub created: Vec<String>,
    /// They return to their state in the backup.
    pub reverted: Vec<String>,
    /// They are newer than the backup.
    pub deleted: Vec<String>,
    /// They differ from the backup or are newer, and stay as they are.
    pub kept: Vec<String>,
    /// The cluster does not serve their kinds.
    pub skipped: Vec<String>,
    /// The claims that are created without data.
    pub empty_claims: Vec<String>,
    /// The cluster-scoped objects that the application had or names, and that do not exist.
    pub unresolved: Vec<String>,
    /// They had finished, are gone, and do not run again.
    pub finished_jobs: Vec<String>,
    /// The Helm releases that were being changed or uninstalled during the backup.
    pub pending_releases: Vec<String>,
    /// The kinds that could not be listed during the backup.
    pub unreadable_kinds: Vec<String>,
    /// The released PersistentVolumes that still have the data of deleted claims.
    pub released_volumes: Vec<String>,
    pub(crate) skipped_kinds: BTreeSet<String>,
    pub(crate) expected: BTreeMap<String, usize>,
}

impl Preview {
    pub(crate) fn has_changes(&self) -> bool {
        [&self.created, &self.reverted, &self.deleted]
            .iter()
            .any(|list| !list.is_empty())
    }
}

impl Restore<'_> {
    /// Changes nothing. If the namespace exists, the API server validates each change.
    /// `restored_claims` are the names of the claims that get their data back.
    pub async fn preview(&self, restored_claims: &[&str]) -> Result<Preview, Diagnostic> {
        let mut preview = Preview::default();
        let mut needed = self.export.omitted.cluster_objects.clone();
        if !self.live.exists() {
            preview.created.push(self.export.namespace.title());
        }
        let changes = self.changes();
        let creates_workload = changes
            .iter()
            .any(|(action, object)| *action == Action::Create && object.is_workload());
        for (action, object) in changes {
            let list = match action {
                Action::Create => &mut preview.created,
                Action::Revert => &mut preview.reverted,
                Action::Delete => &mut preview.deleted,
                Action::Keep => &mut preview.kept,
            };
            list.push(object.title());
            let kind = object.built_in_kind();
            let has_data = kind == CLAIM && restored_claims.contains(&object.name());
            if has_data || matches!(action, Action::Keep | Action::Delete) {
                continue;
            }
            if kind == CLAIM {
                preview.empty_claims.push(object.name().into());
            }
            needed.extend(cluster_scoped::references(object));
            // A pod is admitted only once its ServiceAccount exists, and a renamed object may
            // conflict with its successor until that is deleted.
            let has_successor = preview
                .deleted
                .iter()
                .any(|title| title.split('/').next() == Some(kind));
            if self.live.exists() && kind != "Pod" && !has_successor {
                match self.change(action, object, true).await {
                    Err(error) if creates_workload && self.is_own_webhook_down(&error) => {}
                    result => result.map_err(rejected(object))?,
                }
            }
        }
        for object in &self.export.objects {
            let is_restarted = self.reverts || preview.created.contains(&object.title());
            if is_restarted && matches!(object.built_in_kind(), "Deployment" | "StatefulSet") {
                let replicas = object["spec"]["replicas"].as_u64().unwrap_or(1);
                preview.expected.insert(object.title(), replicas as usize);
            }
        }
        preview.unresolved = cluster_scoped::missing(self.storage, &needed).await?;
        self.add_omissions(&mut preview);
        Ok(preview)
    }

    fn add_omissions(&self, preview: &mut Preview) {
        for object in self.unserved() {
            preview.skipped.push(object.title());
            preview.skipped_kinds.insert(versioned_kind(object));
        }
        // The rest does not concern a restore of the data alone.
        if !preview.has_changes() {
            return;
        }
        let omitted = &self.export.omitted;
        let is_gone = |job: &&String| self.live.all().all(|object| object.title() != **job);
        let jobs = omitted.finished_jobs.iter().filter(is_gone);
        preview.finished_jobs = jobs.cloned().collect();
        preview.unreadable_kinds = omitted.unreadable_kinds.iter().cloned().collect();
        let records = self.export.objects.iter();
        let records = records.filter(|saved| self.reverts || self.live.find(saved).is_none());
        let releases = records.filter_map(pending_release);
        preview.pending_releases = releases.map(str::to_owned).collect();
    }
}
