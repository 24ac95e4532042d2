//! Names what a person has set, and a restore cannot bring back.

use hepto_diagnostic::Diagnostic;
use hepto_volume::cloudnative_pg::requests::{FENCE_ANNOTATION, PAUSE_ANNOTATION};
use hepto_volume::object::{CLAIM, Object};
use serde_json::Value;

use crate::addresses::SavedService;
use crate::apply::{Restore, rejected};
use crate::bindings::Binding;
use crate::changes::Action;
use crate::clean::is_token;
use crate::explicit::{self, LAST_APPLIED};

fn attribute(object: &Value, losses: Vec<String>) -> Vec<String> {
    losses
        .iter()
        .map(|loss| format!("{}: {loss}", object.title()))
        .collect()
}

/// Describes the labels and annotations that a person had set, and that differ now.
fn changed_metadata(saved: &Value, current: &Value) -> Vec<String> {
    let mut losses = Vec::new();
    for field in ["labels", "annotations"] {
        for name in explicit::metadata_entries(saved, field) {
            let value = &saved["metadata"][field][name];
            if name != LAST_APPLIED
                && !value.is_null()
                && *value != current["metadata"][field][name]
            {
                losses.push(format!("{name} in its {field} is not reverted to {value}"));
            }
        }
    }
    losses
}

fn images(pod: &Value) -> Vec<&str> {
    pod.items("/spec/containers")
        .iter()
        .map(|container| container.text("/image"))
        .collect()
}

impl Restore<'_> {
    /// Predicts the losses. `restored_claims` get their data back, in new volumes.
    pub(super) async fn losses(&self, restored_claims: &[&str]) -> Result<Vec<String>, Diagnostic> {
        let changes = self.changes();
        let mut all = Vec::new();
        for saved in self.export.objects.iter().chain([&self.export.namespace]) {
            if !self.rules.includes(saved) {
                continue;
            }
            let is_written = changes.iter().any(|(action, object)| {
                matches!(action, Action::Create | Action::Revert) && std::ptr::eq(*object, saved)
            });
            let mut losses = if is_written {
                self.lost_fields(saved, restored_claims)
            } else {
                self.unreverted_fields(saved)
            };
            if explicit::has_owner(saved) {
                losses.extend(self.lost_owners(saved, is_written).await?);
            }
            all.extend(attribute(saved, losses));
        }
        Ok(all)
    }

    /// After the restore, describes the addresses and ports that these Services have not got back.
    pub async fn lost_addresses(mut self, titles: &[&String]) -> Result<Vec<String>, Diagnostic> {
        self.read_allocations().await?;
        let mut all = Vec::new();
        for saved in &self.export.objects {
            if titles.contains(&&saved.title())
                && let Some(service) = SavedService::of(saved, &self.export.cluster_ips)
                && let Some(current) = self.live.find(saved)
            {
                all.extend(attribute(saved, service.losses(current, &self.allocations)));
            }
        }
        Ok(all)
    }

    fn lost_fields(&self, saved: &Value, restored_claims: &[&str]) -> Vec<String> {
        let mut losses = Vec::new();
        if let Some(service) = SavedService::of(saved, &self.export.cluster_ips) {
            let desired = service.desired(self.live.find(saved), &self.allocations);
            losses = service.losses(&desired, &self.allocations);
        }
        if is_token(saved) && self.live.find(saved).is_none() {
            losses.push("it gets a new token, which clients outside the cluster need".into());
        }
        for name in explicit::metadata_entries(saved, "annotations") {
            if [FENCE_ANNOTATION, PAUSE_ANNOTATION].contains(&name) {
                losses.push(format!(
                    "the annotation {name} is dropped, so that it starts"
                ));
            }
        }
        if saved.built_in_kind() != CLAIM {
            return losses;
        }
        if restored_claims.contains(&saved.name()) {
            if explicit::has_volume_name(saved) {
                losses.push("its data is in a new PersistentVolume, so put the new volumeName into its manifest".into());
            }
        } else if let Binding::Unavailable(volume) = self.binding(saved) {
            losses.push(format!("it stays Pending, since its PersistentVolume {} belongs to another claim or is being deleted", volume.name()));
        }
        losses
    }

    /// A rollback leaves existing claims, pods and the Namespace as they are.
    fn unreverted_fields(&self, saved: &Value) -> Vec<String> {
        let current = match saved.built_in_kind() {
            _ if !self.rules.reverts(saved) => None,
            CLAIM | "Pod" => self.live.find(saved),
            "Namespace" if self.live.exists() => Some(&self.live.namespace),
            _ => None,
        };
        let Some(current) = current else {
            return Vec::new();
        };
        let mut losses = changed_metadata(saved, current);
        if images(saved) != images(current) {
            losses.push("its images are not reverted, unless you delete it first".into());
        }
        losses
    }

    async fn lost_owners(
        &self,
        saved: &Value,
        is_written: bool,
    ) -> Result<Vec<String>, Diagnostic> {
        let mut losses = Vec::new();
        for reference in saved.owners() {
            let is_restored = if is_written {
                let mut changes = self.changes().into_iter();
                changes.any(|(action, object)| {
                    action == Action::Create && object.is_named_by(reference)
                }) || self.export.namespace.is_named_by(reference)
                    || self
                        .owner_uid(reference)
                        .await
                        .map_err(rejected(saved))?
                        .is_some()
            } else {
                self.live.find(saved).is_none_or(|current| {
                    current.owners().iter().any(|owner| {
                        owner["kind"] == reference["kind"] && owner["name"] == reference["name"]
                    })
                })
            };
            if !is_restored {
                losses.push(format!(
                    "it is no longer owned by {}/{}",
                    reference.text("/kind"),
                    reference.text("/name")
                ));
            }
        }
        Ok(losses)
    }
}
