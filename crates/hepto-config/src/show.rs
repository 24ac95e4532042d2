//! The effective configuration: defaults are filled in, and secrets appear only as file paths.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use hepto_base::units;
use hepto_k3s_settings::source::{Archive, Source};
use hepto_mesh::identity::format_fingerprint;
use schemars::JsonSchema;
use serde::Serialize;

use super::ddns::ShownDdns;
use super::file::AUTO;
use super::paths::BACKUP_DIRECTORY;
use super::{Anchor, Config, FirewallMode, Gateway, LanAccess, OpenPort, Protocol};

/// Output of `config show`. The sections form an equivalent config file.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Shown")]
pub struct EffectiveConfig {
    /// The settings, in the layout of a config file.
    #[serde(flatten)]
    sections: Sections,
    /// Values derived from the settings.
    derived: Derived,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Sections {
    node: Node,
    network: Network,
    cluster: Cluster,
    mesh: Mesh,
    snapshot: MasterSnapshot,
    backup: Backup,
    k3s: K3s,
    limits: Limits,
    metrics: Metrics,
    #[serde(skip_serializing_if = "Option::is_none")]
    ddns: Option<ShownDdns>,
    /// Present only on an ingress node, because earlier releases reject the section.
    #[serde(skip_serializing_if = "Option::is_none")]
    ingress: Option<Ingress>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Ingress {
    enabled: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Node {
    name: String,
    storage: PathBuf,
    data: Vec<PathBuf>,
    volume_image: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    bulk_storage: Option<PathBuf>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Network {
    interface: String,
    mode: &'static str,
    addresses: Vec<String>,
    gateways: Vec<GatewayView>,
    dns: Vec<IpAddr>,
    mtu: u16,
    open: Vec<String>,
    firewall: &'static str,
    tune_host: bool,
    udp_bursts: &'static str,
    host_link: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    lan_access: Option<LanAccessView>,
}

/// Whether pods may connect to the home's network, or the prefixes that they may connect to.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
enum LanAccessView {
    Bool(bool),
    List(Vec<String>),
}

/// A gateway in its shortest notation.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "GatewayShown")]
enum GatewayView {
    Plain(IpAddr),
    Onlink { via: IpAddr, onlink: bool },
}

#[derive(Debug, Serialize, JsonSchema)]
struct Cluster {
    name: String,
    /// The only master, or the first of several.
    master: String,
    /// All masters; present only if there are several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    masters: Vec<String>,
    anchors: Vec<String>,
    overlay_key_file: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_key_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    agent_key_file: Option<PathBuf>,
    ula: String,
    pod_cidrs: Vec<String>,
    service_cidrs: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    operator: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "RelayShown")]
enum RelayView {
    Bool(bool),
    Text(String),
}

#[derive(Debug, Serialize, JsonSchema)]
struct Mesh {
    port: u16,
    ipv4: String,
    addressing: &'static str,
    endpoints: Vec<SocketAddr>,
    open_port: bool,
    relay: RelayView,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Snapshot")]
struct MasterSnapshot {
    every: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    recipient: Option<String>,
    keep: usize,
    space: String,
    agents: usize,
    rate: String,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Backup {
    space: String,
    /// Present only if it is not the default, `backups` in the node's directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    directory: Option<PathBuf>,
    include: Vec<PathBuf>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct K3s {
    enabled: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    binary: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sha256: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ca_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    airgap_images: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    args: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    drain: Option<String>,
    upgrade_timeout: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_upgrades: Option<bool>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Limits {
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pids: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bandwidth: Option<BandwidthView>,
    auto_shaping: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Metrics {
    #[serde(skip_serializing_if = "Option::is_none")]
    listen: Option<SocketAddr>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "BandwidthShown")]
struct BandwidthView {
    #[serde(skip_serializing_if = "Option::is_none")]
    up: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    down: Option<String>,
}

/// Values derived from the config, for information.
#[derive(Debug, Serialize, JsonSchema)]
struct Derived {
    /// `master`, `agent`, or `mesh` for a node without k3s.
    role: &'static str,
    /// The MTU of `hepto0`, in bytes.
    tunnel_mtu: u16,
    /// The node's overlay addresses, unless its IPv4 address collides with another node's.
    overlay_addresses: [IpAddr; 2],
    namespace: String,
    directory: PathBuf,
    run_directory: PathBuf,
}

impl EffectiveConfig {
    /// Builds the view of a validated config.
    pub fn new(config: &Config) -> EffectiveConfig {
        let name = &config.node.name;
        let prefixes = &config.cluster.prefixes;
        EffectiveConfig {
            sections: Sections {
                node: Node {
                    name: name.to_string(),
                    storage: config.node.storage.clone(),
                    data: config.node.data.clone(),
                    volume_image: config.node.volume_image,
                    bulk_storage: config.node.bulk_storage.clone(),
                },
                network: network(&config.network),
                cluster: cluster(&config.cluster),
                mesh: Mesh {
                    port: config.mesh.port,
                    ipv4: prefixes.overlay_net_v4().to_string(),
                    addressing: prefixes.addressing().name(),
                    endpoints: config.mesh.endpoints.clone(),
                    open_port: config.mesh.open_port,
                    relay: match config.mesh.relay {
                        super::Relay::Auto => RelayView::Text(AUTO.into()),
                        super::Relay::Off => RelayView::Bool(false),
                        super::Relay::On => RelayView::Bool(true),
                        super::Relay::Limited(rate) => {
                            RelayView::Text(units::format_bit_rate(rate))
                        }
                    },
                },
                snapshot: master_snapshot(&config.snapshot),
                backup: backup(config),
                k3s: k3s(config.k3s.as_ref()),
                limits: limits(&config.limits),
                metrics: Metrics {
                    listen: config.metrics.listen,
                },
                ddns: config.ddns.as_ref().map(ShownDdns::from),
                ingress: config.ingress.enabled.then_some(Ingress { enabled: true }),
            },
            derived: Derived {
                role: match (&config.k3s, config.is_master()) {
                    (None, _) => "mesh",
                    (Some(_), true) => "master",
                    (Some(_), false) => "agent",
                },
                tunnel_mtu: config.tunnel_mtu(),
                overlay_addresses: [
                    prefixes.overlay_v6(name, 0).into(),
                    prefixes.overlay_v4(name, 0).into(),
                ],
                namespace: config.namespace(),
                directory: config.node_directory(),
                run_directory: config.run_directory(),
            },
        }
    }

    /// Formats an equivalent config file, with the derived values as comments.
    pub fn to_toml(&self) -> Result<String, toml::ser::Error> {
        let mut text = toml::to_string(&self.sections)?;
        if !self.sections.cluster.masters.is_empty() {
            // A config may set `master` or `masters`, but not both.
            let kept = text.lines().filter(|line| !line.starts_with("master = "));
            text = kept.map(|line| format!("{line}\n")).collect();
        }
        text.push_str("\n# Derived values:\n");
        for line in toml::to_string(&self.derived)?.lines() {
            text.push_str(&format!("# {line}\n"));
        }
        Ok(text)
    }
}

fn network(network: &super::Network) -> Network {
    let mut addresses = Vec::new();
    if network.auto {
        addresses.push(AUTO.to_owned());
    }
    addresses.extend(network.addresses.iter().map(ToString::to_string));
    Network {
        interface: network.interface.clone(),
        mode: network.mode.name(),
        addresses,
        gateways: network.gateways.iter().map(gateway).collect(),
        dns: network.dns.clone(),
        mtu: network.mtu,
        open: network.open.iter().map(ToString::to_string).collect(),
        firewall: match network.firewall {
            FirewallMode::On => "on",
            FirewallMode::None => "none",
        },
        tune_host: network.tune_host,
        udp_bursts: network.udp_bursts.name(),
        host_link: network.host_link,
        lan_access: match &network.lan_access {
            LanAccess::Unset => None,
            LanAccess::All => Some(LanAccessView::Bool(true)),
            LanAccess::Only(allowed) if allowed.is_empty() => Some(LanAccessView::Bool(false)),
            LanAccess::Only(allowed) => Some(LanAccessView::List(
                allowed.iter().map(ToString::to_string).collect(),
            )),
        },
    }
}

fn gateway(gateway: &Gateway) -> GatewayView {
    match *gateway {
        Gateway { via, onlink: false } => GatewayView::Plain(via),
        Gateway { via, onlink } => GatewayView::Onlink { via, onlink },
    }
}

fn cluster(cluster: &super::Cluster) -> Cluster {
    Cluster {
        name: cluster.name.to_string(),
        master: cluster.masters.first().to_string(),
        masters: if cluster.masters.is_ha() {
            cluster.masters.iter().map(ToString::to_string).collect()
        } else {
            Vec::new()
        },
        anchors: cluster.anchors.iter().map(ToString::to_string).collect(),
        overlay_key_file: cluster.key_files.overlay.clone(),
        cluster_key_file: cluster.key_files.cluster.clone(),
        agent_key_file: cluster.key_files.agent.clone(),
        operator: cluster.operator.as_ref().map(format_fingerprint),
        ula: cluster.prefixes.ula().to_string(),
        pod_cidrs: cluster.pod_cidrs.iter().map(ToString::to_string).collect(),
        service_cidrs: cluster
            .service_cidrs
            .iter()
            .map(ToString::to_string)
            .collect(),
    }
}

fn master_snapshot(snapshot: &super::MasterSnapshotSettings) -> MasterSnapshot {
    let every = snapshot.every.map(humantime::format_duration);
    MasterSnapshot {
        every: every.map_or("never".into(), |every| every.to_string()),
        recipient: snapshot.recipient.as_ref().map(ToString::to_string),
        keep: snapshot.keep,
        space: size(snapshot.space),
        agents: snapshot.agents,
        rate: size(snapshot.rate),
    }
}

fn backup(config: &Config) -> Backup {
    let backup = &config.backup;
    let is_default = backup.directory == config.node_directory().join(BACKUP_DIRECTORY);
    Backup {
        space: units::format_size(backup.space),
        directory: (!is_default).then(|| backup.directory.clone()),
        include: backup.include.clone(),
    }
}

/// Formats a size in the largest unit that divides it exactly.
fn size(bytes: u64) -> String {
    let units = [(30, "G"), (20, "M"), (10, "K")];
    let divides = |(shift, _): &(u32, &str)| bytes > 0 && bytes.is_multiple_of(1 << shift);
    match units.into_iter().find(divides) {
        Some((shift, unit)) => format!("{}{unit}", bytes >> shift),
        None => bytes.to_string(),
    }
}

fn k3s(k3s: Option<&super::K3s>) -> K3s {
    let source = k3s.map(|k3s| &k3s.source);
    let release = match source {
        Some(Source::Release(release)) => Some(release),
        _ => None,
    };
    K3s {
        enabled: k3s.is_some(),
        binary: match source {
            Some(Source::Binary(path)) => Some(path.clone()),
            _ => None,
        },
        version: release.map(|release| release.version.to_string()),
        sha256: release.and_then(|release| Some(release.pin?.to_string())),
        mirror: release.map(|release| release.mirror.clone()),
        ca_file: release.and_then(|release| release.ca_file.clone()),
        airgap_images: k3s
            .and_then(|k3s| k3s.images.as_ref())
            .map(|images| match images {
                Archive::File(path) => path.display().to_string(),
                Archive::Release => "release".into(),
            }),
        args: k3s.map(|k3s| k3s.args.clone()).unwrap_or_default(),
        drain: k3s.map(|k3s| format!("{}s", k3s.drain.as_secs())),
        upgrade_timeout: k3s.map(|k3s| format!("{}s", k3s.upgrade_timeout.as_secs())),
        cluster_upgrades: k3s.and_then(|k3s| k3s.cluster_upgrades.then_some(true)),
    }
}

fn limits(limits: &super::Limits) -> Limits {
    let rate = units::format_bit_rate;
    let size = units::format_size;
    let limited = limits.up.is_some() || limits.down.is_some();
    Limits {
        memory: limits.memory.map(size),
        cpu: limits
            .cpu
            .map(|thousandths| f64::from(thousandths) / 1000.0),
        pids: limits.pids,
        disk: limits.disk.map(size),
        bandwidth: limited.then(|| BandwidthView {
            up: limits.up.map(rate),
            down: limits.down.map(rate),
        }),
        auto_shaping: limits.auto_shaping,
    }
}

impl std::fmt::Display for OpenPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let protocol = match self.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        };
        write!(f, "{protocol}/{}", self.port)
    }
}

impl std::fmt::Display for Anchor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.host.parse::<Ipv6Addr>() {
            Ok(address) => write!(f, "[{address}]:{}", self.port),
            Err(_) => write!(f, "{}:{}", self.host, self.port),
        }
    }
}
