//! Interprets the inventory's variables as one config per node and the cluster's keys.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use blake2::{Blake2s256, Digest};
use hepto_config::SpannedDiagnostic;
use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};
use hepto_mesh::core::MAX_NODES;
use hepto_mesh::key_derivation::{ClusterKey, OverlayKey};
use ipnet::IpNet;
use zeroize::Zeroizing;

use super::node_config::Draft;
use super::variables;
use super::{Inventory, Variable};

/// The maximum number of skipped hosts that a warning lists.
const MAX_LISTED_HOSTS: usize = 5;
/// The group that contains the nodes, as in the original hepto guide.
const NODE_GROUP: &str = "cluster";

const OVERLAY_KEY: &str = "overlay_key";
const CLUSTER_KEY: &str = "cluster_key";

/// Required variables, each with an example.
const REQUIRED: &[(&str, Example)] = &[
    ("iface", || Text::verbatim("iface=ens1")),
    ("ip", || {
        Text::verbatim("ip=2001:db8:1::1/64,192.168.1.123/24")
    }),
    ("master", || Text::verbatim("master=nodename")),
    (OVERLAY_KEY, || {
        text!(inventory_key_example, kind = "overlay")
    }),
    (CLUSTER_KEY, || {
        text!(inventory_key_example, kind = "cluster")
    }),
];

/// Each node's merged variables.
type Merged<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a Variable>>;

/// Builds an example assignment of a variable.
type Example = fn() -> Text;

/// Variables that must match on all nodes, or nodes fail to connect or lose packets.
const CLUSTER_WIDE: &[&str] = &[
    "master",
    "masters",
    "mtu",
    OVERLAY_KEY,
    CLUSTER_KEY,
    "cluster_name",
    "ula",
    "pod_cidrs",
    "service_cidrs",
    "operator",
    "mesh_ipv4",
    "mesh_addressing",
];

/// All nodes of an inventory, and their keys.
pub struct Nodes {
    /// The cluster's name.
    pub cluster: String,
    /// The nodes, in inventory order.
    pub nodes: Vec<Node>,
    /// The cluster's keys.
    pub keys: Keys,
}

/// One node's config file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// The node's name.
    pub name: String,
    /// Whether the node is a master.
    pub is_master: bool,
    /// The config's TOML text.
    pub config: String,
}

/// The cluster's keys, as text.
pub struct Keys {
    /// The overlay key.
    pub overlay: Zeroizing<String>,
    /// The cluster key, for masters only.
    pub cluster: Zeroizing<String>,
    /// The agent key, derived from the cluster key.
    pub agent: Zeroizing<String>,
}

/// Converts an inventory to configs that refer to key files in `key_dir`.
///
/// Reports all errors and warnings at once. Returns no nodes if there is an error.
pub fn nodes(inventory: &Inventory, key_dir: &Path) -> (Option<Nodes>, Vec<SpannedDiagnostic>) {
    let mut diagnostics = Vec::new();
    let names = members(inventory, &mut diagnostics);
    if let Some(last) = names.get(MAX_NODES) {
        let error = diagnostic!(E_INV_NODES, max = MAX_NODES, count = names.len());
        diagnostics.push(SpannedDiagnostic::new(error).at(inventory.location(last)));
        return (None, diagnostics);
    }
    let variables: Merged<'_> = names
        .iter()
        .map(|name| (*name, inventory.variables(name)))
        .collect();
    check_unknown(&variables, &mut diagnostics);
    check_missing(inventory, &names, &variables, &mut diagnostics);
    check_common(&names, &variables, &mut diagnostics);
    check_master(&names, &variables, &mut diagnostics);
    check_addresses(&names, &variables, &mut diagnostics);
    let first = names.first().map(|name| &variables[name]);
    let keys = first.and_then(|variables| keys(variables, &mut diagnostics));
    let cluster = keys.as_ref().zip(first).map(|(keys, variables)| {
        let named = variables.get("cluster_name").and_then(|name| name.text());
        named.map_or_else(|| derive_cluster_name(&keys.0), str::to_owned)
    });
    if let Some((cluster, first)) = cluster.as_ref().zip(names.first())
        && !variables[first].contains_key("cluster_name")
    {
        let warning = SpannedDiagnostic::new(diagnostic!(W_INV_NAME, cluster));
        diagnostics.push(warning.at(inventory.location(first)));
    }
    let mut nodes = Vec::new();
    for name in &names {
        let cluster = cluster.as_deref().unwrap_or("c-unknown");
        let location = inventory.location(name);
        let draft = Draft::new(name, location, &variables[name], cluster, key_dir);
        diagnostics.extend(draft.diagnostics());
        nodes.push(Node {
            name: draft.name,
            is_master: draft.is_master,
            config: draft.text,
        });
    }
    diagnostics.sort_by_key(|diagnostic| diagnostic.span.as_ref().map_or(0, |span| span.start));
    deduplicate(&mut diagnostics, inventory, &names);
    if diagnostics
        .iter()
        .any(|diagnostic| diagnostic.severity == hepto_config::Severity::Error)
    {
        return (None, diagnostics);
    }
    let result = cluster.zip(keys).and_then(|(cluster, (overlay, key))| {
        let agent = key
            .parse::<ClusterKey>()
            .ok()?
            .agent(&cluster.parse().ok()?);
        let agent = Zeroizing::new(agent.expose().to_owned());
        Some(Nodes {
            cluster,
            nodes,
            keys: Keys {
                overlay,
                cluster: key,
                agent,
            },
        })
    });
    (result, diagnostics)
}

