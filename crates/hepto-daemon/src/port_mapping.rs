//! Requests port mappings from the home's router, from inside the node's namespace: the mesh's
//! port, and an ingress node's web ports. In NAT mode the requests are sent from the host's
//! namespace, for the host's addresses.
//!
//! This is not a service: services read it from their view, its changes must reach the mesh at once,
//! and its mappings must outlast k3s in a teardown. Commands also use it without a running node.

pub(crate) mod web;

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use blake2::{Blake2s256, Digest};
use hepto_config::{Config, Mode};
use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_mesh::identity::Identity;
use hepto_net::{Netns, Network, OpenPort, UplinkState};
use hepto_portmap::{DESCRIPTION_PREFIX, Nonce, Outcome, PortMapper, Settings, Uplink, WebOutcome};
use hepto_status::{PortState, PortStatus};

use crate::settings::ingress_ports;

/// File in the run directory that lists the open mappings, for the next process after a reload or a
/// crash.
const FILE: &str = "open-ports";

/// Handle to the port mapper's thread, if there is one.
pub struct PortMapping {
    mapper: Option<PortMapper>,
    is_nat: bool,
    /// The web ports to map; empty unless this is an ingress node.
    web_ports: Vec<OpenPort>,
    web_settings: web::Settings,
    /// The state that was last logged.
    logged: Vec<PortStatus>,
    logged_web_addresses: Vec<IpAddr>,
    logged_web_problems: Vec<(IpAddr, Diagnostic)>,
}

impl PortMapping {
    /// Starts the port mapper if the config enables it, and otherwise removes the mappings of an
    /// earlier run. A failure is not fatal.
    pub fn start(config: &Config, identity: &Identity, run_directory: &Path, entry: Netns) -> Self {
        let file = run_directory.join(FILE);
        PortMapping::open(
            config,
            nonce(identity),
            Some(file.as_path()),
            ingress_ports(config),
            entry,
        )
    }

    /// Starts a port mapper without a state file, for a temporary network. It maps only the mesh's
    /// port.
    pub fn temporary(config: &Config, nonce: Nonce, entry: Netns) -> Self {
        PortMapping::open(config, nonce, None, Vec::new(), entry)
    }

    fn open(
        config: &Config,
        nonce: Nonce,
        file: Option<&Path>,
        web_ports: Vec<OpenPort>,
        entry: Netns,
    ) -> Self {
        let settings = Settings {
            port: config.mesh.port,
            enabled: config.mesh.open_port,
            web: !web_ports.is_empty(),
            name: format!("{DESCRIPTION_PREFIX}{}", config.instance()),
            nonce,
            file: file.map(Path::to_owned),
        };
        let is_nat = config.network.mode == Mode::Nat;
        let enter = move || if is_nat { Ok(()) } else { entry.enter() };
        let mapper = PortMapper::start(settings, Box::new(enter));
        let mapper = mapper.unwrap_or_else(|error| {
            log!(WARN, diagnostic!(W_PORT_THREAD), %error);
            None
        });
        PortMapping {
            mapper,
            is_nat,
            web_ports,
            web_settings: web::Settings::new(config),
            logged: Vec::new(),
            logged_web_addresses: Vec::new(),
            logged_web_problems: Vec::new(),
        }
    }

    /// Passes the current uplink to the port mapper. `own` are the node's usable addresses.
    pub fn update_uplink(&mut self, own: &[IpAddr], network: &Network) {
        let Some(mapper) = &mut self.mapper else {
            return;
        };
        // A port that the host does not forward to the node belongs to one of the host's services.
        let is_forwarded = |port| network.nat().is_some_and(|nat| nat.ports.contains(port));
        let is_web_blocked = self.is_nat && !self.web_ports.iter().all(is_forwarded);
        let uplink = match network.uplink() {
            UplinkState::Up { ifindex, .. } => Uplink {
                own: own.to_vec(),
                routers: network.routers().to_vec(),
                link: match network.parent() {
                    Some(parent) if self.is_nat => parent.link.index,
                    _ => ifindex,
                },
                is_web_blocked,
            },
            UplinkState::WaitingForParent | UplinkState::Refused => Uplink::default(),
        };
        mapper.set_uplink(uplink);
    }

    /// `None` if the node requests no mappings.
    pub fn mapper(&self) -> Option<&PortMapper> {
        self.mapper.as_ref()
    }

    /// Retries immediately. Call this after the link was down, since the router may have changed.
    pub fn retry_now(&self) {
        if let Some(mapper) = &self.mapper {
            mapper.retry_now();
        }
    }

    /// Waits until a mapping's state changes. Cancel-safe.
    pub async fn changed(&mut self) {
        match &mut self.mapper {
            Some(mapper) => mapper.changed().await,
            None => std::future::pending().await,
        }
    }

    /// Waits until every router has been tried. Cancel-safe.
    pub async fn wait_idle(&mut self) {
        if let Some(mapper) = &mut self.mapper {
            mapper.wait_idle().await;
        }
    }

    /// The current result for the mesh's port on each address.
    pub fn outcomes(&self) -> Vec<Outcome> {
        self.mapper
            .as_ref()
            .map_or_else(Vec::new, PortMapper::outcomes)
    }

    /// The external endpoints of the mappings.
    pub fn endpoints(&self) -> Vec<SocketAddr> {
        self.outcomes()
            .iter()
            .filter_map(Outcome::endpoint)
            .collect()
    }

    /// The current result for each web port and address. Empty if none is requested.
    pub fn web_outcomes(&self) -> Vec<WebOutcome> {
        self.mapper
            .as_ref()
            .map_or_else(Vec::new, PortMapper::web_outcomes)
    }

    /// The public addresses at which the router has opened both web ports.
    pub fn web_addresses(&self) -> Vec<IpAddr> {
        WebOutcome::public_addresses(&self.web_outcomes())
    }

    /// Why the web ports are not mapped, with the local address concerned. Visitors may get through
    /// anyway, if the owner has opened the ports by hand.
    pub fn web_problems(&self) -> Vec<(IpAddr, Diagnostic)> {
        web::problems(&self.web_outcomes(), &self.outcomes(), self.web_settings)
    }

    /// Logs the results that have changed.
    pub fn log(&mut self) {
        let current: Vec<PortStatus> = self.outcomes().iter().map(PortStatus::from).collect();
        let results = current
            .iter()
            .filter(|port| port.state != PortState::Pending);
        for port in results.filter(|port| !self.logged.contains(port)) {
            tracing::info!(address = %port.address, "{}", port.text);
        }
        self.logged = current;
        let addresses = self.web_addresses();
        let problems = self.web_problems();
        for address in addresses
            .iter()
            .filter(|address| !self.logged_web_addresses.contains(address))
        {
            tracing::info!(%address, "the router has opened TCP ports 80 and 443 to this node");
        }
        for (_, problem) in problems
            .iter()
            .filter(|problem| !self.logged_web_problems.contains(problem))
        {
            problem.log();
        }
        self.logged_web_addresses = addresses;
        self.logged_web_problems = problems;
    }

    /// Removes the mappings from the routers.
    pub async fn stop(self) {
        if let Some(mapper) = self.mapper {
            mapper.stop().await;
        }
    }
}

/// The nonce by which a router recognizes the node. It is stable across reboots.
fn nonce(identity: &Identity) -> Nonce {
    let digest = Blake2s256::new_with_prefix(b"hepto port mapping")
        .chain_update(*identity.wireguard_private())
        .finalize();
    *digest.first_chunk().expect("a digest has 32 bytes")
}
