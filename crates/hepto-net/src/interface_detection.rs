//! The interfaces through which the machine reaches a router: candidates for a node's uplink,
//! ordered by the metrics of their default routes.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::error::Error;
use crate::interface::{Interface, query_netlink};
use crate::netlink;
use crate::state::{Address, Link, Origin, Route};

/// An interface with a default route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connection {
    /// The interface, with the machine's own addresses.
    pub interface: Interface,
    /// Its IPv4 default route.
    pub ipv4: Option<DefaultRoute>,
    /// Its IPv6 default route.
    pub ipv6: Option<DefaultRoute>,
}

/// The default route of one IP family on one interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DefaultRoute {
    /// The next hop, which may lie outside `network`.
    pub router: IpAddr,
    /// The machine's address, with the prefix length that it is configured with.
    pub address: IpNet,
    /// The same address with the prefix length of the LAN. A DHCPv6 address is a /128, so there it
    /// comes from the on-link route, or is assumed to be 64.
    pub network: IpNet,
    /// The address appears to come from SLAAC (RFC 4862). Some DHCPv6 clients look the same.
    pub is_autoconfigured: bool,
    /// The route's metric; the lowest wins.
    pub metric: u32,
}

/// Lists the connections of the calling thread's namespace, the preferred one first. Blocks for a
/// few milliseconds.
///
/// # Errors
/// A netlink request failed.
pub fn connections() -> Result<Vec<Connection>, Error> {
    query_netlink(async |host: &netlink::Netlink| {
        let links = host.links().await?;
        let addresses = host.addresses().await?;
        let routes = host.routes().await?;
        Ok(find_connections(&links, &addresses, &routes))
    })
}

fn find_connections(links: &[Link], addresses: &[Address], routes: &[Route]) -> Vec<Connection> {
    let connection = |link: &Link| {
        // A tunnel cannot carry an ipvlan or macvlan, and a bridge port passes all traffic to its
        // bridge.
        if link.mac.is_none() || link.is_enslaved {
            return None;
        }
        let connection = Connection {
            interface: Interface::new(link, addresses),
            ipv4: default_route(link, addresses, routes, true),
            ipv6: default_route(link, addresses, routes, false),
        };
        (connection.ipv4.is_some() || connection.ipv6.is_some()).then_some(connection)
    };
    let mut found: Vec<Connection> = links.iter().filter_map(connection).collect();
    let metric = |route: &Option<DefaultRoute>| route.map_or(u32::MAX, |route| route.metric);
    found.sort_by_key(|connection| (metric(&connection.ipv4), metric(&connection.ipv6)));
    found
}

fn default_route(
    link: &Link,
    addresses: &[Address],
    routes: &[Route],
    ipv4: bool,
) -> Option<DefaultRoute> {
    let routes = routes
        .iter()
        .filter(|route| route.link == link.index && route.destination.addr().is_ipv4() == ipv4);
    let defaults = routes
        .clone()
        .filter(|route| route.destination.prefix_len() == 0);
    let (router, route) = defaults
        .filter_map(|route| Some((route.gateway?, route)))
        .min_by_key(|(_, route)| route.metric)?;
    let candidates = addresses.iter().filter(|address| {
        let is_here = address.link == link.index && address.net.addr().is_ipv4() == ipv4;
        is_here && address.is_global() && !address.deprecated
    });
    let is_single = |net: IpNet| net.prefix_len() == net.max_prefix_len();
    // Prefer a global address to a ULA, then one that has a prefix, then the router's prefix.
    let address = candidates.min_by_key(|address| {
        let net = address.net;
        (is_ula(net.addr()), is_single(net), !net.contains(&router))
    })?;
    let net = address.net;
    let is_leased = address.lifetime.is_some();
    let is_dynamic = !ipv4 && (is_leased || route.origin == Origin::Advertised);
    let length = if is_dynamic && is_single(net) {
        routes
            .filter(|route| route.gateway.is_none())
            .map(|route| route.destination)
            .filter(|prefix| prefix.contains(&net) && !is_single(*prefix))
            .map(|prefix| prefix.prefix_len())
            .max()
            .unwrap_or(64)
    } else {
        net.prefix_len()
    };
    Some(DefaultRoute {
        router,
        address: net,
        network: IpNet::new(net.addr(), length).ok()?,
        is_autoconfigured: is_dynamic && net.prefix_len() == 64,
        metric: route.metric,
    })
}

