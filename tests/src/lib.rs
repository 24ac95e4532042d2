//! Harness for the end-to-end tests: complete nodes in separate homes, on one kernel.
//!
//! A test passes its body to [`isolated`], which runs it in a separate process with private mount,
//! network and PID namespaces. Nothing outlives the test, even if it fails. Inside, a [`Lab`] is a
//! network of homes (`hepto_lab`), a [`Node`] is a `hepto-node run` process in one of them,
//! and an [`Inventory`] lists a home's resources for leak checks. Tests wait for conditions with
//! [`until`] instead of sleeping.
//!
//! This crate drives a node as an operator does: through its config file, command line, signals and
//! network, never through its Rust types. Start reading at `node.rs`.

mod advertisement;
mod capture;
mod certificate;
mod cloudflare;
mod command;
mod cri;
mod damage;
mod desec;
mod disk;
mod dns_server;
mod etcd_database;
mod filter;
pub mod guide;
mod http_server;
mod interrupt;
mod inventory;
mod isolate;
mod lab;
mod laptop;
mod miniupnpd;
mod mirror;
mod node;
mod old_kernel;
mod onboarding;
mod parameter;
mod pod;
mod processes;
mod provider;
mod released;
mod restic;
mod router;
mod schema;
pub mod seccomp;
mod secret;
mod slow_disk;
mod slow_link;
mod stand_in;
mod status;
mod transactions;
mod volume;
mod wait;
mod webhook;

pub use advertisement::advertise_prefix;
pub use capture::{Capture, Datagram};
pub use certificate::write_certificate;
pub use cloudflare::Cloudflare;
pub use command::{Outcome, assert_contains, assert_lacks, enter, shell, stdout};
pub use cri::CriServer;
pub use damage::Damage;
pub use desec::{DesecLimits, DesecRefusal};
pub use disk::Disk;
pub use dns_server::serve_dns;
pub use etcd_database::{BoltValue, write_bolt_database, write_etcd_database, write_etcd_member};
pub use filter::Filter;
pub use hepto_lab::{Home, Internet, LAN, Namespaces, throughput};
pub use hepto_net::echo::{Echo, echo};
pub use http_server::{HttpRequest, self_signed_tls, serve_http, tls_config, write_response};
pub use inventory::{Inventory, cgroups};
pub use isolate::{cluster_name, directory, isolated, isolated_for};
pub use lab::{Lab, NodeSpec, net};
pub use laptop::Laptop;
pub use miniupnpd::Miniupnpd;
pub use mirror::{Fault, Identity, Mirror, Request};
pub use node::{Memory, Node, replace_file};
pub use old_kernel::on_linux_4_18;
pub use onboarding::{DNS_ROOTS, Families, Lan, Machine};
pub use parameter::parameter;
pub use pod::{PODS, Pod};
pub use processes::{PodFreezer, is_guard_running, poll_fast};
pub use provider::{Addressing, Provider, Server};
pub use released::{
    assert_preserved, read_json, read_list, releases, releases_with, unpack, unpack_storage,
};
pub use restic::{RepositoryCopy, files_under};
pub use router::{Router, enable_forwarding};
pub use schema::{schema, validate, validate_with};
pub use secret::{find_exposed, world_readable_files};
pub use slow_disk::SlowDisks;
pub use slow_link::SlowLink;
pub use stand_in::{sha256, stand_in, stored_path};
pub use status::{find_by, start_mesh, wait_for_mesh};
pub use transactions::{Transaction, Transactions};
pub use volume::local_path_volume;
pub use wait::{TIMEOUT, ensure, minutes, poll, scale_timeout, until, within};
pub use webhook::Webhook;
