//! When a node deletes a former directory or a repository.

use super::*;
use crate::model::{Repository, RestoreTask};

const FINAL_BACKUP: TaskId = TaskId(1);

fn assignment() -> Assignment {
    Assignment {
        backup_nodes: vec!["happy".into()],
        ..Assignment::new(fixtures::claim("data"), "sleepy")
    }
}

fn branch() -> Branch {
    Branch {
        node: "sleepy".into(),
        epoch: 1,
    }
}

fn restore(node: &str, from: &str, destination: Destination) -> RestoreTask {
    RestoreTask {
        id: TaskId(2),
        node: node.into(),
        from: from.into(),
        snapshot: "a".into(),
        source: None,
        path: None,
        destination,
    }
}

fn switch(node: &mut Node, primary: &str, handover: Option<TaskId>) {
    revise(node, |new| {
        new.version.generation += 1;
        new.version.epoch += 1;
        new.version.phase = Phase::Active;
        new.primary = primary.into();
        new.origin = Some(TaskId(new.version.epoch));
        new.handover = handover;
        new.backup = None;
        new.restore = None;
    });
}

/// Returns sleepy once it has set its directory aside as copy 1.
fn former_primary(has_final_backup: bool, handover: Option<TaskId>) -> Node {
    let mut node = assigned("sleepy", assignment());
    if has_final_backup {
        revise(&mut node, |new| {
            new.version.phase = Phase::Stopped;
            new.backup = Some(BackupTask {
                id: FINAL_BACKUP,
                nodes: vec!["happy".into()],
                kind: SnapshotKind::Regular,
            });
        });
        finish(&mut node, Outcome::Done);
        finish(&mut node, Outcome::Snapshots(vec!["a".into()]));
    }
    switch(&mut node, "happy", handover);
    assert_eq!(
        finish(&mut node, Outcome::Done),
        Job::SetAside(assignment().id(), 1)
    );
    node
}

fn deletes_copy(node: &Node) -> bool {
    node.jobs(at(0))
        .contains(&Job::DeleteCopy(assignment().id(), 1))
}

#[test]
fn former_directory_is_deleted_only_if_the_new_primary_started_from_its_final_backup() {
    let triggers: [fn(&mut Assignment); 2] = [
        |new| new.has_backup = true,
        |new| new.lifecycle = Lifecycle::Expired,
    ];
    for (has_final_backup, handover, is_redundant) in [
        (true, Some(FINAL_BACKUP), true),
        (true, Some(TaskId(9)), false),
        (true, None, false),
        (false, None, false),
    ] {
        for trigger in triggers {
            let mut node = former_primary(has_final_backup, handover);
            assert!(!deletes_copy(&node));
            assert_eq!(
                node.superseded_copy(assignment().id()).is_some(),
                is_redundant
            );
            revise(&mut node, trigger);
            assert_eq!(
                deletes_copy(&node),
                is_redundant,
                "{has_final_backup} {handover:?}"
            );
        }
    }
}

#[test]
fn former_directory_is_diverged_if_its_successor_is_lost_without_a_backup() {
    for (has_backup, handover, is_redundant) in [
        (false, None, false),
        (true, None, true),
        (false, Some(TaskId(9)), true),
    ] {
        let mut node = former_primary(true, Some(FINAL_BACKUP));
        revise(&mut node, |new| new.has_backup = has_backup);
        assert!(report(&node).diverged.is_empty());
        switch(&mut node, "grumpy", handover);
        assert_eq!(report(&node).diverged.is_empty(), is_redundant);
        revise(&mut node, |new| new.has_backup = true);
        assert_eq!(
            deletes_copy(&node),
            is_redundant,
            "{has_backup} {handover:?}"
        );
    }
}

#[test]
fn diverged_directory_is_uploaded_once_and_kept_until_a_discard() {
    let mut node = former_primary(false, None);
    assert_eq!(node.jobs(at(0)), []);
    revise(&mut node, |new| new.diverged = [branch()].into());
    assert!(matches!(
        finish(&mut node, Outcome::Done),
        Job::UploadDiverged { .. }
    ));
    assert_eq!(node.jobs(at(0)), []);
    revise(&mut node, |new| new.discarded = [branch()].into());
    assert!(deletes_copy(&node));
}

#[test]
fn installation_sets_aside_what_is_at_the_path_and_so_does_its_interruption() {
    let id = assignment().id();
    let mut node = assigned("happy", assignment());
    revise(&mut node, |new| {
        new.restore = Some(restore("happy", "happy", Destination::Staging))
    });
    finish(&mut node, Outcome::Done);
    switch(&mut node, "happy", None);
    assert_eq!(finish(&mut node, Outcome::Done), Job::SetAside(id, 1));
    revise(&mut node, |new| new.has_backup = true);
    assert_eq!(node.jobs(at(0)), [Job::Install(id)]);
    switch(&mut node, "grumpy", None);
    assert!(node.jobs(at(0)).contains(&Job::SetAside(id, 2)));
}

