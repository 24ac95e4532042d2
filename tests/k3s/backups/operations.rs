//! SIGKILL, a partition or a full disk on each party, at each step of a move, a restore and a
//! failover.
//!
//! One run of an operation gets as many faults as possible. The steps that it passes during a fault
//! are left for the next run.

use std::fs;
use std::time::{Duration, Instant};

use hepto_tests::{Transactions, files_under, isolated_for, poll_fast, within};
use hepto_volume::model::Step::{
    Attach, Backup, CreateClaim, Detach, Fence, FinalBackup, Install, Prefetch, Reopen, Restore,
    Start, StopPods,
};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::application::{DATA, assert_consistent, claim_path, journal, selected_node};
use super::faults::{Fault, MATRIX_TIMEOUT, OUTAGE_DURATION};
use super::fixture::{Cluster, random_bytes, text};
use super::steps::Point::{self, Begin, DeletePod, DeleteVolume, End};
use super::steps::StepLog;

/// A write fails at once, so this covers a job's first attempt and its first retry.
const FULL_DISK_DURATION: Duration = Duration::from_millis(2500);
/// How often the record is read, in case a killed master has not logged the operation's end.
const RECORD_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A busy machine may miss a point, but not in this many runs in a row.
const MAX_MISSES: u32 = 5;
const FILES: usize = 100;

macro_rules! matrix {
    ($($name:ident: $operation:ident, $fault:ident;)*) => {$(
        #[test]
        #[ignore = "takes minutes: make test-slow"]
        fn $name() {
            isolated_for(MATRIX_TIMEOUT, || {
                interrupt_every_step(Operation::$operation, Fault::$fault)
            });
        }
    )*};
}

matrix! {
    move_survives_sigkill_at_every_step: Move, Kill;
    move_survives_a_partition_at_every_step: Move, Partition;
    move_survives_a_full_disk_at_every_step: Move, FullDisk;
    restore_survives_sigkill_at_every_step: RestoreInPlace, Kill;
    restore_survives_a_partition_at_every_step: RestoreInPlace, Partition;
    restore_survives_a_full_disk_at_every_step: RestoreInPlace, FullDisk;
    restore_into_a_claim_survives_sigkill_at_every_step: RestoreIntoClaim, Kill;
    restore_into_a_claim_survives_a_partition_at_every_step: RestoreIntoClaim, Partition;
    restore_into_a_claim_survives_a_full_disk_at_every_step: RestoreIntoClaim, FullDisk;
    failover_survives_sigkill_at_every_step: Failover, Kill;
    failover_survives_a_partition_at_every_step: Failover, Partition;
    failover_survives_a_full_disk_at_every_step: Failover, FullDisk;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Move,
    RestoreInPlace,
    RestoreIntoClaim,
    /// After the loss of the directory, so that the old primary takes part.
    Failover,
}

impl Operation {
    fn points(self) -> Vec<Point> {
        let steps: &[_] = match self {
            Operation::Move => &[Backup, Prefetch, FinalBackup, Restore, Install],
            Operation::RestoreInPlace => &[FinalBackup, Restore, Reopen],
            Operation::RestoreIntoClaim => &[Restore, CreateClaim],
            Operation::Failover => &[Fence, Restore, Install],
        };
        let mut points = vec![Begin(Start), End];
        points.extend(steps.iter().copied().map(Begin));
        if self != Operation::RestoreIntoClaim {
            points.extend([Detach, StopPods, Attach].map(Begin));
            points.extend([DeleteVolume(Detach), DeletePod, DeleteVolume(Attach)]);
        }
        points
    }
}

#[derive(Debug, Clone, Copy)]
enum Party {
    /// It is also a backup node.
    Master,
    Primary,
    /// The other agent: the source of a restore, or the target of a move or a failover.
    BackupNode,
}

