//! The progress and the failures of jobs, and what a former primary keeps.

mod deletion;
mod fencing;

use super::*;
use crate::model::{BackupTask, Destination, TaskId, fixtures};

fn at(seconds: u64) -> Now {
    fixtures::at(seconds, seconds)
}

fn deliver(node: &mut Node, assignment: Assignment) {
    deliver_with(node, assignment, None);
}

fn deliver_with(node: &mut Node, assignment: Assignment, exclusions: Option<Exclusions>) {
    node.accept(
        Delivery {
            rank: None,
            source_password: None,
            exclusions,
            assignment,
            password: Some(Password::generate()),
            fork: None,
            recovery_key: None,
        },
        at(0),
    );
}

fn report(node: &Node) -> VolumeReport {
    node.report(at(0)).volumes.pop_first().unwrap().1
}

/// Returns a node in session 1. A primary has adopted its directory.
fn assigned(name: &str, assignment: Assignment) -> Node {
    let adopt = Job::Adopt(assignment.id());
    let mut node = Node::new(name, Saved::default(), true, 1);
    deliver(&mut node, assignment);
    node.finished(&adopt, Ok(Outcome::Done), at(0));
    node
}

/// Delivers the next revision of the node's only assignment.
fn revise(node: &mut Node, change: impl FnOnce(&mut Assignment)) {
    let mut assignment = report(node).assignment;
    assignment.version.revision += 1;
    change(&mut assignment);
    deliver(node, assignment);
}

/// Completes the node's only job, and returns it.
fn finish(node: &mut Node, outcome: Outcome) -> Job {
    let [job]: [Job; 1] = node.jobs(at(0)).try_into().expect("one job");
    node.finished(&job, Ok(outcome), at(0));
    job
}

fn withdraw_task(node: &mut Node) {
    revise(node, |new| new.backup = None);
}

/// Returns a primary, and its backups to two nodes.
fn backing_up() -> (Node, [Job; 2]) {
    let mut assignment = Assignment::new(fixtures::directory("sleepy"), "sleepy");
    assignment.backup = Some(BackupTask {
        id: TaskId(1),
        nodes: vec!["grumpy".into(), "happy".into()],
        kind: SnapshotKind::Regular,
    });
    let node = assigned("sleepy", assignment);
    let jobs = node.jobs(at(0)).try_into().unwrap();
    (node, jobs)
}

#[test]
fn progress_adds_up_both_backup_nodes_and_survives_a_retry() {
    let (mut node, [fast, slow]) = backing_up();
    let sum = |done| Some(Progress { done, total: 200 });
    for (job, done, total, expected) in [
        (&fast, 60, 100, 60),
        (&slow, 30, 100, 90),
        (&slow, 0, 0, 90),
        (&slow, 0, 80, 90),
        (&slow, 20, 80, 100),
    ] {
        node.record_progress(job, Progress { done, total });
        assert_eq!(report(&node).facts.progress, sum(expected));
    }
    node.finished(&fast, Ok(Outcome::Snapshots(vec!["a".into()])), at(0));
    assert_eq!(report(&node).facts.progress, sum(140));
    withdraw_task(&mut node);
    assert!(node.transfers.is_empty());
}

#[test]
fn permanent_failure_is_reported_at_once_and_outlives_its_task() {
    let (mut node, [first, second]) = backing_up();
    node.finished(&first, Err(JobError::Transient("timeout".into())), at(0));
    assert!(!report(&node).is_failure_permanent);
    assert_eq!(node.reported_failures(at(0)).count(), 0);
    node.finished(&second, Err(JobError::Permanent("bad file".into())), at(0));
    assert!(report(&node).is_failure_permanent);
    assert_eq!(node.jobs(at(60)), [first]);
    withdraw_task(&mut node);
    assert_eq!(report(&node).failure, None);
    assert_eq!(node.reported_failures(at(600)).count(), 1);
    assert_eq!(node.reported_failures(at(7200)).count(), 0);
}

#[test]
fn former_primary_keeps_what_its_final_backup_has_excluded_until_a_discard() {
    let media = Exclusions {
        patterns: vec!["media".into()],
        excludes_caches: false,
    };
    let mut assignment = Assignment::new(fixtures::claim("data"), "sleepy");
    let id = assignment.id();
    assignment.version.phase = Phase::Stopped;
    assignment.backup = Some(BackupTask {
        id: TaskId(1),
        nodes: vec!["happy".into()],
        kind: SnapshotKind::Regular,
    });
    let node = &mut Node::new("sleepy", Saved::default(), true, 1);
    deliver_with(node, assignment.clone(), Some(media.clone()));
    assert_eq!(finish(node, Outcome::Done), Job::Adopt(id));
    assert_eq!(finish(node, Outcome::Done), Job::AwaitUnused(id, 1));
    assert!(!node.may_overwrite(id));
    finish(node, Outcome::Snapshots(vec!["a".into()]));
    assert!(node.may_overwrite(id));
    // The annotation is removed too late for that backup.
    deliver_with(node, assignment.clone(), Some(Exclusions::default()));
    assert_eq!(node.exclusions(id), media);

    assignment.version.epoch += 1;
    assignment.primary = "happy".into();
    assignment.handover = Some(TaskId(1));
    deliver(node, assignment.clone());
    assert_eq!(finish(node, Outcome::Done), Job::SetAside(id, 1));
    assert!(node.jobs(at(0)).is_empty() && node.superseded_copy(id).is_none());
    assignment.version.revision += 1;
    assignment.has_backup = true;
    deliver(node, assignment.clone());
    assert_eq!(node.kept_paths(id, 1), media);
    assert_eq!(finish(node, Outcome::Kept), Job::DeleteCopy(id, 1));
    assert!(node.jobs(at(0)).is_empty() && report(node).diverged.is_empty());

    assignment.version.revision += 1;
    assignment.discarded.insert(Branch {
        node: "sleepy".into(),
        epoch: 1,
    });
    deliver(node, assignment);
    assert!(node.kept_paths(id, 1).is_empty());
    finish(node, Outcome::Done);
    assert!(!report(node).holds_data);
}

