//! SIGKILL, a partition or a full disk on each party, at each step of a backup.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use hepto_tests::{PodFreezer, files_under, isolated_for, minutes, poll_fast, until, within};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::application::{DATA, assert_consistent};
use super::faults::{Fault, MATRIX_TIMEOUT, OUTAGE_DURATION};
use super::fixture::{Cluster, NODES, random_bytes, text};

/// These never change, so later snapshots take them from the file cache, which a fault may damage.
const FILES: usize = 1000;

/// A step of a backup from venus to pluto.
#[derive(Debug, Clone, Copy)]
enum Step {
    Start,
    Freeze,
    Upload,
    Commit,
}

#[test]
fn pods_thaw_when_the_supervisor_and_the_worker_are_killed() {
    isolated_for(minutes(4), || {
        // A freeze can pass between two polls. With this interval, there are many to observe.
        let mut cluster = start(&json!({ "hepto-node/backup-interval": "2s" }));
        let first = first_snapshots(&cluster);
        let freezer = PodFreezer::of(cluster.node("venus"));
        let venus = cluster.node_mut("venus");
        venus.crash_during_freeze(OPERATION_TIMEOUT);
        until(OPERATION_TIMEOUT, "the pod thaws", || !freezer.is_frozen());
        cluster.assert_nothing_lost("venus");
        cluster.node_mut("venus").start();
        check_backups_resume(&cluster, &first);
        cluster.stop();
    });
}

#[test]
#[ignore = "takes minutes: make test-slow"]
fn backup_survives_sigkill_at_every_step() {
    isolated_for(MATRIX_TIMEOUT, || interrupt_every_backup_step(Fault::Kill));
}

#[test]
#[ignore = "takes minutes: make test-slow"]
fn backup_survives_a_partition_at_every_step() {
    isolated_for(MATRIX_TIMEOUT, || {
        interrupt_every_backup_step(Fault::Partition)
    });
}

#[test]
#[ignore = "takes minutes: make test-slow"]
fn backup_survives_a_full_disk_at_every_step() {
    isolated_for(MATRIX_TIMEOUT, || {
        interrupt_every_backup_step(Fault::FullDisk)
    });
}

fn interrupt_every_backup_step(fault: Fault) {
    let mut cluster = start(&json!({}));
    for step in [Step::Start, Step::Freeze, Step::Upload, Step::Commit] {
        for node in NODES {
            interrupt_backup(&mut cluster, step, node, fault);
        }
    }
    cluster.stop();
}

fn start(annotations: &Value) -> Cluster {
    let cluster = Cluster::start();
    cluster.deploy(annotations, &["data"]);
    let directory = cluster.directory(DATA);
    for number in 0..FILES {
        fs::write(directory.join(number.to_string()), "").expect("write a file");
    }
    cluster.wait_for_backups(DATA, &["mars", "pluto"]);
    cluster
}

fn interrupt_backup(cluster: &mut Cluster, step: Step, node: &str, fault: Fault) {
    println!("backup: {fault:?} of {node} at {step:?}");
    let first = first_snapshots(cluster);
    let video = cluster.directory(DATA).join("video");
    let repository = cluster.repository(DATA, "pluto");
    let freezer = PodFreezer::of(cluster.node("venus"));
    // On a busy machine, a step can pass between two polls.
    until(5 * OPERATION_TIMEOUT, "the step is observed", || {
        cluster.wait_for_operations();
        fs::write(&video, random_bytes(5 << 20)).expect("write a file");
        let packs = || {
            let is_pack =
                |file: &&PathBuf| fs::metadata(file).is_ok_and(|metadata| metadata.len() > 1 << 20);
            files_under(&repository)
                .iter()
                .filter(is_pack)
                .cloned()
                .collect::<BTreeSet<_>>()
        };
        let before = packs();
        let has_worker = |name| !cluster.node(name).workers().is_empty();
        cluster.run_with_retries("backup blog --no-wait");
        reaches_step(cluster, || match step {
            Step::Start => has_worker("venus"),
            Step::Freeze => freezer.is_frozen(),
            Step::Upload => !packs().is_subset(&before),
            Step::Commit => !packs().is_subset(&before) && has_worker("pluto"),
        })
    });
    cluster.inject((node, fault), OUTAGE_DURATION, || false);
    cluster.wait_until_ready();
    cluster.assert_nothing_lost("venus");
    check_backups_resume(cluster, &first);
}

/// Returns whether the operation in progress reaches a step before it ends.
fn reaches_step(cluster: &Cluster, mut is_reached: impl FnMut() -> bool) -> bool {
    let poll = || {
        if poll_fast(Duration::from_secs(5), &mut is_reached) {
            return Ok(true);
        }
        let operations = cluster.master().volume("list")?["operations"].take();
        if operations == json!([]) {
            Ok(is_reached())
        } else {
            Err(operations.to_string())
        }
    };
    within(2 * OPERATION_TIMEOUT, "the step or the end", poll).0
}

/// Returns the oldest snapshot on each backup node. Retention keeps it for 30 days.
fn first_snapshots(cluster: &Cluster) -> [String; 2] {
    let poll = || {
        let history = cluster.master().volume_history(DATA)?;
        let first = |node: &str| {
            let first = history.iter().rfind(|backup| backup["node"] == node);
            let first = first.ok_or(format!("none on {node}: {history:?}"))?;
            Ok::<_, String>(text(first, "snapshot").to_owned())
        };
        Ok::<_, String>([first("mars")?, first("pluto")?])
    };
    within(OPERATION_TIMEOUT, "both nodes have a history", poll).0
}

/// Checks that the next backup succeeds, the first ones remain, and every snapshot is complete.
fn check_backups_resume(cluster: &Cluster, first: &[String; 2]) {
    let acknowledged = cluster.acknowledged();
    cluster.run_with_retries("backup blog");
    assert_eq!(&first_snapshots(cluster), first);
    for (node, first) in ["mars", "pluto"].into_iter().zip(first) {
        let copy = cluster.copy_repository(DATA, node);
        assert_eq!(copy.check(), Ok(()), "on {node}");
        assert!(copy.snapshots().expect("list").contains(first));
        let target = tempfile::tempdir_in(&cluster.lab.directory).expect("a directory");
        let restored = copy.restore("latest", target.path()).expect("restore");
        let stored = assert_consistent(&restored);
        assert_eq!(stored.check_contains(&acknowledged), Ok(()));
        assert!(files_under(&restored).len() > FILES);
    }
}
