//! `[network]`: interface, addresses, MTU, ports and firewall. See also `gateway` and `resolver`.

use std::net::IpAddr;

use hepto_diagnostic::{Diagnostic, diagnostic, text};
use hepto_net::{Interface, MIN_UNFRAGMENTED_MTU};
use ipnet::IpNet;

use super::gateway::gateways;
use super::lan_access::lan_access;
use super::resolver::resolvers;
use super::{Checker, SpannedDiagnostic, nat};
use crate::defaults::DEFAULT_MTU;
use crate::file::{AUTO, NetworkSection, Spanned, Text};
use crate::{
    Bursts, FirewallMode, GOSSIP_PORT, LINE_PORT, Mode, Network, OpenPort, Protocol, STREAM_PORT,
};

/// The largest MTU of common Ethernet hardware, in bytes.
const MAX_MTU: u16 = 9216;

/// The kernel's `ALTIFNAMSIZ` without the trailing NUL. Alternative names may exceed the 15 bytes
/// of a primary name.
const MAX_INTERFACE_NAME_LEN: usize = 127;

pub(super) fn network(file: &NetworkSection, checker: &mut Checker<'_>) -> Option<Network> {
    let interface = checker.required("network", "interface", &file.interface);
    let interface = interface.and_then(|text| interface_name(text, checker));
    let modes = Mode::ALL.map(|mode| (mode.name(), mode));
    let mode = one_of(&file.mode, "network.mode", &modes, checker);
    let (addresses, gateways) = if file.is_nat() {
        nat::reject_addressing(file, checker);
        (Vec::new(), Vec::new())
    } else {
        let addresses = addresses(file, checker);
        let gateways = gateways(file, &addresses, checker);
        (addresses, gateways)
    };
    let dns = resolvers(file, &addresses, checker);
    let mtu = mtu(file.mtu.as_ref(), checker);
    if let Some((name, mtu)) = interface.as_ref().zip(mtu) {
        check_parent_mtu(file, name, mtu, checker);
    }
    let open = match &file.open {
        // The ports belong to the host: the node takes only those that the config lists.
        None if file.is_nat() => Vec::new(),
        texts => open(texts.as_ref(), checker),
    };
    let modes = [("on", FirewallMode::On), ("none", FirewallMode::None)];
    let firewall = one_of(&file.firewall, "network.firewall", &modes, checker);
    if let (Some(text), Some(FirewallMode::None)) = (&file.firewall, firewall) {
        checker.report_at(text.span(), diagnostic!(W_NET_FIREWALL));
    }
    let modes = [Bursts::Auto, Bursts::On, Bursts::Off].map(|mode| (mode.name(), mode));
    let udp_bursts = one_of(&file.udp_bursts, "network.udp_bursts", &modes, checker);
    let lan_access = lan_access(file, firewall, checker);
    Some(Network {
        interface: interface?,
        mode: mode?,
        addresses,
        auto: file.is_auto(),
        gateways,
        dns,
        mtu: mtu?,
        open,
        firewall: firewall?,
        tune_host: file.tune_host.as_ref().is_some_and(|tune| *tune.get_ref()),
        udp_bursts: udp_bursts?,
        host_link: file.has_host_link(),
        lan_access,
    })
}

fn interface_name(text: &Text, checker: &mut Checker<'_>) -> Option<String> {
    let name = text.get_ref();
    let diagnostic = if name.is_empty() {
        diagnostic!(E_NET_INTERFACE::empty, name)
    } else if name.len() > MAX_INTERFACE_NAME_LEN {
        diagnostic!(E_NET_INTERFACE::too_long, name)
    } else if name == "."
        || name == ".."
        || name
            .chars()
            .any(|c| c == '/' || c == ':' || c.is_whitespace())
    {
        diagnostic!(E_NET_INTERFACE::invalid_character, name)
    } else if name == "lo" {
        diagnostic!(E_NET_INTERFACE::loopback, name)
    } else {
        warn_if_absent(text, checker);
        return Some(name.clone());
    };
    checker.reject(text, diagnostic)
}

/// Warns if the interface does not exist. It may be plugged in later, but is usually a typo.
fn warn_if_absent(text: &Text, checker: &mut Checker<'_>) {
    let name = text.get_ref();
    let exists = |host: &[Interface]| host.iter().any(|interface| interface.has_name(name));
    if checker.host_interfaces.is_none_or(exists) {
        return;
    }
    let interfaces = describe_interfaces(checker.host_interfaces.unwrap_or_default());
    let diagnostic = diagnostic!(W_NET_PARENT_ABSENT::configured, name, interfaces);
    checker.report_at(text.span(), diagnostic);
}

