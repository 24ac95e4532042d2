//! Finds the ServiceAccounts whose permissions reach beyond an application, from the RBAC objects.

use std::collections::BTreeMap;

use serde_json::Value;

/// The collections of roles, which must be added before their bindings.
pub const ROLES: [&str; 2] = [
    "/apis/rbac.authorization.k8s.io/v1/clusterroles",
    "/apis/rbac.authorization.k8s.io/v1/roles",
];
/// The collections of bindings.
pub const BINDINGS: [&str; 2] = [
    "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
    "/apis/rbac.authorization.k8s.io/v1/rolebindings",
];

const RBAC: &str = "rbac.authorization.k8s.io";
const WRITE: &[&str] = &["create", "update", "patch"];

/// What a role allows wherever it is bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Privilege {
    /// Read all Secrets.
    ReadSecrets,
    /// Choose the spec of a pod, and so its ServiceAccount, node and privileges.
    RunPods,
    /// Act as existing pods, ServiceAccounts or users.
    ActAsOthers,
    /// Grant itself any permission.
    Escalate,
    /// Have a controller apply objects with that controller's permissions.
    Deploy,
    /// Control all nodes or all requests. It has no effect in a RoleBinding.
    ControlCluster,
}

/// Each privilege, with an API group, and the resources and verbs of which any pair gives it.
#[rustfmt::skip]
const PRIVILEGES: [(Privilege, &str, &[&str], &[&str]); 16] = [
    (Privilege::ReadSecrets, "", &["secrets"], &["get", "list", "watch"]),
    (Privilege::RunPods, "", &["pods", "replicationcontrollers"], &["create"]),
    (Privilege::RunPods, "apps", &["daemonsets", "deployments", "replicasets", "statefulsets"], WRITE),
    (Privilege::RunPods, "batch", &["jobs"], &["create"]),
    (Privilege::RunPods, "batch", &["cronjobs"], WRITE),
    (Privilege::ActAsOthers, "", &["pods", "pods/ephemeralcontainers"], &["update", "patch"]),
    (Privilege::ActAsOthers, "", &["pods/exec", "serviceaccounts/token"], &["create"]),
    (Privilege::ActAsOthers, "", &["groups", "serviceaccounts", "users"], &["impersonate"]),
    (Privilege::Escalate, RBAC, &["clusterroles", "roles"], &["bind", "escalate"]),
    (Privilege::Deploy, "helm.cattle.io", &["helmchartconfigs", "helmcharts"], WRITE),
    (Privilege::Deploy, "helm.toolkit.fluxcd.io", &["helmreleases"], WRITE),
    (Privilege::Deploy, "kustomize.toolkit.fluxcd.io", &["kustomizations"], WRITE),
    (Privilege::Deploy, "argoproj.io", &["applications", "applicationsets"], WRITE),
    (Privilege::ControlCluster, "", &["nodes/proxy"], &["get", "create"]),
    (Privilege::ControlCluster, "admissionregistration.k8s.io", &["mutatingadmissionpolicies", "mutatingwebhookconfigurations", "validatingwebhookconfigurations"], WRITE),
    (Privilege::ControlCluster, "certificates.k8s.io", &["signers"], &["approve"]),
];

/// A ServiceAccount, or a group of them.
#[derive(Debug, PartialEq, Eq)]
pub struct Subject {
    /// `None` for all namespaces.
    pub namespace: Option<String>,
    /// `None` for all accounts there.
    pub name: Option<String>,
}

impl Subject {
    /// Returns `None` for a person, or a group of people.
    fn parse(subject: &Value, binding_namespace: Option<&str>) -> Option<Subject> {
        let name = subject["name"].as_str()?;
        let words = match subject["kind"].as_str()? {
            "ServiceAccount" => vec![subject["namespace"].as_str().or(binding_namespace)?, name],
            "User" => name
                .strip_prefix("system:serviceaccount:")?
                .split(':')
                .collect::<Vec<_>>(),
            _ if matches!(name, "system:authenticated" | "system:serviceaccounts") => Vec::new(),
            _ => vec![name.strip_prefix("system:serviceaccounts:")?],
        };
        Some(Subject {
            namespace: words.first().map(|word| (*word).into()),
            name: words.get(1).map(|word| (*word).into()),
        })
    }

    /// Returns whether it is, or includes, this account.
    pub fn includes(&self, namespace: &str, name: &str) -> bool {
        self.namespace.as_ref().is_none_or(|own| own == namespace)
            && self.name.as_ref().is_none_or(|own| own == name)
    }
}

/// A RoleBinding or ClusterRoleBinding that has ServiceAccounts among its subjects.
#[derive(Debug)]
pub struct Binding {
    /// Its name.
    pub name: String,
    /// `None` for a ClusterRoleBinding.
    pub namespace: Option<String>,
    /// Those of its role.
    pub privileges: Vec<Privilege>,
    /// Never empty.
    pub subjects: Vec<Subject>,
}

