//! The claim files was on the master, grumpy.

use hepto_base::Timestamp;

use super::*;
use crate::command::takeover::outcome::{LostClaim, Outcome, lost_claims, outcome};
use crate::model::{Finished, Lifecycle, TaskId, UnreadyPods};

fn without_backup() -> Fixture {
    let mut fixture = Fixture::new(&[("files", "grumpy", 1)]);
    fixture.report("happy", "files").facts.repository = None;
    fixture
}

fn losses(fixture: &Fixture, master: &str, is_rebuild: bool) -> Vec<LostClaim> {
    fixture.with_world(|world| lost_claims(world, master, is_rebuild, &|_| false))
}

fn loss(is_failure: bool) -> LostClaim {
    LostClaim {
        application: "blog".into(),
        diagnostic: diagnostic!(
            W_VOLUME_LOST::no_backup,
            namespace = "blog",
            claim = "files"
        ),
        is_failure,
    }
}

#[test]
fn claim_with_a_backup_or_a_directory_is_not_lost() {
    let fixture = Fixture::new(&[("files", "grumpy", 1)]);
    assert_eq!(losses(&fixture, "grumpy", true), []);
    let lost = without_backup().with_world(|world| lost_claims(world, "grumpy", true, &|_| true));
    assert_eq!(lost, []);
}

#[test]
fn lost_claim_fails_only_a_rebuild_that_needs_its_backup() {
    let mut fixture = without_backup();
    assert_eq!(losses(&fixture, "grumpy", true), [loss(true)]);
    assert_eq!(losses(&fixture, "grumpy", false), [loss(false)]);
    fixture.annotate("backup", "false");
    assert_eq!(losses(&fixture, "grumpy", true), [loss(false)]);
}

#[test]
fn claim_of_another_node_is_lost_once_a_rebuild_has_deleted_that_node() {
    let mut fixture = without_backup();
    assert_eq!(losses(&fixture, "doc", true), []);
    fixture.cluster.nodes.remove("grumpy");
    assert_eq!(losses(&fixture, "doc", true), [loss(true)]);
    assert_eq!(losses(&fixture, "doc", false), []);
}

#[test]
fn lost_claim_names_the_unreachable_nodes_that_may_have_a_backup() {
    let mut fixture = without_backup();
    fixture.lose("doc");
    fixture.lose("sleepy");
    let expected = diagnostic!(
        W_VOLUME_LOST::unreachable,
        namespace = "blog",
        claim = "files",
        nodes = "doc, sleepy"
    );
    assert_eq!(losses(&fixture, "grumpy", false)[0].diagnostic, expected);
    fixture.annotate("backup", "false");
    assert_eq!(losses(&fixture, "grumpy", false), [loss(false)]);
}

/// The claim is newer than the master's snapshot, and its restore has ended with `error`.
fn restored(error: &Diagnostic) -> Fixture {
    let mut fixture = Fixture::new(&[("files", "grumpy", 1)]);
    for entry in fixture.record.volumes.values_mut() {
        entry.assignment.lifecycle = Lifecycle::Orphaned;
        entry.orphaned_at = Some(now().wall);
    }
    fixture.record.finished.push(Finished {
        id: TaskId(1),
        error: Some(error.clone()),
    });
    fixture
}

fn outcome_of(fixture: &Fixture, has_started: bool) -> Outcome {
    fixture.with_world(|world| outcome(world, "grumpy", &fixture.record, has_started))
}

#[test]
fn second_run_reports_missing_objects_until_another_restore() {
    let error = diagnostic!(
        E_OBJECTS_FAILED::undeleted,
        application = "blog",
        error = "the webhook does not respond",
        snapshot = "ID"
    );
    let mut fixture = restored(&error);
    assert_eq!(outcome_of(&fixture, true).error, Some(error.clone()));
    assert_eq!(outcome_of(&fixture, false).error, Some(error));
    fixture.record.finished.push(Finished {
        id: TaskId(2),
        error: None,
    });
    assert_eq!(outcome_of(&fixture, false).error, None);
}

#[test]
fn second_run_reports_pods_only_while_they_are_not_ready() {
    let cause = "the pod web is not Ready";
    let error = diagnostic!(
        E_VOLUME_FAILED::not_ready,
        application = "blog",
        cause,
        nodes = "happy"
    );
    let mut fixture = restored(&error);
    assert_eq!(outcome_of(&fixture, true).error, Some(error.clone()));
    assert_eq!(outcome_of(&fixture, false).error, None);
    fixture.record.unready = Some(UnreadyPods {
        operation: "restore".into(),
        expected: [("Deployment/web".into(), 1)].into(),
        cause: cause.into(),
    });
    assert_eq!(outcome_of(&fixture, false).error, Some(error));
}

#[test]
fn error_from_before_an_earlier_takeover_is_not_reported() {
    let error = diagnostic!(E_OBJECTS_FAILED::not_observed, object = "Deployment/web");
    let mut fixture = restored(&error);
    for entry in fixture.record.volumes.values_mut() {
        entry.orphaned_at = Some(Timestamp(0));
    }
    assert_eq!(outcome_of(&fixture, false), Outcome::default());
}
