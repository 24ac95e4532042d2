//! Each claim has a StatefulSet, and backups on happy.

mod architecture;
mod batch;
mod databases;
mod takeover;
mod uncovered;

use std::sync::Arc;

use hepto_diagnostic::Code;
use hepto_kube::storage::{Claim, Cluster, LocalVolume, Pod};
use serde_json::json;

use super::*;
use crate::command::{Command, Plan, plan};
use crate::core::node::{Node, Saved};
use crate::core::peers::Peers;
use crate::core::view::View;
use crate::model::{Assignment, Entry, Record, VolumeId, VolumeReport};
use crate::requests::SyncRequest;
use crate::system::now;

const NODES: [&str; 4] = ["doc", "grumpy", "happy", "sleepy"];

#[derive(Default)]
struct Fixture {
    cluster: Cluster,
    record: Record,
    peers: Peers,
    pods: Pods,
}

impl Fixture {
    /// Takes each claim's name, node and gigabytes.
    fn new(claims: &[(&str, &str, u64)]) -> Fixture {
        let mut fixture = Fixture::default();
        let mut nodes = NODES.map(|name| (name, Node::new(name, Saved::default(), true, 0)));
        for &(name, primary, size) in claims {
            let assignment = fixture.add_claim(name, primary);
            let repository = json!({ "newest": [{
                "id": "", "capture": primary, "time": now().wall, "epoch": 1, "primary": primary,
                "kind": "regular", "is_consistent": true, "size": size * 1_000_000_000, "files": 1,
            }] });
            for (name, node) in &mut nodes {
                node.recover(assignment.clone());
                let facts = node.facts.volumes.entry(assignment.id()).or_default();
                facts.repository =
                    (*name == "happy").then(|| serde_json::from_value(repository.clone()).unwrap());
            }
        }
        for (name, mut node) in nodes {
            let object = fixture.cluster.nodes.entry(name.into()).or_default();
            object.zone = Some(name.into());
            object.is_ready = true;
            fixture.peers.update(
                name,
                now().boot,
                Ok(node.sync(SyncRequest::default(), now())),
            );
        }
        fixture
    }

    fn add_claim(&mut self, name: &str, node: &str) -> Assignment {
        let claim = Claim {
            namespace: "blog".into(),
            name: name.into(),
            ..Claim::default()
        };
        self.cluster.claims.insert(name.into(), claim);
        self.cluster.volumes.insert(
            name.into(),
            LocalVolume {
                node: Some(node.into()),
                ..LocalVolume::default()
            },
        );
        self.pods.workloads.pods.push(Pod {
            workload: format!("StatefulSet/{name}"),
            claims: [name.into()].into(),
            ..Pod::default()
        });
        let mut all = View::new(Arc::new(self.cluster.clone()))
            .found
            .into_values();
        let found = all
            .find(|found| found.volume.claim() == Some(name))
            .unwrap();
        let assignment = Assignment {
            backup_nodes: vec!["happy".into()],
            interval: found.policy.interval,
            ..Assignment::new(found.volume, node)
        };
        self.record
            .volumes
            .insert(assignment.id(), Entry::new(assignment.clone(), None));
        assignment
    }

    fn with_world<T>(&self, read: impl FnOnce(World) -> T) -> T {
        let mut view = View::new(Arc::new(self.cluster.clone()));
        view.records.insert("blog".into(), self.record.clone());
        read(World {
            view: &view,
            peers: &self.peers,
            now: now(),
        })
    }

    fn assess(&self) -> Recovery {
        self.with_world(|world| assess(world, "blog", &self.pods))
            .unwrap()
    }

    fn split_fix(&self) -> Option<String> {
        let mut problems = self.assess().problems.into_iter();
        problems
            .find(|problem| problem.code() == Code::W_VOLUME_SPLIT)?
            .fix()
    }

    /// Plans the failover after doc is lost.
    fn failover(&mut self, to: Option<&str>) -> Result<Plan, Diagnostic> {
        self.peers.0.get_mut("doc").unwrap().failing_since = Some(Duration::ZERO);
        let command = Command::Failover {
            name: "blog".into(),
            to: to.map(String::from),
            force: false,
        };
        self.with_world(|world| plan(world, &command, &self.pods))
    }

