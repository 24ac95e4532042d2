//! Prepares a namespace for administrators who must not leave it.
//!
//! They can act as any of its pods and ServiceAccounts. So the limits apply to the namespace, not
//! to the user, and a namespace that already has wider privileges is refused.

use std::sync::Arc;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Target;
use hepto_kube::feature::{Https, Transport};
use http::header::{CONTENT_TYPE, WARNING};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use serde_json::{Value, json};

/// The name of the RoleBinding, of the admission policy and of the field manager.
const NAME: &str = "hepto-admin";
const LABEL: &str = "hepto-node/delegated";
const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
const RBAC: &str = "rbac.authorization.k8s.io/v1";
const ADMISSION: &str = "admissionregistration.k8s.io/v1";
const TIMEOUT: Duration = Duration::from_secs(120);

/// What Pod Security leaves open: Services that capture traffic or open ports in the owners' homes,
/// pods that preempt others, and a ServiceAccount whose Role lets it remove the Namespace's labels.
const POLICY: &str = r#"{"failurePolicy": "Fail", "matchConstraints": {"resourceRules": [
  {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods", "services"]},
  {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["services", "namespaces", "namespaces/status", "namespaces/finalize"]}]},
"validations": [
  {"message": "a delegated namespace cannot use NodePort, LoadBalancer or externalIPs: use an Ingress",
   "expression": "request.kind.kind != 'Service' || (oldObject != null && object.spec == oldObject.spec) || (object.spec.type in ['ClusterIP', 'ExternalName'] && !has(object.spec.externalIPs))"},
  {"message": "a delegated namespace cannot use a system priority class",
   "expression": "request.kind.kind != 'Pod' || !object.spec.?priorityClassName.orValue('').startsWith('system-')"},
  {"message": "a delegated namespace cannot change its own Namespace object",
   "expression": "request.kind.kind != 'Namespace' || !request.userInfo.username.startsWith('system:serviceaccount:' + request.name + ':')"}]}"#;

/// Returns the Kubernetes group of a namespace's administrators.
pub(crate) fn group(namespace: &str) -> String {
    format!("hepto:namespace:{namespace}")
}

/// Creates or restricts the namespace, and then lets its group edit it. Call it in a master's
/// network namespace.
pub async fn delegate(target: &Target, namespace: &str) -> Result<(), Diagnostic> {
    if namespace.starts_with("kube-") || namespace.starts_with("hepto-") || namespace == "default" {
        return Err(diagnostic!(E_ADMIN_NAMESPACE::system, namespace));
    }
    let pool = Https::new(target.credentials.clone());
    let api = Api {
        target,
        pool,
        namespace,
    };
    let steps = async {
        api.check_bindings().await?;
        api.restrict(api.check_pod_security().await?).await
    };
    tokio::time::timeout(TIMEOUT, steps)
        .await
        .map_err(|error| api.error(&error))?
}

struct Api<'a> {
    target: &'a Target,
    pool: Arc<Https>,
    namespace: &'a str,
}