/// Removes duplicate diagnostics: those for the same variable, and those repeated for each node
/// without a variable as their cause.
fn deduplicate(diagnostics: &mut Vec<SpannedDiagnostic>, inventory: &Inventory, names: &[&str]) {
    let nodes: Vec<_> = names.iter().map(|name| inventory.location(name)).collect();
    let mut seen = BTreeSet::new();
    diagnostics.retain(|diagnostic| {
        let variable = diagnostic.span.clone().filter(|span| !nodes.contains(span));
        let at = variable.map(|span| (span.start, span.end));
        seen.insert((diagnostic.code(), diagnostic.diagnostic.message(), at))
    });
}

/// Returns the nodes: the hosts of `[cluster]` if that group exists, otherwise all hosts.
fn members<'a>(inventory: &'a Inventory, diagnostics: &mut Vec<SpannedDiagnostic>) -> Vec<&'a str> {
    if !inventory.has_group(NODE_GROUP) {
        let all: Vec<&str> = inventory.hosts().collect();
        if all.is_empty() {
            diagnostics.push(SpannedDiagnostic::new(diagnostic!(E_INV_EMPTY::no_hosts)).at(0..0));
        }
        return all;
    }
    let members = inventory.members(NODE_GROUP);
    if members.is_empty() {
        diagnostics.push(SpannedDiagnostic::new(diagnostic!(E_INV_EMPTY::empty_group)).at(0..0));
    }
    let nodes: BTreeSet<&str> = members.iter().copied().collect();
    let outside: Vec<&str> = inventory
        .hosts()
        .filter(|host| !nodes.contains(host))
        .collect();
    diagnostics.extend(skipped_hosts_warning(inventory, &outside));
    members
}

/// Builds one warning for all hosts that are not nodes.
fn skipped_hosts_warning(inventory: &Inventory, hosts: &[&str]) -> Option<SpannedDiagnostic> {
    let first = hosts.first()?;
    let warning = match hosts.split_at(hosts.len().min(MAX_LISTED_HOSTS)) {
        ([host], []) => diagnostic!(W_INV_OUTSIDE::one, host),
        (listed, []) => diagnostic!(W_INV_OUTSIDE::several, hosts = listed.join(", ")),
        (listed, rest) => diagnostic!(
            W_INV_OUTSIDE::truncated,
            hosts = listed.join(", "),
            count = rest.len()
        ),
    };
    Some(SpannedDiagnostic::new(warning).at(inventory.location(first)))
}

