//! Node placement: on the Internet, or behind a home router, which may be behind a CGNAT.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::World;
use crate::node::Node;
use crate::router::Router;

/// A network segment: behind the router with this index, or the Internet.
pub type Segment = Option<usize>;

impl World {
    /// Puts a node into a new home behind `router`. Returns the router's index.
    pub fn put_behind(&mut self, node: usize, router: Router) -> usize {
        self.routers.push(router);
        let home = self.routers.len() - 1;
        self.put_into(node, home);
        home
    }

    /// Puts a node into a new home behind an ordinary NAT, whose address is 30.0.0.`node`.
    pub fn put_behind_nat(&mut self, node: usize) {
        let number = u8::try_from(node).expect("node index fits");
        self.put_behind(node, Router::new([30, 0, 0, number]));
    }

    /// Puts a node into the home of that router. All homes use the same private prefix.
    pub fn put_into(&mut self, node: usize, home: usize) {
        self.nodes[node].router = None;
        let number = self
            .nodes
            .iter()
            .filter(|machine| machine.router == Some(home));
        let host = u8::try_from(number.count()).expect("host number fits in u8") + 2;
        self.nodes[node].router = Some(home);
        let ipv6 = self.nodes[node].addresses.iter().copied();
        let ipv6: Vec<IpAddr> = ipv6.filter(IpAddr::is_ipv6).collect();
        let ipv4 = IpAddr::from([192, 168, 1, host]);
        self.readdress(node, [ipv4].into_iter().chain(ipv6).collect());
    }

    /// The router of a node's home.
    pub fn router(&mut self, node: usize) -> &mut Router {
        let home = self.nodes[node].router.expect("node has a router");
        &mut self.routers[home]
    }

    /// Returns a node's public IP address.
    pub fn outer_address(&self, node: usize, ipv4: bool) -> Option<IpAddr> {
        let own = self.nodes[node].addresses.iter();
        let own = own.copied().find(|ip| ip.is_ipv4() == ipv4)?;
        if !ipv4 {
            return Some(own);
        }
        let routers = self.routers_above(node, true);
        let public = routers.last().map(|router| self.routers[*router].public);
        Some(public.map_or(own, IpAddr::V4))
    }

    /// Whether any of `addresses` is the node's public address.
    pub fn is_behind(&self, node: usize, addresses: &[IpAddr]) -> bool {
        let seen = [true, false].map(|ipv4| self.outer_address(node, ipv4));
        seen.iter().flatten().any(|ip| addresses.contains(ip))
    }

    /// Returns a node's interface and configured addresses.
    pub fn published_addresses(&self, node: usize) -> BTreeSet<SocketAddr> {
        let machine = &self.nodes[node];
        let own = machine
            .addresses
            .iter()
            .map(|ip| SocketAddr::new(*ip, machine.port));
        own.chain(machine.settings.endpoints.iter().copied())
            .collect()
    }

    /// Clears the state of all routers in front of a node.
    pub fn restart_routers(&mut self, node: usize) {
        for router in self.routers_above(node, true) {
            self.routers[router].restart();
        }
    }

    /// Returns the routers that an outbound packet of this family passes.
    fn routers_above(&self, node: usize, ipv4: bool) -> Vec<usize> {
        let first = self.nodes[node].router;
        if !ipv4 {
            return first.into_iter().collect();
        }
        let carrier = |router: &usize| self.routers[*router].carrier;
        std::iter::successors(first, carrier).collect()
    }

    /// Returns the node's source address for packets to `to`, and whether they stay in its home.
    fn source(&self, node: usize, port: u16, to: SocketAddr) -> Option<(SocketAddr, bool)> {
        let machine = &self.nodes[node];
        let own = machine
            .addresses
            .iter()
            .find(|ip| ip.is_ipv4() == to.is_ipv4());
        let is_neighbour =
            |other: &Node| other.router == machine.router && other.addresses.contains(&to.ip());
        let is_local = machine.router.is_some() && self.nodes.iter().any(is_neighbour);
        Some((SocketAddr::new(*own?, port), is_local))
    }

    /// Returns the segment that a packet from the node's port to `to` would reach, and its source
    /// address there. No router supports hairpinning.
    pub(super) fn seen_from(&self, node: usize, to: SocketAddr) -> Option<(Segment, SocketAddr)> {
        let (own, is_local) = self.source(node, self.nodes[node].port, to)?;
        if is_local {
            return Some((self.nodes[node].router, own));
        }
        let routers = self.routers_above(node, to.is_ipv4());
        let seen = routers.iter().try_fold(own, |from, router| {
            let from = self.routers[*router].seen_from(from, to, self.now);
            (from.ip() != to.ip()).then_some(from)
        });
        Some((None, seen?))
    }

    /// Like [`World::seen_from`], but also updates the routers' state.
    pub fn send_outbound(
        &mut self,
        node: usize,
        port: u16,
        to: SocketAddr,
    ) -> Option<(Segment, SocketAddr)> {
        let (own, is_local) = self.source(node, port, to)?;
        if is_local {
            return Some((self.nodes[node].router, own));
        }
        let routers = self.routers_above(node, to.is_ipv4());
        let seen = routers.iter().try_fold(own, |from, router| {
            let from = self.routers[*router].outbound(from, to, self.now);
            (from.ip() != to.ip()).then_some(from)
        });
        Some((None, seen?))
    }

    /// Sends from node `one` to `to`. Returns the observed source address if `other` receives it.
    pub fn try_deliver(&mut self, one: usize, other: usize, to: SocketAddr) -> Option<SocketAddr> {
        let (segment, from) = self.send_outbound(one, self.nodes[one].port, to)?;
        let is_routable = self.is_routable(segment, from, to);
        (is_routable && self.deliver(segment, from, to) == Some(other)).then_some(from)
    }

    /// Delivers a packet in `segment` to a node, or else to the router at `to`. Returns the node.
    pub(super) fn deliver(
        &mut self,
        segment: Segment,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Option<usize> {
        let receiver = self.receiver(segment, from, to);
        if receiver.is_none()
            && let Some(router) = self.router_at(segment, to.ip())
        {
            self.routers[router].track_unsolicited(from, to, self.now);
        }
        receiver
    }

    /// Returns the node that would receive a packet in `segment` addressed to `to`.
    pub(super) fn receiver(
        &self,
        segment: Segment,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Option<usize> {
        let mut segment = segment;
        let mut to = to;
        if segment.is_none() && to.is_ipv6() {
            let mut nodes = self.nodes.iter();
            segment = nodes
                .find(|machine| machine.addresses.contains(&to.ip()))?
                .router;
            if let Some(router) = segment {
                self.routers[router].inbound(from, to, self.now)?;
            }
        }
        while to.is_ipv4()
            && let Some(router) = self.router_at(segment, to.ip())
        {
            to = self.routers[router].inbound(from, to, self.now)?;
            segment = Some(router);
        }
        let is_destination =
            |machine: &Node| machine.router == segment && machine.addresses.contains(&to.ip());
        self.nodes
            .iter()
            .position(|node| is_destination(node) && node.port == to.port())
    }

    fn router_at(&self, segment: Segment, ip: IpAddr) -> Option<usize> {
        let mut routers = self.routers.iter();
        routers.position(|router| router.carrier == segment && IpAddr::V4(router.public) == ip)
    }
}
