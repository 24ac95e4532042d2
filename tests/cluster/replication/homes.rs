//! Three homes that offer backup space: the master mars, venus and pluto.

use std::path::{Path, PathBuf};
use std::process::Command;

use hepto_tests::{Node, NodeSpec, stdout};

use crate::check::retry_or_panic;
use crate::cluster::{Cluster, K3S_IMAGES_ENV};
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
    assert!(
        matches!(provisioner, Provisioner::Disabled) || std::env::var_os(K3S_IMAGES_ENV).is_some(),
        "the local-path provisioner needs the images of k3s: set {K3S_IMAGES_ENV}"
    );
    let recipient = generate_operator_key();
    let disabled = match provisioner {
        Provisioner::Enabled => format!("{UNUSED_ADD_ONS},coredns"),
        Provisioner::EnabledWithDns => UNUSED_ADD_ONS.to_owned(),
        Provisioner::Disabled => format!("{UNUSED_ADD_ONS},coredns,local-storage"),
    };
    // Mount before creating the homes, which copy the mount table.
    let directory = hepto_tests::directory();
    let disks = LAYOUT.map(|(_, name)| mount_disk(&directory.join(format!("disk-of-{name}"))));
    Cluster::with_layout(&LAYOUT, |number, spec| {
        let storage = disks[usize::from(number) - 1].clone();
        let spec = settings(NodeSpec { storage, ..spec });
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

/// Mounts an empty ext4, which has no reflinks: a freeze has to copy what has changed. The image is
/// not in the test's tmpfs, which is too small, and is freed when the test ends.
pub fn mount_disk(mount_point: &Path) -> PathBuf {
    let image = tempfile::NamedTempFile::new().expect("a temporary file");
    let script = r#"mkdir "$1"
        truncate -s 24G "$2"
        mke2fs -q -t ext4 -E lazy_itable_init=1,lazy_journal_init=1 "$2"
        mount -o loop,noatime,noinit_itable "$2" "$1""#;
    let mut shell = Command::new("sh");
    shell.args(["-ec", script, "sh"]).arg(mount_point);
    stdout(shell.arg(image.path())).expect("a disk for a node");
    mount_point.to_owned()
}
