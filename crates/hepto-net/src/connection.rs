//! By which interfaces a machine reaches its router: where a node can have its own uplink, before anybody has written a config.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::error::Error;
use crate::interface::{Interface, ask_kernel};
use crate::netlink;
use crate::state::{Address, Link, Origin, Route, is_link_local};

/// An interface that leads to a router.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connection {
    /// The interface, with the machine's own addresses.
    pub interface: Interface,
    /// How it leads there by IPv4.
    pub ipv4: Option<Way>,
    /// How it does by IPv6.
    pub ipv6: Option<Way>,
}

/// The way to a router in one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Way {
    /// The router.
    pub router: IpAddr,
    /// Whether no address's prefix has it, and it is on the link all the same.
    pub onlink: bool,
    /// The machine's own address there, with the prefix of the home's network.
    pub own: IpNet,
    /// Whether the address came by itself from what a router announces (RFC 4862), and goes with that.
    pub is_announced: bool,
    /// What the machine prefers it by; the lowest wins.
    pub metric: u32,
}

/// The connections of the calling thread's namespace, the host's on the main thread; the one that the machine prefers first. Waits
/// for the kernel some milliseconds.
///
/// # Errors
/// The kernel does not tell.
pub fn connections() -> Result<Vec<Connection>, Error> {
    let look = async |host: &netlink::Netlink| {
        let (links, addresses) = (host.links().await?, host.addresses().await?);
        let routes = host.routes().await?;
        Ok(among(&links, &addresses, &routes))
    };
    ask_kernel(look)
}

fn among(links: &[Link], addresses: &[Address], routes: &[Route]) -> Vec<Connection> {
    let connection = |link: &Link| {
        // A node has a link of its own to the same wire: a tunnel has none, and a port hands all it hears to its bridge.
        if link.mac.is_none() || link.captive {
            return None;
        }
        let connection = Connection {
            interface: Interface::new(link, addresses),
            ipv4: way(link, addresses, routes, true),
            ipv6: way(link, addresses, routes, false),
        };
        (connection.ipv4.is_some() || connection.ipv6.is_some()).then_some(connection)
    };
    let mut found: Vec<Connection> = links.iter().filter_map(connection).collect();
    let metric = |way: &Option<Way>| way.map_or(u32::MAX, |way| way.metric);
    found.sort_by_key(|connection| (metric(&connection.ipv4), metric(&connection.ipv6)));
    found
}

fn way(link: &Link, addresses: &[Address], routes: &[Route], v4: bool) -> Option<Way> {
    let default = routes.iter().filter(|route| {
        let is_default = route.destination.prefix_len() == 0;
        is_default && route.link == link.index && route.destination.addr().is_ipv4() == v4
    });
    let (router, route) = default
        .filter_map(|route| Some((route.gateway?, route)))
        .min_by_key(|(_, route)| route.metric)?;
    let own = addresses.iter().filter(|address| {
        let is_ours = address.link == link.index && address.net.addr().is_ipv4() == v4;
        // A single address says nothing of the network around it, as one of DHCPv6 does not.
        let is_alone = address.net.prefix_len() == address.net.max_prefix_len();
        is_ours && address.is_global() && !address.deprecated && !is_alone
    });
    // Private IPv6 addresses lead to no other home; one that holds the router is in the router's network.
    let rank = |address: &&Address| {
        (
            is_private_v6(address.net.addr()),
            !address.net.contains(&router),
        )
    };
    let own = own.min_by_key(rank)?;
    let is_link_local = is_link_local(router);
    Some(Way {
        router,
        onlink: !is_link_local && !own.net.contains(&router),
        own: own.net,
        is_announced: !v4 && (own.lifetime.is_some() || route.origin == Origin::Advertised),
        metric: route.metric,
    })
}

fn is_private_v6(address: IpAddr) -> bool {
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
    fn the_interface_that_the_machine_prefers_comes_first_and_tunnels_never() {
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
        let found = among(&links, &addresses, &routes);
        let names: Vec<&str> = found.iter().map(|it| it.interface.name.as_str()).collect();
        assert_eq!(names, ["eth0", "wlan0"]);
        let way = found[0].ipv4.expect("it leads to a router");
        assert_eq!(
            (way.router, way.own),
            (net("192.168.1.1/32").addr(), net("192.168.1.6/24"))
        );
        assert!(found[0].ipv6.is_none() && !way.onlink);
    }

    #[test]
    fn a_bridge_stands_for_its_ports_and_a_vlan_for_itself() {
        let mut links = links(&["eth0", "br0", "eth1", "eth1.10"]);
        links[0].captive = true;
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
        let found = among(&links, &addresses, &routes);
        let names: Vec<&str> = found.iter().map(|it| it.interface.name.as_str()).collect();
        assert_eq!(names, ["br0", "eth1.10"]);
    }

    #[test]
    fn an_announced_address_is_told_from_one_that_was_written_down() {
        let links = links(&["eth0"]);
        let announced = Address {
            lifetime: Some(Lifetime::default()),
            ..at(2, "2001:db8:1::7/64")
        };
        let private = at(2, "fd00:1::7/64");
        let router = default(2, "fe80::1", 1024, Origin::Static);
        let is_announced = |addresses: &[Address]| {
            let found = among(&links, addresses, &[router]);
            let way = found[0].ipv6.expect("it leads to a router");
            assert_eq!(way.own, net("2001:db8:1::7/64"));
            way.is_announced
        };
        assert!(is_announced(&[private, announced]));
        assert!(!is_announced(&[private, at(2, "2001:db8:1::7/64")]));
        // A machine of which only a single address is known.
        assert!(among(&links, &[at(2, "2001:db8:1::7/128")], &[router]).is_empty());
    }
}
