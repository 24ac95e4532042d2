//! The database db has its primary instance db-1 on doc, and its replica db-2 on grumpy.

mod replication;

use std::sync::Arc;

use hepto_kube::storage::StoredRecord;

use super::*;
use crate::cloudnative_pg::requests::{Change, Disposal};
use crate::cloudnative_pg::template;
use crate::command::takeover::outcome::lost_claims;
use crate::command::takeover::{Action, lost_nodes, next_action, plan_failover};
use crate::core::controller::{Controller, Effect};
use crate::keys::Keys;
use crate::model::{LocalState, Operation, RestorePoint, Step, TaskId};

fn fixture(others: &[(&str, &str, u64)]) -> Fixture {
    let mut fixture =
        Fixture::new(&[&[("db-1", "doc", 1), ("db-2", "grumpy", 1)], others].concat());
    fixture.promote("db-1");
    fixture
}

impl Fixture {
    fn promote(&mut self, primary: &str) {
        for name in ["db-1", "db-2"] {
            let template = template(
                name,
                if name == primary {
                    "primary"
                } else {
                    "replica"
                },
            );
            self.record
                .volumes
                .get_mut(&VolumeId::of_claim(name))
                .unwrap()
                .template = template.clone();
            self.claim(name).template = template;
            self.claim(name).has_operator = true;
        }
    }

    /// Gives the instances pods on these nodes, and forbids two in one zone.
    fn spread_pods(&mut self, nodes: [&str; 2]) {
        let scheduler = &mut self.pods.scheduler;
        for name in NODES {
            let node = json!({ "metadata": { "name": name, "labels": { "zone": name } } });
            Arc::make_mut(&mut scheduler.nodes).push(serde_json::from_value(node).unwrap());
        }
        for (pod, node) in self.pods.workloads.pods.iter_mut().zip(nodes) {
            pod.uid = pod.workload.clone();
            let term = json!({ "topologyKey": "zone", "labelSelector": {} });
            let rules = json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] });
            let object = json!({
                "metadata": { "uid": pod.uid, "name": pod.uid, "namespace": "blog" },
                "spec": { "nodeName": node, "containers": [], "affinity": { "podAntiAffinity": rules } },
            });
            Arc::make_mut(&mut scheduler.pods).push(serde_json::from_value(object).unwrap());
        }
    }

    fn restore(&self, claim: &str) -> Result<Plan, Diagnostic> {
        let command = Command::Restore {
            name: "blog".into(),
            points: [(VolumeId::of_claim(claim), RestorePoint::new("happy", "id"))].into(),
            path: None,
            into: None,
        };
        self.with_world(|world| plan(world, &command, &self.pods))
    }

    /// Returns the changes to the database in one step of an operation on db-1.
    fn changes(&mut self, kind: OperationKind, step: Step) -> Vec<Change> {
        let volumes = [VolumeId::of_claim("db-1")].into();
        self.record.operation = Some(Operation {
            step,
            ..Operation::new(TaskId(1), kind, volumes)
        });
        // The replication and the retired directories are each recorded first.
        for _ in 0..3 {
            let changes = self.reconcile(0);
            let current = self
                .record
                .operation
                .as_ref()
                .map(|operation| operation.step);
            if !changes.is_empty() || current != Some(step) {
                return changes;
            }
        }
        Vec::new()
    }

    /// Runs a new leader once, this many seconds from now, and stores its record.
    fn reconcile(&mut self, seconds: u64) -> Vec<Change> {
        let stored = StoredRecord {
            version: "1".into(),
            json: self.record.to_json(),
        };
        let mut cluster = self.cluster.clone();
        cluster.records.insert("blog".into(), stored);
        let mut time = now();
        time.wall.0 += seconds;
        for peer in self.peers.0.values_mut() {
            peer.polled_at = Some(time.boot);
        }
        let mut controller = Controller::new(Keys::new("key".to_owned().into()), None, 0);
        controller.peers = std::mem::take(&mut self.peers);
        let view = View::new(Arc::new(cluster));
        let plan = controller.reconcile(&view, "blog", Some(&self.pods), time);
        self.peers = controller.peers;
        if let Some(record) = plan.record {
            self.record = record;
        }
        let changes = plan.effects.into_iter().filter_map(|effect| match effect {
            Effect::Database { change, .. } => Some(change),
            _ => None,
        });
        changes.collect()
    }
}

#[test]
fn another_instance_takes_over_unless_all_share_a_home() {
    let mut fixture = fixture(&[]);
    let recovery = fixture.assess();
    assert_eq!(recovery.warnings, []);
    assert_eq!(
        recovery
            .parts
            .iter()
            .map(|part| part.is_replicated)
            .collect::<Vec<_>>(),
        [true; 2]
    );
    fixture.cluster.nodes.get_mut("grumpy").unwrap().zone = Some("doc".into());
    let recovery = fixture.assess();
    let warning = diagnostic!(
        W_VOLUME_RECOVERY::one_home,
        database = "blog/db",
        node = "doc"
    );
    assert_eq!(recovery.problems, [warning]);
    assert_eq!(
        recovery
            .parts
            .into_iter()
            .flat_map(|part| part.volumes)
            .collect::<Vec<_>>(),
        ["blog/db-1"]
    );
}

