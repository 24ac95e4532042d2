//! What a restore would do to the objects, and what it would leave undone.

use std::collections::{BTreeMap, BTreeSet};

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::FIELD_MANAGER;
use hepto_volume::object::{CLAIM, Object};
use serde_json::Value;

use crate::apply::{Restore, rejected, versioned_kind};
use crate::bindings::Binding;
use crate::changes::{Action, pending_release};
use crate::claim_safety::check_revert;
use crate::cluster_scoped;
use crate::created::CreatedObject;
use crate::managers::{Manager, Managers, check_suspended};

/// What a restore would do. Objects are named as `KIND/NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Preview {
    /// They are missing.
    pub created: Vec<String>,
    /// The same without the Namespace, as an undo needs them.
    pub created_objects: Vec<CreatedObject>,
    /// The claims without a backup that get their former PersistentVolumes again.
    pub rebound_claims: Vec<String>,
    /// What a person has set and does not come back, each with its object and the reason.
    pub losses: Vec<String>,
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
    /// Other applications use them too, so they stay as they are.
    pub shared: Vec<String>,
    /// The claims of the namespace's other applications.
    pub neighbours: Vec<String>,
    /// It reverts all of the application's objects that it can.
    pub is_rollback: bool,
    /// What has applied the objects that are reverted. None of them is active.
    pub managers: BTreeSet<Manager>,
    /// The kinds that the API server lacks, whose objects are left out.
    pub skipped_kinds: BTreeSet<String>,
    /// The number of pods that must be Ready afterwards, by workload.
    pub expected: BTreeMap<String, usize>,
}

impl Preview {
    /// Returns whether any object is created, reverted or deleted.
    pub fn has_changes(&self) -> bool {
        [&self.created, &self.reverted, &self.deleted]
            .iter()
            .any(|list| !list.is_empty())
    }
}

