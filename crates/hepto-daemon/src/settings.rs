//! Converts the config into the settings of each component.

use std::net::IpAddr;
use std::path::PathBuf;

use hepto_config::{
    Bursts, Config, DATAGRAM_PORT, FirewallMode, GOSSIP_PORT, INGRESS_PORTS, LINE_PORT, LanAccess,
    Mode, Protocol, Relay, STREAM_PORT,
};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_master_snapshot::restore;
use hepto_mesh::core::Anchor;
use hepto_net::{
    Bandwidth, Firewall, Gateway, LanFilter, OpenPort, Overlay, Proto, Rates, Settings, Uplink,
    UplinkKind,
};
use hepto_tunnel::{Offload, Options};
use ipnet::IpNet;
use zeroize::Zeroizing;

use crate::traffic_classes;

/// Name of the overlay interface in every node's namespace.
pub const OVERLAY_LINK: &str = "hepto0";

/// The desired state of the namespace, with the overlay addresses for collision counter `attempt`.
pub fn network(config: &Config, attempt: u8) -> Settings {
    let cluster = config.cluster.name.as_str();
    let node = config.node.name.as_str();
    let kind = match config.network.mode {
        Mode::Ipvlan => UplinkKind::Ipvlan,
        Mode::Macvlan => UplinkKind::Macvlan,
        Mode::Nat => UplinkKind::Nat,
    };
    Settings {
        namespace: config.namespace(),
        marker: hepto_net::stable_address::marker(cluster, node),
        uplink: Uplink {
            parent: config.network.interface.clone(),
            kind,
            mac: (kind == UplinkKind::Macvlan)
                .then(|| hepto_net::stable_address::mac_for(cluster, node)),
            mtu: Some(config.network.mtu.into()),
            addresses: config.network.addresses.clone(),
            auto: config.network.auto,
            gateways: config
                .network
                .gateways
                .iter()
                .map(|gateway| Gateway {
                    via: gateway.via,
                    onlink: gateway.onlink,
                })
                .collect(),
            tune: config.network.tune_host,
            forwarded: forwarded_ports(config),
        },
        overlay: Overlay {
            link: OVERLAY_LINK.into(),
            mtu: config.tunnel_mtu().into(),
            addresses: overlay_networks(config, attempt),
            own: own_networks(config),
        },
        host_link: config.network.host_link,
        firewall: match config.network.firewall {
            FirewallMode::None => Firewall::Off,
            FirewallMode::On => Firewall::On {
                mesh_port: config.mesh.port,
                gossip_port: GOSSIP_PORT,
                master_snapshot_port: LINE_PORT,
                volume_port: STREAM_PORT,
                check_port: DATAGRAM_PORT,
                open: open_ports(config),
                ingress: ingress_ports(config),
                upnp_discovery: (upnp_routers(config), hepto_portmap::SEARCH_PORT),
            },
        },
        lan_filter: match &config.network.lan_access {
            LanAccess::Unset | LanAccess::All => None,
            LanAccess::Only(allowed) => Some(LanFilter {
                allowed: allowed.clone(),
                ..LanFilter::default()
            }),
        },
        bandwidth: Bandwidth {
            rates: Rates {
                up: config.limits.up,
                down: config.limits.down,
            },
            mesh_port: config.mesh.port,
        },
        filter_bridges: config.k3s.is_some(),
    }
}

fn open_ports(config: &Config) -> Vec<OpenPort> {
    let open = config.network.open.iter();
    open.map(|open| OpenPort {
        proto: protocol(open.protocol),
        port: open.port,
    })
    .collect()
}

/// The ports on which the node accepts visitors; none unless it is an ingress node.
pub fn ingress_ports(config: &Config) -> Vec<OpenPort> {
    if !config.ingress.enabled {
        return Vec::new();
    }
    let proto = Proto::Tcp;
    INGRESS_PORTS.map(|port| OpenPort { proto, port }).into()
}

/// The host's ports that are forwarded to a node in NAT mode.
fn forwarded_ports(config: &Config) -> Vec<OpenPort> {
    if config.network.mode != Mode::Nat {
        return Vec::new();
    }
    let mesh = OpenPort {
        proto: Proto::Udp,
        port: config.mesh.port,
    };
    let mut ports = vec![mesh];
    for port in open_ports(config).into_iter().chain(ingress_ports(config)) {
        if !ports.contains(&port) {
            ports.push(port);
        }
    }
    ports
}

/// The routers to which UPnP discovery may be sent. It supports only IPv4.
fn upnp_routers(config: &Config) -> Vec<IpAddr> {
    let routers = config.network.gateways.iter().map(|gateway| gateway.via);
    routers
        .filter(|via| config.mesh.open_port && via.is_ipv4())
        .collect()
}

