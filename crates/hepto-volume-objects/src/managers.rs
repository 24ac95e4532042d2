//! Finds the controllers that apply objects from Git or from a chart, and would undo a rollback.
//!
//! Checked against kustomize-controller 1.9, helm-controller 1.6, Argo CD 3.6 and k3s 1.36.

use std::collections::BTreeSet;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::Storage;
use hepto_volume::object::Object;
use serde_json::{Value, json};

use crate::discovery::{Resources, unreadable};
use crate::export::Export;
use crate::suspension::{
    self, ARGO_GROUP, HELM_GROUP, KUSTOMIZE_GROUP, SKIP_RECONCILE, is_argo_application,
    is_flux_manager, syncs_automatically,
};

const APPLICATION_SET: &str = "ApplicationSet";
const KINDS: [(&str, &str); 5] = [
    (KUSTOMIZE_GROUP, "Kustomization"),
    (HELM_GROUP, "HelmRelease"),
    (ARGO_GROUP, "Application"),
    (ARGO_GROUP, APPLICATION_SET),
    ("helm.cattle.io", "HelmChart"),
];
/// Limits a chain of Kustomizations, which may be a cycle.
const MAX_PARENTS: usize = 8;

/// A controller's object that applies other objects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Manager {
    /// Such as `the Flux Kustomization flux-system/apps`.
    pub name: String,
    /// The command that suspends it, unless it already changes nothing by itself.
    pub suspend: Option<String>,
    /// What to do after a rollback, as a sentence.
    pub advice: String,
}

/// Fails if any of them would undo a rollback.
pub fn check_suspended(managers: &BTreeSet<Manager>) -> Result<(), Diagnostic> {
    let active = managers.iter().filter(|manager| manager.suspend.is_some());
    let names: Vec<_> = active.clone().map(|manager| &*manager.name).collect();
    if names.is_empty() {
        return Ok(());
    }
    let commands: Vec<_> = active
        .filter_map(|manager| manager.suspend.as_deref())
        .collect();
    let managers = names.join(" and ");
    let command = commands.join(" && ");
    Err(diagnostic!(E_OBJECTS_MANAGED::active, managers, command))
}

/// The objects of all namespaces that can be a [`Manager`].
pub struct Managers {
    objects: Vec<Value>,
    /// Those in the export.
    saved: Vec<Value>,
}

impl Managers {
    /// Those that only the export has count as suspended, since a rollback creates them so.
    pub async fn read(
        storage: &Storage,
        resources: &Resources,
        export: &Export,
    ) -> Result<Managers, Diagnostic> {
        let mut all = Vec::new();
        for resource in resources.preferred() {
            if !KINDS.contains(&(&resource.group, &resource.kind)) {
                continue;
            }
            let path = resource.path(None);
            for object in storage.json.list(&path).await.map_err(unreadable(&path))? {
                all.push(resource.with_type(object));
            }
        }
        let saved = export.objects.iter();
        let saved = saved.filter(|saved| KINDS.contains(&(saved.group(), saved.text("/kind"))));
        let saved: Vec<_> = saved.cloned().collect();
        for mut object in saved.clone() {
            if all.iter().all(|other| other.key() != object.key()) {
                suspension::suspend(&mut object);
                all.push(object);
            }
        }
        Ok(Managers {
            objects: all,
            saved,
        })
    }

    /// Returns every manager.
    pub fn all(&self) -> BTreeSet<Manager> {
        self.objects.iter().map(describe).collect()
    }

    /// Returns what must not run while the object differs from its source.
    pub fn of(&self, object: &Value) -> BTreeSet<Manager> {
        let mut found: BTreeSet<_> = addon(object).into_iter().collect();
        for mut manager in self.direct(object) {
            found.insert(describe(manager));
            found.extend(self.application_set(manager));
            for _ in 0..MAX_PARENTS {
                // It would lift the suspension, or has been suspended for that reason.
                let matters =
                    |parent: &&Value| self.has_suspend_in_git(manager) || !is_active(parent);
                if !is_flux_manager(manager) {
                    break;
                }
                let Some(parent) = self.direct(manager).find(matters) else {
                    break;
                };
                found.insert(describe(parent));
                manager = parent;
            }
        }
        found
    }

    /// A person's suspension takes the field over, so the backup may be the only evidence.
    fn has_suspend_in_git(&self, manager: &Value) -> bool {
        let saved = self
            .saved
            .iter()
            .filter(|saved| saved.key() == manager.key());
        let versions = saved.chain([manager]);
        let mut entries = versions.flat_map(|version| version.items("/metadata/managedFields"));
        entries.any(|entry| {
            entry["manager"] == "kustomize-controller"
                && entry["fieldsV1"]["f:spec"].get("f:suspend").is_some()
        })
    }

    /// Returns the ApplicationSet that would remove the suspension of an active Application.
    fn application_set(&self, application: &Value) -> Option<Manager> {
        let set = self.objects.iter().find(|set| {
            let mut owners = application.owners().iter();
            namespace(set) == namespace(application) && owners.any(|owner| set.is_named_by(owner))
        })?;
        let mut preserved = set.items("/spec/preservedFields/annotations").to_vec();
        if !is_active(application) || preserved.contains(&SKIP_RECONCILE.into()) {
            return None;
        }
        preserved.push(SKIP_RECONCILE.into());
        let patch = json!({ "spec": { "preservedFields": { "annotations": preserved } } });
        let namespace = namespace(set);
        let name = set.name();
        Some(Manager {
            // It sorts before its Application, and so does its command.
            name: format!("the ApplicationSet {namespace}/{name}"),
            suspend: Some(format!(
                "hepto-node kubectl -n {namespace} patch applicationset {name} --type=merge -p '{patch}'"
            )),
            advice: String::new(),
        })
    }

