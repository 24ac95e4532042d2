//! Three homes that offer backup space: the master mars, venus and pluto.

use std::path::PathBuf;

use hepto_tests::{Node, NodeSpec};

use crate::check::retry_or_panic;
use crate::cluster::Cluster;
use crate::node::{generate_operator_key, wait_for_state};
use crate::objects::get;

const LAYOUT: [(u8, &str); 3] = [(1, "mars"), (2, "venus"), (3, "pluto")];
const UNUSED_ADD_ONS: &str = "traefik,servicelb,metrics-server";

/// Whether k3s runs its local-path provisioner, which requires `HEPTO_K3S_IMAGES`.
#[derive(Debug, Clone, Copy)]
pub enum Provisioner {
    Enabled,
    /// CoreDNS runs too.
    EnabledWithDns,
    Disabled,
}

/// Starts the nodes, and returns before they are ready.
pub fn start(provisioner: Provisioner) -> Cluster {
    start_with(provisioner, |spec| spec.with("backup", "space = \"8G\""))
}

/// Like [`start`], but the nodes offer space only if `settings` adds it.
pub fn start_with(provisioner: Provisioner, settings: impl Fn(NodeSpec) -> NodeSpec) -> Cluster {
    let mut cluster = create(provisioner, settings);
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster
}

/// Like [`start_with`], without starting the nodes.
pub fn create(provisioner: Provisioner, settings: impl Fn(NodeSpec) -> NodeSpec) -> Cluster {
    let recipient = generate_operator_key();
    let disabled = match provisioner {
        Provisioner::Enabled => format!("{UNUSED_ADD_ONS},coredns"),
        Provisioner::EnabledWithDns => UNUSED_ADD_ONS.to_owned(),
        Provisioner::Disabled => format!("{UNUSED_ADD_ONS},coredns,local-storage"),
    };
    Cluster::with_layout(&LAYOUT, |number, spec| {
        let spec = settings(spec);
        let spec = spec.with("snapshot", &recipient);
        let spec = spec.with("snapshot", "every = \"never\"");
        if number == 1 || spec.masters.len() > 1 {
            spec.with("k3s", &format!(r#"args = ["--disable={disabled}"]"#))
        } else {
            spec
        }
    })
}

/// Waits for the nodes, and assigns a zone to each.
pub fn wait_until_ready(cluster: &Cluster) {
    for node in &cluster.nodes {
        wait_for_node(cluster.master(), node);
    }
}

/// Like [`wait_until_ready`], for one node.
pub fn wait_for_node(master: &Node, node: &Node) {
    wait_for_state(node, "ready");
    // The homes share one network, so their zones would not differ by themselves.
    let zone = format!("topology.kubernetes.io/zone=home-of-{}", node.name());
    let label = ["label", "node", node.name(), &zone, "--overwrite"];
    retry_or_panic("label the node", || master.kubectl(&label));
}

/// Returns the node and the host path of a claim's directory.
pub fn locate(
    cluster: &Cluster,
    namespace: &str,
    claim: &str,
) -> Result<(String, PathBuf), String> {
    let master = cluster.master();
    let claim = get(master, &format!("--namespace {namespace} pvc {claim}"))?;
    let volume = claim["spec"]["volumeName"].as_str().ok_or("not bound")?;
    let volume = get(master, &format!("pv {volume}"))?;
    let term = &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0];
    let name = &term["matchExpressions"][0]["values"][0];
    let node = cluster.nodes.iter().find(|node| name == node.name());
    let node = node.ok_or(format!("the volume is on {name}"))?;
    Ok((node.name().to_owned(), node.volume_directory(&volume)))
}
