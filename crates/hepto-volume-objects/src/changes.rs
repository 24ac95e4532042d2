//! Compares an export with the cluster's objects. No I/O.

use hepto_volume::cloudnative_pg::Instance;
use hepto_volume::object::{CLAIM, Object};
use hepto_volume::object_rules::Rules;
use serde_json::Value;

use crate::addresses::SavedService;
use crate::claim_safety::owns_claim;
use crate::clean::{clean, content, is_excluded};
use crate::export::Export;
use crate::live::Live;
use crate::suspension;

/// What a restore does with one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Create,
    Revert,
    Delete,
    /// It differs from the export or is not in it, and stays as it is.
    Keep,
}

/// Returns the name of the Helm release of which the object records a revision.
fn release(object: &Value) -> Option<&str> {
    (object["type"] == "helm.sh/release.v1").then(|| object.text("/metadata/labels/name"))
}

/// Returns the name of the Helm release if the object records an unfinished revision. Such a record
/// is Helm's lock, and would block every later upgrade.
pub fn pending_release(object: &Value) -> Option<&str> {
    let status = object.text("/metadata/labels/status");
    let is_pending = status.starts_with("pending-") || status == "uninstalling";
    if is_pending { release(object) } else { None }
}

pub fn is_equal(saved: &Value, current: &Value) -> bool {
    content(&clean(&suspension::keep(saved, current))) == content(&clean(current))
}

/// Deleting a claim, a custom resource or the owner of a claim could delete data.
pub fn may_delete(object: &Value, live: &Live) -> bool {
    !matches!(object.built_in_kind(), "" | CLAIM)
        && object.owners().is_empty()
        && !owns_claim(object, &live.objects)
}

/// Kubernetes creates this account in every new namespace, before a restore can.
fn is_untouched_account(object: &Value) -> bool {
    object.title() == "ServiceAccount/default" && object.items("/metadata/managedFields").is_empty()
}

/// Returns the changes in the order in which to make them. Deletions come first, since they free
/// ports and quota.
pub fn plan<'a>(export: &'a Export, live: &'a Live, rules: Rules) -> Vec<(Action, &'a Value)> {
    let objects = export.objects.iter();
    // A database's claim comes back with its data, or from its operator.
    let is_planned = |object: &&Value| Instance::of_object(object).is_none();
    let objects = objects
        .filter(|saved| pending_release(saved).is_none())
        .filter(is_planned);
    let keys: Vec<_> = objects.clone().map(Object::key).collect();
    let mut changes = Vec::new();
    for newer in live
        .exported()
        .filter(is_planned)
        .filter(|object| rules.includes(object) && !keys.contains(&object.key()))
    {
        let is_deleted = rules.reverts(newer) && may_delete(newer, live);
        changes.push((
            if is_deleted {
                Action::Delete
            } else {
                Action::Keep
            },
            newer,
        ));
    }
    // Helm has later revisions than the export, or those of another installation.
    let has_moved_on = |name| {
        let mut records = live
            .objects
            .iter()
            .filter(|object| release(object) == Some(name));
        records.any(|record| {
            let mut saved = export.objects.iter();
            !saved.any(|saved| saved.name() == record.name() && saved["data"] == record["data"])
        })
    };
    for saved in objects.filter(|saved| rules.includes(saved)) {
        let reverts = rules.reverts(saved);
        let service = SavedService::of(saved, &export.cluster_ips);
        let is_unchanged = |current: &Value| {
            is_equal(saved, current)
                && !service
                    .as_ref()
                    .is_some_and(|service| service.has_other_ip(current))
        };
        let action = match live.find(saved) {
            None if !reverts && release(saved).is_some_and(has_moved_on) => continue,
            None => Action::Create,
            Some(current) if is_unchanged(current) || is_excluded(current) => continue,
            Some(_) if matches!(saved.built_in_kind(), CLAIM | "Pod") => continue,
            Some(current) if reverts || is_untouched_account(current) => Action::Revert,
            Some(_) => Action::Keep,
        };
        changes.push((action, saved));
    }
    changes
}

/// Returns the ReplicaSets that still run another template than their Deployment's. A rolling update
/// would keep their pods until the new ones are Ready, and they would migrate the restored data.
pub fn outdated_replica_sets<'a>(live: &'a Live, rules: Rules) -> impl Iterator<Item = &'a Value> {
    live.objects.iter().filter(move |set| {
        if set.built_in_kind() != "ReplicaSet" || set["spec"]["replicas"] == 0 {
            return false;
        }
        let mut template = set["spec"]["template"].clone();
        template.remove("/metadata/labels", &["pod-template-hash"]);
        live.objects.iter().any(|deployment| {
            deployment.built_in_kind() == "Deployment"
                && rules.reverts(deployment)
                && set
                    .owners()
                    .iter()
                    .any(|owner| owner["uid"] == deployment["metadata"]["uid"])
                && deployment["spec"]["paused"] != true
                && deployment["spec"]["template"] != template
        })
    })
}