    /// Returns the manager that this object is, if any.
    pub fn itself(&self, object: &Value) -> Option<Manager> {
        self.objects
            .iter()
            .find(|other| other.key() == object.key() && other["kind"] != APPLICATION_SET)
            .map(describe)
    }

    /// Returns whether a controller would undo a change of the object, without a new commit.
    pub fn corrects(&self, object: &Value) -> bool {
        self.direct(object).any(|manager| {
            let detects_drift = manager["spec"]["driftDetection"]["mode"] == "enabled";
            is_active(manager) && (manager.group() != HELM_GROUP || detects_drift)
        })
    }

    fn direct<'s>(&'s self, object: &'s Value) -> impl Iterator<Item = &'s Value> {
        self.objects
            .iter()
            .filter(move |manager| manages(manager, object))
    }
}

fn namespace(object: &Value) -> &str {
    object.text("/metadata/namespace")
}

fn manages(manager: &Value, object: &Value) -> bool {
    if is_argo_application(manager) {
        return is_in_application(manager, object);
    }
    let metadata = &object["metadata"];
    if manager["kind"] == APPLICATION_SET {
        return false;
    }
    if !is_flux_manager(manager) {
        let target = manager["spec"]["targetNamespace"].as_str();
        return metadata["annotations"]["meta.helm.sh/release-name"] == manager.name()
            && target.unwrap_or(namespace(manager)) == namespace(object);
    }
    let key = |name: &str| format!("{}/{name}", manager.group());
    let has = |name: &str, value: &str| {
        let texts = ["labels", "annotations"].map(|field| metadata[field][key(name)].as_str());
        texts
            .iter()
            .flatten()
            .any(|text| text.eq_ignore_ascii_case(value))
    };
    has("name", manager.name())
        && has("namespace", namespace(manager))
        && !has("reconcile", "disabled")
        && !has("ssa", "ignore")
}

/// The status lists the objects, whichever label or annotation Argo CD tracks them by.
fn is_in_application(application: &Value, object: &Value) -> bool {
    let destination = &application["spec"]["destination"];
    let is_local = destination["name"] == "in-cluster"
        || destination
            .text("/server")
            .starts_with("https://kubernetes.default.svc");
    let mut resources = application.items("/status/resources").iter();
    is_local
        && resources.any(|resource| {
            resource.text("/group") == object.group()
                && resource["kind"] == object["kind"]
                && resource["name"] == object.name()
                && resource["namespace"] == namespace(object)
        })
}

fn is_skipped(application: &Value) -> bool {
    let value = application["metadata"]["annotations"][SKIP_RECONCILE].as_str();
    value.is_some_and(|value| matches!(value, "1" | "t" | "T" | "true" | "True" | "TRUE"))
}

fn is_active(manager: &Value) -> bool {
    if is_argo_application(manager) {
        return syncs_automatically(manager) && !is_skipped(manager);
    }
    is_flux_manager(manager) && manager["spec"]["suspend"] != true
}

fn describe(manager: &Value) -> Manager {
    let kind = manager.text("/kind");
    let object = manager.name();
    let kubectl = format!("hepto-node kubectl -n {}", namespace(manager));
    let path = format!("{}/{object}", namespace(manager));
    // kustomize-controller undoes what the field managers of kubectl have set.
    let patch = |value: &str| {
        let kind = kind.to_lowercase();
        format!(
            r#"{kubectl} patch {kind} {object} --field-manager=flux --type=merge -p '{{"spec":{{"suspend":{value}}}}}'"#
        )
    };
    let annotate = format!(
        "{kubectl} annotate --overwrite applications.{ARGO_GROUP} {object} {SKIP_RECONCILE}"
    );
    let mut name = format!("the Flux {kind} {path}");
    let mut suspend = patch("true");
    let mut resume = Some(patch("null"));
    if is_argo_application(manager) {
        name = format!("the Argo CD Application {path}");
        suspend = format!("{annotate}=true");
        resume = is_skipped(manager).then(|| format!("{annotate}-"));
    } else if !is_flux_manager(manager) {
        name = format!("the HelmChart {path}");
        resume = None;
    }
    let advice = match resume {
        Some(command) => format!(
            "Git may still have the newer version, and {name} stays SUSPENDED. Revert the commit, and then resume it: {command}"
        ),
        None => format!(
            "The source of {name} may still have the newer version. Revert it there before it is applied again."
        ),
    };
    Manager {
        suspend: is_active(manager).then_some(suspend),
        name,
        advice,
    }
}

/// k3s applies the files of its directory `server/manifests` whenever it starts.
fn addon(object: &Value) -> Option<Manager> {
    let annotations = &object["metadata"]["annotations"];
    let is_addon =
        annotations["objectset.rio.cattle.io/owner-gvk"] == "k3s.cattle.io/v1, Kind=Addon";
    let owner = annotations["objectset.rio.cattle.io/owner-name"].as_str();
    if !is_addon {
        return None;
    }
    let name = format!("the k3s manifest {}", owner?);
    let advice =
        format!("Revert {name} on every master too: k3s applies it again when it restarts.");
    Some(Manager {
        name,
        suspend: None,
        advice,
    })
}
