//! The admission policies, roles and bindings that limit a delegated namespace.

use serde_json::{Value, json};

/// Marks a delegated namespace.
pub const LABEL: &str = "hepto-node/delegated";
pub const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
/// The name of the ClusterRole, and of the RoleBinding in each namespace.
pub const ROLE: &str = "hepto-delegate";
/// The RoleBinding of earlier releases, for the ClusterRole `edit`.
pub const OLD_BINDING: &str = "hepto-admin";
pub const RBAC: &str = "rbac.authorization.k8s.io/v1";
const ADMISSION: &str = "admissionregistration.k8s.io/v1";
/// Adds the rules of a ClusterRole to [`ROLE`].
const AGGREGATION_LABEL: &str = "hepto-node/aggregate-to-delegate";

/// What Pod Security leaves open inside the namespace: Services that capture traffic or open ports in
/// the owners' homes, pods that preempt others, a ServiceAccount whose Role lets it remove the
/// Namespace's labels, and objects that a controller applies as a cluster administrator. A restore may
/// bring back a Service from before the delegation.
const INSIDE_POLICY: &str = r#"{"failurePolicy": "Fail", "matchConstraints": {"resourceRules": [
  {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods", "services"]},
  {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["services", "namespaces", "namespaces/status", "namespaces/finalize"]},
  {"apiGroups": ["helm.cattle.io", "helm.toolkit.fluxcd.io", "kustomize.toolkit.fluxcd.io", "argoproj.io"], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"],
   "resources": ["helmcharts", "helmchartconfigs", "helmreleases", "kustomizations", "applications", "applicationsets"]}]},
"variables": [
  {"name": "isUnchanged", "expression": "oldObject != null && object.?spec == oldObject.?spec"},
  {"name": "isRestore", "expression": "'system:masters' in request.userInfo.groups && request.options.?fieldManager.orValue('') == 'hepto-node'"}],
"validations": [
  {"message": "a delegated namespace cannot use NodePort, LoadBalancer or externalIPs: use an Ingress",
   "expression": "request.kind.kind != 'Service' || variables.isUnchanged || (object.spec.type in ['ClusterIP', 'ExternalName'] && !has(object.spec.externalIPs)) || variables.isRestore"},
  {"message": "a delegated namespace cannot use a system priority class",
   "expression": "request.kind.kind != 'Pod' || !object.spec.?priorityClassName.orValue('').startsWith('system-')"},
  {"message": "a delegated namespace cannot change its own Namespace object",
   "expression": "request.kind.kind != 'Namespace' || !request.userInfo.username.startsWith('system:serviceaccount:' + request.name + ':')"},
  {"message": "a delegated namespace cannot have this kind, which its controller applies as a cluster administrator: use helm or kubectl",
   "expression": "!(request.kind.group in ['helm.cattle.io', 'argoproj.io']) || variables.isUnchanged"},
  {"message": "in a delegated namespace, Flux needs spec.serviceAccountName, or it would act as a cluster administrator",
   "expression": "!request.kind.group.endsWith('.fluxcd.io') || variables.isUnchanged || object.spec.?serviceAccountName.orValue('') != ''"}]}"#;

