//! When a master relies on a fence, and when it lifts one. ceres is the primary, and mars its backup node.

use super::*;
use crate::model::fixtures::at;
use crate::model::{LocalState, Phase, VolumeReport};

fn keys() -> Keys {
    Keys::new("key".to_owned().into())
}

fn leased(phase: Phase) -> Assignment {
    let mut assignment = claim_entry("db").assignment;
    assignment.version.phase = phase;
    assignment.may_adopt = false;
    assignment.backup_nodes = vec!["mars".into()];
    assignment.interval = Some(Duration::from_secs(900));
    assignment.failover_delay = Some(Duration::from_secs(300));
    assignment.is_lease_confirmed = true;
    keys().sign(&mut assignment);
    assignment
}

struct Master {
    controller: Controller,
    view: View,
}

impl Master {
    fn new(assignment: Assignment, operation: Option<Operation>) -> Master {
        let record = Record {
            volumes: [(
                assignment.id(),
                Entry::new(assignment, Some("saved".into())),
            )]
            .into(),
            operation,
            ..Record::default()
        };
        let stored = StoredRecord {
            version: "1".into(),
            json: record.to_json(),
        };
        let mut cluster = Cluster {
            is_leader: true,
            records: [("blog".into(), stored)].into(),
            ..Cluster::default()
        };
        cluster.claims.insert("db".into(), Claim::default());
        Master {
            controller: Controller::new(keys(), None, 0),
            view: View::new(Arc::new(cluster)),
        }
    }

    /// Both nodes last reported the active phase, and are offline.
    fn in_failover(force: bool, is_automatic: bool) -> Master {
        let assignment = leased(Phase::Revoked);
        let kind = OperationKind::Failover {
            to: None,
            force,
            is_automatic,
        };
        let operation = Operation {
            step: Step::Fence,
            ..Operation::new(TaskId(1), kind, [assignment.id()].into())
        };
        let mut master = Master::new(assignment, Some(operation));
        for node in ["ceres", "mars"] {
            master.receive(node, leased(Phase::Active));
            master.lose(node);
        }
        master
    }

    /// Receives a report without a directory.
    fn receive(&mut self, name: &str, assignment: Assignment) -> &mut VolumeReport {
        let mut node = Node::new(name, Saved::default(), true, 0);
        node.recover(assignment);
        let response = node.sync(SyncRequest::default(), at(0, 0));
        let peers = &mut self.controller.peers;
        peers.update(name, Duration::ZERO, Ok(response));
        let report = peers.0.get_mut(name).and_then(|peer| peer.report.as_mut());
        report
            .expect("a report")
            .volumes
            .values_mut()
            .next()
            .expect("a volume")
    }

    fn lose(&mut self, name: &str) {
        let timeout = hepto_rpc::Error::Io(std::io::ErrorKind::TimedOut.into());
        self.controller
            .peers
            .update(name, Duration::ZERO, Err(timeout));
    }

    /// Only the selection of a target needs the scheduler's data, and it follows the fence.
    fn selects_target(&mut self, second: u64) -> bool {
        self.controller
            .reconcile(&self.view, "blog", None, at(second, second))
            .needs_scheduler
    }

    fn leaseholders(&mut self) -> Vec<String> {
        let versions = [("blog".to_owned(), "1".to_owned())].into();
        let mut nodes = Vec::new();
        for (node, poll) in self.controller.polls(&self.view, at(3600, 3600)).0 {
            if !poll.into_request(&self.view, &versions).grants.is_empty() {
                nodes.push(node);
            }
        }
        nodes
    }
}

#[test]
fn automatic_failover_waits_for_the_fence_time_after_the_last_revocation() {
    let mut master = Master::in_failover(false, true);
    assert!(!master.selects_target(0) && !master.selects_target(500));
    master.receive("mars", leased(Phase::Revoked));
    assert_eq!(
        [1000, 1199, 1200].map(|second| master.selects_target(second)),
        [false, false, true]
    );
    master
        .controller
        .peers
        .0
        .get_mut("ceres")
        .unwrap()
        .is_refusing = true;
    assert!(
        !master.selects_target(1200),
        "a downgraded node enforces no lease"
    );
}

#[test]
fn force_skips_only_the_nodes_that_are_offline() {
    for force in [false, true] {
        let mut master = Master::in_failover(force, false);
        assert_eq!(master.selects_target(0), force);
        for node in ["mars", "ceres"] {
            master.receive(node, leased(Phase::Active));
            assert!(!master.selects_target(0), "{force} {node}");
            master.receive(node, leased(Phase::Revoked));
            assert!(master.selects_target(0), "{force} {node}");
        }
        master.receive("ceres", leased(Phase::Revoked)).state = LocalState::Fenced;
        assert_eq!(
            master.selects_target(0),
            force,
            "the primary has its data again"
        );
    }
}

#[test]
fn primary_that_cannot_store_its_state_must_still_confirm_the_revocation() {
    for phase in [Phase::Active, Phase::Revoked] {
        let mut master = Master::in_failover(false, false);
        master.receive("mars", leased(Phase::Revoked));
        master.receive("ceres", leased(phase));
        master.lose("ceres");
        let primary = master.controller.peers.0.get_mut("ceres").unwrap();
        primary.unstored = primary.report.clone();
        assert_eq!(master.selects_target(0), phase == Phase::Revoked);
    }
}

#[test]
fn master_lifts_no_fence_that_it_or_a_backup_node_knows_to_be_final() {
    for (recorded, on_backup_node, state, expected) in [
        (
            Phase::Active,
            Phase::Active,
            LocalState::Fenced,
            vec!["ceres"],
        ),
        (Phase::Active, Phase::Revoked, LocalState::Fenced, vec![]),
        (Phase::Revoked, Phase::Active, LocalState::Open, vec![]),
    ] {
        let mut master = Master::new(leased(recorded), None);
        master.receive("ceres", leased(Phase::Active)).state = state;
        master.receive("mars", leased(on_backup_node));
        assert_eq!(
            master.leaseholders(),
            expected,
            "{recorded:?} {on_backup_node:?}"
        );
    }
}
