//! Nodes of one home against a simulated router and clock.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::*;
use crate::mapping::Conflict;
use crate::protocol::Protocol;
use crate::timers::LEASE;

const PUBLIC: [u8; 4] = [203, 0, 113, 5];
const MESH: Port = Port::udp(51820);

fn route(host: u8) -> Route {
    Route {
        own: [192, 168, 1, host].into(),
        router: [192, 168, 1, 1].into(),
        link: 0,
    }
}

/// A NAT-PMP router: if a port is taken, it grants the next free one.
#[derive(Default)]
struct Router {
    /// External port to owner and internal port.
    table: BTreeMap<Port, (IpAddr, Port)>,
    ignores_deletes: bool,
}

impl Router {
    fn map(&mut self, own: IpAddr, port: Port, number: u16) -> MapResult {
        let mut external = Port { number, ..port };
        while self
            .table
            .get(&external)
            .is_some_and(|entry| *entry != (own, port))
        {
            external.number += 1;
        }
        self.table.insert(external, (own, port));
        MapResult::Mapped {
            external: SocketAddr::from((PUBLIC, external.number)),
            lease: LEASE,
        }
    }

    fn delete(&mut self, mapping: &Mapping) -> bool {
        if !self.ignores_deletes {
            let deleted = (mapping.route.own, mapping.internal());
            self.table.retain(|_, entry| *entry != deleted);
        }
        !self.ignores_deletes
    }

    fn give(&mut self, port: Port, host: u8) {
        self.table.insert(port, (route(host).own, port));
    }

    /// The external TCP ports of one host.
    fn web_ports(&self, host: u8) -> Vec<u16> {
        let entries = self.table.iter().filter(|(port, _)| port.is_fixed());
        let own = entries.filter(|(_, (owner, _))| *owner == route(host).own);
        own.map(|(port, _)| port.number).collect()
    }
}

struct Home {
    router: Router,
    nodes: Vec<PortSet>,
    now: Instant,
}

impl Home {
    /// A home with ingress nodes at these hosts.
    fn new(hosts: &[u8]) -> Home {
        #[allow(clippy::disallowed_methods)]
        let mut home = Home {
            router: Router::default(),
            nodes: Vec::new(),
            now: Instant::now(),
        };
        for host in hosts {
            home.start(*host, true, &[]);
        }
        home
    }

    fn start(&mut self, host: u8, maps_web: bool, inherited: &[Mapping]) {
        let mut node = PortSet::new(MESH.number, true, maps_web, inherited);
        node.set_routes(vec![route(host)], false, self.now);
        self.nodes.push(node);
    }

    /// Runs one step of a node. Returns whether it was idle.
    fn step(&mut self, index: usize) -> bool {
        let node = &mut self.nodes[index];
        match node.next_step(self.now) {
            Step::Request(request) => {
                let own = request.route.own;
                let external = request.external_port;
                let result = match request.protocol {
                    Protocol::NatPmp => self.router.map(own, request.port, external),
                    _ => MapResult::Unsupported,
                };
                node.handle_result(&request, result, self.now);
            }
            Step::Delete(mapping) => {
                node.handle_delete_result(mapping, self.router.delete(&mapping), self.now);
            }
            Step::Wait(_) => return true,
        }
        false
    }

    /// Interleaves the nodes' steps for `seconds` of simulated time.
    fn advance(&mut self, seconds: u64) {
        for _ in 0..seconds {
            let is_idle = (0..100).any(|_| {
                let idle = (0..self.nodes.len())
                    .filter(|index| self.step(*index))
                    .count();
                idle == self.nodes.len()
            });
            assert!(is_idle, "the nodes never become idle");
            self.now += Duration::from_secs(1);
        }
    }

    fn addresses(&self, index: usize) -> Vec<IpAddr> {
        WebOutcome::public_addresses(&self.nodes[index].web_outcomes())
    }

    fn conflicts(&self, index: usize) -> Vec<(u16, Conflict)> {
        let conflict = |web: WebOutcome| match web.outcome.state {
            State::Unavailable { conflict, .. } => Some((web.port, conflict)),
            _ => None,
        };
        let outcomes = self.nodes[index].web_outcomes().into_iter();
        outcomes.filter_map(conflict).collect()
    }
}

