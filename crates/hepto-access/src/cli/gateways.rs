//! Selects the nodes and addresses at which a new administrator's tunnels end.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use crate::profile::Gateway;
use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_mesh::identity::Identity;
use hepto_portmap::is_public;

use super::session::Session;

/// Sort key: what a laptop reaches from the most networks is first. Those without IPv4 translate it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Name,
    Ipv4,
    Ipv6,
    Private,
}

impl Reach {
    fn of(endpoint: &str) -> Reach {
        match endpoint.parse::<SocketAddr>() {
            Err(_) => Reach::Name,
            Ok(address) if !is_public(address.ip()) => Reach::Private,
            Ok(SocketAddr::V4(_)) => Reach::Ipv4,
            Ok(SocketAddr::V6(_)) => Reach::Ipv6,
        }
    }
}

/// Returns the usable ones of the `named` nodes and endpoints, or else of the anchors.
pub fn select(session: &Session, mut named: Vec<(String, String)>) -> anyhow::Result<Vec<Gateway>> {
    let is_automatic = named.is_empty();
    if is_automatic {
        for anchor in hepto_status::query_status(&session.run)?.mesh.anchors {
            let own = anchor.answers.is_none().then(|| session.run.node.clone());
            let node = own.or_else(|| member_at(session, &anchor.anchor));
            named.push((node.unwrap_or_default(), anchor.anchor));
        }
    }
    let identity = Identity::load(&session.config.node_directory().join("identity"))?;
    let own_key = BASE64_STANDARD.encode(
        identity
            .context("the node has no identity")?
            .wireguard_public(),
    );
    let mut gateways: Vec<Gateway> = Vec::new();
    for (name, endpoint) in named {
        let route = session.members.route(&name).ok();
        let node = name
            .parse()
            .ok()
            .filter(|node| !session.unsupported.contains(node));
        let (Some(node), Some(IpAddr::V6(address))) = (node, route.map(|route| route.target))
        else {
            eprintln!(
                "warning: {}",
                diagnostic!(W_ADMIN_GATEWAY::unknown, endpoint)
            );
            continue;
        };
        let peer = session.peers.iter().find(|peer| peer.name == name);
        let public_key = peer.map_or(&own_key, |peer| &peer.public_key).clone();
        match gateways.iter_mut().find(|gateway| gateway.node == node) {
            Some(gateway) => gateway.endpoints.push(endpoint),
            None => gateways.push(Gateway {
                node,
                endpoints: vec![endpoint],
                public_key,
                address,
            }),
        }
    }
    if is_automatic {
        for warning in gateways.iter_mut().filter_map(sort_endpoints) {
            eprintln!("warning: {warning}");
        }
    }
    ensure!(!gateways.is_empty(), diagnostic!(E_ADMIN_GATEWAY));
    Ok(gateways)
}

/// Puts first the endpoint that the config will use. Returns a warning if that needs IPv6.
fn sort_endpoints(gateway: &mut Gateway) -> Option<Diagnostic> {
    gateway
        .endpoints
        .sort_by_key(|endpoint| Reach::of(endpoint));
    let needs_ipv6 = Reach::of(gateway.endpoints.first()?) == Reach::Ipv6;
    needs_ipv6.then(|| diagnostic!(W_ADMIN_GATEWAY::ipv6_only, node = gateway.node))
}

/// Returns the member that is reached at an anchor, or else the one that advertises it.
fn member_at(session: &Session, anchor: &str) -> Option<String> {
    let addresses: Vec<_> = anchor.to_socket_addrs().ok()?.collect();
    let is_anchor = |endpoint: &SocketAddr| addresses.contains(endpoint);
    let peers = || session.peers.iter();
    let direct = peers().find(|peer| peer.relay.is_none() && peer.endpoint.iter().any(is_anchor));
    let advertised = peers().find(|peer| peer.endpoints.iter().any(is_anchor));
    Some(direct.or(advertised)?.name.clone())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;
    use crate::list::Scope;
    use crate::{profile, testing};

    #[test]
    fn config_has_the_endpoint_that_most_networks_reach() {
        let name = "home.test:1";
        let ipv4 = "198.51.100.1:1";
        let ipv6 = "[2001:db8::1]:1";
        for (anchors, expected) in [
            ([ipv6, ipv4], ipv4),
            ([ipv4, name], name),
            (["192.168.1.2:1", ipv6], ipv6),
        ] {
            let mut gateway = Gateway {
                node: testing::name("mars"),
                endpoints: anchors.map(str::to_owned).into(),
                public_key: String::new(),
                address: Ipv6Addr::LOCALHOST,
            };
            assert_eq!(sort_endpoints(&mut gateway).is_some(), expected == ipv6);
            let config =
                profile::tunnels("labo", &testing::grant(1, Scope::Cluster), &[gateway], None);
            let used = config
                .lines()
                .filter_map(|line| line.strip_prefix("Endpoint = "));
            assert_eq!(used.collect::<Vec<_>>(), [expected]);
        }
    }
}