fn interrupt_every_step(operation: Operation, fault: Fault) {
    let start = Instant::now();
    let mut cluster = Cluster::start();
    cluster.deploy(&json!({}), &["data"]);
    let directory = cluster.directory(DATA);
    for number in 0..FILES {
        fs::write(directory.join(number.to_string()), "").expect("write a file");
    }
    let first = cluster.wait_for_backups(DATA, &["mars", "pluto"]);
    let first = first["backups"].as_array().expect("an array");
    let first = first.iter().find(|backup| backup["node"] == "mars");
    let first = text(first.expect("a backup on mars"), "snapshot");
    let mut number = 0;
    for party in [Party::Master, Party::Primary, Party::BackupNode] {
        let mut remaining = operation.points();
        let mut misses = 0;
        while !remaining.is_empty() {
            number += 1;
            let seconds = start.elapsed().as_secs();
            println!("{seconds} s: {operation:?} {number}, with {fault:?} of {party:?}");
            let run = Run::prepare(&cluster, operation, number);
            let count = remaining.len();
            let error = run.interrupt(&mut cluster, (party, fault), &mut remaining);
            if !error.is_null() {
                // It may be refused or rolled back for lack of space, but must outlast other faults.
                assert_eq!(fault, Fault::FullDisk, "{error}");
                println!("  failed: {error}");
                run.check_unchanged(&cluster);
                cluster.run_with_retries(&run.command);
            }
            run.check_result(&cluster);
            check_history(&cluster, first);
            misses = if remaining.len() < count {
                0
            } else {
                misses + 1
            };
            assert!(misses < MAX_MISSES, "never reached: {remaining:?}");
        }
    }
    cluster.stop();
}

/// Returns the primary, and the other agent.
fn agents(cluster: &Cluster) -> (&'static str, &'static str) {
    match selected_node(&cluster.persistent_volume(DATA)) {
        "venus" => ("venus", "pluto"),
        _ => ("pluto", "venus"),
    }
}

/// Checks that every snapshot is complete, and that the master still has its `first` one.
fn check_history(cluster: &Cluster, first: &str) {
    let nodes = ["mars", agents(cluster).1];
    cluster.wait_for_backups(DATA, &nodes);
    for node in nodes {
        let copy = cluster.copy_repository(DATA, node);
        assert_eq!(copy.check(), Ok(()), "on {node}");
    }
    let snapshots = cluster.repository(DATA, "mars").join("snapshots");
    assert!(snapshots.join(first).exists());
}

/// One run of an operation.
struct Run {
    operation: Operation,
    command: String,
    primary: &'static str,
    backup_node: &'static str,
    /// For a restore into a claim.
    claim: String,
    /// What the last backup has at least.
    transactions: Transactions,
    /// A file's contents in the last backup, and afterwards.
    backed_up: Vec<u8>,
    latest: Vec<u8>,
}

impl Run {
    /// Takes a backup, and then changes the volume.
    fn prepare(cluster: &Cluster, operation: Operation, number: u32) -> Run {
        let (primary, backup_node) = agents(cluster);
        let directory = cluster.directory(DATA);
        let [backed_up, latest] = [256 << 10; 2].map(random_bytes);
        fs::write(directory.join("photo"), &backed_up).expect("write a file");
        let transactions = journal(&directory);
        cluster.run_with_retries("backup blog");
        let newest = || {
            let history = cluster.master().volume_history(DATA)?;
            let newest = history.iter().find(|backup| backup["node"] == backup_node);
            let newest = newest.ok_or(format!("{history:?}"))?;
            Ok::<_, String>(text(newest, "snapshot").to_owned())
        };
        let (snapshot, _) = within(OPERATION_TIMEOUT, "the history has the backup", newest);
        let claim = format!("copy-{number}");
        let command = match operation {
            Operation::Move => format!("move blog {backup_node} --yes"),
            Operation::RestoreInPlace => format!("restore {DATA} --snapshot {snapshot} --yes"),
            Operation::RestoreIntoClaim => {
                format!("restore {DATA} --snapshot {snapshot} --into {claim}")
            }
            Operation::Failover => format!("failover blog --to {backup_node} --yes"),
        };
        if operation == Operation::Failover {
            fs::remove_dir_all(&directory).expect("remove the directory");
        } else {
            fs::write(directory.join("photo"), &latest).expect("write a file");
        }
        Run {
            operation,
            command,
            primary,
            backup_node,
            claim,
            transactions,
            backed_up,
            latest,
        }
    }

