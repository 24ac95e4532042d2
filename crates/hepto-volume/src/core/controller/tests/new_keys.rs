//! A master whose cluster key has replaced a stolen one.

use super::*;
use crate::core::node::{Job, Outcome};

fn stolen_keys() -> Keys {
    Keys::new("stolen".to_owned().into())
}

fn new_keys() -> Keys {
    Keys::new("new".to_owned().into()).with_former("stolen")
}

fn signed(change: impl FnOnce(&mut Assignment)) -> Assignment {
    let mut assignment = claim_entry("data").assignment;
    change(&mut assignment);
    stolen_keys().sign(&mut assignment);
    assignment
}

/// Returns what follows the `recorded` assignment when nodes report these.
fn next(recorded: &Assignment, reports: &[(&str, &Assignment)]) -> Assignment {
    let now = crate::system::now();
    let id = recorded.id();
    let mut controller = Controller::new(new_keys(), None, 0);
    for (name, assignment) in reports {
        let mut node = Node::new(name, Saved::default(), false, 0);
        node.recover((*assignment).clone());
        node.finished(&Job::Adopt(id), Ok(Outcome::Done), now);
        let report = node.sync(SyncRequest::default(), now);
        controller.peers.update(name, now.boot, Ok(report));
    }
    let record = Record {
        volumes: [(id, Entry::new(recorded.clone(), None))].into(),
        ..Record::default()
    };
    let mut cluster = Cluster::default();
    cluster.records.insert(
        "blog".into(),
        StoredRecord {
            version: "1".into(),
            json: record.to_json(),
        },
    );
    let plan = controller.reconcile(&View::new(Arc::new(cluster)), "blog", None, now);
    plan.record.unwrap_or(record).volumes[&id]
        .assignment
        .clone()
}

#[test]
fn primary_that_has_not_confirmed_gets_no_automatic_failover() {
    let assignment = next(&signed(|old| old.is_lease_confirmed = true), &[]);
    assert!(!assignment.is_lease_confirmed);
    assert!(new_keys().verify(&assignment) && !stolen_keys().verify(&assignment));
}

#[test]
fn later_move_is_adopted_unless_the_primary_still_runs() {
    let recorded = signed(|_| ());
    let moved = signed(|new| {
        new.primary = "pluto".into();
        new.origin = Some(TaskId(1));
        new.version.generation += 1;
        new.version.epoch += 1;
    });
    assert_eq!(
        next(&recorded, &[("ceres", &moved), ("pluto", &moved)]).primary,
        "pluto"
    );
    let kept = next(&recorded, &[("ceres", &recorded), ("pluto", &moved)]);
    assert_eq!(kept.primary, "ceres");
    assert!(kept.version.supersedes(moved.version));
}

#[test]
fn stolen_key_cannot_discard_a_history() {
    let discarded = signed(|new| {
        new.lifecycle = Lifecycle::Discarded;
        new.version.revision += 9;
    });
    assert!(!next(&signed(|_| ()), &[("pluto", &discarded)]).is_purged());
}