#[test]
fn restore_in_place_waits_until_the_directory_is_closed() {
    let id = assignment().id();
    let mut node = assigned("sleepy", assignment());
    revise(&mut node, |new| {
        new.version.phase = Phase::Stopped;
        new.restore = Some(restore("sleepy", "happy", Destination::InPlace));
    });
    assert_eq!(finish(&mut node, Outcome::Done), Job::AwaitUnused(id, 1));
    revise(&mut node, |new| new.has_backup = true);
    assert_eq!(node.gates(at(0))[&id], Gate::Fenced);
    assert!(matches!(finish(&mut node, Outcome::Done), Job::Restore(..)));
    revise(&mut node, |new| new.version.epoch += 1);
    assert_eq!(node.gates(at(0))[&id], Gate::Open);
}

#[test]
fn directory_is_left_alone_when_a_person_points_the_volume_elsewhere() {
    let changes: [fn(&mut Assignment); 2] = [
        |new| new.primary = "grumpy".into(),
        |new| new.volume.path = "/volumes/other".into(),
    ];
    for change in changes {
        let mut node = assigned("sleepy", assignment());
        revise(&mut node, |new| {
            new.version.generation += 1;
            new.version.epoch += 1;
            change(new);
        });
        assert!(!report(&node).holds_data);
    }
}

/// Returns whether grumpy, a former backup node, deletes a repository whose last backup is from day 0.
fn deletes_repository(
    day: u64,
    is_evicted: bool,
    change: fn(&mut Assignment, &mut Repository),
) -> bool {
    let mut assignment = Assignment {
        is_replicated: true,
        ..assignment()
    };
    let id = assignment.id();
    let mut repository = Repository {
        newest: vec![fixtures::snapshot("a", 0)],
        ..Repository::default()
    };
    change(&mut assignment, &mut repository);
    let mut request = SyncRequest::default();
    if is_evicted {
        request.evictions.push((id, assignment.version));
    }
    let mut node = assigned("grumpy", assignment);
    node.facts.volumes.entry(id).or_default().repository = Some(repository);
    let now = fixtures::at(60, day * 86_400);
    node.receive(SyncRequest::default(), at(0));
    node.receive(request, now);
    node.jobs(now).contains(&Job::DeleteRepository(id))
}

#[test]
fn replaced_repository_is_deleted_only_when_it_is_expired_or_evicted_and_unneeded() {
    assert!(!deletes_repository(29, false, |_, _| {}));
    let reasons_to_keep: [fn(&mut Assignment, &mut Repository); 5] = [
        |assignment, _| assignment.is_replicated = false,
        |assignment, _| assignment.backup_nodes.push("grumpy".into()),
        |assignment, _| assignment.lifecycle = Lifecycle::Orphaned,
        |assignment, _| assignment.restore = Some(restore("happy", "grumpy", Destination::Staging)),
        |_, repository| repository.diverged.push(fixtures::snapshot("b", 0)),
    ];
    for (day, is_evicted) in [(30, false), (0, true)] {
        assert!(deletes_repository(day, is_evicted, |_, _| {}));
        assert_eq!(
            reasons_to_keep.map(|reason| deletes_repository(day, is_evicted, reason)),
            [false; 5]
        );
    }
}

#[test]
fn node_without_its_state_adopts_no_directory_that_may_have_been_superseded() {
    let adopts = |change: fn(&mut Assignment)| {
        let mut assignment = Assignment {
            may_adopt: false,
            ..assignment()
        };
        let id = assignment.id();
        change(&mut assignment);
        let mut node = assigned("sleepy", assignment);
        assert_eq!(node.jobs(at(0)), []);
        node.facts.volumes.entry(id).or_default().is_verified = true;
        node.jobs(at(0)) == [Job::Adopt(id)]
    };
    assert!(adopts(|_| {}));
    assert!(!adopts(
        |assignment| assignment.version.phase = Phase::Revoked
    ));
    assert!(!adopts(|assignment| assignment.origin = Some(TaskId(2))));
}

#[test]
fn node_without_its_state_does_not_reuse_the_name_of_a_copy() {
    let id = assignment().id();
    let mut node = Node::new("sleepy", Saved::after_loss(at(1000).wall), true, 1);
    deliver(&mut node, assignment());
    finish(&mut node, Outcome::Done);
    switch(&mut node, "happy", None);
    assert_eq!(node.jobs(at(0)), [Job::SetAside(id, 1001)]);
}

#[test]
fn staging_directory_is_not_installed_after_another_restore_has_begun_to_change_it() {
    let task = restore("happy", "happy", Destination::Staging);
    let mut node = assigned("happy", assignment());
    revise(&mut node, |new| new.restore = Some(task.clone()));
    finish(&mut node, Outcome::Done);
    revise(&mut node, |new| {
        new.restore = Some(RestoreTask {
            id: TaskId(9),
            ..task
        })
    });
    switch(&mut node, "happy", None);
    assert!(
        node.jobs(at(0))
            .contains(&Job::DeleteStaging(assignment().id()))
    );
}