    /// Runs the operation, with a fault at each `remaining` point that it reaches, and removes those
    /// points. Returns the operation's error, or null.
    fn interrupt(
        &self,
        cluster: &mut Cluster,
        (party, fault): (Party, Fault),
        remaining: &mut Vec<Point>,
    ) -> Value {
        let node = match party {
            Party::Master => "mars",
            Party::Primary => self.primary,
            Party::BackupNode => self.backup_node,
        };
        let duration = match fault {
            Fault::FullDisk => FULL_DISK_DURATION,
            _ => OUTAGE_DURATION,
        };
        let mut log = StepLog::new(cluster.master(), &self.operation.points());
        cluster.run_with_retries(&format!("{} --no-wait", self.command));
        let start = Instant::now();
        let mut passed = vec![Begin(Start)];
        let error = loop {
            if let Some(point) = passed
                .iter()
                .copied()
                .find(|point| remaining.contains(point))
            {
                println!("  {} s: at {point:?}", start.elapsed().as_secs());
                remaining.retain(|other| *other != point);
                cluster.inject((node, fault), duration, || {
                    log.read();
                    point != End && log.has_ended
                });
                log.read();
            }
            // Each fault removes a point, so the loop ends.
            let poll = || {
                poll_fast(RECORD_POLL_INTERVAL, || {
                    passed = log.read();
                    passed.retain(|point| remaining.contains(point));
                    !passed.is_empty() || log.has_ended
                });
                if !passed.is_empty() {
                    return Ok(None);
                }
                let record = cluster.record()?;
                match record["finished"]
                    .as_array()
                    .and_then(|finished| finished.last())
                {
                    Some(last) if record["operation"].is_null() => Ok(Some(last["error"].clone())),
                    _ => Err(record["operation"].to_string()),
                }
            };
            if let (Some(error), _) = within(2 * OPERATION_TIMEOUT, "the next step", poll) {
                break error;
            }
        };
        cluster.wait_until_ready();
        error
    }

    /// Checks the volume after a failed operation.
    fn check_unchanged(&self, cluster: &Cluster) {
        assert_eq!(agents(cluster).0, self.primary);
        if self.operation != Operation::Failover {
            cluster.wait_for_write(self.primary);
            let photo = fs::read(cluster.directory(DATA).join("photo"));
            assert!(photo.expect("read a file") == self.latest);
        }
    }

    fn check_result(&self, cluster: &Cluster) {
        let copy = format!("blog/{}", self.claim);
        let (node, volume, expected) = match self.operation {
            Operation::Move => (self.backup_node, DATA, &self.latest),
            Operation::RestoreInPlace => (self.primary, DATA, &self.backed_up),
            Operation::RestoreIntoClaim => (self.primary, copy.as_str(), &self.backed_up),
            Operation::Failover => (self.backup_node, DATA, &self.backed_up),
        };
        cluster.wait_for_write(node);
        assert_eq!(agents(cluster).0, node);
        let directory = cluster.directory(volume);
        assert!(fs::read(directory.join("photo")).expect("read a file") == *expected);
        assert!(files_under(&directory).len() > FILES);
        let stored = journal(&directory);
        assert_eq!(stored.check_contains(&self.transactions), Ok(()));
        match self.operation {
            Operation::Move => cluster.assert_nothing_lost(node),
            Operation::RestoreIntoClaim => {
                assert_consistent(&directory);
                cluster.assert_nothing_lost(node);
                let deleted = cluster.api("DELETE", &claim_path(&copy), &Value::Null);
                deleted.expect("delete the claim");
            }
            Operation::RestoreInPlace | Operation::Failover => {}
        }
    }
}
