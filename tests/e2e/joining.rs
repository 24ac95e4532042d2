//! `create`, `invite` and `join` in homes behind routers, and on rented servers.

mod errors;
mod networks;
mod reach;
mod refusals;
mod rerun;

use hepto_tests::{Families, Lab, Lan, Machine, Node};

use crate::new_lab;

/// The IPv4 address of the first node in a home, to which its router forwards the mesh port.
const FORWARDED: &str = "192.168.1.100";

fn lab_with_internet() -> Lab {
    let lab = new_lab();
    lab.serve_dns_roots();
    lab
}

/// A running master named `mars` in home 1, without k3s.
struct Master<'a> {
    node: Node,
    machine: Machine<'a>,
    lan: Lan,
}

impl<'a> Master<'a> {
    fn create(lab: &'a Lab, lan: Lan, families: Families, options: &[&str]) -> Master<'a> {
        let machine = lan.machine(lab, 2, families);
        let options = [&["--no-k3s"], options].concat();
        machine.create("mars", &options).assert(0, &[]);
        let node = machine.start("mars");
        Master { node, machine, lan }
    }

    /// In an IPv4-only home, behind a port forward.
    fn with_port_forward(lab: &'a Lab) -> Master<'a> {
        let lan = Lan::new(lab, 1, "192.168.1");
        lan.forward_port(FORWARDED);
        let public = lan.public_ipv4();
        let options = ["--address", FORWARDED, "--anchor", &public];
        Master::create(lab, lan, Families::Ipv4, &options)
    }

    /// In an IPv6-only home with an open firewall.
    fn with_ipv6(lab: &'a Lab, options: &[&str]) -> Master<'a> {
        let lan = Lan::new(lab, 1, "192.168.1");
        lan.open_ipv6();
        Master::create(lab, lan, Families::Ipv6, options)
    }

    fn invite(&self, name: &str) -> String {
        self.machine.invite(&self.node, &[name]).token()
    }

    /// Invites `machine`, joins it, starts its node, and waits until that reaches the master.
    fn add(&self, machine: &Machine<'_>, name: &str, options: &[&str]) -> Node {
        machine.join(&self.invite(name), options).assert(0, &[]);
        let node = machine.start(name);
        wait_for_peer(&node, "mars");
        node
    }
}

/// Waits until `node` has a session with `peer`, and returns its entry in `peers --json`.
fn wait_for_peer(node: &Node, peer: &str) -> serde_json::Value {
    node.wait_for_peer(peer, "session", true)
}
