//! MetalLB as in the guide: the nodes of one home announce a pool of its free addresses.

use serde_json::{Value, json};

use super::images::Images;
use super::{apply_manifest, wait_for_available};
use crate::check::wait_for;
use crate::cluster::Cluster;
use crate::pods;

const NAMESPACE: &str = "metallb-system";

/// MetalLB's custom resources: singular name, kind and versions.
const KINDS: [(&str, &str, &[&str]); 9] = [
    ("bfdprofile", "BFDProfile", &["v1beta1"]),
    ("bgpadvertisement", "BGPAdvertisement", &["v1beta1"]),
    ("bgppeer", "BGPPeer", &["v1beta2", "v1beta1"]),
    ("community", "Community", &["v1beta1"]),
    ("configurationstate", "ConfigurationState", &["v1beta1"]),
    ("ipaddresspool", "IPAddressPool", &["v1beta1"]),
    ("l2advertisement", "L2Advertisement", &["v1beta1"]),
    ("servicebgpstatus", "ServiceBGPStatus", &["v1beta1"]),
    ("servicel2status", "ServiceL2Status", &["v1beta1"]),
];

/// Installs MetalLB and waits until it runs.
pub fn install(cluster: &Cluster, images: &Images) -> Result<String, String> {
    let master = cluster.master();
    let mut items: Vec<Value> = KINDS.iter().map(definition).collect();
    items.push(
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } }),
    );
    pods::apply(master, &items)?;
    // The API serves a new kind only a moment after its CRD is created.
    let pool = include_str!("../../../examples/metallb-pool.yaml")
        .replace("192.168.1.", "192.168.77.")
        .replace("2001:db8:1:", "2001:db8:77:")
        .replace("grumpy", "mars")
        .replace("sleepy", "venus");
    let manifest = format!("{}---\n{pool}", images.fill(include_str!("metallb.yaml")));
    wait_for(|| apply_manifest(master, "metallb.yaml", &manifest))?;
    wait_for_available(cluster, NAMESPACE, "deployment/controller")?;
    wait_for_available(cluster, NAMESPACE, "daemonset/speaker")
}

/// Builds a CRD that accepts any fields.
fn definition((singular, kind, versions): &(&str, &str, &[&str])) -> Value {
    let plural = match singular.strip_suffix('y') {
        Some(stem) => format!("{stem}ies"),
        None if singular.ends_with('s') => format!("{singular}es"),
        None => format!("{singular}s"),
    };
    let versions: Vec<Value> = versions
        .iter()
        .enumerate()
        .map(|(index, version)| {
            json!({
                "name": version, "served": true, "storage": index == 0, "subresources": { "status": {} },
                "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
            })
        })
        .collect();
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{plural}.metallb.io") },
        "spec": {
            "group": "metallb.io", "scope": "Namespaced", "versions": versions,
            "names": { "plural": plural, "singular": singular, "kind": kind },
        },
    })
}
