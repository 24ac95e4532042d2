//! The raw config file: every key is optional and every value carries its span.
//!
//! Validation beyond TOML types happens in `check`, so that all errors are reported at once.

mod values;

use schemars::JsonSchema;
use serde::Deserialize;

pub use self::values::{
    AUTO, BandwidthValue, GatewayValue, LanAccessValue, RelayValue, Spanned, Text,
};
use self::values::{ListOrAuto, list_or_auto};

/// The config file of a node.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("required" = ["node", "network", "cluster"]))]
pub struct File {
    /// The node's name and storage.
    #[serde(default)]
    pub node: NodeSection,
    /// The node's connection to the local network.
    #[serde(default)]
    pub network: NetworkSection,
    /// Settings shared by all nodes of the cluster.
    #[serde(default)]
    pub cluster: ClusterSection,
    /// The overlay network.
    #[serde(default)]
    pub mesh: MeshSection,
    /// Backups of the master.
    #[serde(default)]
    pub snapshot: MasterSnapshotSection,
    /// Backups of volumes.
    #[serde(default)]
    pub backup: BackupSection,
    /// The k3s release and its arguments.
    #[serde(default)]
    pub k3s: K3sSection,
    /// Resource limits.
    #[serde(default)]
    pub limits: LimitsSection,
    /// The Prometheus endpoint.
    #[serde(default)]
    pub metrics: MetricsSection,
    /// A DNS name that the node keeps pointing to itself.
    #[serde(default)]
    pub ddns: DdnsSection,
    /// Whether visitors reach the cluster's websites through this node.
    #[serde(default)]
    pub ingress: IngressSection,
}

/// `[node]`: the node's name and storage.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("required" = ["name"]))]
pub struct NodeSection {
    /// The node's name in the overlay and in Kubernetes.
    pub name: Option<Text>,
    /// The parent directory of the node's data, which is stored in `<storage>/<name>`.
    pub storage: Option<Text>,
    /// Host directories that are available to pods.
    pub data: Option<Vec<Text>>,
    /// Whether to keep volumes in an XFS image on a disk without reflinks, for consistent backups.
    pub volume_image: Option<Spanned<bool>>,
    /// A directory on a second disk, for claims of the storage class `bulk`.
    pub bulk_storage: Option<Text>,
}

/// `[network]`: the node's connection to its home's network.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("required" = ["interface"], "anyOf" = [{ "required": ["addresses"] }, { "required": ["mode"] }]))]
pub struct NetworkSection {
    /// The host interface that leads to the router.
    pub interface: Option<Text>,
    /// The uplink mode: `ipvlan`, `macvlan` or `nat`.
    #[schemars(extend("enum" = ["ipvlan", "macvlan", "nat"]))]
    pub mode: Option<Text>,
    /// The node's addresses with prefix lengths. The list may include `auto`; the string `"auto"`
    /// is short for `["auto"]`.
    #[serde(default, deserialize_with = "list_or_auto")]
    #[schemars(with = "ListOrAuto")]
    pub addresses: Option<Vec<Text>>,
    /// Default gateways.
    pub gateways: Option<Vec<Spanned<GatewayValue>>>,
    /// DNS resolvers.
    pub dns: Option<Vec<Text>>,
    /// The smallest path MTU between any two nodes, in bytes.
    #[schemars(range(min = 1280, max = 9216))]
    pub mtu: Option<Spanned<i64>>,
    /// Ports open to the home's network.
    pub open: Option<Vec<Text>>,
    /// The node's firewall: `on` or `none`.
    #[schemars(extend("enum" = ["on", "none"]))]
    pub firewall: Option<Text>,
    /// Whether to enable UDP GRO forwarding on the host interface.
    pub tune_host: Option<Spanned<bool>>,
    /// UDP segmentation offload for the tunnel: `auto`, `on` or `off`.
    #[schemars(extend("enum" = ["auto", "on", "off"]))]
    pub udp_bursts: Option<Text>,
    /// Whether to create a link through which the host and the node can reach each other.
    pub host_link: Option<Spanned<bool>>,
    /// Whether pods may connect to the home's network, or the addresses and prefixes that they may
    /// connect to.
    pub lan_access: Option<Spanned<LanAccessValue>>,
}

impl NetworkSection {
    /// Whether addresses are configured from router advertisements.
    pub(crate) fn is_auto(&self) -> bool {
        let mut texts = self.addresses.iter().flatten();
        texts.any(|text| text.get_ref() == AUTO)
    }

    /// Whether the node shares the host's addresses.
    pub fn is_nat(&self) -> bool {
        self.mode
            .as_ref()
            .is_some_and(|mode| mode.get_ref() == "nat")
    }

    /// Whether `host_link` is enabled.
    pub(crate) fn has_host_link(&self) -> bool {
        self.host_link.as_ref().is_some_and(|link| *link.get_ref())
    }
}

