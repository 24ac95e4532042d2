//! What a master concludes from reports before it allows a deletion, or relies on a lease.

use std::sync::Arc;
use std::time::Duration;

use hepto_base::Timestamp;

use super::{update_from_reports, update_lifecycle, update_policy};
use crate::core::node::{Node, Saved};
use crate::core::peers::Peers;
use crate::core::placement::World;
use crate::core::view::View;
use crate::model::fixtures::{at, claim, directory, snapshot};
use crate::model::{Assignment, Lifecycle, LocalState, Repository, Snapshot, Volume, VolumeReport};
use crate::requests::SyncRequest;

const DAY: u64 = 24 * 3600;

/// A volume on sleepy that the datastore does not list. happy and grumpy are its backup nodes.
struct Fixture {
    assignment: Assignment,
    peers: Peers,
    view: View,
}

impl Fixture {
    fn new(volume: Volume) -> Fixture {
        let mut cluster = hepto_kube::storage::Cluster::default();
        for name in ["sleepy", "happy", "grumpy"] {
            cluster.nodes.entry(name.into()).or_default().zone = Some(name.into());
        }
        Fixture {
            assignment: Assignment {
                backup_nodes: vec!["happy".into(), "grumpy".into()],
                ..Assignment::new(volume, "sleepy")
            },
            peers: Peers::default(),
            view: View::new(Arc::new(cluster)),
        }
    }

    /// Receives the report of a node whose clock shows `day`.
    fn poll(&mut self, name: &str, day: u64) -> &mut VolumeReport {
        let mut node = Node::new(name, Saved::default(), true, 0);
        node.recover(self.assignment.clone());
        let response = node.sync(SyncRequest::default(), at(0, day * DAY));
        self.peers.update(name, Duration::ZERO, Ok(response));
        let report = self
            .peers
            .0
            .get_mut(name)
            .and_then(|peer| peer.report.as_mut());
        report
            .expect("a report")
            .volumes
            .values_mut()
            .next()
            .expect("a volume")
    }

    fn update(&mut self, day: u64, update: impl FnOnce(&mut Assignment, World)) -> &Assignment {
        let world = World {
            view: &self.view,
            peers: &self.peers,
            now: at(0, day * DAY),
        };
        update(&mut self.assignment, world);
        &self.assignment
    }

    fn back_up(&mut self, node: &str, snapshot: Snapshot) -> &Assignment {
        self.poll(node, 0).facts.repository = Some(Repository {
            newest: vec![snapshot],
            ..Repository::default()
        });
        self.update(0, update_from_reports)
    }
}

#[test]
fn deleted_claim_expires_only_if_the_master_and_most_nodes_agree_on_the_date() {
    for (master_day, node_days, expires) in [
        (30, vec![30, 30, 30], true),
        (30, vec![30, 30, 29], true),
        (30, vec![30, 29, 29], false),
        (29, vec![30, 30, 30], false),
        // One node has not been polled yet.
        (30, vec![30, 30], false),
        // A tie.
        (30, vec![30, 30, 29, 29], false),
    ] {
        let mut fixture = Fixture::new(claim("data"));
        fixture.assignment.lifecycle = Lifecycle::Deleted(Timestamp::EPOCH);
        if node_days.len() == 4 {
            fixture.assignment.backup_nodes.push("doc".into());
        }
        for (node, day) in ["sleepy", "happy", "grumpy", "doc"]
            .into_iter()
            .zip(&node_days)
        {
            fixture.poll(node, *day);
        }
        assert_eq!(
            fixture.update(master_day, update_lifecycle).is_purged(),
            expires,
            "{master_day} {node_days:?}"
        );
    }
}

#[test]
fn host_directory_counts_as_deleted_only_if_its_node_still_holds_it() {
    let mut fixture = Fixture::new(directory("sleepy"));
    fixture.assignment.has_backup = true;
    assert_eq!(
        fixture.update(0, update_lifecycle).lifecycle,
        Lifecycle::Bound
    );
    fixture.poll("sleepy", 0).holds_data = true;
    assert_eq!(
        fixture.update(0, update_lifecycle).lifecycle,
        Lifecycle::Deleted(Timestamp::EPOCH)
    );

    fixture.assignment.lifecycle = Lifecycle::Bound;
    fixture.view = View::new(Arc::default());
    assert_eq!(
        fixture.update(0, update_lifecycle).lifecycle,
        Lifecycle::Orphaned
    );
}

#[test]
fn only_backups_of_the_live_directory_release_its_former_copies() {
    let mut fixture = Fixture::new(claim("data"));
    let current = snapshot("a", DAY);
    let earlier_epoch = Snapshot {
        epoch: 0,
        ..current.clone()
    };
    let other_primary = Snapshot {
        primary: "doc".into(),
        ..current.clone()
    };
    assert!(!fixture.back_up("happy", earlier_epoch).has_backup);
    assert!(!fixture.back_up("grumpy", other_primary).has_backup);

    let assignment = fixture.back_up("happy", current.clone());
    assert!(assignment.has_backup && !assignment.is_replicated);
    let assignment = fixture.back_up("grumpy", snapshot("old", 0));
    assert!(assignment.has_backup && !assignment.is_replicated);
    assert!(fixture.back_up("grumpy", current).is_replicated);
}

#[test]
fn lease_is_confirmed_only_by_a_primary_that_enforces_it() {
    let mut fixture = Fixture::new(claim("data"));
    let delay = Some(Duration::from_secs(300));
    for (delay, state, is_confirmed) in [
        (None, LocalState::Open, false),
        (delay, LocalState::Changing, false),
        (delay, LocalState::Open, true),
        (delay, LocalState::Open, true),
        (delay, LocalState::Fenced, true),
    ] {
        fixture.assignment.failover_delay = delay;
        fixture.poll("sleepy", 0).state = state;
        let assignment = fixture.update(0, |assignment, world| {
            update_policy(assignment, world, None, true)
        });
        assert_eq!(
            assignment.is_lease_confirmed, is_confirmed,
            "{delay:?} {state:?}"
        );
    }
}

#[test]
fn grantors_change_only_after_one_knows_that_the_lease_is_unconfirmed() {
    for (is_confirmed, is_announced, changes) in [
        (true, true, false),
        (false, false, false),
        (false, true, true),
    ] {
        let mut fixture = Fixture::new(claim("data"));
        fixture.assignment.failover_delay = Some(Duration::from_secs(300));
        fixture.assignment.is_lease_confirmed = is_confirmed;
        fixture.assignment.is_replicated = true;
        if is_announced {
            fixture.poll("happy", 0);
        }
        let nodes = Some(vec!["doc".into()]);
        let assignment = fixture.update(0, |assignment, world| {
            update_policy(assignment, world, nodes, true)
        });
        assert!(!assignment.is_lease_confirmed);
        assert_eq!(
            assignment.is_backup_node("doc"),
            changes,
            "{is_confirmed} {is_announced}"
        );
        assert_eq!(assignment.is_replicated, !changes);
    }
}
