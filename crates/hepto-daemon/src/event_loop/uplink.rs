//! Reacts to changes in the network of a running node.

use std::io;
use std::time::Instant;

use hepto_config::describe_interfaces;
use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_mesh::core::Update;
use hepto_net::arp::Conflict;
use hepto_net::{Event as NetworkEvent, ParentChange, ParentStatus, UplinkState};
use hepto_tunnel::Socket;

use super::EventLoop;
use crate::failure::exit_without_teardown;
use crate::services::lan_access;

impl EventLoop<'_> {
    /// Reconciles the namespace with the desired state. A failure is logged and retried later.
    pub(super) async fn converge(&mut self) {
        match self.parts.network.converge().await {
            Ok(converged) => self.set_uplink(converged.uplink),
            Err(error) => {
                log!(ERROR, error.diagnostic());
                // The failure may have occurred after the uplink came up. The mesh can then use it.
                if let uplink @ UplinkState::Up { .. } = self.parts.network.uplink() {
                    self.set_uplink(uplink);
                }
            }
        }
    }

    /// Reloads the firewall if there is a new resolver or a new public address.
    pub(super) async fn update_lan_filter(&mut self) {
        let Some(filter) = self.parts.network.lan_filter_mut() else {
            return;
        };
        let public = self.services.public_addresses.borrow().clone();
        let directory = self.setup.state.run_directory();
        let resolv_conf = self.host.resolvers.text();
        if lan_access::update(filter, directory, resolv_conf, &public) {
            self.converge().await;
        }
    }

    /// Runs one step of automatic shaping.
    pub(super) async fn shape(&mut self) {
        if self
            .shaping
            .tick(self.parts.network, self.parts.tunnel)
            .await
        {
            self.converge().await;
        }
    }

    pub(super) fn set_uplink(&mut self, uplink: UplinkState) {
        let index = match uplink {
            UplinkState::Up { ifindex, .. } => Some(ifindex),
            UplinkState::WaitingForParent => {
                let interface = &self.setup.config.network.interface;
                log!(WARN, diagnostic!(W_NET_PARENT_ABSENT::waiting), interface);
                None
            }
            // The code that tried to create the uplink reports the reason.
            UplinkState::Refused => None,
        };
        if let Err(error) = self.parts.tunnel.set_uplink(index) {
            log!(ERROR, diagnostic!(E_TUNNEL_SOCKET_OPTION::bind_uplink), %error);
        }
    }

    /// Switches to the configured source port (`own`) or to a random one.
    pub(super) async fn change_port(&mut self, own: bool) {
        let port = if own { self.setup.config.mesh.port } else { 0 };
        let namespace = self.parts.network.netns();
        let opened = namespace.spawn(move || Socket::open(port)).await;
        let tunnel = self.parts.tunnel;
        let changed = match opened {
            Ok(Ok(socket)) => tunnel.set_socket(&socket),
            Ok(Err(error)) => Err(io::Error::other(error)),
            Err(error) => Err(error),
        };
        match changed {
            Ok(()) if own => tracing::info!(port, "the mesh is back on its configured port"),
            Ok(()) => {
                let port = tunnel.port();
                tracing::info!(
                    port,
                    "no other node is reachable: the mesh is trying another port"
                );
            }
            // The mesh requests another change later.
            Err(error) => tracing::debug!(%error, port, "the mesh stays on its port"),
        }
        self.set_uplink(self.parts.network.uplink());
        self.parts.mesh.update(Update::Port(tunnel.port()));
    }

    /// Finds out what has changed in the node's network, and handles it.
    pub(super) async fn check_network(&mut self) {
        match self.parts.network.take_event().await {
            Ok(Some(event)) => self.on_network(event).await,
            Ok(None) => {}
            Err(error) => exit_without_teardown(&error.into()),
        }
    }

    async fn on_network(&mut self, event: NetworkEvent) {
        log_event(&event, self.parent());
        let renamed = matches!(event, NetworkEvent::Parent(ParentChange::Renamed));
        // The router may have been restarted or replaced.
        if let NetworkEvent::Parent(ParentChange::Appeared | ParentChange::Up) = event {
            self.parts.port.retry_now();
        }
        let actions = self.core.on_network(event);
        self.execute(actions).await;
        if renamed {
            for problem in self.parent_problems() {
                log!(WARN, problem);
            }
        }
    }

    /// Checks whether another machine uses one of the node's IPv4 addresses.
    pub(super) fn poll_address_conflicts(&mut self) {
        let parent = self.parts.network.parent().map(|parent| &parent.link);
        for conflict in self.conflicts.poll(parent, Instant::now()) {
            self.conflict_problem(conflict).log();
        }
    }

    pub(super) fn conflict_problem(&self, Conflict { address, other_mac }: Conflict) -> Diagnostic {
        diagnostic!(
            E_NET_ADDR_DUP::arp_conflict,
            mac = other_mac,
            interface = self.parent(),
            address
        )
    }

    /// The current name of the host's interface.
    pub(super) fn parent(&self) -> &str {
        let parent = self.parts.network.parent();
        parent.map_or(&self.setup.config.network.interface, |parent| &parent.name)
    }

    /// Problems of the host's interface.
    pub(super) fn parent_problems(&self) -> Vec<Diagnostic> {
        let configured = &self.setup.config.network.interface;
        let Some(parent) = self.parts.network.parent() else {
            return vec![missing_parent(
                configured,
                self.parts.network.same_mac_link(),
            )];
        };
        let config = self.setup.config.path.display();
        let name = &parent.name;
        let name_problem = match parent.status {
            ParentStatus::Named => None,
            ParentStatus::Renamed => Some(diagnostic!(
                W_NET_PARENT_RENAMED,
                interface = configured,
                name,
                config
            )),
            ParentStatus::Former => Some(diagnostic!(
                W_NET_PARENT_ABSENT::previous_in_use,
                interface = configured,
                previous = name
            )),
        };
        let is_down = !parent.link.up || !parent.link.carrier;
        let down = is_down.then(|| diagnostic!(W_NET_PARENT_DOWN, interface = name));
        let nat = self.parts.network.nat();
        let no_address = nat.filter(|nat| nat.addresses.is_empty() && down.is_none());
        let no_address = no_address.map(|_| crate::settings::no_nat_address(name));
        [name_problem, down, no_address]
            .into_iter()
            .flatten()
            .collect()
    }
}

