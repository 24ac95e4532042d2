//! The machine-specific part of a new node's config.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use hepto_config::{DEFAULT_PORT, DEFAULT_STORAGE, anchor_text, literal_anchor};
use hepto_diagnostic::Diagnostic;
use hepto_portmap::is_public;
use toml::{Table, Value};

use crate::options::Options;
use crate::uplink::{Machine, Uplink};

/// Everything that a node's config says about its machine and home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// `None` only before [`Plan::resolve`], where it means "detect it".
    uplink: Option<Uplink>,
    /// Where other homes find a cluster that is created here. `None` for a node that joins.
    pub anchors: Option<Vec<String>>,
    /// The owner named no anchors, so they follow the uplink and the router.
    pub are_anchors_detected: bool,
    /// The anchors as the owner named them, before the port was added.
    pub named_anchors: Vec<String>,
    /// `mesh.endpoints`.
    pub endpoints: Vec<SocketAddr>,
    /// `mesh.port`.
    pub port: u16,
    /// `node.storage`.
    pub storage: PathBuf,
    /// `node.bulk_storage`.
    pub bulk_storage: Option<PathBuf>,
    /// `node.volume_image`; `None` if an existing config does not set it.
    pub volume_image: Option<bool>,
    /// `k3s.binary`.
    pub k3s_binary: Option<PathBuf>,
    /// `backup.space`.
    pub backup_space: Option<String>,
    /// `snapshot.recipient`.
    pub snapshot_recipient: Option<String>,
    /// `ingress.enabled`; `None` until the owner has decided.
    pub ingress: Option<bool>,
    /// `k3s.cluster_upgrades`, likewise.
    pub cluster_upgrades: Option<bool>,
}

impl Plan {
    /// The defaults, before anything is detected.
    pub fn new(is_master: bool, port: u16) -> Plan {
        Plan {
            uplink: None,
            anchors: is_master.then(Vec::new),
            are_anchors_detected: true,
            named_anchors: Vec::new(),
            endpoints: Vec::new(),
            port,
            storage: DEFAULT_STORAGE.into(),
            bulk_storage: None,
            volume_image: Some(true),
            k3s_binary: None,
            backup_space: None,
            snapshot_recipient: None,
            ingress: None,
            cluster_upgrades: None,
        }
    }

    /// Reads the plan back from an existing config, which may be invalid.
    pub fn from_config(config: &Table, is_master: bool) -> Plan {
        let value = |section: &str, key: &str| config.get(section)?.get(key);
        let path = |section, key| value(section, key)?.as_str().map(PathBuf::from);
        let text = |section, key| value(section, key)?.as_str().map(str::to_owned);
        let texts = |section, key| {
            let list = value(section, key).and_then(Value::as_array);
            list.into_iter().flatten().filter_map(Value::as_str)
        };
        let anchors: Vec<String> = texts("cluster", "anchors").map(str::to_owned).collect();
        let port = value("mesh", "port").and_then(|port| port.as_integer()?.try_into().ok());
        Plan {
            uplink: config.get("network").and_then(Uplink::from_config),
            are_anchors_detected: anchors.is_empty(),
            anchors: is_master.then_some(anchors),
            named_anchors: Vec::new(),
            endpoints: (texts("mesh", "endpoints").filter_map(|endpoint| endpoint.parse().ok()))
                .collect(),
            port: port.unwrap_or(DEFAULT_PORT),
            storage: path("node", "storage").unwrap_or(DEFAULT_STORAGE.into()),
            bulk_storage: path("node", "bulk_storage"),
            volume_image: value("node", "volume_image").and_then(Value::as_bool),
            k3s_binary: path("k3s", "binary"),
            backup_space: text("backup", "space"),
            snapshot_recipient: text("snapshot", "recipient"),
            ingress: value("ingress", "enabled").and_then(Value::as_bool),
            cluster_upgrades: value("k3s", "cluster_upgrades").and_then(Value::as_bool),
        }
    }

    pub fn uplink(&self) -> Option<&Uplink> {
        self.uplink.as_ref()
    }

    /// Makes the next [`Plan::resolve`] detect the uplink again.
    pub fn forget_uplink(&mut self) {
        self.uplink = None;
    }

    /// Replaces the uplink, and with it the anchors that were derived from it.
    pub fn set_uplink(&mut self, uplink: Uplink, machine: &Machine<'_>) {
        if let Some(anchors) = self.anchors.as_mut()
            && self.are_anchors_detected
        {
            let addresses = uplink.public_addresses(machine).into_iter();
            *anchors = (addresses.map(|ip| anchor_text((ip, self.port).into()))).collect();
        }
        self.uplink = Some(uplink);
    }

