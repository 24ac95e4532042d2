//! The raw config file: every key is optional and every value carries its span.
//!
//! Validation beyond TOML types happens in `check`, so that all errors are reported at once.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde::de::{self, Deserializer, MapAccess, Visitor};

/// A value with its location in the file.
#[derive(Debug, Deserialize)]
#[serde(transparent)]
pub struct Spanned<T>(toml::Spanned<T>);

impl<T> Spanned<T> {
    /// Returns the value without its span.
    pub fn get_ref(&self) -> &T {
        self.0.get_ref()
    }

    /// Returns the byte range in the file.
    pub fn span(&self) -> Range<usize> {
        self.0.span()
    }
}

/// Uses the schema of `T`: the span is not part of the file.
impl<T: JsonSchema> JsonSchema for Spanned<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        T::json_schema(generator)
    }
}

/// A string with its location in the file.
pub type Text = Spanned<String>;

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
}

impl NetworkSection {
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
    /// `desec`, `ovh`, `duckdns`, `dyndns2` or `url`.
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

/// `limits.bandwidth`: one rate for both directions, or `{ up = "…", down = "…" }`.
#[derive(Debug)]
pub struct BandwidthValue {
    /// Egress rate.
    pub up: Option<String>,
    /// Ingress rate.
    pub down: Option<String>,
}

impl JsonSchema for BandwidthValue {
    fn schema_name() -> Cow<'static, str> {
        "Bandwidth".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let rate = json_schema!({ "type": "string" });
        json_schema!({ "anyOf": [
            rate,
            { "type": "object", "properties": { "up": rate, "down": rate }, "additionalProperties": false },
        ]})
    }
}

impl<'de> Deserialize<'de> for BandwidthValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ValueVisitor;
        impl<'de> Visitor<'de> for ValueVisitor {
            type Value = BandwidthValue;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a rate or { up = \"RATE\", down = \"RATE\" }")
            }

            fn visit_str<E: de::Error>(self, rate: &str) -> Result<Self::Value, E> {
                Ok(BandwidthValue {
                    up: Some(rate.to_owned()),
                    down: Some(rate.to_owned()),
                })
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let (mut up, mut down) = (None, None);
                while let Some(key) = map.next_key::<String>()? {
                    match key.as_str() {
                        "up" => up = Some(map.next_value()?),
                        "down" => down = Some(map.next_value()?),
                        _ => return Err(de::Error::invalid_type(de::Unexpected::Map, &self)),
                    }
                }
                Ok(BandwidthValue { up, down })
            }
        }
        deserializer.deserialize_any(ValueVisitor)
    }
}

/// `mesh.relay`: a boolean or a string.
#[derive(Debug)]
pub enum RelayValue {
    /// Relaying is on or off.
    Bool(bool),
    /// `"auto"` or a rate.
    Text(String),
}

impl JsonSchema for RelayValue {
    fn schema_name() -> Cow<'static, str> {
        "Relay".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": ["boolean", "string"] })
    }
}

impl<'de> Deserialize<'de> for RelayValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ValueVisitor;
        impl Visitor<'_> for ValueVisitor {
            type Value = RelayValue;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("true, false or a rate")
            }

            fn visit_bool<E: de::Error>(self, enabled: bool) -> Result<Self::Value, E> {
                Ok(RelayValue::Bool(enabled))
            }

            fn visit_str<E: de::Error>(self, value: &str) -> Result<Self::Value, E> {
                Ok(RelayValue::Text(value.to_owned()))
            }
        }
        deserializer.deserialize_any(ValueVisitor)
    }
}

impl NetworkSection {
    /// Whether addresses are configured from router advertisements.
    pub(crate) fn is_auto(&self) -> bool {
        let mut texts = self.addresses.iter().flatten();
        texts.any(|text| text.get_ref() == AUTO)
    }
}

/// The `network.addresses` entry that enables autoconfiguration from router advertisements.
pub const AUTO: &str = "auto";

/// Schema of the values that [`list_or_auto`] accepts.
struct ListOrAuto;

impl JsonSchema for ListOrAuto {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "ListOrAuto".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "anyOf": [{ "const": AUTO }, { "type": "array", "items": { "type": "string" } }] })
    }
}

fn list_or_auto<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<Text>>, D::Error> {
    struct ValueVisitor;
    impl<'de> Visitor<'de> for ValueVisitor {
        type Value = Vec<Text>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a sequence")
        }

        fn visit_str<E: de::Error>(self, value: &str) -> Result<Self::Value, E> {
            match value {
                AUTO => Ok(vec![Spanned(toml::Spanned::new(0..0, value.to_owned()))]),
                other => Err(E::invalid_type(de::Unexpected::Str(other), &self)),
            }
        }

        fn visit_seq<A: de::SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut texts = Vec::new();
            while let Some(text) = list.next_element()? {
                texts.push(text);
            }
            Ok(texts)
        }
    }
    deserializer.deserialize_any(ValueVisitor).map(Some)
}

/// An entry of `network.gateways`: an address, or `{ via = "…", onlink = true }`.
#[derive(Debug)]
pub struct GatewayValue {
    /// The gateway's address, not yet parsed.
    pub via: String,
    /// Whether the gateway is directly reachable although it is outside every prefix.
    pub onlink: bool,
}

impl JsonSchema for GatewayValue {
    fn schema_name() -> Cow<'static, str> {
        "Gateway".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let via = json_schema!({ "type": "string" });
        json_schema!({ "anyOf": [
            via,
            {
                "type": "object",
                "properties": { "via": via, "onlink": { "type": "boolean" } },
                "required": ["via"],
                "additionalProperties": false,
            },
        ]})
    }
}

impl<'de> Deserialize<'de> for GatewayValue {
    // `untagged` would lose both the span and the reason of an error.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ValueVisitor;
        impl<'de> Visitor<'de> for ValueVisitor {
            type Value = GatewayValue;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an address or { via = \"ADDRESS\", onlink = true }")
            }

            fn visit_str<E: de::Error>(self, via: &str) -> Result<Self::Value, E> {
                Ok(GatewayValue {
                    via: via.to_owned(),
                    onlink: false,
                })
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let (mut via, mut onlink) = (None, false);
                while let Some(key) = map.next_key::<String>()? {
                    match key.as_str() {
                        "via" => via = Some(map.next_value()?),
                        "onlink" => onlink = map.next_value()?,
                        _ => return Err(de::Error::invalid_type(de::Unexpected::Map, &self)),
                    }
                }
                let via = via.ok_or_else(|| de::Error::invalid_type(de::Unexpected::Map, &self))?;
                Ok(GatewayValue { via, onlink })
            }
        }
        deserializer.deserialize_any(ValueVisitor)
    }
}
