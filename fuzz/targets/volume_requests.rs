//! The bodies of volume requests and responses, and a node's handling of them.
#![no_main]

use std::time::Duration;

use hepto_base::Timestamp;
use hepto_fuzz as _;
use hepto_volume::core::node::{Node, Saved};
use hepto_volume::model::{Now, Snapshot};
use hepto_volume::repository::message as repository;
use hepto_volume::repository::overview::Difference;
use hepto_volume::requests::{RenewRequest, RestoreCheck, SyncResponse};
use libfuzzer_sys::fuzz_target;
use serde_json::from_slice;

const NOW: Now = Now {
    boot: Duration::from_secs(1000),
    wall: Timestamp(1_800_000_000),
};

fuzz_target!(|data: &[u8]| {
    drop(from_slice::<SyncResponse>(data));
    drop(from_slice::<RestoreCheck>(data));
    drop(from_slice::<repository::Open>(data));
    drop(from_slice::<repository::Request>(data));
    drop(from_slice::<Difference>(data));
    drop(from_slice::<Snapshot>(data));
    if let Ok(files) = repository::decode_listing(data) {
        assert_eq!(repository::encode_listing(&files), data);
    }
    let mut node = Node::new("sleepy", Saved::default(), true, 1);
    if let Ok(request) = from_slice(data) {
        node.sync(request, NOW);
    }
    if let Ok(RenewRequest(leases)) = from_slice(data) {
        assert!(node.renew("happy", leases, NOW).is_empty());
    }
    drop((node.gates(NOW), node.jobs(NOW), node.captures()));
    drop(node.renewal_requests(NOW));
    let json = serde_json::to_vec(node.saved()).expect("the state can be stored");
    serde_json::from_slice::<Saved>(&json).expect("the state can be loaded");
});
