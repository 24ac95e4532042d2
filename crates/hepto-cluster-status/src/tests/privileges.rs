use hepto_diagnostic::Diagnostic;
use serde_json::{Value, json};

use crate::privileges::Privileges;

/// The Deployment flux/helm runs on the agent happy, and its account has one permission.
struct Case {
    rule: [&'static str; 3],
    /// That of the binding.
    namespace: Option<&'static str>,
    pod: Value,
    trusted: &'static str,
}

impl Case {
    fn new(rule: [&'static str; 3], namespace: Option<&'static str>) -> Case {
        let pod = json!({
            "metadata": {
                "namespace": "flux", "labels": { "pod-template-hash": "5d9" },
                "ownerReferences": [{ "kind": "ReplicaSet", "name": "helm-5d9" }],
            },
            "spec": { "nodeName": "happy", "serviceAccountName": "helm" },
        });
        Case {
            rule,
            namespace,
            pod,
            trusted: "sleepy",
        }
    }

    fn problem(&self) -> Option<Diagnostic> {
        let mut privileges = Privileges::default();
        let labels = json!({ "node-role.kubernetes.io/control-plane": "true" });
        privileges.add_node(&json!({ "metadata": { "name": "doc", "labels": labels } }));
        let labels = json!({ "pod-security.kubernetes.io/enforce": "baseline" });
        privileges.add_namespace(&json!({ "metadata": { "name": "confined", "labels": labels } }));
        privileges.add_account(&json!({ "metadata": {
            "namespace": "flux", "name": "helm", "annotations": { "hepto-node/trusted-nodes": self.trusted },
        } }));
        let [group, resource, verb] = self.rule;
        privileges.rbac.add_role(&json!({
            "metadata": { "name": "role" },
            "rules": [{ "apiGroups": [group], "resources": [resource], "verbs": [verb] }],
        }));
        privileges.rbac.add_binding(&json!({
            "metadata": { "name": "binding", "namespace": self.namespace },
            "roleRef": { "kind": "ClusterRole", "name": "role" },
            "subjects": [{ "kind": "ServiceAccount", "namespace": "flux", "name": "helm" }],
        }));
        privileges.add_pod(&self.pod);
        privileges.problems.into_values().next()
    }
}

#[test]
fn permissions_are_judged_by_where_they_apply() {
    let secrets = ["", "secrets", "list"];
    let pods = ["", "pods", "create"];
    let exec = ["", "pods/exec", "create"];
    for (rule, namespace, expected) in [
        (secrets, None, "reads all Secrets"),
        (secrets, Some("flux"), ""),
        (secrets, Some("kube-system"), "controls the cluster"),
        (["batch", "cronjobs", "patch"], None, "controls the cluster"),
        (pods, None, "controls the cluster"),
        (pods, Some("flux"), "controls the cluster"),
        (pods, Some("confined"), ""),
        (exec, Some("flux"), ""),
        (exec, Some("kube-system"), "controls the cluster"),
        (["*", "*", "*"], Some("confined"), "controls the cluster"),
        (["", "pods", "list"], None, ""),
    ] {
        let problem = Case::new(rule, namespace).problem();
        let message = problem.map(|problem| problem.message()).unwrap_or_default();
        assert_eq!(
            message.is_empty(),
            expected.is_empty(),
            "{rule:?} {namespace:?}"
        );
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn pod_is_reported_until_it_is_on_a_master_or_a_trusted_node() {
    let mut case = Case::new(["*", "*", "*"], None);
    let fix = case.problem().unwrap().fix().unwrap();
    assert!(fix.contains("-n flux patch deployment helm "), "{fix}");
    assert!(
        fix.contains("serviceaccount helm hepto-node/trusted-nodes=sleepy,happy"),
        "{fix}"
    );
    for trusted in ["sleepy, happy", "*"] {
        case.trusted = trusted;
        assert_eq!(case.problem(), None);
    }
    case.trusted = "sleepy";
    case.pod["spec"]["nodeName"] = "doc".into();
    assert_eq!(case.problem(), None);
}

#[test]
fn finished_helm_job_is_reported() {
    let mut case = Case::new(["*", "*", "*"], None);
    case.pod["status"]["phase"] = "Succeeded".into();
    case.pod["metadata"]["ownerReferences"][0]["kind"] = "Job".into();
    case.pod["metadata"]["labels"] = json!({ "helmcharts.helm.cattle.io/chart": "blog" });
    let fix = case.problem().unwrap().fix().unwrap();
    assert!(
        fix.contains("patch helmchart blog") && fix.contains("bootstrap"),
        "{fix}"
    );
}
