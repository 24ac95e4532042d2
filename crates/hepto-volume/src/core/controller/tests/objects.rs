//! The step that restores the objects, and what follows it.

use hepto_diagnostic::diagnostic;
use hepto_kube::storage::Pod;

use super::*;
use crate::model::{ExportId, ObjectRestore, Phase, StoredExport};

fn export(name: &str) -> StoredExport {
    StoredExport {
        id: ExportId::parse(name).unwrap(),
        nodes: Vec::new(),
        volumes: BTreeSet::new(),
    }
}

fn revert(is_rollback: bool) -> Operation {
    let id = VolumeId::of_claim("db");
    let points = |snapshot| [(id, RestorePoint::new("mars", snapshot))].into();
    let kind = OperationKind::restore(points("old"), None, is_rollback).unwrap();
    Operation {
        step: Step::Objects,
        safety_points: points("safety"),
        objects: Some(ObjectRestore {
            scope: None,
            export: export("1-1"),
            reverts: true,
            safety: Some(export("2-2")),
            expected: BTreeMap::new(),
            skipped_kinds: BTreeSet::new(),
        }),
        ..Operation::new(TaskId(1), kind, [id].into())
    }
}

/// Returns the plan when the step has run for `seconds`, and the driver has reported `result`.
fn plan(operation: Operation, pods: &Pods, seconds: u64, result: Result<(), Diagnostic>) -> Plan {
    let mut entry = claim_entry("db");
    entry.assignment.version.phase = Phase::Stopped;
    let record = Record {
        volumes: [(entry.assignment.id(), entry)].into(),
        operation: Some(operation),
        ..Record::default()
    };
    let mut cluster = Cluster::default();
    let version = "1".into();
    let json = record.to_json();
    cluster
        .records
        .insert("blog".into(), StoredRecord { version, json });
    let view = View::new(Arc::new(cluster));
    let mut controller = Controller::new(Keys::new("key".to_owned().into()), None, 0);
    controller.reconcile(&view, "blog", Some(pods), fixtures::at(0, 0));
    controller.restored_objects("blog", result);
    controller.reconcile(&view, "blog", Some(pods), fixtures::at(seconds, seconds))
}

fn rejected_for(seconds: u64, operation: Operation) -> Plan {
    let error = diagnostic!(
        E_OBJECTS_REFUSED::rejected,
        object = "Secret/login",
        error = "denied"
    );
    plan(operation, &Pods::default(), seconds, Err(error))
}

fn final_error(plan: Plan) -> String {
    let mut record = plan.record.unwrap();
    let error = match record.operation {
        Some(restarting) => restarting.error,
        None => record.finished.remove(0).error,
    };
    error.unwrap().message()
}

#[test]
fn rejected_revert_rolls_back_the_data_and_the_objects() {
    let record = rejected_for(61, revert(false)).record.unwrap();
    let task = record.assignments().next().unwrap().restore.as_ref();
    assert_eq!(task.unwrap().snapshot, "safety");
    assert_eq!(
        record.operation.unwrap().objects.unwrap().export,
        export("2-2")
    );
}

#[test]
fn rejected_rollback_retries_for_longer_and_then_reports_the_mismatch() {
    assert!(rejected_for(599, revert(true)).objects.is_some());
    let error = final_error(rejected_for(601, revert(true)));
    assert!(error.contains("only partly reverted"), "{error}");
}

fn undelete() -> Operation {
    Operation {
        kind: OperationKind::RestoreClaims {
            points: BTreeMap::new(),
            namespace: "blog".into(),
            nodes: BTreeMap::new(),
            in_place: BTreeMap::new(),
        },
        safety_points: BTreeMap::new(),
        ..revert(false)
    }
}

#[test]
fn only_a_deleted_application_waits_long_for_its_own_webhook() {
    let error = diagnostic!(E_OBJECTS_WEBHOOK, object = "Widget/one", error = "refused");
    let is_retried = |operation, seconds| {
        let plan = plan(operation, &Pods::default(), seconds, Err(error.clone()));
        plan.objects.is_some()
    };
    assert!(is_retried(undelete(), 599));
    assert!(!is_retried(undelete(), 601));
    assert!(!is_retried(revert(false), 61));
}

#[test]
fn recreated_claims_get_their_objects_despite_a_cancellation() {
    let operation = Operation {
        cancel: Cancel::Requested,
        ..undelete()
    };
    assert!(rejected_for(59, operation.clone()).objects.is_some());
    let error = final_error(rejected_for(61, operation));
    assert!(error.contains("the claims of blog are back"), "{error}");
}

#[test]
fn only_a_move_restarts_the_pods_without_a_claim_on_other_nodes() {
    let pod = |node: &str, claim: Option<&str>| Pod {
        uid: node.into(),
        workload: format!("Deployment/{node}"),
        node: Some(node.into()),
        claims: claim.into_iter().map(Into::into).collect(),
        is_colocated: true,
        ..Pod::default()
    };
    let mut pods = Pods::default();
    pods.workloads.pods = vec![pod("ceres", Some("db")), pod("mars", None)];
    for (moved_from, deletions) in [(None, 0), (Some("mars".into()), 1)] {
        let operation = Operation {
            step: Step::Attach,
            waiting_for_pods: Some(String::new()),
            moved_from,
            ..revert(false)
        };
        assert_eq!(plan(operation, &pods, 1, Ok(())).effects.len(), deletions);
    }
}

#[test]
fn revert_does_not_wait_for_a_workload_that_it_may_have_deleted() {
    let operation = Operation {
        expected: [("DaemonSet/new".into(), 1), ("Deployment/web".into(), 1)].into(),
        ..revert(false)
    };
    let record = plan(operation, &Pods::default(), 1, Ok(())).record.unwrap();
    let expected = record.operation.unwrap().expected;
    assert_eq!(expected.keys().collect::<Vec<_>>(), ["Deployment/web"]);
}