fn is_ula(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unique_local())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::link;
    use crate::state::{Kind, Lifetime};

    fn net(text: &str) -> IpNet {
        text.parse().expect("an address with its prefix")
    }

    fn default(link: u32, via: &str, metric: u32, origin: Origin) -> Route {
        let gateway: IpAddr = via.parse().expect("an address");
        Route {
            destination: net(if gateway.is_ipv4() {
                "0.0.0.0/0"
            } else {
                "::/0"
            }),
            gateway: Some(gateway),
            onlink: false,
            metric,
            link,
            source: None,
            origin,
        }
    }

    fn links(names: &[&str]) -> Vec<Link> {
        let numbered = |(index, name): (u32, &&str)| Link {
            index,
            up: true,
            ..link(name, Kind::Other)
        };
        (2..).zip(names).map(numbered).collect()
    }

    fn at(link: u32, text: &str) -> Address {
        Address {
            link,
            net: net(text),
            tentative: false,
            duplicate: false,
            deprecated: false,
            lifetime: None,
        }
    }

    #[test]
    fn preferred_interface_comes_first_and_tunnels_are_skipped() {
        let mut links = links(&["wlan0", "eth0", "wg0", "eth1"]);
        links[2].mac = None;
        let addresses = [
            at(2, "192.168.1.7/24"),
            at(3, "192.168.1.6/24"),
            at(4, "10.8.0.2/24"),
            at(5, "10.1.0.1/24"),
        ];
        let routes = [
            default(2, "192.168.1.1", 600, Origin::Other),
            default(3, "192.168.1.1", 100, Origin::Other),
            default(4, "10.8.0.1", 50, Origin::Static),
        ];
        let found = find_connections(&links, &addresses, &routes);
        let names: Vec<&str> = found
            .iter()
            .map(|connection| connection.interface.name.as_str())
            .collect();
        assert_eq!(names, ["eth0", "wlan0"]);
        let route = found[0].ipv4.expect("a default route");
        assert_eq!(
            (route.router, route.address),
            (net("192.168.1.1/32").addr(), net("192.168.1.6/24"))
        );
        assert!(found[0].ipv6.is_none());
    }

    #[test]
    fn bridges_and_vlans_are_listed_but_bridge_ports_are_not() {
        let mut links = links(&["eth0", "br0", "eth1", "eth1.10"]);
        links[0].is_enslaved = true;
        let addresses = [
            at(2, "192.168.1.5/24"),
            at(3, "192.168.1.6/24"),
            at(5, "10.1.0.7/24"),
        ];
        let routes = [
            default(2, "192.168.1.1", 10, Origin::Static),
            default(3, "192.168.1.1", 100, Origin::Static),
            default(5, "10.1.0.1", 200, Origin::Static),
        ];
        let found = find_connections(&links, &addresses, &routes);
        let names: Vec<&str> = found
            .iter()
            .map(|connection| connection.interface.name.as_str())
            .collect();
        assert_eq!(names, ["br0", "eth1.10"]);
    }

    #[test]
    fn slaac_dhcpv6_and_static_addresses_are_distinguished() {
        let router = default(2, "fe80::1", 1024, Origin::Static);
        let detect = |addresses: &[Address]| {
            let found = find_connections(&links(&["eth0"]), addresses, &[router]);
            let route = found[0].ipv6.expect("a default route");
            (route.network.to_string(), route.is_autoconfigured)
        };
        let leased = |text| Address {
            lifetime: Some(Lifetime::default()),
            ..at(2, text)
        };
        let ula = at(2, "fd00:1::7/64");
        let slaac = leased("2001:db8:1::7/64");
        let dhcp = leased("2001:db8:1::9/128");
        for (addresses, network, is_autoconfigured) in [
            (&[ula, dhcp, slaac][..], "2001:db8:1::7/64", true),
            (&[ula, dhcp], "2001:db8:1::9/64", false),
            (&[ula, at(2, "2001:db8:1::7/64")], "2001:db8:1::7/64", false),
            (&[at(2, "2001:db8:1::7/128")], "2001:db8:1::7/128", false),
        ] {
            assert_eq!(detect(addresses), (network.to_owned(), is_autoconfigured));
        }
    }

    #[test]
    fn single_ipv4_address_with_an_on_link_gateway_is_a_connection() {
        let router = default(2, "172.31.1.1", 0, Origin::Static);
        let found = find_connections(&links(&["eth0"]), &[at(2, "198.51.100.7/32")], &[router]);
        let route = found[0].ipv4.expect("a default route");
        assert_eq!(route.network, net("198.51.100.7/32"));
    }
}
