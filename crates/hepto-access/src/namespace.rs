//! Limits a namespace for administrators who must not leave it.
//!
//! They can act as any of its pods and ServiceAccounts. So the limits apply to the namespace, not
//! to the user. A namespace with wider privileges is refused, and one that gains them loses its
//! RoleBinding until that is fixed.

mod escalation;
mod objects;

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::{Error, JsonClient, Target};
use serde_json::{Value, json};

use self::escalation::Escalations;
use self::objects::{ENFORCE, LABEL, Manifest, OLD_BINDING, RBAC, ROLE};

const FIELD_MANAGER: &str = "hepto-admin";
const TIMEOUT: Duration = Duration::from_secs(120);

/// Why a namespace is not delegated.
enum Failure {
    Refused(Diagnostic),
    Api(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Api(error.to_string())
    }
}

/// Returns the Kubernetes group of a namespace's administrators.
pub(crate) fn group(namespace: &str) -> String {
    format!("hepto:namespace:{namespace}")
}

/// Creates or restricts the namespace, and then lets its group edit it. Call it in a master's
/// network namespace.
pub async fn delegate(target: &Target, namespace: &str) -> Result<(), Diagnostic> {
    let api = &JsonClient::connect(target).with_field_manager(FIELD_MANAGER);
    let steps = async {
        let object = api.get(&format!("/api/v1/namespaces/{namespace}")).await?;
        let object = object.unwrap_or_default();
        let level = check(api, &Escalations::read(api).await?, namespace, &object).await?;
        apply(api, &objects::shared()).await?;
        let labels = json!({ ENFORCE: level, LABEL: "true" });
        apply(
            api,
            &[
                objects::namespace(namespace, &labels),
                role_binding(namespace),
            ],
        )
        .await?;
        Ok(api.delete(&binding_path(namespace, OLD_BINDING)).await?)
    };
    let result = tokio::time::timeout(TIMEOUT, steps).await;
    let result = result.unwrap_or_else(|error| Err(Failure::Api(error.to_string())));
    result.map_err(|failure| match failure {
        Failure::Refused(refusal) => refusal,
        Failure::Api(error) => diagnostic!(E_ADMIN_NAMESPACE::api, namespace, error),
    })
}

/// Checks every delegated namespace again, and repairs its limits. Returns the suspended ones.
pub(crate) async fn enforce(target: &Target) -> Result<Vec<Diagnostic>, Error> {
    let api = &JsonClient::connect(target).with_field_manager(FIELD_MANAGER);
    let steps = async {
        let selector = format!("/api/v1/namespaces?labelSelector={LABEL}%3Dtrue");
        let mut namespaces = api.list_cached(&selector).await?;
        namespaces.retain(|namespace| namespace["metadata"]["deletionTimestamp"].is_null());
        let mut problems = Vec::new();
        let mut admitted = Vec::new();
        if !namespaces.is_empty() {
            apply(api, &objects::shared()).await?;
            let escalations = Escalations::read(api).await?;
            for object in &namespaces {
                let namespace = object["metadata"]["name"].as_str().unwrap_or_default();
                match renew(api, &escalations, namespace, object).await {
                    Ok(()) => admitted.push(namespace),
                    Err(Failure::Refused(refusal)) => {
                        problems.push(suspension(namespace, &refusal))
                    }
                    // One namespace must not end the checks of the others. Its binding stays as it is.
                    Err(Failure::Api(error)) => {
                        admitted.push(namespace);
                        let error = format!("{namespace}: {error}");
                        problems.push(diagnostic!(W_ADMIN_NAMESPACE::unchecked, error));
                    }
                }
            }
        }
        remove_bindings(api, &admitted).await.map(|()| problems)
    };
    let result = tokio::time::timeout(TIMEOUT, steps).await;
    result.map_err(|_| Error::Timeout)?
}

async fn renew(
    api: &JsonClient,
    escalations: &Escalations,
    namespace: &str,
    object: &Value,
) -> Result<(), Failure> {
    let level = check(api, escalations, namespace, object).await?;
    if object["metadata"]["labels"][ENFORCE] != level {
        let labels = json!({ ENFORCE: level, LABEL: "true" });
        apply(api, &[objects::namespace(namespace, &labels)]).await?;
    }
    Ok(apply(api, &[role_binding(namespace)]).await?)
}

fn suspension(namespace: &str, refusal: &Diagnostic) -> Diagnostic {
    let cause = refusal.message_text().clone();
    diagnostic!(W_ADMIN_NAMESPACE::suspended, namespace, cause)
}

/// Deletes the RoleBindings of earlier releases, and those of all but the `admitted` namespaces.
async fn remove_bindings(api: &JsonClient, admitted: &[&str]) -> Result<(), Error> {
    for name in [OLD_BINDING, ROLE] {
        let path = format!("/apis/{RBAC}/rolebindings?fieldSelector=metadata.name%3D{name}");
        for binding in api.list_cached(&path).await? {
            let namespace = binding["metadata"]["namespace"]
                .as_str()
                .unwrap_or_default();
            let is_ours = binding["subjects"][0]["name"] == group(namespace);
            if is_ours && (name == OLD_BINDING || !admitted.contains(&namespace)) {
                api.delete(&binding_path(namespace, name)).await?;
            }
        }
    }
    Ok(())
}

fn role_binding(namespace: &str) -> Manifest {
    objects::role_binding(namespace, &group(namespace))
}

fn binding_path(namespace: &str, name: &str) -> String {
    format!("/apis/{RBAC}/namespaces/{namespace}/rolebindings/{name}")
}

async fn apply(api: &JsonClient, manifests: &[Manifest]) -> Result<(), Error> {
    for manifest in manifests {
        api.apply(&manifest.path, &manifest.object).await?;
    }
    Ok(())
}

/// Returns the Pod Security level to enforce. `object` is `Null` if the namespace does not exist.
async fn check(
    api: &JsonClient,
    escalations: &Escalations,
    namespace: &str,
    object: &Value,
) -> Result<&'static str, Failure> {
    if namespace.starts_with("kube-") || namespace.starts_with("hepto-") || namespace == "default" {
        return Err(Failure::Refused(diagnostic!(
            E_ADMIN_NAMESPACE::system,
            namespace
        )));
    }
    escalations.check(namespace).map_err(Failure::Refused)?;
    let refusal = |cause: &str| {
        Failure::Refused(diagnostic!(E_ADMIN_NAMESPACE::privileged, namespace, cause))
    };
    let level = match object["metadata"]["labels"][ENFORCE].as_str() {
        None | Some("baseline") => "baseline",
        Some("restricted") => "restricted",
        Some(other) => return Err(refusal(&format!("{ENFORCE}={other}"))),
    };
    // The API server checks the existing pods only if the policy changes, hence the version.
    let labels = json!({ ENFORCE: "baseline", format!("{ENFORCE}-version"): "v1.999" });
    let Manifest { path, object } = objects::namespace(namespace, &labels);
    let response = api.apply(&format!("{path}?dryRun=All"), &object).await?;
    let warnings = response.warnings;
    // A busy API server also warns that it has not checked all pods.
    let has_violation = warnings.iter().any(|warning| warning.contains("violate"));
    match warnings.last() {
        Some(warning) if has_violation => Err(refusal(warning.trim_start_matches("299 - "))),
        None => Ok(level),
        Some(_) => Err(Failure::Api(warnings.join("; "))),
    }
}