    fn annotate(&mut self, name: &str, value: &str) {
        let annotations = [(format!("hepto-node/{name}"), value.into())];
        self.cluster
            .namespaces
            .insert("blog".into(), annotations.into());
    }

    fn claim(&mut self, name: &str) -> &mut Claim {
        self.cluster.claims.get_mut(name).unwrap()
    }

    fn report(&mut self, node: &str, claim: &str) -> &mut VolumeReport {
        let report = self.peers.0.get_mut(node).unwrap().report.as_mut().unwrap();
        report.volumes.get_mut(&VolumeId::of_claim(claim)).unwrap()
    }

    fn lose(&mut self, node: &str) {
        self.peers.0.get_mut(node).unwrap().failing_since = Some(Duration::ZERO);
        self.cluster.nodes.get_mut(node).unwrap().is_ready = false;
    }

    fn cordon(&mut self, node: &str) {
        self.cluster.nodes.get_mut(node).unwrap().is_cordoned = true;
    }
}

#[test]
fn backup_node_is_fastest_and_the_same_home_does_not_count() {
    let mut fixture = Fixture::new(&[("db", "doc", 10)]);
    fixture.cluster.nodes.get_mut("grumpy").unwrap().zone = Some("doc".into());
    let expected = [("happy", 230), ("sleepy", 4030)];
    let expected = expected.map(|(node, time)| (node.into(), Duration::from_secs(time)));
    assert_eq!(fixture.assess().parts[0].targets, Ok(expected.into()));
    assert_eq!(fixture.failover(None).unwrap().target.unwrap(), "happy");
}

#[test]
fn reported_obstacle_is_the_error_of_the_failover() {
    let changes: [fn(&mut Fixture); 4] = [
        |fixture| fixture.pods.workloads.pods[0].pinned_to = Some("doc".into()),
        |fixture| fixture.annotate("backup-nodes", "doc"),
        |fixture| {
            fixture.claim("db").annotations =
                [("hepto-node/backup-nodes".into(), "doc".into())].into()
        },
        |fixture| {
            for peer in fixture.peers.0.values_mut() {
                peer.report.as_mut().unwrap().available = Some(1);
            }
        },
    ];
    for change in changes {
        let mut fixture = Fixture::new(&[("db", "doc", 1)]);
        change(&mut fixture);
        let recovery = fixture.assess();
        assert_eq!(
            recovery.problems.last().unwrap().code(),
            Code::W_VOLUME_RECOVERY
        );
        assert_eq!(
            recovery.parts[0].targets,
            Err(fixture.failover(None).unwrap_err())
        );
    }
}

#[test]
fn only_a_person_selects_a_target_that_is_not_allowed() {
    let mut fixture = Fixture::new(&[("db", "doc", 1)]);
    fixture.annotate("backup-nodes", "happy,sleepy");
    fixture.cordon("happy");
    let plan = fixture.failover(None).unwrap();
    assert_eq!(
        (plan.target, plan.unlisted_target),
        (Some("sleepy".into()), None)
    );
    assert_eq!(
        fixture
            .failover(Some("grumpy"))
            .unwrap()
            .unlisted_target
            .unwrap(),
        "grumpy"
    );
}

#[test]
fn three_parts_are_reunited_on_the_largest_that_can_take_them() {
    let mut fixture = Fixture::new(&[
        ("db", "doc", 1),
        ("files", "grumpy", 9),
        ("index", "sleepy", 2),
    ]);
    let fix = fixture.split_fix().unwrap();
    assert!(
        fix.ends_with(
            "`hepto-node volume move blog/db grumpy && hepto-node volume move blog/index grumpy`"
        ),
        "{fix}"
    );
    fixture.pods.workloads.pods[0].pinned_to = Some("doc".into());
    assert!(fixture.split_fix().unwrap().ends_with("blog/index doc`"));
    fixture.cordon("doc");
    assert!(fixture.split_fix().unwrap().contains("nodeName"));
}