/// Reports missing variables, only once if all nodes lack them.
fn check_missing(
    inventory: &Inventory,
    names: &[&str],
    variables: &Merged<'_>,
    diagnostics: &mut Vec<SpannedDiagnostic>,
) {
    for (name, example) in REQUIRED {
        // Do not suggest a new key for an encrypted one: that would create a different cluster.
        let is_encrypted = |node: &str| {
            inventory
                .encrypted
                .contains(&(node.to_owned(), (*name).to_owned()))
        };
        let is_nat = |node: &str| {
            let mode = variables[node].get("network_mode");
            mode.is_some_and(|mode| mode.text() == Some("nat"))
        };
        let lacking = names
            .iter()
            .filter(|node| !variables[*node].contains_key(name) && !is_encrypted(node))
            .filter(|node| *name != "ip" || !is_nat(node))
            .filter(|node| *name != "master" || !variables[*node].contains_key("masters"));
        let lacking: Vec<&str> = lacking.copied().collect();
        let mut report = |node: &str, error: Diagnostic| {
            diagnostics.push(SpannedDiagnostic::new(error).at(inventory.location(node)));
        };
        let variable = name;
        let example = example();
        match lacking[..] {
            [first, ..] if lacking.len() == names.len() => report(
                first,
                diagnostic!(E_INV_MISSING::all_nodes, variable, example),
            ),
            _ => {
                for node in &lacking {
                    report(
                        node,
                        diagnostic!(E_INV_MISSING::one_node, node, variable, example),
                    );
                }
            }
        }
    }
}

/// Iterates over the names of all supported variables.
pub(super) fn known() -> impl Iterator<Item = &'static str> {
    variables::names().chain([OVERLAY_KEY, CLUSTER_KEY])
}

/// Warns about unknown variables: separately for each likely typo, and once for the rest, which
/// other tools may use. Ansible's own connection variables are ignored.
fn check_unknown(variables: &Merged<'_>, diagnostics: &mut Vec<SpannedDiagnostic>) {
    let known: Vec<&str> = known().collect();
    let mut report = |warning: Diagnostic, at: &Variable| {
        diagnostics.push(SpannedDiagnostic::new(warning).at(at.span.clone()));
    };
    let mut others = BTreeMap::new();
    for (name, variable) in variables.values().flatten() {
        if name.starts_with("ansible_") || known.contains(name) {
            continue;
        }
        let Some(near) = hepto_base::nearest(name, &known) else {
            others.entry(*name).or_insert(*variable);
            continue;
        };
        let warning = diagnostic!(
            W_INV_UNKNOWN::misspelled,
            variable = name,
            suggestion = near
        );
        report(warning, variable);
    }
    let Some(first) = others.values().min_by_key(|variable| variable.span.start) else {
        return;
    };
    let names: Vec<String> = others.keys().map(|name| format!("`{name}`")).collect();
    let warning = match &names[..] {
        [variable] => diagnostic!(W_INV_UNKNOWN::one, variable),
        _ => diagnostic!(W_INV_UNKNOWN::several, variables = names.join(", ")),
    };
    report(warning, first);
}

fn check_common(names: &[&str], variables: &Merged<'_>, diagnostics: &mut Vec<SpannedDiagnostic>) {
    for name in CLUSTER_WIDE {
        let set = names
            .iter()
            .filter_map(|node| Some((*node, *variables[node].get(name)?)));
        let Some((first_node, first)) = set.clone().next() else {
            continue;
        };
        for (node, other) in set.filter(|(_, other)| other.value != first.value) {
            let differs = diagnostic!(E_INV_DIFFERS, variable = name, node, other = first_node);
            let differs = SpannedDiagnostic::new(differs).at(other.span.clone());
            diagnostics.push(differs.related(first.span.clone(), format!("of {first_node}")));
        }
    }
}

fn check_master(names: &[&str], variables: &Merged<'_>, diagnostics: &mut Vec<SpannedDiagnostic>) {
    let named = names
        .iter()
        .flat_map(|node| variables::masters(&variables[node]));
    for (master, variable) in named.filter(|(master, _)| !names.contains(master)) {
        let error = match hepto_base::nearest(master, names) {
            Some(suggestion) => diagnostic!(E_INV_MASTER::misspelled, name = master, suggestion),
            None => diagnostic!(
                E_INV_MASTER::unknown,
                name = master,
                nodes = names.join(", ")
            ),
        };
        diagnostics.push(SpannedDiagnostic::new(error).at(variable.span.clone()));
    }
}

