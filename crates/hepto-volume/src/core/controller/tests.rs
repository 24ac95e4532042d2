//! Single reconciliations, for what the simulation does not model.

mod fencing;
mod leases;
mod new_keys;
mod objects;
mod rewind;

use std::sync::Arc;

use hepto_kube::storage::{Claim, Cluster, LocalVolume, Pod, StoredRecord};

use super::*;
use crate::core::node::{Node, Saved};
use crate::model::{
    Assignment, Cancel, Entry, Lifecycle, Operation, OperationKind, RestorePoint, Step, TaskId,
    Volume, VolumeId, fixtures,
};
use crate::requests::{Delivery, SyncRequest};

/// Returns the record that follows one with this volume and operation.
fn reconcile(cluster: Cluster, volume: Volume, operation: Operation) -> Record {
    let (record, plan) = plan(cluster, volume, operation, &Pods::default());
    plan.record.unwrap_or(record)
}

/// Returns a record with this volume and operation, and the plan for it.
fn plan(mut cluster: Cluster, volume: Volume, operation: Operation, pods: &Pods) -> (Record, Plan) {
    let id = volume.id;
    let application = volume.application();
    let entry = Entry::new(Assignment::new(volume, "ceres"), Some("saved".into()));
    let record = Record {
        volumes: [(id, entry)].into(),
        operation: Some(operation),
        ..Record::default()
    };
    let stored = StoredRecord {
        version: "1".into(),
        json: record.to_json(),
    };
    cluster.records.insert(application.clone(), stored);
    let view = View::new(Arc::new(cluster));
    let mut controller = Controller::new(Keys::new("key".to_owned().into()), None, 0);
    let plan = controller.reconcile(&view, &application, Some(pods), crate::system::now());
    (record, plan)
}

#[test]
fn stopped_pod_that_the_kubelet_does_not_remove_is_deleted_by_force() {
    let mut pods = Pods::default();
    pods.workloads.awaiting_removal = Vec::from(["db", "other"].map(|claim| Pod {
        name: format!("{claim}-0"),
        node: Some("ceres".into()),
        claims: [claim.into()].into(),
        is_terminating: true,
        ..Pod::default()
    }));
    let volume = fixtures::claim("db");
    let mut cluster = Cluster::default();
    cluster.claims.insert("db".into(), Claim::default());
    let kind = OperationKind::Restore {
        point: RestorePoint::new("mars", "old"),
        points: BTreeMap::new(),
        path: None,
        is_rollback: false,
    };
    let operation = Operation {
        step: Step::StopPods,
        ..Operation::new(TaskId(1), kind, [volume.id].into())
    };
    let (_, plan) = plan(cluster, volume, operation, &pods);
    let deleted = plan.effects.into_iter().filter_map(|effect| match effect {
        Effect::DeletePod { pod, force } => Some((pod.name, force)),
        _ => None,
    });
    assert_eq!(deleted.collect::<Vec<_>>(), [("db-0".into(), true)]);
}

#[test]
fn cancelled_restore_does_not_roll_back_a_directory_that_is_in_use() {
    let volume = fixtures::directory("ceres");
    let kind = OperationKind::Restore {
        point: RestorePoint::new("mars", "old"),
        points: BTreeMap::new(),
        path: Some("photo.jpg".into()),
        is_rollback: false,
    };
    let operation = Operation {
        step: Step::Restore,
        safety: Some(RestorePoint::new("mars", "safety")),
        cancel: Cancel::Requested,
        ..Operation::new(TaskId(1), kind, [volume.id].into())
    };
    let record = reconcile(Cluster::default(), volume, operation);
    assert!(
        record
            .assignments()
            .all(|assignment| assignment.restore.is_none())
    );
    let error = record.finished[0].error.as_ref().unwrap();
    assert!(error.message().contains("a mix of old and new files"));
}

#[test]
fn edit_of_a_persistent_volume_during_a_move_is_saved() {
    let id = VolumeId::of_claim("uid");
    let mut cluster = Cluster::default();
    let volume = fixtures::claim("uid");
    let local = LocalVolume {
        node: Some("ceres".into()),
        manifest: "edited".into(),
        ..LocalVolume::default()
    };
    cluster.claims.insert("uid".into(), Claim::default());
    cluster.volumes.insert("uid".into(), local);
    let kind = OperationKind::Move { to: "mars".into() };
    let operation = Operation {
        step: Step::Backup,
        ..Operation::new(TaskId(1), kind, [id].into())
    };
    let record = reconcile(cluster, volume, operation);
    assert_eq!(record.operation.unwrap().step, Step::Backup);
    assert_eq!(record.volumes[&id].manifest.as_deref(), Some("edited"));
}

fn claim_entry(uid: &str) -> Entry {
    let volume = fixtures::claim(uid);
    Entry::new(Assignment::new(volume, "ceres"), Some("saved".into()))
}

/// Returns the record after two reconciliations, a minute apart. ceres has all assignments.
fn reconcile_steady(mut cluster: Cluster, entries: Vec<Entry>) -> Record {
    let mut now = crate::system::now();
    let volumes = entries
        .into_iter()
        .map(|entry| (entry.assignment.id(), entry));
    let record = Record {
        volumes: volumes.collect(),
        ..Record::default()
    };
    let deliveries = record.assignments().map(|assignment| Delivery {
        rank: None,
        source_password: None,
        exclusions: None,
        assignment: assignment.clone(),
        password: None,
        fork: None,
        recovery_key: None,
    });
    let request = SyncRequest {
        deliveries: deliveries.collect(),
        ..SyncRequest::default()
    };
    let report = Node::new("ceres", Saved::default(), false, 0).sync(request, now);
    let mut controller = Controller::new(Keys::new("key".to_owned().into()), None, 0);
    controller.peers.update("ceres", now.boot, Ok(report));
    let stored = StoredRecord {
        version: "1".into(),
        json: record.to_json(),
    };
    cluster.records.insert("blog".into(), stored);
    let view = View::new(Arc::new(cluster));
    controller.reconcile(&view, "blog", Some(&Pods::default()), now);
    now.boot += Duration::from_secs(60);
    let plan = controller.reconcile(&view, "blog", Some(&Pods::default()), now);
    plan.record.unwrap_or(record)
}

