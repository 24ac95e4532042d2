//! `volume move`.

use std::fs;

use hepto_tests::{Filter, NodeSpec, assert_contains, isolated_for, minutes, until, within};
use serde_json::json;

use super::application::{DATA, journal, selected_node};
use super::fixture::{Cluster, NODES, OFFER, random_bytes};
use super::{OPERATION_TIMEOUT, TEST_TIMEOUT};

#[test]
fn move_loses_nothing() {
    isolated_for(minutes(4), || {
        let names = ["mars", "venus", "pluto", "ceres"];
        let cluster = Cluster::start_with(&names, |spec| match spec.name.as_str() {
            "ceres" => spec,
            _ => spec.with("backup", OFFER),
        });
        cluster.deploy(&json!({}), &["media", "data"]);
        let old = cluster.directory("blog/media");
        let video = random_bytes(1 << 20);
        fs::write(old.join("video"), &video).unwrap();
        cluster.wait_for_backups("blog/media", &["mars", "pluto"]);
        let before = cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        cluster.assert_refused("move blog saturn --yes", "E-VOLUME-UNKNOWN");
        cluster.assert_refused("move blog pluto", "E-VOLUME-CONFIRM");

        // pluto restores from its own repositories.
        cluster.run("move blog pluto --yes");
        cluster.assert_nothing_lost("pluto");
        let after = cluster.wait_for_backups(DATA, &["mars", "venus"]);
        assert_eq!(after["id"], before["id"]);
        assert!(after["epoch"].as_u64() > before["epoch"].as_u64());
        let spec = cluster.persistent_volume(DATA)["spec"].take();
        assert_eq!(spec["persistentVolumeReclaimPolicy"], "Delete");
        until(OPERATION_TIMEOUT, "the old copy is deleted", || {
            !old.exists()
        });

        // ceres has none, and downloads.
        cluster.run("move blog ceres --yes");
        cluster.assert_nothing_lost("ceres");
        let media = cluster.directory("blog/media");
        assert!(fs::read(media.join("video")).unwrap() == video);
        assert_eq!(journal(&media).check_gapless(), Ok(()));
        let acknowledged = cluster.acknowledged();
        assert_eq!(acknowledged.writers(), ["venus", "pluto", "ceres"]);

        let drained = cluster.node("ceres").run(&["drain"]);
        assert_contains(drained.text, &["volume move --all-from ceres"]);
        cluster.stop();
    });
}

#[test]
#[ignore = "starts three masters and drops packets: make test-slow"]
fn second_administrator_is_refused_until_the_move_is_cancelled() {
    isolated_for(TEST_TIMEOUT, || {
        let cluster = start_with_three_masters();
        // With this much to send at this rate, a move cannot finish.
        let throttle =
            Filter::limit_upload(&cluster.lab.internet, cluster.node("venus").home(), 100);
        let video = cluster.directory(DATA).join("video");
        fs::write(&video, random_bytes(32 << 20)).unwrap();
        cluster.run("move blog pluto --yes --no-wait");
        let second = cluster.node("pluto").volume("move blog mars --yes");
        let refusal = second.expect_err("one operation at a time");
        assert!(refusal.contains("[E-VOLUME-BUSY"), "{refusal}");
        cluster.run_with_retries("cancel blog --yes");
        fs::remove_file(video).unwrap();
        drop(throttle);
        cluster.wait_for_operations();
        cluster.assert_nothing_lost("venus");
        cluster.stop();
    });
}

#[test]
#[ignore = "waits 90 s for the leader's Lease to expire: make test-slow"]
fn next_leader_continues_the_move() {
    isolated_for(TEST_TIMEOUT, || {
        let mut cluster = start_with_three_masters();
        let (leader, _) = within(OPERATION_TIMEOUT, "a master leads", || leader(&cluster));
        cluster.run_with_retries("move blog pluto --yes --no-wait");
        cluster.node_mut(leader).crash_with_workers();
        // While its first member is offline, the stand-in's API is too slow for kubectl, and for a
        // whole move.
        until(
            3 * OPERATION_TIMEOUT,
            "another master records a step",
            || {
                let mut others = cluster.nodes.iter().filter(|node| node.name() != leader);
                others.any(|node| node.log().contains("operation=\"move\""))
            },
        );
        cluster.node_mut(leader).start();
        cluster.wait_until_ready();
        cluster.wait_for_operations();
        assert_eq!(selected_node(&cluster.persistent_volume(DATA)), "pluto");
        cluster.assert_nothing_lost("pluto");
        assert_eq!(cluster.acknowledged().writers(), ["venus", "pluto"]);
        cluster.stop();
    });
}

fn start_with_three_masters() -> Cluster {
    let cluster = Cluster::start_with(&NODES, |spec| {
        let masters = NODES.map(str::to_owned).to_vec();
        NodeSpec { masters, ..spec }.with("backup", OFFER)
    });
    cluster.deploy(&json!({}), &["data"]);
    cluster.wait_for_backups(DATA, &["mars", "pluto"]);
    cluster
}

/// Returns the name of the master that runs the controllers.
fn leader(cluster: &Cluster) -> Result<&'static str, String> {
    let path = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/hepto-controllers";
    let lease = cluster.get(path)?;
    let holder = lease["spec"]["holderIdentity"].as_str().unwrap_or_default();
    let leader = NODES.into_iter().find(|name| holder.starts_with(name));
    leader.ok_or(format!("no leader: {lease}"))
}