/// The roles and bindings of a cluster.
#[derive(Debug, Default)]
pub struct Rbac {
    /// By namespace and name. Roles without a privilege are left out.
    roles: BTreeMap<(Option<String>, String), Vec<Privilege>>,
    /// In the order in which they were added.
    pub bindings: Vec<Binding>,
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> + Clone {
    array.as_array().into_iter().flatten()
}

/// Returns whether a list of a rule has one of `wanted`, or a wildcard for it.
fn has_any(list: &Value, wanted: &[&str]) -> bool {
    elements(list).filter_map(Value::as_str).any(|entry| {
        let subresource = entry.strip_prefix('*');
        let is_match = |name: &&str| {
            subresource.map_or(*name == entry, |subresource| name.ends_with(subresource))
        };
        wanted.iter().any(is_match)
    })
}

impl Rbac {
    /// Takes a Role or a ClusterRole. A rule that is limited to some names gives no privilege.
    pub fn add_role(&mut self, role: &Value) {
        let rules = elements(&role["rules"]);
        let rules = rules.filter(|rule| elements(&rule["resourceNames"]).next().is_none());
        let mut privileges = Vec::new();
        for (privilege, group, resources, verbs) in PRIVILEGES {
            let is_granted = rules.clone().any(|rule| {
                has_any(&rule["apiGroups"], &[group])
                    && has_any(&rule["resources"], resources)
                    && has_any(&rule["verbs"], verbs)
            });
            if is_granted {
                privileges.push(privilege);
            }
        }
        privileges.dedup();
        if !privileges.is_empty() {
            let namespace = role["metadata"]["namespace"].as_str().map(String::from);
            let name = role["metadata"]["name"].as_str().unwrap_or_default();
            self.roles.insert((namespace, name.into()), privileges);
        }
    }

    /// Takes a RoleBinding or a ClusterRoleBinding.
    pub fn add_binding(&mut self, binding: &Value) {
        let namespace = binding["metadata"]["namespace"].as_str();
        let subjects = elements(&binding["subjects"]);
        let subjects: Vec<_> = subjects
            .filter_map(|subject| Subject::parse(subject, namespace))
            .collect();
        if subjects.is_empty() {
            return;
        }
        let role = &binding["roleRef"];
        let role_namespace = if role["kind"] == "Role" {
            namespace
        } else {
            None
        };
        let role_name = role["name"].as_str().unwrap_or_default();
        let key = (role_namespace.map(String::from), role_name.into());
        let name = binding["metadata"]["name"].as_str().unwrap_or_default();
        self.bindings.push(Binding {
            name: name.into(),
            namespace: namespace.map(String::from),
            privileges: self.roles.get(&key).cloned().unwrap_or_default(),
            subjects,
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn privileges(rule: Value) -> Vec<Privilege> {
        let mut rbac = Rbac::default();
        rbac.add_role(&json!({ "metadata": { "name": "ci" }, "rules": [rule] }));
        rbac.add_binding(&json!({
            "roleRef": { "kind": "ClusterRole", "name": "ci" },
            "subjects": [{ "kind": "Group", "name": "system:serviceaccounts" }],
        }));
        rbac.bindings.remove(0).privileges
    }

    #[test]
    fn wildcards_give_privileges_and_named_objects_do_not() {
        let rule = |group, resource, verb| json!({ "apiGroups": [group], "resources": [resource], "verbs": [verb] });
        assert_eq!(privileges(rule("*", "*", "*")).len(), 6);
        assert_eq!(privileges(rule("*", "*", "list")), [Privilege::ReadSecrets]);
        assert_eq!(
            privileges(rule("", "*/exec", "create")),
            [Privilege::ActAsOthers]
        );
        assert_eq!(
            privileges(rule("helm.cattle.io", "*", "patch")),
            [Privilege::Deploy]
        );
        assert_eq!(privileges(rule("apps", "deployments/scale", "*")), []);
        assert_eq!(privileges(rule("other.test", "secrets", "get")), []);
        let mut named = rule("", "secrets", "get");
        named["resourceNames"] = json!(["tls"]);
        assert_eq!(privileges(named), []);
    }

    #[test]
    fn every_spelling_of_a_service_account_is_found() {
        for (kind, name, expected) in [
            ("ServiceAccount", "ci", true),
            ("ServiceAccount", "other", false),
            ("User", "system:serviceaccount:blog:ci", true),
            ("User", "system:serviceaccount:blogs:ci", false),
            ("User", "ci", false),
            ("Group", "system:serviceaccounts:blog", true),
            ("Group", "system:serviceaccounts:shop", false),
            ("Group", "system:authenticated", true),
        ] {
            let subject = Subject::parse(&json!({ "kind": kind, "name": name }), Some("blog"));
            let is_found = subject.is_some_and(|subject| subject.includes("blog", "ci"));
            assert_eq!(is_found, expected, "{kind} {name}");
        }
    }
}
