//! Tests that run the guides' code blocks, on hosts behind separate home routers.
//!
//! Each host has its own `/etc`, `/srv` and `/usr`. Differences from the guides:
//!
//! - The binary comes from the test build, and k3s is the stand-in, served by a mirror.
//! - The network mode is macvlan if the kernel lacks ipvlan.
//! - Scripts mock `apt`, `systemctl`, `scp` and `podman`. The `apt` mock installs files at the
//!   package's paths (`make dist-check` tests the real package). The `systemctl` mock starts a node
//!   with the installed unit's command (`make vm` tests real systemd).

mod first_cluster;
mod host;
mod how_to;
mod join_token;
mod k3s_mirror;
mod minimal_node;
mod page;
