//! Another machine takes the IPv4 address of a running node.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use hepto_net::arp::{Conflict, Conflicts, Mac};
use hepto_net::{Network, Settings};

use crate::lab::*;

const CONFLICT: Conflict = Conflict {
    address: Ipv4Addr::new(192, 0, 2, 1),
    other_mac: Mac([2, 0, 0, 0, 0, 7]),
};

/// Makes the neighbor send an ARP request from the node's address. Takes one second.
fn send_conflicting_arp() {
    ip(&format!(
        "-n lan link set ens1 address {}",
        CONFLICT.other_mac
    ));
    ip("-n lan address replace 192.0.2.1/24 dev ens1");
    // The kernel activates a link asynchronously.
    wait_until("a carrier", || {
        ip("-n lan link show ens1").contains("state UP")
    });
    ip("-n lan neighbour flush all");
    try_run(
        "ip",
        "netns exec lan ping -c 1 -W 1 -I 192.0.2.1 192.0.2.77",
    );
}

/// Checks that only the neighbor's frames are a conflict, and that it lasts only while the neighbor
/// answers probes.
pub fn assert_conflict_lifecycle(network: &Network, settings: &Settings) {
    let parent = network.parent().map(|parent| &parent.link);
    let mut conflicts = Conflicts::new(&settings.uplink);
    let start = Instant::now();
    let mut poll = |seconds| {
        let new = conflicts.poll(parent, start + Duration::from_secs(seconds));
        (new, conflicts.active().collect::<Vec<_>>())
    };
    poll(0);
    inside("ping -c 1 -w 45 192.0.2.254");
    assert_eq!(poll(0), (vec![], vec![]));

    send_conflicting_arp();
    assert_eq!(poll(0), (vec![CONFLICT], vec![CONFLICT]));
    // From now on it only answers probes. A veth delivers each reply before the send returns.
    ip("-n lan neighbour flush all");
    for seconds in (20..=200).step_by(20) {
        assert_eq!(poll(seconds), (vec![], vec![CONFLICT]), "after {seconds} s");
    }
    ip("-n lan address delete 192.0.2.1/24 dev ens1");
    assert_eq!(poll(220).1, [CONFLICT]);
    assert_eq!(poll(280), (vec![], vec![]));
}

#[test]
fn conflict_is_reported_until_it_ends() {
    isolated(async || {
        setup_lan();
        let network = open_converged(settings()).await;
        assert_conflict_lifecycle(&network, &settings());
        close(network).await;
    });
}

#[test]
fn conflict_is_detected_after_the_interface_returns() {
    isolated(async || {
        setup_lan();
        let mut network = open(settings()).await;
        let mut conflicts = Conflicts::new(&settings().uplink);
        let mut poll = async |network: &mut Network| {
            converge(network).await;
            let parent = network.parent().map(|parent| &parent.link);
            conflicts.poll(parent, Instant::now());
            conflicts.active().collect::<Vec<_>>()
        };
        poll(&mut network).await;
        ip("link set ens1 down");
        poll(&mut network).await;
        ip("link set ens1 up");
        send_conflicting_arp();
        assert_eq!(poll(&mut network).await, [CONFLICT]);

        ip("link delete ens1");
        assert_eq!(poll(&mut network).await, []);
        parent();
        poll(&mut network).await;
        send_conflicting_arp();
        assert_eq!(poll(&mut network).await, [CONFLICT]);
        close(network).await;
    });
}
