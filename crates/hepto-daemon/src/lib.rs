//! The running node. It connects `hepto-net`, `hepto-tunnel`, `hepto-mesh`, `hepto-sandbox` and
//! `hepto-k3s` by passing plain data, and never parses a packet or uses netlink itself.
//!
//! Start reading at `cli/run.rs`, then `startup.rs` (setup and teardown), `core.rs` (decisions),
//! `event_loop.rs` (I/O) and `workload/driver.rs` (k3s's lifecycle). The features are [`services`].

pub mod cli;
mod cluster_status;
pub mod control_socket;
mod core;
mod dns_lookups;
pub mod egress;
mod event_loop;
mod failure;
mod features;
pub mod ha_state;
mod homes;
mod host;
pub mod http_server;
pub mod kernel_version;
mod limits;
pub mod log;
mod mesh_view;
mod missing_on_host;
pub mod new_masters;
mod overlay_key_file;
mod path_metrics;
pub mod path_probe;
mod pause;
mod peer_rates;
mod pod_cidr;
pub mod port_mapping;
mod reload;
mod reload_guard;
pub mod resolvers;
mod server_settings;
mod service_manager;
pub mod services;
pub mod settings;
mod shaping;
mod startup;
mod startup_inputs;
mod status_history;
pub mod successor;
mod traffic_classes;
mod tunnel_peers;
pub mod uapi;
mod watchdog;
mod workload;

pub use self::features::Features;
pub use self::limits::hard_thresholds as eviction_thresholds;
pub use self::pause::MARKER as PAUSE_MARKER;
pub use self::workload::acquire_request;
