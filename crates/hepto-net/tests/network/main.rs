//! Tests of a node's network on a real kernel. Each test runs in its own process, network namespace
//! and mount namespace with a private `/run`, so even a failed test leaves nothing behind. Needs
//! root, Debian's util-linux and iproute2, and nftables.
#![allow(clippy::unwrap_used)]

mod adoption;
mod advertisement;
mod bandwidth;
mod bridge;
mod conflict;
mod drift;
mod firewall;
mod host_link;
mod ipvlan;
mod lab;
mod lan_filter;
mod nat;
mod overlay;
mod parent;
mod tune;
mod uplink;
