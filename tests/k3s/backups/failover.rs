//! `volume failover`, automatic failover, and the return of the old primary.

use std::fs;
use std::time::SystemTime;

use hepto_tests::{
    Filter, PodFreezer, Transactions, ensure, is_guard_running, isolated_for, minutes, until,
    within,
};
use serde_json::json;

use super::application::{DATA, assert_consistent, journal, selected_node};
use super::fixture::{Cluster, text};
use super::{OPERATION_TIMEOUT, TEST_TIMEOUT};

#[test]
fn manual_failover_after_a_power_cut_and_after_the_loss_of_the_directory() {
    isolated_for(minutes(7), || {
        let mut cluster = Cluster::start();
        cluster.deploy(&json!({}), &["media", "data"]);
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        let backed_up = cluster.acknowledged();
        cluster.run_with_retries("backup blog");
        cluster.assert_refused("failover blog --yes", "E-VOLUME-REFUSED");
        let stderr = cluster.master().volume("failover blog --yes").unwrap_err();
        let report = serde_json::from_str(stderr.lines().last().unwrap()).expect(&stderr);
        hepto_tests::validate("error", &report).unwrap();
        let error = &report["error"];
        assert_eq!(error["variant"], "primary_alive", "{error}");
        assert_eq!(error["subjects"], json!({ "node": ["venus"] }));
        cluster.assert_nothing_lost("venus");

        cluster.node_mut("venus").power_off();
        let on_venus = cluster.acknowledged();
        cluster.run_with_retries("failover blog --to pluto --yes");
        cluster.wait_for_write("pluto");
        let stored = journal(&cluster.directory(DATA));
        assert_eq!(stored.check_contains(&backed_up), Ok(()));
        let restored = |name| {
            let journal = journal(&cluster.directory(name));
            journal.last_on("venus").expect("a transaction").number
        };
        let data = restored(DATA);
        let media = restored("blog/media");
        assert!(media == data || media == data + 1, "{media} and {data}");

        cluster.node_mut("venus").start();
        check_diverged_copy(&cluster, &on_venus);
        assert_eq!(cluster.acknowledged().writers(), ["venus", "pluto"]);

        // A failover needs a capture of all claims, including the new one.
        for name in [DATA, "blog/rescued"] {
            cluster.wait_for_backups(name, &["mars", "venus"]);
        }
        let start = SystemTime::now();
        cluster.run_with_retries("backup blog");
        let backed_up = journal(&cluster.directory(DATA)).before(start);
        fs::remove_dir_all(cluster.directory(DATA)).unwrap();
        cluster.assert_refused("backup blog", "E-VOLUME");
        cluster.run_with_retries("failover blog --to mars --yes");
        cluster.wait_for_write("mars");
        let stored = journal(&cluster.directory(DATA));
        assert_eq!(stored.check_contains(&backed_up), Ok(()));
        assert_eq!(cluster.acknowledged().writers(), ["venus", "pluto", "mars"]);
        cluster.stop();
    });
}

#[test]
fn automatic_failover_never_has_two_writers() {
    isolated_for(minutes(5), || {
        let mut cluster = start_with_automatic_failover();
        // The primary has to stop its pod without the supervisor.
        cluster.node_mut("venus").crash_with_workers();
        let home = cluster.node("venus").home().clone();
        cluster.lab.internet.cut(&home).unwrap();
        let successor = wait_for_successor(&cluster);

        // The old pod stays fenced when the supervisor starts, and when the home returns.
        cluster.restart("venus");
        cluster.wait_for_write(&successor);
        cluster.lab.internet.heal(&home).unwrap();
        let mut on_venus = cluster.acknowledged();
        on_venus.0.retain(|transaction| transaction.node == "venus");
        check_diverged_copy(&cluster, &on_venus);
        assert_eq!(cluster.acknowledged().writers(), ["venus", &successor]);
        cluster.stop();
    });
}