/// Describes the host's connected interfaces, as a hint for a mistyped name.
pub fn describe_interfaces(host: &[Interface]) -> hepto_diagnostic::Text {
    let connected = host.iter().filter(|interface| interface.is_connected());
    let names: Vec<&str> = connected.map(|interface| interface.name.as_str()).collect();
    match names.as_slice() {
        [] => text!(host_interfaces_none),
        [name] => text!(host_interfaces_one, name),
        names => text!(host_interfaces_several, names = names.join(", ")),
    }
}

/// Rejects an MTU above that of the interface, which a router can lower through DHCP at any time.
fn check_parent_mtu(file: &NetworkSection, name: &str, mtu: u16, checker: &mut Checker<'_>) {
    let host = checker.host_interfaces.unwrap_or_default();
    let Some(parent) = host.iter().find(|interface| interface.has_name(name)) else {
        return;
    };
    if u32::from(mtu) <= parent.mtu {
        return;
    }
    let error = hepto_net::Error::MtuAboveParent {
        mtu: mtu.into(),
        parent: parent.name.clone(),
        parent_mtu: parent.mtu,
    };
    let written = file.mtu.as_ref().map(Spanned::span);
    let span = written.or_else(|| file.interface.as_ref().map(Spanned::span));
    let mut diagnostic = SpannedDiagnostic::new(error.diagnostic()).caused_by_host();
    diagnostic.span = span;
    checker.report(diagnostic);
}

/// Looks up a setting among the `known` values, the first of which is the default.
pub(super) fn one_of<T: Copy>(
    text: &Option<Text>,
    key: &str,
    known: &[(&str, T)],
    checker: &mut Checker<'_>,
) -> Option<T> {
    let Some(text) = text else {
        return Some(known[0].1);
    };
    if let Some((_, value)) = known.iter().find(|(name, _)| name == text.get_ref()) {
        return Some(*value);
    }
    let names: Vec<String> = known
        .iter()
        .map(|(name, _)| format!("\"{name}\""))
        .collect();
    let value = text.get_ref();
    let values = names.join(" or ");
    checker.reject(text, diagnostic!(E_CONFIG_VALUE, key, value, values))
}

fn addresses(file: &NetworkSection, checker: &mut Checker<'_>) -> Vec<IpNet> {
    let Some(texts) = checker.required("network", "addresses", &file.addresses) else {
        return Vec::new();
    };
    let mut valid: Vec<(IpNet, &Text)> = Vec::new();
    for text in texts.iter().filter(|text| text.get_ref() != AUTO) {
        let Some(net) = address(text, checker) else {
            continue;
        };
        match valid.iter().find(|(other, _)| other.addr() == net.addr()) {
            Some((_, first)) => {
                let diagnostic =
                    diagnostic!(E_NET_ADDR_DUP::listed_twice_in_config, address = net.addr());
                let diagnostic = SpannedDiagnostic::new(diagnostic).at(text.span());
                checker.report(diagnostic.related(first.span(), "first here"));
            }
            None => valid.push((net, text)),
        }
    }
    if texts.is_empty() && !checker.already_reported("network", "addresses") {
        checker.report_at(checker.section("network"), diagnostic!(E_NET_ADDR_NONE));
    }
    valid.into_iter().map(|(net, _)| net).collect()
}

fn address(text: &Text, checker: &mut Checker<'_>) -> Option<IpNet> {
    let written = text.get_ref();
    let diagnostic = match written.parse::<IpNet>() {
        Ok(net) => match check_usable(&net) {
            None => {
                if let Some(diagnostic) = host_conflict(&net, checker) {
                    checker.report_host_error(text.span(), diagnostic);
                }
                return Some(net);
            }
            Some(diagnostic) => diagnostic,
        },
        Err(_) => match written.parse::<IpAddr>() {
            Ok(address) => {
                let length = if address.is_ipv6() { 64 } else { 24 };
                diagnostic!(E_NET_ADDR_PREFIX, address, length)
            }
            Err(_) => diagnostic!(E_NET_ADDR_FORM, value = written),
        },
    };
    checker.reject(text, diagnostic)
}