#[test]
fn web_ports_are_mapped_and_return_after_a_router_restart() {
    let mut home = Home::new(&[2]);
    let first = home.nodes[0].next_step(home.now);
    assert!(matches!(first, Step::Request(Request { port: MESH, .. })));
    home.advance(1);
    assert_eq!(home.router.web_ports(2), [80, 443]);
    assert_eq!(home.addresses(0), [IpAddr::from(PUBLIC)]);
    home.router.table.clear();
    home.nodes[0].announced(home.now);
    home.advance(1);
    assert_eq!(home.router.web_ports(2), [80, 443]);
    // Without an announcement, the periodic renewal restores them.
    home.router.table.clear();
    home.advance(301);
    assert_eq!(home.router.web_ports(2), [80, 443]);
}

#[test]
fn another_external_port_is_released_and_reported() {
    let mut home = Home::new(&[2]);
    home.router.give(HTTPS, 9);
    home.advance(1);
    assert_eq!(home.router.web_ports(2), [80]);
    assert_eq!(home.conflicts(0), [(443, Conflict::OtherPort(444))]);
    assert!(home.addresses(0).is_empty());
}

#[test]
fn status_does_not_change_during_a_retry() {
    let mut home = Home::new(&[2]);
    home.router.give(HTTP, 9);
    home.advance(1);
    let reported = home.nodes[0].web_outcomes();
    home.nodes[0].retry_now(home.now);
    while !home.step(0) {
        assert_eq!(home.nodes[0].web_outcomes(), reported);
    }
}

#[test]
fn two_nodes_never_keep_one_port_each() {
    let mut home = Home::new(&[2, 3]);
    // As after a router restart between two renewals.
    home.router.give(HTTP, 2);
    home.router.give(HTTPS, 3);
    let split = Mapping {
        route: route(3),
        protocol: Protocol::NatPmp,
        port: 443,
        transport: Transport::Tcp,
        external: SocketAddr::from((PUBLIC, 443)),
    };
    home.nodes.pop();
    home.start(3, true, &[split]);
    home.advance(60);
    assert_eq!(home.router.web_ports(2), [80, 443]);
    assert!(home.router.web_ports(3).is_empty());
    assert_eq!(home.conflicts(1), [(80, Conflict::OtherPort(81))]);
}

#[test]
fn second_node_takes_the_ports_soon_after_the_first_opts_out() {
    let mut home = Home::new(&[2, 3]);
    home.advance(3600);
    assert_eq!(home.router.web_ports(2), [80, 443]);
    let inherited = home.nodes.remove(0).mappings();
    home.start(2, false, &inherited);
    home.advance(122);
    assert!(home.router.web_ports(2).is_empty());
    assert_eq!(home.router.web_ports(3), [80, 443]);
    assert_eq!(home.router.table[&MESH].0, route(2).own, "the mesh stays");
    assert_eq!(home.nodes[1].web_outcomes(), []);
}

#[test]
fn reload_keeps_the_mappings_but_not_a_declined_port() {
    let mut home = Home::new(&[2]);
    home.router.give(HTTPS, 9);
    home.router.ignores_deletes = true;
    home.advance(1);
    assert_eq!(home.router.web_ports(2), [80, 444]);
    let inherited = home.nodes.remove(0).mappings();
    home.start(2, true, &inherited);
    let outcomes = home.nodes[0].web_outcomes();
    assert!(matches!(outcomes[0].outcome.state, State::Mapped { .. }));
    assert_eq!(outcomes[1].outcome.state, State::Pending);
    home.router.ignores_deletes = false;
    home.advance(1);
    assert_eq!(home.router.web_ports(2), [80]);
}

#[test]
fn retried_deletion_does_not_remove_a_new_mapping() {
    let mut home = Home::new(&[2]);
    home.router.give(HTTP, 9);
    home.router.ignores_deletes = true;
    home.advance(1);
    home.router.table.clear();
    home.router.ignores_deletes = false;
    home.nodes[0].announced(home.now);
    home.advance(20);
    assert_eq!(home.router.web_ports(2), [80, 443]);
}

#[test]
fn blocked_web_ports_are_closed_until_unblocked() {
    let mut home = Home::new(&[2]);
    home.advance(1);
    let inherited = home.nodes.remove(0).mappings();
    let mut node = PortSet::new(MESH.number, true, true, &inherited);
    node.set_routes(vec![route(2)], true, home.now);
    home.nodes.push(node);
    home.advance(1);
    assert_eq!(home.router.table.keys().collect::<Vec<_>>(), [&MESH]);
    home.nodes[0].set_routes(vec![route(2)], false, home.now);
    home.advance(1);
    assert_eq!(home.router.web_ports(2), [80, 443]);
}