/// `[cluster]`: settings shared by all nodes.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("required" = ["name", "overlay_key_file"], "anyOf" = [{ "required": ["master"] }, { "required": ["masters"] }]))]
pub struct ClusterSection {
    /// The cluster's name.
    pub name: Option<Text>,
    /// The node that runs the k3s server.
    pub master: Option<Text>,
    /// Alternative to `master`: one, three or five nodes in different homes that run the k3s
    /// server. The first one bootstraps the cluster.
    #[schemars(length(min = 1, max = 5))]
    pub masters: Option<Vec<Text>>,
    /// Nodes with stable addresses.
    pub anchors: Option<Vec<Text>>,
    /// Path of the overlay key file.
    pub overlay_key_file: Option<Text>,
    /// Path of the cluster key file.
    pub cluster_key_file: Option<Text>,
    /// Path of the agent key file.
    pub agent_key_file: Option<Text>,
    /// The cluster's ULA /48.
    pub ula: Option<Text>,
    /// The pod networks: one IPv4 and one IPv6 prefix.
    pub pod_cidrs: Option<Vec<Text>>,
    /// The service networks: one IPv4 and one IPv6 prefix.
    pub service_cidrs: Option<Vec<Text>>,
    /// Fingerprint of the operator key, which controls cluster membership. By default the masters
    /// control it.
    pub operator: Option<Text>,
}

/// `[mesh]`: the overlay network.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MeshSection {
    /// The node's only public UDP port.
    #[schemars(range(min = 1, max = 65535))]
    pub port: Option<Spanned<i64>>,
    /// The overlay's IPv4 prefix.
    pub ipv4: Option<Text>,
    /// The scheme that derives overlay addresses from names: `hepto` or `wesher`.
    #[schemars(extend("enum" = ["hepto", "wesher"]))]
    pub addressing: Option<Text>,
    /// Public addresses and ports that are forwarded to this node.
    pub endpoints: Option<Vec<Text>>,
    /// Whether to request a port mapping from the home's router.
    pub open_port: Option<Spanned<bool>>,
    /// Whether this node relays traffic between other nodes, or a rate limit such as `"20M"`.
    pub relay: Option<Spanned<RelayValue>>,
}

/// `[snapshot]`: backups from which a master can be restored on another machine.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SnapshotSection")]
pub struct MasterSnapshotSection {
    /// The snapshot interval, or `never`.
    pub every: Option<Text>,
    /// The public key to which snapshots are encrypted.
    pub recipient: Option<Text>,
    /// The number of snapshots to keep.
    pub keep: Option<Spanned<i64>>,
    /// The maximum total size of stored snapshots.
    pub space: Option<Text>,
    /// The number of agents that receive a copy.
    pub agents: Option<Spanned<i64>>,
    /// The transfer rate limit, in bytes per second.
    pub rate: Option<Text>,
}

/// `[backup]`: backups of volumes, which nodes in other homes store.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupSection {
    /// The disk space that this node offers for backups of other nodes' volumes.
    pub space: Option<Text>,
    /// The directory in which it stores them.
    pub directory: Option<Text>,
    /// The entries of `node.data` to back up.
    pub include: Option<Vec<Text>>,
}

/// `[ddns]`: a DNS name that the node keeps pointing to its public addresses.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DdnsSection {
    /// The fully qualified name.
    pub name: Option<Text>,
    /// `desec`, `cloudflare`, `ovh`, `duckdns`, `dyndns2` or `url`.
    pub provider: Option<Text>,
    /// Path of the file that holds the provider's token or password.
    pub token_file: Option<Text>,
    /// The user name for HTTP Basic authentication.
    pub username: Option<Text>,
    /// The provider's HTTPS endpoint, or an update URL with placeholders.
    pub url: Option<Text>,
    /// The address families to publish: `ipv4`, `ipv6`.
    pub families: Option<Spanned<Vec<String>>>,
    /// If `true`, one request has both addresses. For `dyndns2` and `url`.
    pub combine_addresses: Option<Spanned<bool>>,
}

/// `[ingress]`: whether visitors reach the cluster's websites through this node.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct IngressSection {
    /// If `true`, the node is an ingress node: it opens TCP ports 80 and 443 to the Internet.
    pub enabled: Option<Spanned<bool>>,
}

/// `[k3s]`: the k3s release and its arguments.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct K3sSection {
    /// If `false`, the node joins the mesh only.
    pub enabled: Option<Spanned<bool>>,
    /// Path of a local k3s binary.
    pub binary: Option<Text>,
    /// The release to download.
    pub version: Option<Text>,
    /// The expected SHA-256 digest of the downloaded binary.
    pub sha256: Option<Text>,
    /// The HTTPS URL to download from.
    pub mirror: Option<Text>,
    /// Path of the CA certificate for the mirror.
    pub ca_file: Option<Text>,
    /// An image archive to import before pods start.
    pub airgap_images: Option<Text>,
    /// Additional arguments for k3s.
    pub args: Option<Vec<Text>>,
    /// The timeout for draining the node when it stops.
    pub drain: Option<Text>,
    /// The time allowed for a new k3s version to become ready before it is rolled back.
    pub upgrade_timeout: Option<Text>,
    /// If `true`, `hepto-node cluster upgrade` may install a newer release than `version`.
    pub cluster_upgrades: Option<Spanned<bool>>,
}

/// `[limits]`: limits on the node's use of the host's resources.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LimitsSection {
    /// The memory limit for everything that runs in the node.
    pub memory: Option<Text>,
    /// The CPU limit, in cores.
    pub cpu: Option<Spanned<f64>>,
    /// The maximum number of processes and threads.
    pub pids: Option<Spanned<i64>>,
    /// The disk space limit for pods.
    pub disk: Option<Text>,
    /// The uplink rate limit, in bits per second.
    pub bandwidth: Option<Spanned<BandwidthValue>>,
    /// Whether the node lowers its rate while the Internet connection is congested.
    pub auto_shaping: Option<Spanned<bool>>,
}

/// `[metrics]`: the Prometheus endpoint.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MetricsSection {
    /// The address and port to listen on, in the host's network namespace.
    pub listen: Option<Text>,
}