#[test]
fn replicas_unused_claims_and_opt_outs_are_no_split() {
    let changes: [fn(&mut Fixture); 6] = [
        |fixture| fixture.pods.workloads.replicas = [("StatefulSet/db".into(), 2)].into(),
        |fixture| fixture.pods.workloads.pods[0].workload = "Cluster/db".into(),
        |fixture| fixture.claim("db").has_operator = true,
        |fixture| {
            fixture.claim("db").template.labels =
                [("app.kubernetes.io/component".into(), "read".into())].into()
        },
        |fixture| fixture.pods.workloads.pods[0].claims.clear(),
        |fixture| fixture.annotate("colocate", "false"),
    ];
    for change in changes {
        let mut fixture = Fixture::new(&[("db", "doc", 1), ("files", "grumpy", 1)]);
        assert!(fixture.split_fix().is_some());
        change(&mut fixture);
        assert_eq!(fixture.split_fix(), None);
    }
}

#[test]
fn suggested_move_takes_no_replica_along() {
    let mut fixture = Fixture::new(&[
        ("index", "doc", 1),
        ("db-1", "doc", 1),
        ("files", "grumpy", 9),
        ("db-2", "grumpy", 1),
    ]);
    fixture.claim("db-1").has_operator = true;
    assert!(fixture.split_fix().unwrap().ends_with(" doc`"));
    fixture.claim("db-2").has_operator = true;
    assert!(!fixture.split_fix().unwrap().contains("volume move"));
}

#[test]
fn failover_joins_the_other_part_but_avoids_another_replica() {
    let mut fixture = Fixture::new(&[("db", "doc", 1), ("files", "sleepy", 1)]);
    assert_eq!(fixture.failover(None).unwrap().target.unwrap(), "sleepy");
    let mut fixture = Fixture::new(&[("db-1", "doc", 1), ("db-2", "grumpy", 1)]);
    fixture.cordon("happy");
    fixture.claim("db-1").has_operator = true;
    fixture.claim("db-2").has_operator = true;
    assert_eq!(fixture.failover(None).unwrap().target.unwrap(), "sleepy");
}

#[test]
fn old_backup_node_and_single_master_are_warnings() {
    let mut fixture = Fixture::new(&[("db", "doc", 1)]);
    assert_eq!(fixture.assess().warnings, []);
    fixture.peers.0.get_mut("happy").unwrap().time = None;
    fixture.cluster.nodes.get_mut("doc").unwrap().is_master = true;
    let recovery = fixture.assess();
    let codes: Vec<_> = recovery.warnings.iter().map(Diagnostic::code).collect();
    assert_eq!(codes, [Code::W_OBJECTS_MISSING, Code::W_VOLUME_RECOVERY]);
    assert!(recovery.parts[0].targets.is_ok());
}

#[test]
fn running_one_part_does_not_allow_backups_of_another() {
    let mut fixture = Fixture::new(&[("db", "doc", 1), ("files", "happy", 1)]);
    fixture.annotate("backup-nodes", "sleepy");
    let expected = diagnostic!(
        W_VOLUME_COPY_REMAINS::pending,
        node = "happy",
        volume = "blog/db"
    );
    assert_eq!(
        fixture.with_world(|world| {
            let volumes = world.view.assignments();
            volumes
                .flat_map(|volume| world.remaining_copies(volume))
                .collect::<Vec<_>>()
        }),
        [expected]
    );
}

#[test]
fn failover_does_not_start_from_a_backup_that_precedes_the_data() {
    let changes: [fn(&mut crate::model::Entry); 2] = [
        |entry| entry.has_unsaved_data = true,
        |entry| entry.restored_epoch = Some(2),
    ];
    for change in changes {
        let mut fixture = Fixture::new(&[("db", "doc", 0)]);
        fixture.failover(None).unwrap();
        fixture.record.volumes.values_mut().for_each(change);
        let error = fixture.failover(None).unwrap_err();
        assert!(error.message().contains("before its data"), "{error}");
    }
}