/// What would widen a namespace from outside. Each delegated Namespace is a parameter.
const OUTSIDE_POLICY: &str = r#"{"failurePolicy": "Fail", "paramKind": {"apiVersion": "v1", "kind": "Namespace"}, "matchConstraints": {"resourceRules": [
  {"apiGroups": ["rbac.authorization.k8s.io"], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": ["clusterrolebindings", "rolebindings"]},
  {"apiGroups": ["helm.cattle.io"], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"], "resources": ["helmcharts"]}]},
"variables": [
  {"name": "name", "expression": "params.metadata.name"},
  {"name": "advice", "expression": "'. To end that delegation, remove its label hepto-node/delegated'"}],
"validations": [
  {"messageExpression": "'the ServiceAccounts of the delegated namespace ' + variables.name + ' cannot have permissions outside it' + variables.advice",
   "expression": "object.metadata.?namespace.orValue('') == variables.name || (oldObject != null && object.?subjects == oldObject.?subjects) || !object.?subjects.orValue([]).exists(it, it.?namespace.orValue('') == variables.name || it.name == 'system:serviceaccounts:' + variables.name || it.name.startsWith('system:serviceaccount:' + variables.name + ':'))"},
  {"message": "a delegated namespace cannot bind a role to all ServiceAccounts",
   "expression": "object.metadata.?namespace.orValue('') != variables.name || !object.?subjects.orValue([]).exists(it, it.name in ['system:authenticated', 'system:serviceaccounts'])"},
  {"messageExpression": "'a HelmChart cannot target the delegated namespace ' + variables.name + ', whose administrators could edit its release' + variables.advice",
   "expression": "object.?spec.?targetNamespace.orValue('') != variables.name || (oldObject != null && object.?spec == oldObject.?spec)"}]}"#;

/// The add-ons' kinds that affect only their own namespace, by API group.
const ADD_ONS: [(&str, &[&str]); 3] = [
    (
        "cert-manager.io",
        &["certificates", "certificaterequests", "issuers"],
    ),
    ("gateway.networking.k8s.io", &["grpcroutes", "httproutes"]),
    ("traefik.io", &["middlewares"]),
];

/// An object, and its path.
pub struct Manifest {
    pub path: String,
    pub object: Value,
}

fn manifest(
    version: &str,
    kind: &str,
    collection: &str,
    name: &str,
    mut object: Value,
) -> Manifest {
    object["apiVersion"] = version.into();
    object["kind"] = kind.into();
    object["metadata"]["name"] = name.into();
    let root = if version == "v1" { "api" } else { "apis" };
    let path = format!("/{root}/{version}/{collection}/{name}");
    Manifest { path, object }
}

fn policy(name: &str, spec: &str) -> Manifest {
    let spec: Value = serde_json::from_str(spec).expect("the constant is JSON");
    let collection = "validatingadmissionpolicies";
    manifest(
        ADMISSION,
        "ValidatingAdmissionPolicy",
        collection,
        name,
        json!({ "spec": spec }),
    )
}

fn policy_binding(name: &str, mut spec: Value) -> Manifest {
    spec["validationActions"] = json!(["Deny"]);
    let collection = "validatingadmissionpolicybindings";
    manifest(
        ADMISSION,
        "ValidatingAdmissionPolicyBinding",
        collection,
        name,
        json!({ "spec": spec }),
    )
}

/// Returns the objects that all delegated namespaces share. The role is last, so that no failure or
/// snapshot has the permission without its limits.
pub fn shared() -> Vec<Manifest> {
    let delegated = json!({ "matchLabels": { LABEL: "true" } });
    let inside = |selector: &str| json!({ "policyName": "hepto-admin", "matchResources": { selector: delegated } });
    let parameters = json!({ "selector": delegated, "parameterNotFoundAction": "Allow" });
    let verbs = [
        "create",
        "delete",
        "deletecollection",
        "get",
        "list",
        "patch",
        "update",
        "watch",
    ];
    let rules = ADD_ONS.map(|(group, resources)| json!({ "apiGroups": [group], "resources": resources, "verbs": verbs }));
    let add_ons =
        json!({ "metadata": { "labels": { AGGREGATION_LABEL: "true" } }, "rules": rules });
    // Kubernetes' own part of `edit`. Add-ons extend that role with kinds that leave the namespace.
    let built_in = json!({
        "kubernetes.io/bootstrapping": "rbac-defaults",
        "rbac.authorization.k8s.io/aggregate-to-edit": "true",
    });
    let selectors =
        json!([{ "matchLabels": built_in }, { "matchLabels": { AGGREGATION_LABEL: "true" } }]);
    let role = json!({ "aggregationRule": { "clusterRoleSelectors": selectors } });
    vec![
        policy("hepto-admin", INSIDE_POLICY),
        policy_binding("hepto-admin-namespace", inside("namespaceSelector")),
        // Only an object selector matches the update that removes the label.
        policy_binding("hepto-admin-object", inside("objectSelector")),
        policy("hepto-admin-outside", OUTSIDE_POLICY),
        policy_binding(
            "hepto-admin-outside",
            json!({ "policyName": "hepto-admin-outside", "paramRef": parameters }),
        ),
        manifest(
            RBAC,
            "ClusterRole",
            "clusterroles",
            "hepto-delegate-add-ons",
            add_ons,
        ),
        manifest(RBAC, "ClusterRole", "clusterroles", ROLE, role),
    ]
}

pub fn namespace(name: &str, labels: &Value) -> Manifest {
    let object = json!({ "metadata": { "labels": labels } });
    manifest("v1", "Namespace", "namespaces", name, object)
}

pub fn role_binding(namespace: &str, group: &str) -> Manifest {
    let object = json!({
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": ROLE },
        "subjects": [{ "kind": "Group", "name": group }],
    });
    let collection = format!("namespaces/{namespace}/rolebindings");
    manifest(RBAC, "RoleBinding", &collection, ROLE, object)
}
