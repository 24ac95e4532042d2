//! A cluster migrated from wesher keeps its IPv4 addresses.

use std::net::IpAddr;

use hepto_tests::{isolated, start_mesh};

use crate::new_lab;

#[test]
fn nodes_connect_at_their_wesher_addresses() {
    isolated(|| {
        let lab = new_lab();
        let settings = "addressing = \"wesher\"\nipv4 = \"10.44.0.0/16\"";
        let mut nodes = lab.nodes_with(&["mars", "venus"], |spec| spec.with("mesh", settings));
        start_mesh(&mut nodes);
        // The last two bytes of the 128-bit FNV-1a hash, computed independently.
        let expected: [IpAddr; 2] = [[10, 44, 146, 32].into(), [10, 44, 8, 126].into()];
        assert_eq!([nodes[0].overlay()[0], nodes[1].overlay()[0]], expected);
    });
}