fn deleted_entry(uid: &str, age: u64, has_backup: bool) -> Entry {
    let mut entry = claim_entry(uid);
    let mut time = crate::system::now().wall;
    time.0 -= age;
    entry.assignment.lifecycle = Lifecycle::Deleted(time);
    entry.assignment.has_backup = has_backup;
    entry
}

fn purged(record: &Record) -> Vec<(String, Lifecycle)> {
    let purged = record
        .assignments()
        .filter(|assignment| assignment.is_purged());
    purged
        .map(|assignment| (assignment.volume.name(), assignment.lifecycle))
        .collect()
}

#[test]
fn deleted_claim_expires_early_only_if_it_certainly_has_no_backup() {
    let mut unconfirmed = deleted_entry("unconfirmed", 600, false);
    unconfirmed.assignment.backup_nodes = vec!["mars".into()];
    let mut moved = deleted_entry("moved", 600, false);
    moved.assignment.origin = Some(TaskId(1));
    let entries = vec![
        deleted_entry("empty", 600, false),
        deleted_entry("backed-up", 600, true),
        claim_entry("just-deleted"),
        unconfirmed,
        moved,
    ];
    let record = reconcile_steady(Cluster::default(), entries);
    assert_eq!(purged(&record), [("blog/empty".into(), Lifecycle::Expired)]);
}

#[test]
fn deleted_claims_above_the_limit_keep_their_history() {
    let ages = (0..=record_size::MAX_DELETED as u64).map(|index| 600 + 600 * index);
    let entries = ages.map(|age| deleted_entry(&age.to_string(), age, true));
    let entries: Vec<_> = entries.collect();
    let record = reconcile_steady(Cluster::default(), entries);
    assert!(purged(&record).is_empty());
    record_size::check_record_size(&record, "blog").unwrap_err();
}

#[test]
fn persistent_volume_of_an_excluded_claim_is_not_repaired() {
    let re_pointed = LocalVolume {
        node: Some("mars".into()),
        path: "/volumes/db".into(),
        ..LocalVolume::default()
    };
    for local in [Some(re_pointed), None] {
        for (backup, is_repaired) in [("true", true), ("false", false)] {
            let mut cluster = Cluster::default();
            let mut entry = claim_entry("db");
            entry.assignment.interval = Some(Duration::from_secs(900));
            let claim = Claim {
                namespace: "blog".into(),
                annotations: [("hepto-node/backup".into(), backup.into())].into(),
                ..Claim::default()
            };
            cluster.claims.insert("db".into(), claim);
            cluster
                .volumes
                .extend(local.clone().map(|local| ("db".into(), local)));
            let record = reconcile_steady(cluster, vec![entry]);
            assert_eq!(record.operation.is_some(), is_repaired);
            let assignment = record.assignments().next().unwrap();
            if local.is_some() && !is_repaired {
                assert_eq!(assignment.primary, "mars");
            } else {
                assert_eq!(assignment.interval.is_some(), is_repaired);
            }
        }
    }
}

#[test]
fn restore_of_format_1_is_rolled_back_to_its_safety_backup() {
    let volume = claim_entry("db").assignment.volume;
    let point = |snapshot| serde_json::json!({ "node": "mars", "snapshot": snapshot });
    let operation = serde_json::json!({
        "id": 1, "volumes": [volume.id], "step": "restore", "safety": point("safety"),
        "kind": { "restore": { "point": point("old"), "path": null, "is_rollback": false } },
        "cancel": "requested", "error": null, "waiting_for": [],
    });
    let record = reconcile(
        Cluster::default(),
        volume,
        serde_json::from_value(operation).unwrap(),
    );
    let task = record.assignments().next().unwrap().restore.as_ref();
    assert_eq!(task.unwrap().snapshot, "safety");
    assert_eq!(record.lowest_format(), 1);
}

#[test]
fn backups_of_a_host_directory_do_not_expire_after_its_machine_is_replaced() {
    let mut assignment = Assignment::new(fixtures::directory("ceres"), "ceres");
    assignment.has_backup = true;
    let mut cluster = Cluster::default();
    cluster.nodes.insert("ceres".into(), Default::default());
    let record = reconcile_steady(cluster, vec![Entry::new(assignment, None)]);
    let lifecycle = record.assignments().next().unwrap().lifecycle;
    assert_eq!(lifecycle, Lifecycle::Orphaned);
}

#[test]
fn cached_pods_suffice_to_wait_but_not_to_conclude_that_they_have_stopped() {
    let running = Pod {
        node: Some("ceres".into()),
        claims: ["db".into()].into(),
        ..Pod::default()
    };
    for (cached, needs_list) in [(vec![running], false), (vec![], true)] {
        let mut pods = Pods::default();
        pods.workloads.pods = cached;
        let volume = fixtures::claim("db");
        let mut cluster = Cluster::default();
        cluster.claims.insert("db".into(), Claim::default());
        let kind = OperationKind::Move { to: "mars".into() };
        let operation = Operation {
            step: Step::StopPods,
            ..Operation::new(TaskId(1), kind, [volume.id].into())
        };
        let (_, plan) = plan(cluster, volume, operation, &pods);
        assert_eq!(plan.needs_current_pods, needs_list);
    }
}
