//! The MutatingAdmissionPolicies, in CEL.
//!
//! They label a new pod as `volume` if it has a claim and otherwise as `follower`, and give it a
//! preferred affinity for its namespace's `volume` pods. The scheduler applies such a term in both
//! directions, so the order of the pods does not matter. Replicas get neither label nor term.
//!
//! A pod does not show how many replicas it has. So the workloads are parameters: the API server
//! evaluates a policy once for each object of that kind in the pod's namespace.

use serde_json::{Value, json};

pub const RESOURCE: &str = "mutatingadmissionpolicies";
const API_VERSION: &str = "admissionregistration.k8s.io/v1";
const SYSTEM_NAMESPACES: [&str; 3] = ["kube-system", "kube-public", "kube-node-lease"];

/// A workload that an operator owns may be one instance of a database.
const DEPLOYMENT: &str = "!has(params.metadata.ownerReferences)
  && object.metadata.?ownerReferences.orValue([]).exists(owner, owner.kind == 'ReplicaSet'
    && owner.name == params.metadata.name + '-' + object.metadata.?labels[?'pod-template-hash'].orValue(''))
  && (params.spec.replicas <= 1 || object.spec.?volumes.orValue([]).exists(volume, has(volume.persistentVolumeClaim)))";
const STATEFUL_SET: &str = "!has(params.metadata.ownerReferences) && params.spec.replicas <= 1
  && object.metadata.?ownerReferences.orValue([]).exists(owner, owner.uid == params.metadata.uid)";
/// CloudNativePG binds each replica's volume in a Job. `kubectl apply` on a pod without an owner
/// would try to revert a change of its own affinity, which is immutable.
const JOB_OR_POD: &str = "has(object.metadata.ownerReferences)
  ? object.metadata.ownerReferences.exists(owner, owner.kind == 'Job')
    && !object.metadata.?labels[?'cnpg.io/cluster'].hasValue()
  : !object.spec.?affinity.?podAffinity.hasValue()
    && object.spec.?volumes.orValue([]).exists(volume, has(volume.persistentVolumeClaim))";

/// Bitnami's charts put a database's replicas into a second StatefulSet, often with one pod.
const IS_CANDIDATE: &str = "!object.metadata.?labels[?'hepto-node/colocated'].hasValue()
  && !(object.metadata.?labels[?'app.kubernetes.io/component'].orValue('') in ['read', 'replica', 'secondary', 'slave'])";
const IS_FOLLOWER: &str =
    "object.metadata.?labels[?'hepto-node/colocated'].orValue('') == 'follower'";
const LACKS_FOLLOWER_TERM: &str = "has(object.metadata.ownerReferences)
  && !object.spec.?affinity.?podAffinity.?preferredDuringSchedulingIgnoredDuringExecution.orValue([]).exists(term,
    term.podAffinityTerm.?labelSelector.?matchLabels[?'hepto-node/colocated'].orValue('') == 'follower')";

const HAS_CLAIM: &str =
    "object.spec.?volumes.orValue([]).exists(volume, has(volume.persistentVolumeClaim))";
/// It has opted out, or it has its own reason to run on certain nodes.
const IS_EXEMPT: &str = "namespaceObject.metadata.?annotations[?'hepto-node/colocate'].orValue('') == 'false'
  || object.metadata.?annotations[?'hepto-node/colocate'].orValue('') == 'false'
  || object.spec.?affinity.?nodeAffinity.?preferredDuringSchedulingIgnoredDuringExecution.hasValue()
  || !variables.hasClaim && (has(object.spec.nodeName) || has(object.spec.hostNetwork)
    || object.spec.?affinity.?nodeAffinity.hasValue()
    || object.spec.?nodeSelector.orValue({}).exists(key, !(key in ['kubernetes.io/os', 'kubernetes.io/arch']))
    || object.spec.?volumes.orValue([]).exists(volume, has(volume.ephemeral)
      || has(volume.hostPath) && !volume.hostPath.path.startsWith('/etc/')))";
/// An anti-affinity of weight 100 between two `volume` pods prevails. That of a follower is offset,
/// once for each direction: in a rolling update, its predecessor would drive it off the node.
const WEIGHTS: &str =
    "variables.hasClaim ? [40] : [30] + variables.antiAffinity + variables.antiAffinity";
const ANTI_AFFINITY: &str =
    "object.spec.?affinity.?podAntiAffinity.?preferredDuringSchedulingIgnoredDuringExecution
  .orValue([]).map(term, int(term.weight))";
const ADD_LABEL: &str = "(has(object.metadata.labels) ? [] : [JSONPatch{op: 'add', path: '/metadata/labels', value: {}}])
  + [JSONPatch{op: 'add', path: '/metadata/labels/hepto-node~1colocated', value: variables.hasClaim ? 'volume' : 'follower'}]";