impl Restore<'_> {
    /// Changes nothing. If the namespace exists, the API server validates each change.
    /// `restored_claims` are the names of the claims that get their data back.
    pub async fn preview(&self, restored_claims: &[&str]) -> Result<Preview, Diagnostic> {
        let mut preview = Preview {
            is_rollback: self.rules.is_rollback(),
            ..Preview::default()
        };
        let mut needed = self.export.omitted.cluster_objects.clone();
        if !self.live.exists() {
            preview.created.push(self.export.namespace.title());
        }
        let changes = self.changes();
        preview.managers = self.managers(&changes).await?;
        check_suspended(&preview.managers)?;
        let creates_workload = changes
            .iter()
            .any(|(action, object)| *action == Action::Create && object.is_workload());
        for (action, object) in changes {
            if action == Action::Revert {
                check_revert(object, &self.live.objects)?;
            }
            let list = match action {
                Action::Create => &mut preview.created,
                Action::Revert => &mut preview.reverted,
                Action::Delete => &mut preview.deleted,
                Action::Keep => &mut preview.kept,
            };
            list.push(object.title());
            if action == Action::Create {
                preview
                    .created_objects
                    .push(CreatedObject::of(object, self.export, &self.live));
            }
            let kind = object.built_in_kind();
            let has_data = kind == CLAIM && restored_claims.contains(&object.name());
            if has_data || matches!(action, Action::Keep | Action::Delete) {
                continue;
            }
            // The class of a static volume need not exist.
            if kind != CLAIM || !self.add_binding(object, &mut preview) {
                needed.extend(cluster_scoped::references(object));
            }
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
            let title = object.title();
            let is_restarted = self.rules.restarts(&title) || preview.created.contains(&title);
            if is_restarted && matches!(object.built_in_kind(), "Deployment" | "StatefulSet") {
                let replicas = object["spec"]["replicas"].as_u64().unwrap_or(1);
                preview.expected.insert(title, replicas as usize);
            }
        }
        preview.unresolved = cluster_scoped::missing(self.storage, &needed).await?;
        preview.losses = self.losses(restored_claims).await?;
        self.add_omissions(&mut preview);
        Ok(preview)
    }

    /// Returns whether the PersistentVolume of a claim without a backup is known.
    fn add_binding(&self, claim: &Value, preview: &mut Preview) -> bool {
        let binding = self.binding(claim);
        match binding {
            Binding::Unknown => preview.empty_claims.push(claim.name().into()),
            Binding::Existing(volume) | Binding::Deleted(volume) => {
                preview
                    .rebound_claims
                    .push(format!("{} ({})", claim.name(), volume.name()));
            }
            Binding::Unavailable(_) => {}
        }
        if let Binding::Deleted(volume) = binding {
            preview.created.push(volume.title());
        }
        !matches!(binding, Binding::Unknown)
    }

    /// Returns what has applied the objects that a rollback changes, or is created by it.
    async fn managers(
        &self,
        changes: &[(Action, &Value)],
    ) -> Result<BTreeSet<Manager>, Diagnostic> {
        let mut found = BTreeSet::new();
        if !self.rules.is_rollback() {
            return Ok(found);
        }
        let managers = Managers::read(self.storage, &self.resources, self.export).await?;
        for (action, object) in changes {
            if *action == Action::Create && self.rules.reverts(object) {
                found.extend(managers.itself(object));
            }
            if *action != Action::Keep {
                found.extend(managers.of(self.live.find(object).unwrap_or(object)));
            }
        }
        Ok(found)
    }

    /// Fails if something has undone a rollback, or is about to.
    pub async fn verify(&self, preview: &Preview) -> Result<(), Diagnostic> {
        if !preview.managers.is_empty() {
            let managers = Managers::read(self.storage, &self.resources, self.export).await?;
            let is_known = |manager: &Manager| {
                preview
                    .managers
                    .iter()
                    .any(|known| known.name == manager.name)
            };
            let mut resumed = managers.all().into_iter().filter(is_known);
            if let Some(manager) = resumed.find(|manager| manager.suspend.is_some()) {
                return Err(diagnostic!(
                    E_OBJECTS_MANAGED::resumed,
                    manager = manager.name
                ));
            }
        }
        let pods = |workload: &Value| workload["spec"]["template"]["spec"].clone();
        for saved in self
            .export
            .objects
            .iter()
            .filter(|object| object.is_workload())
        {
            let current = self
                .live
                .find(saved)
                .filter(|object| pods(object) != pods(saved));
            if preview.reverted.contains(&saved.title())
                && let Some(current) = current
            {
                let object = saved.title();
                if let Some(writer) = last_other_writer(current) {
                    return Err(diagnostic!(E_OBJECTS_MANAGED::overwritten, object, writer));
                }
            }
        }
        Ok(())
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
        let is_gone = |title: &&String| self.live.all().all(|object| object.title() != **title);
        for title in omitted.edited_objects.iter().filter(is_gone) {
            preview.losses.push(format!(
                "{title}: its controller recreates it without the changes that were made by hand"
            ));
        }
        let jobs = omitted.finished_jobs.iter().filter(is_gone);
        preview.finished_jobs = jobs.cloned().collect();
        preview.unreadable_kinds = omitted.unreadable_kinds.iter().cloned().collect();
        let records = self.export.objects.iter();
        let records = records.filter(|saved| {
            self.rules.reverts(saved)
                || (self.rules.includes(saved) && self.live.find(saved).is_none())
        });
        let releases = records.filter_map(pending_release);
        preview.pending_releases = releases.map(str::to_owned).collect();
    }
}

/// Returns the field manager that has last changed an object, unless that is a restore.
fn last_other_writer(object: &Value) -> Option<&str> {
    let entries = object.items("/metadata/managedFields").iter();
    let entries = entries.filter(|entry| entry["subresource"].is_null());
    let last = entries.max_by_key(|entry| entry.text("/time"))?;
    Some(last.text("/manager")).filter(|manager| *manager != FIELD_MANAGER)
}
