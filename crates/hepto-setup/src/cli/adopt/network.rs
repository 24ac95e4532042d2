//! Decides which of a node's network settings still hold on this machine.

use std::net::IpAddr;

use hepto_config::Mode;
use hepto_diagnostic::Diagnostic;
use hepto_portmap::is_public;
use toml::{Table, Value};

use crate::cli::storage_steps::set;
use crate::uplink::FamilyConfig;
use crate::{Address, Draft, Machine, Options, Uplink};

/// Keeps each of the `old` addresses that works here, because port forwards and other homes may
/// name it. `has_old_interface`: this machine has an interface of the old name.
pub fn select(
    old: Option<&Uplink>,
    has_old_interface: bool,
    options: &Options,
    machine: &Machine<'_>,
) -> Result<Uplink, Diagnostic> {
    let Some(old) = old else {
        return Uplink::resolve(options, None, machine);
    };
    let connected: Vec<&String> = machine
        .connections
        .iter()
        .map(|connection| &connection.interface.name)
        .collect();
    let in_old_lan = connected.iter().copied().find(|name| {
        old.families()
            .any(|family| is_in_lan(family, name, machine) == Some(true))
    });
    let interface = options
        .interface
        .as_ref()
        .or(has_old_interface.then_some(&old.interface))
        .or(in_old_lan)
        .or(connected.first().copied());
    let Some(interface) = interface else {
        return Uplink::resolve(options, None, machine);
    };
    let is_usable = |family: &FamilyConfig| {
        is_in_lan(family, interface, machine) != Some(false)
            && !is_taken(family, interface, machine)
    };
    let keeps_ipv4 = old.ipv4.as_ref().is_none_or(is_usable);
    let keeps_ipv6 = old.ipv6.as_ref().is_none_or(is_usable);
    let mut uplink = Uplink {
        interface: interface.clone(),
        ..old.clone()
    };
    if !keeps_ipv4 || !keeps_ipv6 {
        let on_interface = Options {
            interface: Some(interface.clone()),
            ..Options::default()
        };
        let detected = Uplink::resolve(&on_interface, None, machine)?;
        if keeps_ipv4 && old.ipv4.is_some() {
            uplink.ipv6 = detected.ipv6;
        } else {
            uplink = detected;
            if uplink.mode != Mode::Nat && old.mode == Mode::Macvlan {
                uplink.mode = old.mode;
            }
        }
    }
    Uplink::resolve(options, Some(&uplink), machine)
}

/// Returns `None` for SLAAC, and if the machine has no route to compare with.
fn is_in_lan(family: &FamilyConfig, interface: &str, machine: &Machine<'_>) -> Option<bool> {
    let Address::WithPrefix(network) = family.address else {
        return None;
    };
    let is_ipv4 = family.address.is_ipv4();
    let route = machine.route(interface, is_ipv4)?;
    Some(match family.gateway {
        Some(gateway) if is_ipv4 => gateway.via == route.router,
        _ => route.network.contains(&network.addr()),
    })
}

/// Many homes have the same private network.
fn is_taken(family: &FamilyConfig, interface: &str, machine: &Machine<'_>) -> bool {
    let Address::WithPrefix(network) = family.address else {
        return false;
    };
    let IpAddr::V4(address) = network.addr() else {
        return false;
    };
    machine
        .route(interface, true)
        .is_some_and(|route| route.address.addr() == address)
        || machine
            .local_nodes
            .addresses()
            .any(|other| other == address)
        || (machine.probe_unused)(&[address], interface).is_empty()
}

/// Returns the config with this uplink, and without the settings that only held in another LAN.
pub fn apply(config: &Table, uplink: &Uplink) -> Table {
    let mut config = config.clone();
    let old = config.get("network").and_then(Uplink::from_config);
    let before = old.as_ref().map(Draft::uplink_table).unwrap_or_default();
    let after = Draft::uplink_table(uplink);
    let router = |uplink: &Uplink| uplink.ipv4.as_ref().and_then(|family| family.gateway);
    let is_other_lan = old.is_some_and(|old| router(&old) != router(uplink));
    if let Some(Value::Table(network)) = config.get_mut("network") {
        network.retain(|key, _| !before.contains_key(key) || after.contains_key(key));
        if is_other_lan && let Some(Value::Array(resolvers)) = network.get_mut("dns") {
            resolvers.retain(|resolver| {
                resolver
                    .as_str()
                    .and_then(|text| text.parse().ok())
                    .is_some_and(is_public)
            });
            if resolvers.is_empty() {
                network.remove("dns");
            }
        }
    }
    if is_other_lan && let Some(Value::Table(mesh)) = config.get_mut("mesh") {
        mesh.remove("endpoints");
    }
    for (key, value) in after {
        if before.get(&key) != Some(&value) {
            set(&mut config, "network", &key, value);
        }
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::{TestMachine, home};

    fn adopted(addresses: &str, router: &str) -> Table {
        let text = format!(
            "mesh.endpoints = ['203.0.113.7:1']\n[network]\ninterface = 'eth9'\n\
             addresses = [{addresses}]\ngateways = ['{router}']\ndns = ['{router}']"
        );
        let config: Table = text.parse().expect("valid TOML");
        let old = Uplink::from_config(&config["network"]);
        let host = TestMachine::new(&home());
        let uplink = select(old.as_ref(), false, &Options::default(), &host.machine());
        apply(&config, &uplink.expect("the machine has a router"))
    }

    #[test]
    fn same_lan_keeps_all_addresses_on_the_new_interface() {
        let config = adopted("'10.0.0.9/24', '10.0.0.10/24'", "10.0.0.1");
        assert_eq!(config["network"]["interface"].as_str(), Some("wlan0"));
        assert_eq!(
            config["network"]["addresses"][1].as_str(),
            Some("10.0.0.10/24")
        );
        assert!(config["mesh"].get("endpoints").is_some());
    }

    #[test]
    fn new_ipv6_prefix_keeps_the_ipv4_address() {
        let config = adopted("'2001:db8:9::9/64', '192.168.1.9/24'", "192.168.1.254");
        assert_eq!(
            config["network"]["addresses"],
            Value::from(vec!["auto", "192.168.1.9/24"])
        );
    }

    #[test]
    fn other_lan_drops_the_old_routers_settings() {
        let config = adopted("'192.168.1.9/24'", "192.168.1.1");
        assert_eq!(
            config["network"]["gateways"],
            Value::from(vec!["192.168.1.254"])
        );
        assert!(
            config["network"].get("dns").is_none() && config["mesh"].get("endpoints").is_none()
        );
    }

    #[test]
    fn address_of_the_new_machine_is_not_kept() {
        let config = adopted("'192.168.1.7/24'", "192.168.1.254");
        assert!(!config.to_string().contains("192.168.1.7/"));
    }
}