#[test]
fn lost_instance_is_replaced_once_a_survivor_is_promoted() {
    let mut fixture = fixture(&[]);
    assert!(
        fixture
            .failover(None)
            .unwrap_err()
            .message()
            .contains("db-2 of the database blog/db is alive")
    );
    fixture.promote("db-2");
    let plan = fixture.failover(None).unwrap();
    assert_eq!(plan.kind, OperationKind::Replace { force: false });
    assert_eq!(plan.replaced, ["blog/db-1"]);
    assert_eq!(plan.others, []);
}

#[test]
fn failover_of_other_claims_leaves_the_database_alone() {
    let plan = fixture(&[("files", "doc", 1)]).failover(None).unwrap();
    assert_eq!(plan.volumes, ["blog/files"]);
    assert_eq!(plan.remaining_replicas, ["blog/db-1"]);
    assert!(plan.replaced.is_empty() && plan.others.is_empty());
}

#[test]
fn without_a_survivor_only_the_primary_instance_starts_from_its_backup() {
    for (primary, replica) in [("db-1", "db-2"), ("db-2", "db-1")] {
        let mut fixture = fixture(&[]);
        fixture.promote(primary);
        fixture.lose("doc");
        fixture.lose("grumpy");
        let plan = fixture.failover(None).unwrap();
        assert_eq!(plan.volumes, [format!("blog/{primary}")]);
        assert_eq!(plan.replaced, [format!("blog/{replica}")]);
    }
}

#[test]
fn instance_on_a_ready_node_that_does_not_respond_prevents_a_failover() {
    let mut fixture = fixture(&[]);
    fixture.lose("grumpy");
    fixture.cluster.nodes.get_mut("grumpy").unwrap().is_ready = true;
    let error = fixture.with_world(|world| {
        let member = world.view.member(VolumeId::of_claim("db-1")).unwrap();
        member.check_failover(world).unwrap_err().message()
    });
    assert!(
        error.contains("db-2 of the database blog/db is alive"),
        "{error}"
    );
}

#[test]
fn takeover_starts_the_primary_instance_only_if_no_other_can_return() {
    let action = |missing: &[(&str, &str)]| {
        let mut fixture = fixture(&[]);
        for (node, claim) in missing {
            fixture.report(node, claim).state = LocalState::Missing;
        }
        fixture.lose("grumpy");
        fixture.with_world(|world| match next_action(world, "doc", "blog", false) {
            Action::Failover(name) => Some(name),
            _ => None,
        })
    };
    assert_eq!(action(&[("doc", "db-1")]), None);
    let both = action(&[("doc", "db-1"), ("grumpy", "db-2")]);
    assert_eq!(both.as_deref(), Some("blog/db-1"));
}

#[test]
fn takeover_does_not_end_before_the_masters_own_backups_are_recorded() {
    for (node, expected) in [("happy", Action::AwaitAdoption), ("sleepy", Action::Done)] {
        let mut fixture = fixture(&[]);
        let imported = fixture.report("happy", "db-1");
        imported.assignment.version.epoch += 1000;
        fixture.with_world(|world| assert_eq!(next_action(world, node, "blog", false), expected));
        fixture.record.volumes.clear();
        fixture.with_world(|world| assert_eq!(next_action(world, node, "blog", false), expected));
    }
}

/// happy was restored from pulled copies. The lost Nodes are still Ready.
fn rebuilt() -> Fixture {
    let mut fixture = Fixture::new(&[("db-1", "happy", 1), ("db-2", "happy", 1)]);
    fixture.promote("db-1");
    for claim in ["db-1", "db-2"] {
        fixture.report("happy", claim).state = LocalState::Missing;
    }
    for node in ["doc", "grumpy", "sleepy"] {
        fixture.peers.0.get_mut(node).unwrap().failing_since = Some(Duration::ZERO);
    }
    fixture
}

#[test]
fn rebuild_waits_for_the_lost_nodes_and_needs_the_masters_report() {
    let mut fixture = rebuilt();
    fixture.cluster.nodes.remove("doc");
    fixture.peers.0.get_mut("sleepy").unwrap().failing_since = None;
    fixture.with_world(|world| assert_eq!(lost_nodes(world, "happy"), Ok(vec!["grumpy"])));
    fixture.lose("happy");
    let error = fixture.with_world(|world| lost_nodes(world, "happy").unwrap_err());
    assert_eq!(error.code(), Code::E_VOLUME_REFUSED);
}

