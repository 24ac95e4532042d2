//! The commands for a whole node.

use std::collections::BTreeSet;

use hepto_base::Timestamp;
use hepto_diagnostic::{Code, diagnostic};
use hepto_restic::Exclusions;

use super::Fixture;
use crate::command::batch::{Action, Item, Request, State};
use crate::command::submit_to;
use crate::model::{
    Assignment, Branch, Finished, LastFailover, LeftBehind, Operation, OperationKind, TaskId,
    UnreadyPods, VolumeId,
};

const FAILOVER: Action = Action::Failover {
    to: None,
    force: false,
};
const ID: TaskId = TaskId(7);

fn request(action: Action) -> Request {
    Request {
        action,
        node: "doc".into(),
        except: BTreeSet::new(),
    }
}

fn items(fixture: &Fixture, action: Action) -> Vec<Item> {
    let workloads = [("blog".into(), fixture.pods.workloads.clone())].into();
    fixture.with_world(|world| request(action).plan(world, &fixture.pods.scheduler, &workloads))
}

fn states(fixture: &Fixture, action: Action) -> Vec<State> {
    items(fixture, action)
        .into_iter()
        .map(|item| item.state)
        .collect()
}

fn assignment<'a>(fixture: &'a mut Fixture, claim: &str) -> &'a mut Assignment {
    let entry = fixture.record.volumes.get_mut(&VolumeId::of_claim(claim));
    &mut entry.expect("a claim").assignment
}

/// Makes `to` the primary of the claim `db`, and returns the former one.
fn switch(fixture: &mut Fixture, to: &str) -> String {
    fixture
        .cluster
        .volumes
        .get_mut("db")
        .expect("a volume")
        .node = Some(to.into());
    std::mem::replace(&mut assignment(fixture, "db").primary, to.into())
}

fn branch(node: &str, epoch: u64) -> Branch {
    Branch {
        node: node.into(),
        epoch,
    }
}

#[test]
fn another_run_follows_a_failover_and_reports_its_failure() {
    let mut fixture = Fixture::new(&[("db", "doc", 1)]);
    assert!(matches!(
        states(&fixture, FAILOVER)[..],
        [State::Blocked(_)]
    ));
    fixture.lose("doc");
    let mut item = items(&fixture, FAILOVER).remove(0);
    let State::Planned(plan) = &item.state else {
        panic!("{item:?}")
    };
    submit_to(&mut fixture.record, plan, ID).unwrap();
    request(FAILOVER).refresh(&mut item, &fixture.record);
    assert_eq!(item.state, State::Running(ID));
    assert_eq!(states(&fixture, FAILOVER), [State::Running(ID)]);

    let former = switch(&mut fixture, "happy");
    fixture.record.operation.as_mut().unwrap().moved_from = Some(former);
    assert_eq!(states(&fixture, FAILOVER), [State::Running(ID)]);

    let operation = fixture.record.operation.take().unwrap();
    fixture.record.record_displacement(&operation);
    let error = diagnostic!(E_VOLUME_FAILED::outdated);
    fixture.record.finished.push(Finished {
        id: ID,
        error: Some(error.clone()),
    });
    fixture.record.unready = Some(UnreadyPods {
        operation: "failover".into(),
        expected: [].into(),
        cause: "a crash".into(),
    });
    request(FAILOVER).refresh(&mut item, &fixture.record);
    assert_eq!(item.state, State::Failed(error));
    assert!(matches!(states(&fixture, FAILOVER)[..], [State::Failed(_)]));
    fixture.record.unready = None;
    assert_eq!(states(&fixture, FAILOVER), []);
}

#[test]
fn application_without_backups_is_blocked_rather_than_overlooked() {
    let mut fixture = Fixture::new(&[("db", "doc", 1)]);
    fixture.record.volumes.clear();
    fixture.lose("doc");
    assert!(matches!(
        states(&fixture, FAILOVER)[..],
        [State::Blocked(_)]
    ));
    fixture.annotate("backup", "false");
    assert!(matches!(
        states(&fixture, FAILOVER)[..],
        [State::Blocked(_)]
    ));
}

