//! End-to-end tests with complete nodes and real packets, one test per guarantee.
//!
//! Every test runs in its own process (`hepto_tests::isolated`) and fails with a short message if
//! not run as root. Modules with long tests have names early in the alphabet, so that they start
//! first and run in parallel with the others.

mod anchors;
mod background_traffic;
mod bursts;
mod busy_node;
mod clock;
mod collision;
mod colocation;
mod connection_loss;
mod connectivity;
mod create_join;
mod ddns;
mod demo;
mod diagnose;
mod dns;
mod failover;
mod first_packet;
mod flood;
mod guide;
mod host_link;
mod ingress;
mod joining;
mod key_rotation;
mod lab;
mod log;
mod master_snapshot;
mod membership;
mod mesh;
mod metrics;
mod migration;
mod mtu;
mod nat_mode;
mod notifications;
mod notify_socket;
mod old_kernel;
mod open_port;
mod overlay_key;
mod page;
mod parent_interface;
mod path_mtu;
mod peers;
mod port_scan;
mod preflight;
mod probes;
mod prompts;
mod relay;
mod released;
mod reload;
mod renumber;
mod restart;
mod retired_key;
mod revocation;
mod search_domain;
mod secret;
mod shaping;
mod stop;
mod timing;
mod wait;
mod watchdog;
mod wesher;
mod wg;

use std::time::Duration;

use hepto_tests::{Lab, Node, start_mesh};

/// The binary under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_hepto-node");

fn new_lab() -> Lab {
    Lab::new(PROGRAM)
}

/// Starts one node per home, and waits until all are connected. The first is the master.
fn start_cluster(names: &[&str]) -> (Lab, Vec<Node>) {
    let lab = new_lab();
    let mut nodes = lab.nodes(names);
    start_mesh(&mut nodes);
    (lab, nodes)
}

fn seconds(number: u64) -> Duration {
    Duration::from_secs(number)
}