    /// Applies `options`, and detects what is still open.
    ///
    /// # Errors
    /// Those of [`Uplink::resolve`].
    pub fn resolve(&self, options: &Options, machine: &Machine<'_>) -> Result<Plan, Diagnostic> {
        let uplink = Uplink::resolve(options, self.uplink(), machine)?;
        let mut plan = Plan {
            port: options.port.unwrap_or(self.port),
            storage: options.storage.as_ref().unwrap_or(&self.storage).clone(),
            bulk_storage: options.bulk_storage.clone().or(self.bulk_storage.clone()),
            volume_image: options.volume_image.or(self.volume_image),
            k3s_binary: options.k3s_binary.clone().or(self.k3s_binary.clone()),
            backup_space: options.backup_space.clone().or(self.backup_space.clone()),
            snapshot_recipient: options
                .snapshot_recipient
                .clone()
                .or(self.snapshot_recipient.clone()),
            ingress: options.ingress.or(self.ingress),
            cluster_upgrades: options.cluster_upgrades.or(self.cluster_upgrades),
            ..self.clone()
        };
        if !options.anchors.is_empty() {
            plan.named_anchors.clone_from(&options.anchors);
        }
        let is_unedited = self.anchors == Some(self.named_anchors_with_port());
        let follows_port = plan.port != self.port && is_unedited && !self.are_anchors_detected;
        if !options.anchors.is_empty() || follows_port {
            plan.apply_named_anchors(&uplink, machine);
        }
        plan.set_uplink(uplink, machine);
        Ok(plan)
    }

    fn named_anchors_with_port(&self) -> Vec<String> {
        let named = self.named_anchors.iter();
        named.map(|anchor| with_port(anchor, self.port)).collect()
    }

    /// Replaces the anchors with the named ones, and the endpoints that came from them.
    fn apply_named_anchors(&mut self, uplink: &Uplink, machine: &Machine<'_>) {
        let earlier = self.anchors.iter().flatten();
        let earlier: Vec<SocketAddr> = earlier
            .filter_map(|anchor| literal_anchor(anchor))
            .collect();
        let anchors = self.named_anchors_with_port();
        // Behind a port forward the node cannot see that such an address is its own. It would
        // report it as unreachable, and not act as a relay.
        let own = uplink.public_addresses(machine);
        let is_forwarded =
            |endpoint: &SocketAddr| is_public(endpoint.ip()) && !own.contains(&endpoint.ip());
        let literal = anchors.iter().filter_map(|anchor| literal_anchor(anchor));
        let forwarded: Vec<SocketAddr> = literal.filter(is_forwarded).collect();
        self.endpoints
            .retain(|endpoint| !earlier.contains(endpoint) && !forwarded.contains(endpoint));
        self.endpoints.extend(forwarded);
        self.anchors = Some(anchors);
        self.are_anchors_detected = false;
    }

    /// Adds the router's port mappings to detected anchors, for each family that has none.
    pub fn add_router_endpoints(&mut self, mapped: impl Iterator<Item = SocketAddr>) {
        if !self.are_anchors_detected {
            return;
        }
        let Some(anchors) = &mut self.anchors else {
            return;
        };
        for endpoint in mapped {
            let mut known = anchors.iter().filter_map(|anchor| literal_anchor(anchor));
            if !known.any(|known| known.is_ipv4() == endpoint.is_ipv4()) {
                anchors.push(anchor_text(endpoint));
            }
        }
    }

    /// Whether a cluster created here is invisible to homes that have only IPv4.
    pub fn lacks_ipv4_anchor(&self) -> bool {
        let is_ipv6 =
            |anchor: &String| literal_anchor(anchor).is_some_and(|address| address.is_ipv6());
        self.anchors
            .as_ref()
            .is_some_and(|anchors| anchors.iter().all(is_ipv6))
    }
}

/// Adds the node's port to an anchor without one, which would otherwise mean the default port.
fn with_port(anchor: &str, port: u16) -> String {
    let host = anchor.trim_matches(['[', ']']);
    match host.parse::<Ipv6Addr>() {
        _ if port == DEFAULT_PORT => anchor.to_owned(),
        Ok(address) => format!("[{address}]:{port}"),
        Err(_) if host.contains(':') => anchor.to_owned(),
        Err(_) => format!("{host}:{port}"),
    }
}

#[cfg(test)]
pub(super) mod tests;
