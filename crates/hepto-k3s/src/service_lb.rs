//! What k3s's own load balancer (ServiceLB) leaves when it is switched off.
//!
//! While it is on, it marks each service of type LoadBalancer, and takes the mark away when the service goes. Switched off, it
//! does that no more: a marked service, such as Traefik's, is deleted for ever, and keeps its ports on every node. So the
//! master's node does it in its place.

use serde::Deserialize;
use serde_json::{Value, json};

use super::administrator::{ask, list};
use super::api_target::Target;
use super::argument::{self, Arguments};
use super::role::Role;

/// The mark: a finalizer of every cloud's load balancer (`LoadBalancerCleanupFinalizer` in Kubernetes' cloud-provider).
const MARK: &str = "service.kubernetes.io/load-balancer-cleanup";
/// By what name k3s is known to have set it; another one's mark is left alone.
const K3S: &str = "k3s";
/// Another may change a service between our look and our word.
const TURNS: u32 = 3;

/// Whether k3s is told to run without its load balancer, and no cloud's controller stands in k3s's place.
pub fn is_off(arguments: &Arguments) -> bool {
    let text = argument::render(arguments);
    let value = |name: &str| {
        let mut lines = text.lines().filter_map(|line| line.split_once(": "));
        lines.find_map(|(known, value)| (known == name).then(|| value.to_owned()))
    };
    let disabled = value("disable").unwrap_or_default();
    let mut names = disabled.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    arguments.role == Role::Server
        && names.any(|name| name == "servicelb")
        && value("disable-cloud-controller").is_none()
}

/// Takes k3s's mark and addresses from every service that has them; gives the services' names. Blocks; to be called inside the
/// node's network.
///
/// # Errors
/// A sentence: the API server cannot be asked, or refuses.
pub fn release(target: &Target) -> Result<Vec<String>, String> {
    let services: Vec<Service> = list(target, "/api/v1/services")?;
    let marked = services.into_iter().filter(Service::is_marked);
    let mut released = Vec::new();
    for Service { metadata, .. } in marked {
        let (namespace, name) = (&metadata.namespace, &metadata.name);
        release_one(
            target,
            &format!("/api/v1/namespaces/{namespace}/services/{name}"),
        )?;
        released.push(format!("{namespace}/{name}"));
    }
    Ok(released)
}

fn release_one(target: &Target, path: &str) -> Result<(), String> {
    let status = json!({ "status": { "loadBalancer": null } });
    let mut turn = 1;
    loop {
        // First the addresses: without its mark the service may be gone.
        let found = ask(target, "PATCH", &format!("{path}/status"), Some(&status))?;
        let Some(Service { metadata }) = found else {
            return Ok(());
        };
        let others = metadata.finalizers.iter().filter(|it| *it != MARK);
        let others: Vec<&String> = others.collect();
        // With the version that was seen, so that nobody else's word is lost.
        let unmarked = json!({
            "metadata": { "finalizers": others, "resourceVersion": metadata.resource_version },
        });
        match ask::<Service>(target, "PATCH", path, Some(&unmarked)) {
            Err(_) if turn < TURNS => turn += 1,
            answered => return answered.map(drop),
        }
    }
}

/// What we read of a `Service`.
#[derive(Debug, Deserialize)]
struct Service {
    metadata: Metadata,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Metadata {
    name: String,
    namespace: String,
    resource_version: String,
    finalizers: Vec<String>,
    managed_fields: Vec<Managed>,
}

/// Who set which fields last.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Managed {
    manager: String,
    fields_v1: Value,
}

impl Service {
    fn is_marked(&self) -> bool {
        let field = format!("v:\"{MARK}\"");
        let marked = |by: &&Managed| !by.fields_v1["f:metadata"]["f:finalizers"][&field].is_null();
        let mut managers = self.metadata.managed_fields.iter().filter(marked);
        self.metadata.finalizers.iter().any(|it| it == MARK) && managers.any(|by| by.manager == K3S)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_k3s_has_marked_is_its_own() {
        let service = |manager: &str, finalizers: &[&str]| {
            let field = format!("v:\"{MARK}\"");
            let service = json!({ "metadata": {
                "name": "traefik", "namespace": "kube-system", "finalizers": finalizers,
                "managedFields": [
                    { "manager": "helm", "fieldsV1": { "f:metadata": { "f:labels": {} } } },
                    { "manager": manager, "fieldsV1": { "f:metadata": { "f:finalizers": { field: {} } } } },
                ],
            }});
            serde_json::from_value::<Service>(service).expect("a service")
        };
        assert!(service("k3s", &["other", MARK]).is_marked());
        assert!(!service("k3s", &["other"]).is_marked(), "released");
        assert!(!service("kube-vip-cloud-provider", &[MARK]).is_marked());
    }
}