/// Rejects an address that the host has. A DHCP server unaware of the node may have assigned it
/// later.
fn host_conflict(net: &IpNet, checker: &Checker<'_>) -> Option<Diagnostic> {
    let address = net.addr();
    let interface = &checker.interface_with(address)?.name;
    Some(diagnostic!(E_NET_ADDR_HOST::configured, address, interface))
}

fn check_usable(net: &IpNet) -> Option<Diagnostic> {
    let address = net.addr();
    let point_to_point = if address.is_ipv6() { 127 } else { 31 };
    let diagnostic = match address {
        _ if address.is_unspecified() => diagnostic!(E_NET_ADDR_USE::unspecified, address = net),
        _ if address.is_loopback() => diagnostic!(E_NET_ADDR_USE::loopback, address = net),
        _ if address.is_multicast() => diagnostic!(E_NET_ADDR_USE::multicast, address = net),
        IpAddr::V6(v6) if v6.is_unicast_link_local() => {
            diagnostic!(E_NET_ADDR_USE::link_local, address = net)
        }
        IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some() => {
            diagnostic!(E_NET_ADDR_USE::ipv4_mapped, address = net)
        }
        IpAddr::V4(v4) if v4.is_broadcast() => {
            diagnostic!(E_NET_ADDR_USE::broadcast, address = net)
        }
        _ if net.prefix_len() == 0 => diagnostic!(E_NET_ADDR_USE::zero_prefix, address = net),
        _ if net.prefix_len() < point_to_point && address == net.network() => {
            diagnostic!(E_NET_ADDR_USE::network, address = net)
        }
        IpAddr::V4(_) if net.prefix_len() < point_to_point && address == net.broadcast() => {
            diagnostic!(E_NET_ADDR_USE::network_broadcast, address = net)
        }
        _ => return None,
    };
    Some(diagnostic)
}

fn mtu(value: Option<&Spanned<i64>>, checker: &mut Checker<'_>) -> Option<u16> {
    let Some(value) = value else {
        return Some(DEFAULT_MTU);
    };
    let bytes = *value.get_ref();
    let valid = u16::try_from(bytes)
        .ok()
        .filter(|mtu| (1280..=MAX_MTU).contains(mtu));
    let diagnostic = match valid {
        None if bytes < 1280 => diagnostic!(E_NET_MTU::too_small, mtu = bytes),
        None => diagnostic!(E_NET_MTU::too_large, mtu = bytes),
        Some(mtu) if mtu < MIN_UNFRAGMENTED_MTU => {
            diagnostic!(W_NET_MTU, mtu, min = MIN_UNFRAGMENTED_MTU)
        }
        Some(_) => return valid,
    };
    checker.report_at(value.span(), diagnostic);
    valid
}

fn open(texts: Option<&Vec<Text>>, checker: &mut Checker<'_>) -> Vec<OpenPort> {
    let Some(texts) = texts else {
        return [80, 443]
            .map(|port| OpenPort {
                protocol: Protocol::Tcp,
                port,
            })
            .to_vec();
    };
    let mut ports: Vec<OpenPort> = texts
        .iter()
        .filter_map(|text| open_port(text, checker))
        .collect();
    ports.sort_unstable();
    ports.dedup();
    ports
}

fn open_port(text: &Text, checker: &mut Checker<'_>) -> Option<OpenPort> {
    let written = text.get_ref();
    let parsed = written.split_once('/').and_then(|(protocol, port)| {
        let protocol = match protocol {
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            _ => return None,
        };
        Some(OpenPort {
            protocol,
            port: port.parse().ok().filter(|port| *port != 0)?,
        })
    });
    let diagnostic = match parsed {
        Some(open) if [GOSSIP_PORT, LINE_PORT].contains(&open.port) => {
            diagnostic!(E_NET_OPEN::reserved, port = open.port)
        }
        Some(open) => {
            // Only a warning, because earlier releases accepted this port.
            if (open.protocol, open.port) == (Protocol::Tcp, STREAM_PORT) {
                let warning = diagnostic!(W_NET_OPEN_VOLUME, port = open.port);
                checker.report_at(text.span(), warning);
            }
            return Some(open);
        }
        None => diagnostic!(E_NET_OPEN::malformed, value = written),
    };
    checker.reject(text, diagnostic)
}

/// Whether this address could be reachable from another network.
pub(super) fn is_reachable(address: IpAddr) -> bool {
    let local = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.to_ipv4_mapped().is_some(),
    };
    !local && !address.is_loopback() && !address.is_multicast() && !address.is_unspecified()
}