/// Appends a term for each of `weights`, which selects the pods that are labelled `target`.
const ADD_TERMS: &str = "(has(object.spec.affinity) ? [] : [JSONPatch{op: 'add', path: '/spec/affinity', value: {}}])
  + (object.spec.?affinity.?podAffinity.hasValue() ? [] : [JSONPatch{op: 'add', path: '/spec/affinity/podAffinity', value: {}}])
  + (object.spec.?affinity.?podAffinity.?preferredDuringSchedulingIgnoredDuringExecution.hasValue() ? []
    : [JSONPatch{op: 'add', path: '/spec/affinity/podAffinity/preferredDuringSchedulingIgnoredDuringExecution', value: []}])
  + variables.weights.map(weight, JSONPatch{
    op: 'add', path: '/spec/affinity/podAffinity/preferredDuringSchedulingIgnoredDuringExecution/-',
    value: {'weight': dyn(weight), 'podAffinityTerm': dyn({
      'topologyKey': dyn('kubernetes.io/hostname'),
      'labelSelector': dyn({'matchLabels': {'hepto-node/colocated': variables.target}})})}})";

/// Returns the policies and their bindings, each with its path in the API group.
pub fn objects() -> Vec<(String, Value)> {
    let stateful_sets = Some(("apps/v1", "StatefulSet"));
    [
        bind(
            "deployments",
            Some(("apps/v1", "Deployment")),
            join(DEPLOYMENT),
        ),
        bind("statefulsets", stateful_sets, join(STATEFUL_SET)),
        bind("pods", None, join(JOB_OR_POD)),
        bind(
            "claims",
            Some(("v1", "PersistentVolumeClaim")),
            gather("true"),
        ),
        bind(
            "claim-templates",
            stateful_sets,
            gather("has(params.spec.volumeClaimTemplates)"),
        ),
    ]
    .concat()
}

/// Makes a pod a part of its application.
fn join(condition: &str) -> Value {
    let variables = [
        ("hasClaim", HAS_CLAIM),
        ("isExempt", IS_EXEMPT),
        ("antiAffinity", ANTI_AFFINITY),
        ("weights", WEIGHTS),
        ("target", "'volume'"),
    ];
    let patch = format!("variables.isExempt ? [] : {ADD_LABEL} + {ADD_TERMS}");
    spec(
        &[("pod", IS_CANDIDATE), ("workload", condition)],
        &variables,
        &patch,
    )
}

/// In a namespace with claims, followers attract each other slightly. Otherwise those that are
/// scheduled before the first `volume` pod would spread.
fn gather(condition: &str) -> Value {
    let variables = [("weights", "[1]"), ("target", "'follower'")];
    spec(
        &[("pod", LACKS_FOLLOWER_TERM), ("storage", condition)],
        &variables,
        // Not a match condition: only a policy that has matched is invoked again.
        &format!("{IS_FOLLOWER} ? {ADD_TERMS} : []"),
    )
}

fn spec(conditions: &[(&str, &str)], variables: &[(&str, &str)], patch: &str) -> Value {
    let named =
        |(name, expression): &(&str, &str)| json!({ "name": name, "expression": expression });
    json!({
        "failurePolicy": "Ignore",
        // Policies run in no defined order, and `gather` needs the label from `join`.
        "reinvocationPolicy": "IfNeeded",
        "matchConstraints": {
            "resourceRules": [{ "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"] }],
            "namespaceSelector": { "matchExpressions": [
                { "key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": SYSTEM_NAMESPACES },
            ] },
        },
        "matchConditions": conditions.iter().map(named).collect::<Value>(),
        "variables": variables.iter().map(named).collect::<Value>(),
        "mutations": [{ "patchType": "JSONPatch", "jsonPatch": { "expression": patch } }],
    })
}

fn bind(name: &str, parameters: Option<(&str, &str)>, mut policy: Value) -> [(String, Value); 2] {
    let name = format!("hepto-colocate-{name}");
    let mut binding = json!({ "policyName": name });
    if let Some((version, kind)) = parameters {
        policy["paramKind"] = json!({ "apiVersion": version, "kind": kind });
        binding["paramRef"] = json!({ "selector": {}, "parameterNotFoundAction": "Allow" });
    }
    let object = |resource: &str, kind: &str, spec: Value| {
        let object = json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": { "name": name }, "spec": spec });
        (format!("{resource}/{name}"), object)
    };
    [
        object(RESOURCE, "MutatingAdmissionPolicy", policy),
        object(
            "mutatingadmissionpolicybindings",
            "MutatingAdmissionPolicyBinding",
            binding,
        ),
    ]
}