#[test]
fn rebuild_needs_only_the_backup_of_the_primary_instance() {
    let mut fixture = Fixture::new(&[("db-1", "happy", 1), ("db-2", "grumpy", 1)]);
    fixture.promote("db-1");
    fixture.report("happy", "db-1").state = LocalState::Missing;
    fixture.report("happy", "db-2").facts.repository = None;
    fixture.lose("grumpy");
    fixture.cluster.nodes.remove("grumpy");
    fixture.with_world(|world| {
        let action = next_action(world, "happy", "blog", false);
        assert_eq!(action, Action::Failover("blog/db-1".into()));
        assert_eq!(lost_claims(world, "happy", true, &|_| false), []);
    });
    fixture.promote("db-2");
    let lost = fixture.with_world(|world| lost_claims(world, "happy", true, &|_| false));
    assert_eq!(lost.len(), 1);
    assert_eq!(lost[0].application, "blog");
    assert_eq!(lost[0].diagnostic.code(), Code::W_VOLUME_LOST);
    assert!(lost[0].is_failure);
}

#[test]
fn pod_of_a_lost_replica_is_no_obstacle_to_a_failover() {
    let mut fixture = rebuilt();
    fixture.spread_pods(["doc", "happy"]);
    let plan =
        fixture.with_world(|world| plan_failover(world, "blog/db-1", true, &fixture.pods, &[]));
    assert_eq!(plan.unwrap().target.unwrap(), "happy");
}

#[test]
fn pod_of_a_living_replica_is_an_obstacle_to_a_move() {
    let mut fixture = fixture(&[]);
    fixture.spread_pods(["doc", "grumpy"]);
    let check = |to: &str| {
        let volumes = &[&fixture.record.volumes[&VolumeId::of_claim("db-1")].assignment];
        let kind = OperationKind::Move { to: to.into() };
        fixture.with_world(|world| Group { world, volumes }.check(&kind, &fixture.pods))
    };
    assert_eq!(check("sleepy"), Ok(()));
    assert_eq!(check("grumpy").unwrap_err().code(), Code::E_VOLUME_REFUSED);
}

#[test]
fn refused_takeover_names_the_obstacle_on_the_master() {
    let mut fixture = rebuilt();
    let report = fixture.peers.0.get_mut("happy").unwrap().report.as_mut();
    report.unwrap().available = Some(0);
    let plan =
        fixture.with_world(|world| plan_failover(world, "blog/db-1", true, &fixture.pods, &[]));
    let expected = diagnostic!(
        E_VOLUME_REFUSED::too_small,
        node = "happy",
        available = 0,
        needed = 954
    );
    assert_eq!(plan.unwrap_err(), expected);
}

#[test]
fn replicas_have_no_lease_although_failover_is_automatic() {
    let mut fixture = fixture(&[("files", "doc", 1)]);
    fixture.annotate("failover", "automatic");
    let has_delay = |name| {
        fixture.with_world(|world| {
            world.view.found[&VolumeId::of_claim(name)]
                .policy
                .failover_delay
                .is_some()
        })
    };
    assert_eq!(
        ["db-1", "db-2", "files"].map(has_delay),
        [false, false, true]
    );
}

#[test]
fn restore_changes_only_the_primary_instance() {
    let fixture = fixture(&[]);
    assert_eq!(fixture.restore("db-1").unwrap().replaced, ["blog/db-2"]);
    assert!(
        fixture
            .restore("db-2")
            .unwrap_err()
            .message()
            .contains("belongs to a replica")
    );
}

#[test]
fn restored_instance_gives_way_to_one_that_returns_during_the_failover() {
    let kind = OperationKind::Failover {
        to: None,
        force: false,
        is_automatic: false,
    };
    let removed = |is_replica_online| {
        let mut fixture = fixture(&[]);
        fixture.lose("grumpy");
        fixture.cluster.nodes.get_mut("grumpy").unwrap().is_ready = is_replica_online;
        fixture.changes(kind.clone(), Step::StopPods).remove(0)
    };
    assert!(matches!(removed(true), Change::Remove { instance, .. } if instance == "db-1"));
    assert!(matches!(removed(false), Change::Remove { instance, .. } if instance == "db-2"));
}

#[test]
fn restore_fences_the_database_and_removes_its_replicas_unless_it_rolls_back() {
    let points = || [(VolumeId::of_claim("db-1"), RestorePoint::new("happy", "id"))].into();
    let changes = |is_rollback, step| {
        fixture(&[]).changes(
            OperationKind::restore(points(), None, is_rollback).unwrap(),
            step,
        )
    };
    assert_eq!(changes(false, Step::Detach), [Change::Fence]);
    let remove = Change::Remove {
        instance: "db-2".into(),
        claim: "db-2".into(),
        uid: String::new(),
        // This restore has no safety backup.
        data: Disposal::SetAside,
    };
    assert_eq!(
        changes(false, Step::Restore),
        [remove, Change::Promote("db-1".into())]
    );
    assert_eq!(changes(true, Step::Restore), []);
}
