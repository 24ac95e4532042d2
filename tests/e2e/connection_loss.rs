//! Recovery from outages, partitions and packet loss.

use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{
    Filter, NodeSpec, TIMEOUT, isolated, isolated_for, minutes, parameter, start_mesh, until,
    wait_for_mesh,
};

use crate::probes::can_ping;
use crate::timing::record_time;
use crate::{new_lab, seconds, start_cluster};

#[test]
#[ignore = "waits for minutes: make test-slow"]
fn mesh_recovers_after_a_90s_outage() {
    isolated_for(minutes(6), || {
        let (lab, nodes) = start_cluster(&["mars", "venus", "pluto"]);
        lab.internet
            .cut(nodes[2].home())
            .expect("disconnect the home");
        // The outage duration is the requirement under test, so this is a fixed sleep.
        thread::sleep(seconds(90));
        for to in nodes[2].overlay() {
            assert!(!can_ping(&nodes[0].space(), to), "the link is down");
        }
        wait_for_mesh(&nodes[..2]);
        lab.internet
            .heal(nodes[2].home())
            .expect("reconnect the home");
        record_time("recovery", wait_for_mesh(&nodes), seconds(15));
    });
}

#[test]
fn carrier_loss_and_recovery_are_detected() {
    isolated(|| {
        let (lab, nodes) = start_cluster(&["mars", "venus"]);
        for (carrier, state) in [(false, "down"), (true, "up")] {
            let changed = lab.internet.carrier(nodes[1].home(), carrier);
            changed.expect("set the carrier");
            nodes[1].wait_for_field("/network/uplink/state", state);
        }
        record_time("recovery", wait_for_mesh(&nodes), seconds(15));
    });
}

#[test]
fn node_waits_for_a_missing_interface() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus"]);
        nodes[0].start();
        nodes[1].edit_config("\"lan0\"", "\"late0\"");
        nodes[1].start();
        nodes[1].wait_for_field("/network/uplink/state", "waiting");
        nodes[1].wait_for_log("late0", TIMEOUT);
        nodes[1]
            .home()
            .space()
            .rename("lan0", "late0")
            .expect("rename the interface");
        wait_for_mesh([&nodes[0], &nodes[1]]);
    });
}

#[test]
fn partition_of_two_nodes_does_not_affect_the_third() {
    isolated(|| {
        let lab = new_lab();
        // A relay would bypass the partition after a few seconds.
        let no_relay = |spec: NodeSpec| spec.with("mesh", "relay = false");
        let mut nodes = lab.nodes_with(&["mars", "venus", "pluto"], no_relay);
        start_mesh(&mut nodes);
        let [_, to] = nodes[2].overlay();
        let reaches_pluto = |from: usize| can_ping(&nodes[from].space(), to);
        let filter = Filter::partition(&lab.internet, nodes[1].home(), nodes[2].home());
        assert!(!reaches_pluto(1), "the link is down");
        until(TIMEOUT, "the other path still works", || reaches_pluto(0));
        drop(filter);
        let elapsed = until(TIMEOUT, "the nodes reconnect", || reaches_pluto(1));
        record_time("reconnection", elapsed, seconds(15));
    });
}

/// Set `HEPTO_PARAMS=loss-minutes=10` for a longer run.
#[test]
#[ignore = "waits for minutes: make test-slow"]
fn no_peer_is_lost_at_5_percent_packet_loss() {
    let duration = minutes(parameter("loss-minutes", 2));
    isolated_for(duration + minutes(3), || {
        let (lab, nodes) = start_cluster(&["mars", "venus", "pluto"]);
        let _loss = Filter::loss(&lab.internet, nodes[1].home(), 5);
        let deadline = Instant::now() + duration;
        while Instant::now() < deadline {
            for node in &nodes {
                let mesh = node.field("/mesh");
                assert_eq!(mesh["reachable"], 3, "{}: {mesh:#}", node.name());
            }
            thread::sleep(Duration::from_millis(500));
        }
    });
}
