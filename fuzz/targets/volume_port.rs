//! Frames on the volume port, which any member can send, and a node's handling of control requests.
#![no_main]

use std::time::Duration;

use hepto_base::Timestamp;
use hepto_fuzz as _;
use hepto_volume::core::node::{Node, Saved};
use hepto_volume::message::{Request, Response};
use hepto_volume::model::{Now, Snapshot};
use hepto_volume::wire::frame::{self, Header, Kind};
use hepto_volume::wire::repository;
use libfuzzer_sys::fuzz_target;

const NOW: Now = Now {
    boot: Duration::from_secs(1000),
    wall: Timestamp(1_800_000_000),
};

fuzz_target!(|data: &[u8]| {
    let Some((bytes, payload)) = data.split_first_chunk() else {
        return;
    };
    let Ok(header) = Header::decode(*bytes) else {
        return;
    };
    assert_eq!(header.encode(), *bytes);
    assert!(header.length <= header.kind.max_bytes());
    // A mutation of the payload would rarely keep the length correct.
    let Ok(header) = Header::new(header.kind, payload.len() as u64) else {
        return;
    };
    match header.kind {
        Kind::Control => {
            drop(frame::decode::<Response>(header, payload));
            if let Ok(request) = frame::decode(header, payload) {
                handle(request);
            }
        }
        Kind::Repository => {
            drop(frame::decode::<repository::Open>(header, payload));
            drop(frame::decode::<repository::Request>(header, payload));
            drop(frame::decode::<Snapshot>(header, payload));
        }
        Kind::Data => {
            if let Ok(files) = repository::decode_listing(payload) {
                assert_eq!(repository::encode_listing(&files), payload);
            }
        }
        Kind::Error | Kind::Keepalive => assert!(frame::decode::<()>(header, payload).is_err()),
    }
});

fn handle(request: Request) {
    let mut node = Node::new("sleepy", Saved::default(), true, 1);
    match request {
        Request::Sync(request) => drop(node.sync(request, NOW)),
        Request::Renew(leases) => assert!(node.renew("happy", leases, NOW).is_empty()),
        Request::History(_) | Request::CheckRestore(_) => {}
    }
    drop((node.gates(NOW), node.jobs(NOW), node.captures()));
    drop(node.renewal_requests(NOW));
    let json = serde_json::to_vec(node.saved()).expect("the state can be stored");
    serde_json::from_slice::<Saved>(&json).expect("the state can be loaded");
}
