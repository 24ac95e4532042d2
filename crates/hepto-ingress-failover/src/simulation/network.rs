//! The simulated homes, their routers and the paths between them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::CheckResult;

/// What a router does with IPv4 connections to ports 80 and 443.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forward {
    /// To the node with this index.
    To(usize),
    Closed,
    AdminPage,
}

#[derive(Debug)]
pub struct Home {
    pub is_online: bool,
    /// Changing it changes the home's IPv4 address and its IPv6 prefix.
    pub lease: u8,
    pub has_ipv6: bool,
    pub is_ipv6_open: bool,
    pub is_behind_cgnat: bool,
    pub forward: Forward,
    /// The router reports its external address.
    pub has_upnp: bool,
}

#[derive(Debug, Default)]
pub struct Machine {
    pub home: usize,
    pub has_controller: bool,
}

#[derive(Debug, Default)]
pub struct Internet {
    pub homes: Vec<Home>,
    pub machines: Vec<Machine>,
    /// Ordered pairs of homes between which nothing passes.
    pub cuts: BTreeSet<(usize, usize)>,
    /// The cuts affect only the mesh.
    pub passes_http: bool,
    /// Connections fail at once, instead of timing out.
    pub rejects: bool,
    /// The homes with a replica of the site; `None` if the nodes know of no site.
    pub replicas: Option<Vec<usize>>,
}

impl Internet {
    pub fn ipv4(&self, home: usize) -> Ipv4Addr {
        Ipv4Addr::new(198, 51, home as u8, self.homes[home].lease)
    }

    pub fn ipv6(&self, node: usize) -> Option<Ipv6Addr> {
        let index = self.machines[node].home;
        let home = &self.homes[index];
        let address = [
            0x2001,
            0xdb8,
            index as u16,
            home.lease.into(),
            0,
            0,
            0,
            node as u16,
        ];
        home.has_ipv6.then(|| address.into())
    }

    pub fn cut(&mut self, one: usize, other: usize) {
        self.cuts.extend([(one, other), (other, one)]);
    }

    /// Whether the mesh works between two homes, directly or through a relay.
    pub fn is_connected(&self, one: usize, other: usize) -> bool {
        let is_direct = |a: usize, b: usize| {
            self.homes[a].is_online && self.homes[b].is_online && !self.cuts.contains(&(a, b))
        };
        one == other
            || (0..self.homes.len()).any(|relay| is_direct(one, relay) && is_direct(relay, other))
    }

    /// Whether the controller in a home reaches a replica.
    pub fn serves_site(&self, home: usize) -> bool {
        let is_usable = |replica: &usize| self.is_connected(home, *replica);
        self.replicas
            .as_ref()
            .is_none_or(|replicas| replicas.iter().any(is_usable))
    }

    /// Requests the check route from a home, or the site from a visitor's network.
    pub fn request(&self, from: Option<usize>, address: IpAddr) -> CheckResult {
        let closed = CheckResult::Closed(80);
        if from.is_some_and(|home| address.is_ipv6() && !self.homes[home].has_ipv6) {
            return CheckResult::Inconclusive;
        }
        let target = match address {
            IpAddr::V4(address) => (0..self.homes.len())
                .find(|home| self.ipv4(*home) == address && Some(*home) != from)
                .map(|home| (home, self.homes[home].forward)),
            IpAddr::V6(address) => (0..self.machines.len())
                .find(|node| self.ipv6(*node) == Some(address))
                .map(|node| (self.machines[node].home, Forward::To(node)))
                .filter(|(home, _)| self.homes[*home].is_ipv6_open),
        };
        let Some((home, forward)) = target else {
            return closed;
        };
        let is_cut = |from: usize| {
            !self.homes[from].is_online || (!self.passes_http && self.cuts.contains(&(from, home)))
        };
        match forward {
            _ if !self.homes[home].is_online || from.is_some_and(is_cut) => closed,
            _ if from.is_none() && !self.serves_site(home) => closed,
            Forward::To(node) if self.machines[node].has_controller => CheckResult::Reachable,
            Forward::AdminPage => CheckResult::OtherDevice(80),
            Forward::To(_) | Forward::Closed => closed,
        }
    }
}
