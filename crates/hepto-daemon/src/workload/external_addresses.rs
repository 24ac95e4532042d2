//! Selects the node's external addresses, which are shown to clients outside the cluster.
//!
//! k3s's load balancer lists them on each Service and Ingress, and falls back to overlay addresses
//! only if no node has any (`podIPs` in k3s's pkg/cloudprovider/servicelb.go). So a node that lists
//! only an IPv6 address hides that it is also reachable over IPv4. k3s also puts them into
//! certificates, but does not use them for routes, peers or listeners.

use std::net::IpAddr;

use hepto_config::{Mode, Network};

/// The node's uplink addresses: per family the public ones, or else the private ones.
pub fn addresses(network: &Network) -> Vec<IpAddr> {
    if network.mode == Mode::Nat {
        // IPv6 addresses with a lifetime are left out: each change would restart k3s.
        let shared = hepto_net::shared_addresses(&network.interface).unwrap_or_default();
        let stable = shared
            .iter()
            .filter(|address| address.net.addr().is_ipv4() || address.lifetime.is_none());
        return select(
            &stable.map(|address| address.net.addr()).collect::<Vec<_>>(),
            true,
        );
    }
    let configured: Vec<IpAddr> = network.addresses.iter().map(|net| net.addr()).collect();
    select(&configured, network.auto)
}

/// `is_dynamic` means that the IPv6 address comes from the router and may change. It cannot be
/// passed to k3s, and a private IPv4 address alone would hide it. Then none is selected, and k3s
/// shows the overlay addresses of both families.
fn select(configured: &[IpAddr], is_dynamic: bool) -> Vec<IpAddr> {
    let of_family = |v4: bool| {
        let all = configured
            .iter()
            .filter(move |address| address.is_ipv4() == v4);
        let (public, private): (Vec<IpAddr>, Vec<IpAddr>) =
            all.partition(|address| is_public(address));
        match public.is_empty() && !is_dynamic {
            true => private,
            false => public,
        }
    };
    [of_family(true), of_family(false)].concat()
}

/// Whether the address is in a globally routable range.
fn is_public(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let is_cgnat = v4.octets()[0] == 100 && v4.octets()[1] & 0xc0 == 64;
            !(v4.is_private()
                || v4.is_loopback()
                || v4.is_link_local()
                || v4.is_unspecified()
                || is_cgnat)
        }
        // All global unicast addresses are allocated from 2000::/3.
        IpAddr::V6(v6) => v6.segments()[0] & 0xe000 == 0x2000,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(configured: &[&str], is_dynamic: bool) -> Vec<String> {
        let configured: Vec<_> = configured
            .iter()
            .map(|text| text.parse().unwrap())
            .collect();
        let selected = select(&configured, is_dynamic);
        selected.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn selects_addresses_of_each_family() {
        let home = ["2001:db8:1::10", "192.168.1.123"];
        assert_eq!(selected(&home, false), ["192.168.1.123", "2001:db8:1::10"]);
        assert_eq!(selected(&["192.168.1.123"], false), ["192.168.1.123"]);
        assert_eq!(selected(&["100.64.0.3", "fd00::1"], false).len(), 2);
    }

    #[test]
    fn prefers_public_addresses() {
        let mixed = ["192.168.1.5", "203.0.113.9", "fd00::1", "2001:db8::9"];
        assert_eq!(selected(&mixed, false), ["203.0.113.9", "2001:db8::9"]);
    }

    #[test]
    fn private_address_is_omitted_with_dynamic_ipv6() {
        assert_eq!(selected(&["192.168.1.123"], true), Vec::<String>::new());
        assert_eq!(selected(&["203.0.113.9"], true), ["203.0.113.9"]);
    }
}