/// Rejects duplicate addresses. Private IPv4 addresses (RFC 1918) may repeat in different homes,
/// because routers use the same ranges.
fn check_addresses(
    names: &[&str],
    variables: &Merged<'_>,
    diagnostics: &mut Vec<SpannedDiagnostic>,
) {
    let nets = |node: &str| -> Vec<IpNet> {
        let texts = variables[node].get("ip").map(|ip| variables::items(ip));
        let nets = texts.into_iter().flatten().map(|text| text.parse());
        nets.filter_map(Result::ok).collect()
    };
    let mut owners: BTreeMap<IpAddr, Vec<&str>> = BTreeMap::new();
    for node in names {
        for net in nets(node) {
            let owners = owners.entry(net.addr()).or_default();
            let others = owners.iter().filter(|owner| *owner != node);
            diagnostics.extend(others.map(|owner| {
                let may_be_valid = is_private(net) && !share_a_network(&nets(owner), &nets(node));
                same_address(owner, node, net, may_be_valid)
                    .at(variables[node]["ip"].span.clone())
                    .related(variables[owner]["ip"].span.clone(), format!("of {owner}"))
            }));
            owners.push(node);
        }
    }
}

/// Builds the diagnostic for a duplicate address; only a warning if `may_be_valid`.
fn same_address(owner: &str, node: &str, net: IpNet, may_be_valid: bool) -> SpannedDiagnostic {
    let address = net.addr();
    SpannedDiagnostic::new(if may_be_valid {
        diagnostic!(W_INV_ADDR_PRIVATE, other = owner, node, address)
    } else {
        diagnostic!(E_INV_ADDR_DUP, other = owner, node, address)
    })
}

fn is_private(net: IpNet) -> bool {
    matches!(net.addr(), IpAddr::V4(address) if address.is_private())
}

/// Whether two nodes have addresses in the same globally unique network, and so are in the same
/// home.
fn share_a_network(one: &[IpNet], other: &[IpNet]) -> bool {
    one.iter()
        .filter(|net| !is_private(**net))
        .any(|net| other.iter().any(|other| other.trunc() == net.trunc()))
}

/// Returns the overlay key and the cluster key, if both are valid.
fn keys(
    variables: &BTreeMap<&str, &Variable>,
    diagnostics: &mut Vec<SpannedDiagnostic>,
) -> Option<(Zeroizing<String>, Zeroizing<String>)> {
    let overlay = variables.get(OVERLAY_KEY)?;
    let cluster = variables.get(CLUSTER_KEY)?;
    let overlay_text = overlay.text().unwrap_or_default();
    let cluster_text = cluster.text().unwrap_or_default();
    let errors = [
        overlay_text.parse::<OverlayKey>().err().zip(Some(overlay)),
        cluster_text.parse::<ClusterKey>().err().zip(Some(cluster)),
    ];
    for (error, variable) in errors.iter().flatten() {
        diagnostics.push(SpannedDiagnostic::new(error.diagnostic()).at(variable.span.clone()));
    }
    if errors.iter().any(Option::is_some) {
        return None;
    }
    if overlay_text == cluster_text {
        let error = SpannedDiagnostic::new(diagnostic!(E_KEY_SAME::inventory));
        diagnostics.push(error.at(cluster.span.clone()));
        return None;
    }
    Some((
        Zeroizing::new(overlay_text.to_owned()),
        Zeroizing::new(cluster_text.to_owned()),
    ))
}

/// Derives a name for a cluster whose inventory has none, like the guide's: `c-` and eight
/// characters of a hash of the overlay key. It is stable across imports.
fn derive_cluster_name(overlay: &str) -> String {
    const BASE32: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let hash = Blake2s256::new()
        .chain_update(b"hepto v1 cluster name\0")
        .chain_update(overlay)
        .finalize();
    let letters = hash
        .iter()
        .take(8)
        .map(|byte| char::from(BASE32[usize::from(byte & 31)]));
    format!("c-{}", letters.collect::<String>())
}