#[test]
fn former_backup_node_keeps_an_expired_repository_while_it_reaches_no_master() {
    let mut assignment = Assignment::new(fixtures::claim("data"), "sleepy");
    let id = assignment.id();
    assignment.is_replicated = true;
    let mut node = Node::new("happy", Saved::default(), true, 1);
    node.recover(assignment);
    node.facts.volumes.entry(id).or_default().repository = Some(Default::default());
    for start in [0, 86_400] {
        assert_eq!(node.jobs(at(start)), []);
        node.sync(SyncRequest::default(), at(start));
        assert_eq!(node.jobs(at(start + 60)), []);
        node.sync(SyncRequest::default(), at(start + 300));
        assert_eq!(node.jobs(at(start + 300)), [Job::DeleteRepository(id)]);
    }
}

#[test]
fn each_master_receives_only_the_volumes_that_it_lacks() {
    use crate::core::peers::Peers;

    let claim = |number: u32| Assignment::new(fixtures::claim(&format!("c{number}")), "happy");
    // Returns the number of volumes in the delta, and the bytes of the response.
    let poll = |node: &mut Node, peers: &mut Peers, accepts_delta| {
        let request = SyncRequest {
            known: peers.0.get("sleepy").and_then(|peer| peer.digest),
            accepts_delta,
            ..SyncRequest::default()
        };
        let json = serde_json::to_vec(&node.sync(request, at(0))).unwrap();
        let response: SyncResponse = serde_json::from_slice(&json).unwrap();
        let count = response.delta.as_ref().map(|delta| delta.0.volumes.len());
        peers.update("sleepy", Duration::ZERO, Ok(response));
        assert_eq!(peers.report("sleepy"), Some(&node.report(at(0))));
        (count, json.len())
    };
    let node = &mut Node::new("sleepy", Saved::default(), true, u64::MAX - 1);
    (0..80).for_each(|number| node.recover(claim(number)));
    let [leader, follower, released]: &mut [Peers; 3] = &mut Default::default();
    let (_, whole_bytes) = poll(node, leader, true);
    poll(node, follower, true);
    poll(node, released, false);
    for number in 0..20 {
        node.facts
            .volumes
            .entry(claim(number).id())
            .or_default()
            .is_full = true;
        assert_eq!(poll(node, leader, true).0, Some(1));
    }
    let (count, bytes) = poll(node, follower, true);
    assert_eq!(count, Some(20));
    assert!(bytes < whole_bytes / 20, "{bytes} of {whole_bytes}");
    assert_eq!(poll(node, released, false).0, None);

    node.recover(claim(80));
    assert_eq!(poll(node, leader, true).0, None);
    let restarted = &mut Node::new("sleepy", node.saved().clone(), true, 1 << 40);
    assert_eq!(poll(restarted, leader, true).0, None);
}

#[test]
fn restores_start_by_priority_and_then_by_size_also_after_a_restart() {
    use crate::model::RestoreTask;
    use crate::requests::Rank;

    let mut node = Node::new("sleepy", Saved::default(), true, 1);
    let mut expected = Vec::new();
    for (name, phase, priority, bytes) in [
        ("stopped", Phase::Stopped, -1, 1 << 40),
        ("mail", Phase::Revoked, 100, 1 << 30),
        ("site", Phase::Revoked, 0, 1 << 20),
        ("photos", Phase::Revoked, 0, 1 << 40),
        ("running", Phase::Active, 100, 1),
    ] {
        let mut assignment = Assignment::new(fixtures::claim(name), "happy");
        let task = RestoreTask {
            id: TaskId(1),
            node: "sleepy".into(),
            from: "grumpy".into(),
            snapshot: name.into(),
            source: None,
            path: None,
            destination: Destination::Staging,
        };
        assignment.version.phase = phase;
        assignment.restore = Some(task.clone());
        expected.push(Job::Restore(assignment.id(), task));
        let delivery = Delivery {
            assignment,
            password: Some(Password::generate()),
            recovery_key: None,
            fork: None,
            source_password: None,
            exclusions: None,
            rank: Some(Rank { priority, bytes }),
        };
        node.accept(delivery, at(0));
    }
    assert_eq!(node.jobs(at(0)), expected);
    let stored = serde_json::to_vec(node.saved()).unwrap();
    let restarted = Node::new("sleepy", serde_json::from_slice(&stored).unwrap(), true, 2);
    assert!(expected.is_sorted_by_key(|job| restarted.position(job)));
    assert_eq!(
        restarted.position(&expected[1]),
        node.position(&expected[1])
    );
}