impl Api<'_> {
    async fn check_bindings(&self) -> Result<(), Diagnostic> {
        let namespace = self.namespace;
        for kind in ["clusterrolebindings", "rolebindings"] {
            let list = self
                .send(&format!("/apis/{RBAC}/{kind}"), None)
                .await?
                .into_body();
            if let Some(binding) =
                elements(&list["items"]).find(|binding| reaches_outside(binding, namespace))
            {
                let name = &binding["metadata"]["name"];
                return Err(diagnostic!(E_ADMIN_NAMESPACE::binding, namespace, name));
            }
        }
        Ok(())
    }

    /// Returns the Pod Security level to enforce.
    async fn check_pod_security(&self) -> Result<&'static str, Diagnostic> {
        let (namespace, path) = (
            self.namespace,
            format!("/api/v1/namespaces/{}", self.namespace),
        );
        let refusal = |cause: &str| diagnostic!(E_ADMIN_NAMESPACE::privileged, namespace, cause);
        let level =
            match self.send(&path, None).await?.body()["metadata"]["labels"][ENFORCE].as_str() {
                None | Some("baseline") => "baseline",
                Some("restricted") => "restricted",
                Some(other) => return Err(refusal(&format!("{ENFORCE}={other}"))),
            };
        // The API server checks the existing pods only if the policy changes, hence the version.
        let labels = json!({ ENFORCE: "baseline", format!("{ENFORCE}-version"): "v1.999" });
        let dry_run = format!("{path}?dryRun=All&");
        let response = self
            .apply(
                &dry_run,
                ["v1", "Namespace", namespace],
                json!({ "metadata": { "labels": labels } }),
            )
            .await?;
        match response.headers().get_all(WARNING).iter().next_back() {
            Some(warning) => Err(refusal(
                warning
                    .to_str()
                    .unwrap_or_default()
                    .trim_start_matches("299 - "),
            )),
            None => Ok(level),
        }
    }

    async fn restrict(&self, level: &str) -> Result<(), Diagnostic> {
        let namespace = self.namespace;
        let policy: Value = serde_json::from_str(POLICY).expect("the constant is JSON");
        let labels = json!({ "metadata": { "labels": { ENFORCE: level, LABEL: "true" } } });
        let role_binding = json!({
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit" },
            "subjects": [{ "kind": "Group", "name": group(namespace) }],
        });
        let path = format!("/apis/{ADMISSION}/validatingadmissionpolicies/{NAME}?");
        let header = [ADMISSION, "ValidatingAdmissionPolicy", NAME];
        self.apply(&path, header, json!({ "spec": policy })).await?;
        // Only an object selector matches the update that removes the label.
        for selector in ["namespace", "object"] {
            let name = format!("{NAME}-{selector}");
            let binding = json!({ "spec": {
                "policyName": NAME, "validationActions": ["Deny"],
                "matchResources": { format!("{selector}Selector"): { "matchLabels": { LABEL: "true" } } },
            } });
            let path = format!("/apis/{ADMISSION}/validatingadmissionpolicybindings/{name}?");
            let header = [ADMISSION, "ValidatingAdmissionPolicyBinding", &name];
            self.apply(&path, header, binding).await?;
        }
        let path = format!("/api/v1/namespaces/{namespace}?");
        self.apply(&path, ["v1", "Namespace", namespace], labels)
            .await?;
        // Last, so that no failure or snapshot has the permission without its limits.
        let path = format!("/apis/{RBAC}/namespaces/{namespace}/rolebindings/{NAME}?");
        self.apply(&path, [RBAC, "RoleBinding", NAME], role_binding)
            .await
            .map(drop)
    }

    /// Applies an object on the server. `path` ends with `?` or `&`.
    async fn apply(
        &self,
        path: &str,
        [version, kind, name]: [&str; 3],
        mut object: Value,
    ) -> Result<Response<Value>, Diagnostic> {
        object["apiVersion"] = version.into();
        object["kind"] = kind.into();
        object["metadata"]["name"] = name.into();
        self.send(
            &format!("{path}force=true&fieldManager={NAME}"),
            Some(object.to_string()),
        )
        .await
    }

    /// Sends a GET, for which status 404 is no error, or else a patch.
    async fn send(&self, path: &str, patch: Option<String>) -> Result<Response<Value>, Diagnostic> {
        let method = if patch.is_some() { "PATCH" } else { "GET" };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(CONTENT_TYPE, "application/apply-patch+yaml");
        let request = request
            .body(bytes::Bytes::from(patch.unwrap_or_default()))
            .map_err(|error| self.error(&error))?;
        let response = self.pool.send(self.target.local_api, request).await;
        let (head, body) = response.map_err(|error| self.error(&error))?.into_parts();
        let body = body.collect().await.map_err(|error| self.error(&error))?;
        let body: Value =
            serde_json::from_slice(&body.to_bytes()).map_err(|error| self.error(&error))?;
        if head.status.is_success() || (method, head.status) == ("GET", StatusCode::NOT_FOUND) {
            return Ok(Response::from_parts(head, body));
        }
        Err(self.error(&body["message"]))
    }

    fn error(&self, error: &dyn std::fmt::Display) -> Diagnostic {
        diagnostic!(E_ADMIN_NAMESPACE::api, namespace = self.namespace, error)
    }
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Whether a binding gives the namespace's ServiceAccounts rights elsewhere. Inside it,
/// `cluster-admin` would give them far more than `edit`.
fn reaches_outside(binding: &Value, namespace: &str) -> bool {
    if binding["metadata"]["namespace"] == namespace {
        return binding["roleRef"]["name"] == "cluster-admin";
    }
    elements(&binding["subjects"]).any(|subject| {
        let name = subject["name"].as_str().unwrap_or_default();
        let owner = name
            .strip_prefix("system:serviceaccount")
            .and_then(|rest| rest.split(':').nth(1));
        subject["namespace"] == namespace || owner == Some(namespace)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_service_account_is_found() {
        for (subject, expected) in [
            (json!({ "name": "ci", "namespace": "blog" }), true),
            (json!({ "name": "system:serviceaccount:blog:ci" }), true),
            (json!({ "name": "system:serviceaccounts:blog" }), true),
            (json!({ "name": "system:serviceaccounts" }), false),
            (json!({ "name": "system:serviceaccount:blogs:blog" }), false),
        ] {
            let mut binding = json!({ "subjects": [subject] });
            assert_eq!(reaches_outside(&binding, "blog"), expected, "{binding}");
            binding["metadata"]["namespace"] = "blog".into();
            assert!(!reaches_outside(&binding, "blog"));
            binding["roleRef"]["name"] = "cluster-admin".into();
            assert!(reaches_outside(&binding, "blog"));
        }
    }
}
