//! A takeover from a master snapshot that is older than the first offer of backup space.

use std::fs::{self, File};

use hepto_tests::{
    Transactions, assert_contains, assert_lacks, isolated_for, minutes, serve_dns, until,
};
use serde_json::json;

use super::{Site, stop};
use crate::backups::application::{DATA, journal};
use crate::backups::fixture::{Cluster, NODES, offer_space};
use crate::backups::{OPERATION_TIMEOUT, TEST_TIMEOUT};
use crate::master_snapshot::{create_master_snapshot, wait_for_copies};

#[test]
fn takeover_waits_for_a_backup_node_that_the_snapshot_does_not_list() {
    isolated_for(TEST_TIMEOUT, || {
        let (mut cluster, acknowledged) = lose_the_master_while_pluto_is_offline();
        let site = Site::new(&cluster, "next", cluster.node("venus").home());
        let log = cluster.lab.directory.join("takeover.log");
        let file = File::create(&log).unwrap();
        let mut command = site.command(&cluster.key, &["--yes", "--force"]);
        command.stdout(file.try_clone().unwrap()).stderr(file);
        let mut child = site.master.home().space().spawn(&mut command).unwrap();
        let output = || fs::read_to_string(&log).unwrap();
        until(OPERATION_TIMEOUT, "the takeover waits for pluto", || {
            assert_eq!(child.try_wait().unwrap(), None, "{}", output());
            output().contains("waiting for pluto")
        });
        cluster.node_mut("pluto").start();
        assert!(child.wait().unwrap().success(), "{}", output());
        assert_contains(output(), &["blog: restored"]);
        check_recovery(cluster, site, &acknowledged);
    });
}

#[test]
#[ignore = "waits 90 s for the backup node: make test-slow"]
fn second_takeover_recovers_from_a_backup_node_that_returns_late() {
    isolated_for(minutes(10), || {
        let (mut cluster, acknowledged) = lose_the_master_while_pluto_is_offline();
        let site = Site::new(&cluster, "next", cluster.node("venus").home());
        let first = site.run(&cluster.key, &["--yes", "--force"]);
        first.assert(0, &["[W-VOLUME-LOST] blog/data", "pluto may have a backup"]);
        assert_lacks(&first.text, &["kubectl delete", "blog: restored"]);

        cluster.node_mut("pluto").start();
        let second = site.run(&cluster.key, &["--yes"]);
        second.assert(0, &["blog: restored"]);
        assert_lacks(&second.text, &["W-VOLUME-LOST"]);
        check_recovery(cluster, site, &acknowledged);
    });
}

/// Only pluto has a backup. Returns the writes that it contains.
fn lose_the_master_while_pluto_is_offline() -> (Cluster, Transactions) {
    let mut cluster = Cluster::start_with(&NODES, |spec| spec);
    cluster.lab.serve_dns_roots();
    serve_dns(cluster.lab.internet.space(), &["192.168.77.254"]);
    cluster.deploy_on("mars", &json!({}), &["data"]);
    create_master_snapshot(cluster.master());
    wait_for_copies(cluster.master(), &["pluto", "venus"]);
    offer_space(cluster.node("pluto"));
    cluster.wait_for_backups(DATA, &["pluto"]);
    let acknowledged = cluster.acknowledged();
    cluster.run_with_retries("backup blog");
    cluster.node_mut("mars").destroy();
    cluster
        .lab
        .internet
        .cut(cluster.master().home())
        .expect("cut the uplink");
    cluster.node_mut("pluto").shut_down();
    (cluster, acknowledged)
}

fn check_recovery(mut cluster: Cluster, site: Site, acknowledged: &Transactions) {
    cluster.nodes[0] = site.master;
    cluster.wait_for_write("pluto");
    let restored = journal(&cluster.directory(DATA));
    assert_eq!(restored.check_contains(acknowledged), Ok(()));
    stop(cluster);
}
