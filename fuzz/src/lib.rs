//! What the fuzz targets share: a bound on memory, an identity that no seed knows, and those floors of hepto-node that read what
//! others wrote.
//!
//! hepto-node is a program. Made a library too, its tests would be compiled again at each change of it; so its modules are compiled
//! here, from where they stand.

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use hepto_mesh::address::Prefixes;
use hepto_mesh::core::Settings;
use hepto_mesh::identity::Identity;
use hepto_mesh::key::OverlayKey;
use hepto_mesh::name::ClusterName;

mod memory;

#[path = "../../crates/hepto-node/src"]
#[allow(dead_code, unused_imports)]
mod hepto_node {
    pub mod age;
    pub mod config;
    pub mod control;
    pub mod fault;
    pub mod inventory;
    pub mod invitation;
    pub mod paths;
    pub mod secret;
    pub mod status;
    pub mod text_file;
    pub mod uapi;
}
pub use hepto_node::*;

#[path = "../../crates/hepto-node/src/snapshot"]
#[allow(dead_code)]
mod snapshot {
    pub mod archive;
    pub mod store;
}
pub use snapshot::archive;

/// A cluster for which no seed was signed.
pub fn cluster() -> ClusterName {
    "fuzz".parse().expect("a name")
}

/// Whom the targets sign as.
pub fn identity(number: u8) -> Identity {
    Identity::from_secret(&[number; 32])
}

/// What a node of that cluster runs with. Its master is venus.
pub fn settings(node: &str) -> Settings {
    let key: OverlayKey = "abcdefghijklmnopqrstuvwxyz012345".parse().expect("a key");
    let ipv4 = "10.44.0.0/16".parse().expect("a prefix");
    Settings {
        cluster: cluster(),
        node: node.parse().expect("a name"),
        masters: vec!["venus".parse().expect("a name")],
        operator: None,
        keys: key.derive(&cluster()),
        prefixes: Prefixes::new(&cluster(), None, ipv4).expect("a plan"),
        port: 51820,
        mtu: 1320,
        anchors: Vec::new(),
        endpoints: Vec::new(),
        restored: 0,
        relay: None,
    }
}

/// What a future gives that has all it needs.
pub fn ready<T>(future: impl Future<Output = T>) -> T {
    let mut context = Context::from_waker(Waker::noop());
    match pin!(future).poll(&mut context) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("it waits for more than there is"),
    }
}