fn missing_parent(interface: &str, same_mac_link: Option<&str>) -> Diagnostic {
    match same_mac_link {
        Some(name) => diagnostic!(W_NET_PARENT_ABSENT::same_mac, interface, name),
        None => {
            let interfaces = describe_interfaces(&hepto_net::interfaces().unwrap_or_default());
            diagnostic!(W_NET_PARENT_ABSENT::unplugged, interface, interfaces)
        }
    }
}

/// Logs a network event. `parent` is the name of the host's interface.
fn log_event(event: &NetworkEvent, parent: &str) {
    match event {
        NetworkEvent::Addresses(_)
        | NetworkEvent::PodRoutes(_)
        | NetworkEvent::RetryDue
        | NetworkEvent::OverlayGone => {}
        NetworkEvent::DuplicateAddress(address) => {
            log!(ERROR, diagnostic!(E_NET_ADDR_DUP::duplicate_detected), %address);
        }
        NetworkEvent::AddressPending(address) => {
            log!(WARN, diagnostic!(W_NET_ADDR_PENDING, interface = parent), %address);
        }
        NetworkEvent::Parent(change) => {
            tracing::info!(interface = parent, ?change, "the host's interface changed");
        }
        NetworkEvent::HostAddress(address) => {
            tracing::info!(%address, "the host acquired or released this address of the node");
        }
        NetworkEvent::HostFirewall => {
            tracing::info!("the host's firewall or sysctls changed; restoring the NAT uplink");
        }
        NetworkEvent::Renumbered => {
            tracing::info!("updating the node's network after an address change");
        }
        NetworkEvent::UplinkGone | NetworkEvent::FirewallGone | NetworkEvent::Drift => {
            log!(WARN, diagnostic!(W_NET_DRIFT::restoring), ?event);
        }
    }
}