fn protocol(protocol: Protocol) -> Proto {
    match protocol {
        Protocol::Tcp => Proto::Tcp,
        Protocol::Udp => Proto::Udp,
    }
}

/// This node's overlay addresses, IPv4 first, as k3s expects.
pub fn overlay_addresses(config: &Config, attempt: u8) -> [IpAddr; 2] {
    let prefixes = &config.cluster.prefixes;
    let node = &config.node.name;
    [
        prefixes.overlay_v4(node, attempt).into(),
        prefixes.overlay_v6(node, attempt).into(),
    ]
}

/// The overlay addresses with the prefix length of the whole overlay, so that all nodes are
/// on-link.
pub fn overlay_networks(config: &Config, attempt: u8) -> Vec<IpNet> {
    let prefixes = &config.cluster.prefixes;
    let [v4, v6] = overlay_addresses(config, attempt);
    vec![
        IpNet::new_assert(v4, prefixes.overlay_net_v4().prefix_len()),
        IpNet::new_assert(v6, prefixes.overlay_net_v6().prefix_len()),
    ]
}

/// The tunnel's options.
pub fn tunnel(config: &Config, attempt: u8, private_key: Zeroizing<[u8; 32]>) -> Options {
    let mut options = Options::new(private_key);
    options.addresses = overlay_addresses(config, attempt).to_vec();
    options.priorities = traffic_classes::priorities();
    if config.ingress.enabled {
        // Traefik then retries with another replica at once. Kubernetes needs minutes to remove the
        // endpoints of an offline node, and cannot do so without a master.
        options.reject_offline.clone_from(&config.cluster.pod_cidrs);
    }
    if let Relay::Limited(bits) = config.mesh.relay {
        options.relay_limit = Some(bits / 8);
    }
    match config.network.udp_bursts {
        Bursts::Auto => {}
        Bursts::On => options.probe_bursts = false,
        Bursts::Off => {
            options.offload = Offload {
                uso: false,
                udp_segment: false,
                ..Offload::ALL
            }
        }
    }
    options
}

/// All cluster-internal networks. They must never appear on the uplink.
pub fn own_networks(config: &Config) -> Vec<IpNet> {
    let cluster = &config.cluster;
    let prefixes = &config.cluster.prefixes;
    let overlay: [IpNet; 2] = [
        prefixes.overlay_net_v4().into(),
        prefixes.overlay_net_v6().into(),
    ];
    [&overlay[..], &cluster.pod_cidrs, &cluster.service_cidrs].concat()
}

/// Directory of the mesh's peer store, pins and counters.
pub fn mesh_directory(config: &Config) -> PathBuf {
    config.node_directory().join("mesh")
}

/// The mesh's settings.
///
/// # Errors
/// If the restore marker cannot be read.
pub fn mesh(config: &Config) -> Result<hepto_mesh_io::driver::Settings, Diagnostic> {
    Ok(hepto_mesh_io::driver::Settings {
        cluster: config.cluster.name.clone(),
        node: config.node.name.clone(),
        masters: config.cluster.masters.iter().cloned().collect(),
        operator: config.cluster.operator,
        key: config.cluster.overlay_key.clone(),
        port: config.mesh.port,
        prefixes: config.cluster.prefixes.clone(),
        mtu: config.tunnel_mtu(),
        anchors: anchors(config),
        endpoints: config.mesh.endpoints.clone(),
        restored: restore::restored_at(config)?,
        relay: match config.mesh.relay {
            Relay::Auto => None,
            Relay::Off => Some(false),
            Relay::On | Relay::Limited(_) => Some(true),
        },
        directory: mesh_directory(config),
        // Without the firewall, anyone on the LAN could reach the gossip port.
        gossip: config.network.firewall == FirewallMode::On,
    })
}

/// The configured anchors, in the mesh's type.
pub fn anchors(config: &Config) -> Vec<Anchor> {
    config
        .cluster
        .anchors
        .iter()
        .map(|anchor| Anchor {
            host: anchor.host.clone(),
            port: anchor.port,
        })
        .collect()
}

/// The error for a host interface that has no address to share in NAT mode.
pub fn no_nat_address(interface: &str) -> Diagnostic {
    diagnostic!(E_NET_NAT_NO_ADDR, interface)
}

/// Whether this node has run before. Every start of the mesh writes the peer store, so a start that
/// failed earlier than that does not count.
pub fn has_run(config: &Config) -> bool {
    hepto_mesh_io::driver::has_peer_store(&mesh_directory(config))
}
