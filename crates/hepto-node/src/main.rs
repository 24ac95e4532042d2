//! `hepto-node`: the binary that runs one node of a home-hosted Kubernetes cluster.
//!
//! Only this crate depends on `hepto-net`, `hepto-tunnel` and `hepto-mesh` together. It connects
//! them with `hepto-sandbox` and `hepto-k3s` by passing plain data, and never parses packets or
//! uses netlink itself. The config, snapshots and inventory import are in `hepto-config`,
//! `hepto-master-snapshot` and `hepto-inventory`. Start reading at `cli/run.rs`, then `node.rs`.

// Layers, lowest first and separated by blank lines. A module imports only from its own layer and
// from lower ones. `make lint` enforces this.

// Shared utilities.
mod kernel_version;
mod parallel;
mod path_probe;
mod secret_patterns;

// Logging, stored state and status reports.
mod log;
mod state;
mod status;

// Interfaces to a running node.
mod control;
mod metrics;
mod node_selection;
mod page;

// The node runtime.
mod node;
mod peer_rates;
mod tunnel_peers;
mod uapi;

// Implementation of the larger commands.
mod diagnose;
mod join_token;
mod operator;
mod path_mtu;
mod preflight;
mod setup;
mod systemd;
mod takeover;
mod uninstall;
mod volumes;

// The command line.
mod cli;

use std::process::ExitCode;

// The benchmark measures an upper bound without encryption. A node must never be built like that.
const _: () = assert!(
    hepto_tunnel::ENCRYPTS,
    "hepto-node cannot be built with hepto-tunnel's feature without-crypto"
);

fn main() -> ExitCode {
    cli::main()
}
