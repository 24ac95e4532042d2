use std::sync::Arc;

use hepto_base::Timestamp;
use hepto_kube::storage::{Claim, Cluster};

use super::*;
use crate::core::node::{Node, Saved};
use crate::core::peers::{Peer, Peers};
use crate::model::{Record, Repository, SnapshotKind, Volume, fixtures};

const NAME: &str = "blog/data";

/// Claims named [`NAME`], oldest first. Their UIDs are their positions.
#[derive(Default)]
struct Fixture {
    record: Record,
    cluster: Cluster,
    backups: Vec<(VolumeId, Snapshot)>,
}

fn id(uid: usize) -> VolumeId {
    VolumeId::of_claim(&uid.to_string())
}

impl Fixture {
    /// Adds a deleted claim, with a backup of epoch 1 if it has a size.
    fn deleted(mut self, size: Option<u64>) -> Fixture {
        let uid = self.record.volumes.len();
        let volume = Volume {
            id: id(uid),
            ..fixtures::claim("data")
        };
        let mut assignment = Assignment::new(volume, "venus");
        assignment.lifecycle = Lifecycle::Deleted(Timestamp(uid as u64));
        assignment.backup_nodes = vec!["mars".into()];
        assignment.has_backup = size.is_some();
        self.record
            .volumes
            .insert(id(uid), Entry::new(assignment, None));
        self.backups
            .extend(size.map(|size| (id(uid), snapshot(size))));
        self
    }

    fn present(self) -> Fixture {
        let uid = self.record.volumes.len();
        let mut fixture = self.deleted(Some(0));
        let claim = Claim {
            namespace: "blog".into(),
            name: "data".into(),
            ..Claim::default()
        };
        fixture.cluster.claims.insert(uid.to_string(), claim);
        fixture.last().assignment.lifecycle = Lifecycle::Bound;
        fixture
    }

    fn restored_in(mut self, epoch: Epoch) -> Fixture {
        self.last().restored_epoch = Some(epoch);
        self
    }

    fn last(&mut self) -> &mut Entry {
        let id = id(self.record.volumes.len() - 1);
        self.record.volumes.get_mut(&id).unwrap()
    }

    fn peers(&self) -> Peers {
        let mut node = Node::new("mars", Saved::default(), true, 0);
        self.record
            .assignments()
            .cloned()
            .for_each(|assignment| node.recover(assignment));
        for (id, snapshot) in &self.backups {
            node.facts.volumes.entry(*id).or_default().repository = Some(Repository {
                newest: vec![snapshot.clone()],
                ..Repository::default()
            });
        }
        let peer = Peer {
            report: Some(node.report(fixtures::at(0, 0))),
            ..Peer::default()
        };
        Peers([("mars".into(), peer)].into())
    }

    fn predecessor_with(&self, peers: &Peers) -> Option<VolumeId> {
        let mut view = View::new(Arc::new(self.cluster.clone()));
        view.records.insert("blog".into(), self.record.clone());
        let world = World {
            view: &view,
            peers,
            now: fixtures::at(0, 0),
        };
        let predecessor = Generations::of(world, "blog", NAME).predecessor();
        predecessor.map(|entry| entry.assignment.id())
    }

    fn predecessor(&self) -> Option<VolumeId> {
        self.predecessor_with(&self.peers())
    }
}

fn snapshot(size: u64) -> Snapshot {
    Snapshot {
        id: String::new(),
        capture: String::new(),
        time: Timestamp(0),
        captured: None,
        epoch: 1,
        primary: "venus".into(),
        kind: SnapshotKind::Regular,
        is_consistent: true,
        size,
        data_size: None,
        files: size,
        excluded: Vec::new(),
        label: None,
    }
}

fn with_data() -> Fixture {
    Fixture::default().deleted(Some(900))
}

#[test]
fn only_a_deleted_claim_with_data_and_a_successor_is_a_predecessor() {
    assert_eq!(with_data().present().predecessor(), Some(id(0)));
    assert_eq!(with_data().predecessor(), None);
    assert_eq!(with_data().deleted(None).predecessor(), None);
    assert_eq!(with_data().deleted(Some(0)).predecessor(), Some(id(0)));
    for size in [None, Some(0)] {
        assert_eq!(
            Fixture::default().deleted(size).present().predecessor(),
            None
        );
    }
}

#[test]
fn claim_that_is_not_bound_yet_has_a_predecessor() {
    let mut fixture = with_data().present();
    fixture.record.volumes.remove(&id(1));
    fixture.backups.pop();
    assert_eq!(fixture.predecessor(), Some(id(0)));
}

#[test]
fn offline_backup_node_does_not_hide_the_predecessor() {
    let fixture = with_data().present();
    assert_eq!(fixture.predecessor_with(&Peers::default()), Some(id(0)));
}

#[test]
fn reinstallations_do_not_displace_the_data() {
    let fixture = with_data().deleted(Some(40)).deleted(None).deleted(Some(0));
    assert_eq!(fixture.present().predecessor(), Some(id(0)));
    let fixture = with_data().deleted(Some(950));
    assert_eq!(fixture.present().predecessor(), Some(id(0)));
}

#[test]
fn trial_installation_does_not_displace_the_real_one() {
    let fixture = with_data().deleted(Some(9000));
    assert_eq!(fixture.predecessor(), None);
    assert_eq!(fixture.present().predecessor(), Some(id(1)));
}

#[test]
fn restore_ends_the_search_once_its_data_has_a_backup() {
    assert_eq!(with_data().present().restored_in(2).predecessor(), None);
    let fixture = with_data().deleted(Some(40)).restored_in(1);
    assert_eq!(fixture.present().predecessor(), Some(id(1)));
    let fixture = with_data().deleted(Some(40)).restored_in(2);
    assert_eq!(fixture.present().predecessor(), Some(id(0)));

    let mut fixture = with_data().present();
    fixture.last().assignment.volume.path = "/volumes/pvc-restored-1_blog_data".into();
    assert_eq!(fixture.predecessor(), None);
}

#[test]
fn only_the_loss_of_a_primary_instance_leaves_a_predecessor() {
    let count = |role, is_superseded| {
        let mut fixture = Fixture::default().deleted(Some(10));
        fixture.last().template = crate::cloudnative_pg::template("db-2", role);
        fixture.last().is_superseded = is_superseded;
        let mut fixture = fixture.present();
        let template = crate::cloudnative_pg::template("db-1", "primary");
        fixture.last().template = template.clone();
        fixture.cluster.claims.get_mut("1").unwrap().template = template;
        let mut view = View::new(Arc::new(fixture.cluster.clone()));
        view.records.insert("blog".into(), fixture.record.clone());
        let world = World {
            view: &view,
            peers: &fixture.peers(),
            now: fixtures::at(0, 0),
        };
        predecessors(world, "blog").len()
    };
    assert_eq!(count("primary", false), 1);
    assert_eq!(count("primary", true), 0);
    assert_eq!(count("replica", false), 0);
}

#[test]
fn every_claim_since_the_last_restore_is_unrestored() {
    let fixture = with_data()
        .deleted(Some(6))
        .restored_in(1)
        .deleted(Some(10))
        .present();
    let mut view = View::new(Arc::new(fixture.cluster.clone()));
    view.records.insert("blog".into(), fixture.record.clone());
    let world = World {
        view: &view,
        peers: &fixture.peers(),
        now: fixtures::at(0, 0),
    };
    let entries = Generations::of(world, "blog", NAME).unrestored();
    let ids: Vec<_> = entries.iter().map(|entry| entry.assignment.id()).collect();
    assert_eq!(ids, [id(2), id(1)]);
}