#[test]
#[ignore = "waits for a lease and the failover delay to expire: make test-slow"]
fn fenced_primary_resumes_if_no_failover_was_possible() {
    isolated_for(TEST_TIMEOUT, || {
        let cluster = start_with_automatic_failover();
        let freezer = PodFreezer::of(cluster.node("venus"));
        let offline = |name| Filter::offline(&cluster.lab.internet, cluster.node(name).home());
        // A backup node that is offline could still renew the lease, so nothing may move.
        let primary = offline("venus");
        let backup_node = offline("pluto");
        until(
            OPERATION_TIMEOUT,
            "the primary stays fenced for the delay",
            || {
                let last = cluster.acknowledged().0.pop().expect("a transaction");
                freezer.is_frozen() && last.time.elapsed().is_ok_and(|age| age.as_secs() > 20)
            },
        );
        assert_eq!(cluster.acknowledged().writers(), ["venus"]);
        drop(primary);
        cluster.assert_nothing_lost("venus");
        drop(backup_node);
        cluster.wait_until_ready();
        cluster.run_with_retries("backup blog");
        assert_eq!(cluster.acknowledged().writers(), ["venus"]);
        cluster.stop();
    });
}

fn start_with_automatic_failover() -> Cluster {
    let cluster = Cluster::start();
    let policy = json!({ "hepto-node/failover": "automatic", "hepto-node/failover-delay": "20s" });
    cluster.deploy(&policy, &["data"]);
    let volume = cluster.wait_for_backups(DATA, &["mars", "pluto"]);
    assert_eq!(volume["failover"], "automatic");
    within(OPERATION_TIMEOUT, "the lease is confirmed", || {
        let record = cluster.record()?;
        let assignment = &record["volumes"][text(&volume, "id")]["assignment"];
        ensure(assignment["is_lease_confirmed"] == true, assignment)
    });
    until(OPERATION_TIMEOUT, "the guard runs", is_guard_running);
    cluster.wait_for_write("venus");
    cluster
}

fn wait_for_successor(cluster: &Cluster) -> String {
    let poll = || {
        let acknowledged = cluster.acknowledged();
        let successor = acknowledged
            .0
            .iter()
            .find(|transaction| transaction.node != "venus");
        successor
            .map(|transaction| transaction.node.clone())
            .ok_or("only venus wrote")
    };
    let (successor, _) = within(OPERATION_TIMEOUT, "another node takes over", poll);
    assert_eq!(selected_node(&cluster.persistent_volume(DATA)), successor);
    successor
}

/// Recovers what venus has written after its last backup, and then discards it.
fn check_diverged_copy(cluster: &Cluster, on_venus: &Transactions) {
    let lost = journal(&cluster.directory(DATA)).check_contains(on_venus);
    assert!(lost.is_err(), "venus has written after its last backup");
    cluster.wait_for_volume(DATA, "has diverged", |volume| {
        volume["diverged"] == json!(["venus"])
    });
    cluster.wait_for_problem(DATA, true);
    let diverged = || {
        let history = cluster.master().volume_history(DATA)?;
        Ok::<_, String>(
            history
                .into_iter()
                .find(|backup| backup["kind"] == "diverged"),
        )
    };
    let (entry, _) = within(OPERATION_TIMEOUT, "the history has it", || {
        diverged()?.ok_or("no diverged snapshot".to_owned())
    });
    let snapshot = text(&entry, "snapshot");
    let exported = cluster.extract(&format!("{DATA} --snapshot {snapshot}"));
    assert_eq!(journal(&exported).check_contains(on_venus), Ok(()));
    cluster.run_with_retries(&format!(
        "restore {DATA} --snapshot {snapshot} --into rescued"
    ));
    let rescued = assert_consistent(&cluster.directory("blog/rescued"));
    assert_eq!(rescued.check_contains(on_venus), Ok(()));

    cluster.run("discard blog/data --yes");
    cluster.wait_for_volume(DATA, "has one copy", |volume| {
        volume["diverged"] == json!([])
    });
    until(OPERATION_TIMEOUT, "the snapshot is deleted", || {
        diverged() == Ok(None)
    });
}