#[test]
fn failback_reverses_temporary_moves_but_no_deliberate_one() {
    let mut fixture = Fixture::new(&[("db", "doc", 1)]);
    let id = VolumeId::of_claim("db");
    for (to, is_temporary, expected) in [
        ("happy", true, &["doc"][..]),
        ("sleepy", true, &["doc", "happy"]),
        ("happy", false, &["doc"]),
        ("doc", false, &[]),
        ("happy", true, &["doc"]),
        ("sleepy", false, &[]),
    ] {
        let operation = Operation {
            moved_from: Some(switch(&mut fixture, to)),
            is_temporary,
            ..Operation::new(ID, OperationKind::Move { to: to.into() }, [id].into())
        };
        fixture.record.record_displacement(&operation);
        let undo = Operation {
            undo_cause: Some("a crash".into()),
            is_temporary: false,
            ..operation
        };
        fixture.record.record_displacement(&undo);
        let mut nodes = super::NODES.to_vec();
        nodes.retain(|node| fixture.record.is_displaced_from(id, node));
        assert_eq!(nodes, expected, "{to}");
        assert_eq!(
            items(&fixture, Action::Failback).is_empty(),
            expected.is_empty()
        );
    }
}

#[test]
fn failback_reverses_a_failover_by_an_earlier_release() {
    let mut fixture = Fixture::new(&[("db", "happy", 1), ("new", "happy", 1)]);
    assignment(&mut fixture, "db").origin = Some(ID);
    fixture.record.last_failover = Some(LastFailover {
        from: "doc".into(),
        to: "happy".into(),
        time: Timestamp(0),
        data_time: Timestamp(0),
    });
    let item = items(&fixture, Action::Failback).remove(0);
    assert_eq!(item.target.as_deref(), Some("doc"), "{item:?}");
    assert_eq!(item.newcomers, ["blog/new"]);
}

#[test]
fn discard_takes_exactly_the_branches_of_its_node() {
    let mut fixture = Fixture::new(&[
        ("db", "happy", 1),
        ("files", "happy", 1),
        ("logs", "happy", 1),
    ]);
    assignment(&mut fixture, "db").diverged = [branch("doc", 1), branch("sleepy", 2)].into();
    assignment(&mut fixture, "files").diverged = [branch("doc", 3)].into();
    let planned = states(&fixture, Action::Discard);
    assert_eq!(planned.len(), 2);
    for (state, (volume, epoch)) in planned.iter().zip([("blog/db", 1), ("blog/files", 3)]) {
        let State::Planned(plan) = state else {
            panic!("{state:?}")
        };
        assert_eq!(plan.volumes, [volume]);
        assert_eq!(
            plan.kind,
            OperationKind::Discard {
                branches: [branch("doc", epoch)].into()
            }
        );
    }
}

#[test]
fn discard_is_blocked_while_the_new_primary_is_lost() {
    let mut fixture = Fixture::new(&[("db", "happy", 1)]);
    assignment(&mut fixture, "db").diverged = [branch("doc", 1)].into();
    fixture.lose("happy");
    assert!(matches!(
        states(&fixture, Action::Discard)[..],
        [State::Blocked(_)]
    ));
}

#[test]
fn discard_spares_the_only_copy_of_excluded_paths() {
    let mut fixture = Fixture::new(&[("db", "happy", 1)]);
    let paths = Exclusions {
        excludes_caches: true,
        ..Exclusions::default()
    };
    fixture.report("doc", "db").left_behind = Some(vec![LeftBehind {
        copy: 1,
        epoch: 1,
        paths,
        is_trimmed: false,
    }]);
    assert!(matches!(
        states(&fixture, Action::Discard)[..],
        [State::Skipped(_)]
    ));
    assignment(&mut fixture, "db").diverged = [branch("doc", 1)].into();
    let is_blocked = |fixture: &Fixture| matches!(&states(fixture, Action::Discard)[..], [State::Blocked(error)] if error.code() == Code::E_VOLUME_BATCH);
    assert!(is_blocked(&fixture));
    fixture.peers.0.remove("doc");
    assert!(is_blocked(&fixture));
}
