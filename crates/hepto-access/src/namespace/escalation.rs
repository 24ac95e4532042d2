//! Finds the objects through which a namespace's administrators could leave it.

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::rbac::{self, Binding, Privilege, Rbac};
use hepto_kube::{Error, JsonClient};
use serde_json::Value;

/// The objects that a controller applies, by kind.
const RELEASES: [(&str, &str); 3] = [
    ("HelmChart", "/apis/helm.cattle.io/v1/helmcharts"),
    (
        "HelmRelease",
        "/apis/helm.toolkit.fluxcd.io/v2/helmreleases",
    ),
    (
        "Kustomization",
        "/apis/kustomize.toolkit.fluxcd.io/v1/kustomizations",
    ),
];

/// What the whole cluster has of them.
#[derive(Default)]
pub struct Escalations {
    rbac: Rbac,
    /// A namespace, and an object that takes its input from there as a cluster administrator.
    releases: Vec<(String, String)>,
}

impl Escalations {
    pub async fn read(api: &JsonClient) -> Result<Escalations, Error> {
        let mut escalations = Escalations::default();
        for path in rbac::ROLES {
            let roles = api.list_cached(path).await?;
            roles
                .iter()
                .for_each(|role| escalations.rbac.add_role(role));
        }
        for path in rbac::BINDINGS {
            let bindings = api.list_cached(path).await?;
            bindings
                .iter()
                .for_each(|binding| escalations.rbac.add_binding(binding));
        }
        for (kind, path) in RELEASES {
            let releases = api.list_cached(path).await?;
            releases
                .iter()
                .for_each(|release| escalations.add_release(kind, release));
        }
        Ok(escalations)
    }

    /// Helm takes manifests and hooks from its release records, which are Secrets. Flux also reads
    /// values and variables in an object's own namespace.
    fn add_release(&mut self, kind: &str, object: &Value) {
        let spec = &object["spec"];
        let records = match kind {
            "HelmChart" => &spec["targetNamespace"],
            _ if spec["serviceAccountName"]
                .as_str()
                .is_some_and(|account| !account.is_empty()) =>
            {
                // The account is one of the object's namespace.
                let records = &spec["storageNamespace"];
                if *records == object["metadata"]["namespace"] || records.is_null() {
                    return;
                }
                return self.add_input(records, kind, object);
            }
            _ => &spec["storageNamespace"],
        };
        self.add_input(records, kind, object);
        self.add_input(&object["metadata"]["namespace"], kind, object);
    }

    fn add_input(&mut self, namespace: &Value, kind: &str, object: &Value) {
        let field = |name| object["metadata"][name].as_str().unwrap_or_default();
        let title = format!("{kind} {}/{}", field("namespace"), field("name"));
        let namespace = namespace.as_str().map(String::from);
        self.releases.extend(namespace.map(|name| (name, title)));
    }

    pub fn check(&self, namespace: &str) -> Result<(), Diagnostic> {
        let mut releases = self.releases.iter();
        if let Some((_, object)) = releases.find(|(input, _)| input == namespace) {
            return Err(diagnostic!(E_ADMIN_NAMESPACE::release, namespace, object));
        }
        let mut bindings = self.rbac.bindings.iter();
        match bindings.find(|binding| reaches_outside(binding, namespace)) {
            Some(binding) => {
                let name = hepto_base::plain_text(&binding.name);
                Err(diagnostic!(E_ADMIN_NAMESPACE::binding, namespace, name))
            }
            None => Ok(()),
        }
    }
}

/// Whether a binding gives the namespace's ServiceAccounts permissions elsewhere, or the means to get them.
fn reaches_outside(binding: &Binding, namespace: &str) -> bool {
    let mut subjects = binding
        .subjects
        .iter()
        .map(|subject| subject.namespace.as_deref());
    if binding.namespace.as_deref() == Some(namespace) {
        let mut privileges = binding.privileges.iter();
        return privileges
            .any(|privilege| matches!(privilege, Privilege::Deploy | Privilege::Escalate))
            && subjects.any(|owner| owner.is_none_or(|owner| owner == namespace));
    }
    subjects.any(|owner| {
        owner == Some(namespace) || (owner.is_none() && !binding.privileges.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn binding_escalates_if_it_is_elsewhere_or_lets_an_account_deploy() {
        for (namespace, group, subject, escalates) in [
            (Some("blog"), "*", "system:serviceaccounts:blog", true),
            (
                Some("blog"),
                "kustomize.toolkit.fluxcd.io",
                "system:serviceaccounts",
                true,
            ),
            (Some("blog"), "", "system:serviceaccounts:blog", false),
            (Some("blog"), "*", "system:serviceaccounts:flux", false),
            (
                Some("shop"),
                "other.test",
                "system:serviceaccounts:blog",
                true,
            ),
            (None, "other.test", "system:authenticated", false),
            (None, "", "system:authenticated", true),
        ] {
            let mut escalations = Escalations::default();
            let rule = json!({ "apiGroups": [group], "resources": ["*"], "verbs": ["*"] });
            escalations
                .rbac
                .add_role(&json!({ "metadata": { "name": "ci" }, "rules": [rule] }));
            escalations.rbac.add_binding(&json!({
                "metadata": { "namespace": namespace, "name": "ci" },
                "roleRef": { "kind": "ClusterRole", "name": "ci" },
                "subjects": [{ "kind": "Group", "name": subject }],
            }));
            assert_eq!(
                escalations.check("blog").is_err(),
                escalates,
                "{namespace:?} {group} {subject}"
            );
        }
    }

    #[test]
    fn release_escalates_if_an_administrator_applies_what_the_namespace_can_edit() {
        for (kind, namespace, spec, escalates) in [
            (
                "HelmChart",
                "kube-system",
                json!({ "targetNamespace": "blog" }),
                true,
            ),
            (
                "HelmChart",
                "kube-system",
                json!({ "targetNamespace": "shop" }),
                false,
            ),
            ("HelmRelease", "blog", json!({}), true),
            (
                "HelmRelease",
                "blog",
                json!({ "serviceAccountName": "ci" }),
                false,
            ),
            (
                "HelmRelease",
                "flux",
                json!({ "targetNamespace": "blog" }),
                false,
            ),
            (
                "HelmRelease",
                "flux",
                json!({ "storageNamespace": "blog", "serviceAccountName": "ci" }),
                true,
            ),
            (
                "Kustomization",
                "blog",
                json!({ "serviceAccountName": "" }),
                true,
            ),
        ] {
            let mut escalations = Escalations::default();
            escalations.add_release(
                kind,
                &json!({ "metadata": { "namespace": namespace }, "spec": spec }),
            );
            assert_eq!(
                escalations.check("blog").is_err(),
                escalates,
                "{kind} {spec}"
            );
        }
    }
}
