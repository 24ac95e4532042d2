//! Each test changes one thing about a protected volume.

use std::sync::Arc;

use hepto_diagnostic::Code;
use hepto_kube::storage::{Claim, Cluster, LocalVolume, StoredRecord};
use serde_json::json;

use super::Protection::{Degraded, Protected, Unprotected};
use super::*;
use crate::core::node::{Node, Saved};
use crate::core::peers::Peers;
use crate::core::view::View;
use crate::model::{Assignment, LocalState, Now, Record, Repository, TaskId, VolumeReport};

const DEGRADED: Code = Code::W_VOLUME_DEGRADED;

struct Fixture {
    objects: Cluster,
    assignment: Assignment,
    peers: Peers,
}

impl Fixture {
    fn new() -> Fixture {
        let mut objects = Cluster::default();
        objects.claims.insert("uid".into(), bound_claim("data"));
        let volume = LocalVolume {
            node: Some("sleepy".into()),
            path: "/volumes/data".into(),
            ..LocalVolume::default()
        };
        objects.volumes.insert("uid".into(), volume);
        let (id, found) = View::new(Arc::new(objects.clone()))
            .found
            .pop_first()
            .unwrap();
        let assignment = Assignment {
            backup_nodes: vec!["happy".into(), "dopey".into()],
            interval: found.policy.interval,
            has_backup: true,
            is_replicated: true,
            ..Assignment::new(found.volume, "sleepy")
        };
        let repository: Repository = serde_json::from_value(json!({ "newest": [{
            "id": "", "capture": "", "time": Timestamp(1000), "epoch": 1, "primary": "sleepy",
            "kind": "regular", "is_consistent": true, "size": 1, "files": 1,
        }] }))
        .unwrap();
        let mut peers = Peers::default();
        for name in assignment.participants() {
            let mut node = Node::new(name, Saved::default(), true, 0);
            node.recover(assignment.clone());
            node.facts.offered = 1 << 30;
            let facts = node.facts.volumes.entry(id).or_default();
            facts.repository = assignment.is_backup_node(name).then(|| repository.clone());
            peers.0.entry(name.into()).or_default().report =
                Some(node.report(crate::system::now()));
        }
        let fixture = Fixture {
            objects,
            assignment,
            peers,
        };
        fixture.assert(Protected, &[]);
        fixture
    }

    fn report(&mut self, node: &str) -> &mut VolumeReport {
        let report = self.peers.0.get_mut(node).unwrap().report.as_mut().unwrap();
        report.volumes.get_mut(&self.assignment.id()).unwrap()
    }

    fn newest(&mut self, node: &str) -> &mut Snapshot {
        &mut self.report(node).facts.repository.as_mut().unwrap().newest[0]
    }

    #[track_caller]
    fn assert(&self, protection: Protection, codes: &[Code]) -> Status {
        let mut objects = self.objects.clone();
        let mut record = json!(Record::default());
        record["volumes"][self.assignment.id().to_string()] =
            json!({ "assignment": self.assignment });
        let version = "1".into();
        let json = record.to_string();
        objects
            .records
            .insert("blog".into(), StoredRecord { version, json });
        let now = Now {
            boot: Duration::ZERO,
            wall: Timestamp(1010),
        };
        let status = cluster(&View::new(Arc::new(objects)), &self.peers, now);
        let found: Vec<_> = status.problems.iter().map(Diagnostic::code).collect();
        assert_eq!(
            (status.volumes[0].protection, &found[..]),
            (protection, codes)
        );
        status
    }
}

fn bound_claim(name: &str) -> Claim {
    Claim {
        namespace: "blog".into(),
        name: name.into(),
        volume_name: Some(format!("pv-{name}")),
        ..Claim::default()
    }
}

#[test]
fn recent_backup_on_a_faulty_node_does_not_protect() {
    let changes: [fn(&mut Fixture); 4] = [
        |fixture| fixture.report("happy").facts.is_store_unavailable = true,
        |fixture| fixture.report("happy").facts.is_damaged = true,
        |fixture| fixture.report("happy").facts.is_full = true,
        |fixture| fixture.newest("happy").is_consistent = false,
    ];
    for change in changes {
        let mut fixture = Fixture::new();
        change(&mut fixture);
        let status = fixture.assert(Degraded, &[DEGRADED]);
        assert!(status.problems[0].message().contains("happy"));
    }
}

#[test]
fn volume_without_backups_names_the_causes() {
    let mut fixture = Fixture::new();
    for node in ["happy", "dopey"] {
        fixture.report(node).facts.repository = None;
    }
    fixture.report("happy").facts.is_store_unavailable = true;
    fixture.report("dopey").facts.has_lost_history = true;
    fixture.assert(
        Unprotected,
        &[Code::W_VOLUME_NO_BACKUP, DEGRADED, Code::W_BACKUP_LOST],
    );
}

#[test]
fn backup_on_the_primary_alone_does_not_protect() {
    let mut fixture = Fixture::new();
    fixture.assignment.backup_nodes = vec!["sleepy".into()];
    let repository = fixture.report("happy").facts.repository.take();
    fixture.report("sleepy").facts.repository = repository;
    fixture.assert(Degraded, &[Code::W_VOLUME_NO_SPACE]);
    fixture.report("sleepy").facts.is_full = true;
    fixture.assert(Degraded, &[DEGRADED, Code::W_VOLUME_NO_SPACE]);
}

#[test]
fn local_backup_is_the_only_one_until_a_new_backup_node_has_its_first() {
    let mut fixture = Fixture::new();
    fixture.assignment.backup_nodes = vec!["happy".into()];
    let repository = fixture.report("happy").facts.repository.take();
    fixture.report("sleepy").facts.repository = repository;
    let status = fixture.assert(Degraded, &[Code::W_VOLUME_LATE]);
    assert!(!status.volumes[0].is_only_on_primary, "dopey has one");
    fixture.report("dopey").facts.repository = None;
    let status = fixture.assert(Degraded, &[Code::W_VOLUME_LATE]);
    assert!(status.volumes[0].is_only_on_primary);
}

#[test]
fn missing_directory_is_not_protected() {
    let mut fixture = Fixture::new();
    fixture.report("sleepy").state = LocalState::Missing;
    fixture.assert(Degraded, &[Code::W_VOLUME_MISSING]);
}

#[test]
fn repointed_volume_is_protected_once_each_node_has_the_new_directory() {
    let mut fixture = Fixture::new();
    fixture.objects.volumes.get_mut("uid").unwrap().path = "/volumes/copy".into();
    fixture.assert(Degraded, &[DEGRADED; 2]);
    let assignment = &mut fixture.assignment;
    assignment.volume.path = "/volumes/copy".into();
    assignment.version.epoch = 2;
    assignment.has_backup = false;
    assignment.is_replicated = false;
    fixture.assert(Degraded, &[DEGRADED; 2]);
    fixture.newest("happy").epoch = 2;
    fixture.assignment.has_backup = true;
    fixture.assert(Degraded, &[DEGRADED]);
    fixture.newest("dopey").epoch = 2;
    fixture.assert(Protected, &[]);
}

#[test]
fn final_backup_of_a_move_protects_the_new_directory() {
    let mut fixture = Fixture::new();
    let assignment = &mut fixture.assignment;
    assignment.handover = Some(TaskId(1));
    assignment.version.epoch = 2;
    assignment.has_backup = false;
    assignment.is_replicated = false;
    fixture.assert(Protected, &[]);
}

#[test]
fn volume_on_another_node_or_of_another_kind_is_not_protected() {
    let mut fixture = Fixture::new();
    fixture.objects.volumes.get_mut("uid").unwrap().node = Some("happy".into());
    fixture.assert(Degraded, &[DEGRADED; 2]);
    fixture.objects.volumes.clear();
    fixture.assert(Degraded, &[DEGRADED, DEGRADED, Code::W_VOLUME_UNCOVERED]);
}

#[test]
fn uncovered_claim_is_reported_unless_it_is_pending_or_excluded() {
    let mut fixture = Fixture::new();
    let [nfs, shared, mut pending, mut cache] =
        ["nfs", "shared", "pending", "cache"].map(bound_claim);
    pending.volume_name = None;
    cache.annotations = [("hepto-node/backup".into(), "false".into())].into();
    let claims = [nfs, shared, pending, cache].map(|claim| (claim.name.clone(), claim));
    fixture.objects.claims.extend(claims);
    // local-path pins a volume on a shared file system to no node.
    fixture
        .objects
        .volumes
        .insert("shared".into(), LocalVolume::default());
    let status = fixture.assert(Protected, &[Code::W_VOLUME_UNCOVERED]);
    assert_eq!(status.uncovered, ["blog/nfs", "blog/shared"]);
}

#[test]
fn ephemeral_volume_is_neither_backed_up_nor_reported() {
    let mut fixture = Fixture::new();
    let scratch = Claim {
        is_ephemeral: true,
        annotations: [("hepto-node/backup".into(), "true".into())].into(),
        ..bound_claim("web-0-scratch")
    };
    let local = fixture.objects.volumes["uid"].clone();
    fixture.objects.claims.insert("scratch".into(), scratch);
    fixture.objects.volumes.insert("scratch".into(), local);
    assert_eq!(fixture.assert(Protected, &[]).volumes.len(), 1);
    let view = View::new(fixture.objects.into());
    let id = VolumeId::of_claim("scratch");
    assert!(view.is_excluded(id) && !view.found.contains_key(&id));
}

#[test]
fn newest_backup_is_the_last_capture_and_not_the_last_arrival() {
    let mut fixture = Fixture::new();
    fixture.newest("happy").captured = Some(Timestamp(990));
    let slow = fixture.newest("dopey");
    slow.captured = Some(Timestamp(90));
    slow.time = Timestamp(1005);
    let newest = fixture.assert(Protected, &[]).volumes.remove(0).newest;
    assert_eq!(newest.unwrap().data_time(), Timestamp(990));
}

#[test]
fn former_primary_reports_no_lack_of_space() {
    let mut fixture = Fixture::new();
    let volume = fixture.report("sleepy");
    volume.assignment.primary = "grumpy".into();
    volume.holds_data = true;
    volume.diverged.insert(1);
    let report = fixture.peers.0["sleepy"].report.as_ref().unwrap();
    let status = local("sleepy", report, Timestamp(1010));
    assert_eq!((status.volumes.len(), status.problems), (1, Vec::new()));
}

#[test]
fn former_primary_without_a_backup_does_not_report_that_none_exists() {
    let mut fixture = Fixture::new();
    let volume = fixture.report("happy");
    volume.facts.repository = None;
    volume.diverged.insert(1);
    let report = fixture.peers.0["happy"].report.as_ref().unwrap();
    let status = local("happy", report, Timestamp(1010));
    assert!(status.volumes[0].are_backups_unknown);
    assert_eq!(status.problems, []);
}

#[test]
fn empty_backup_protects_only_an_empty_volume() {
    let mut fixture = Fixture::new();
    fixture.newest("happy").size = 0;
    fixture.assert(Protected, &[]);
    fixture.report("sleepy").facts.has_unsaved_data = true;
    fixture.newest("dopey").time = Timestamp(1001);
    fixture.assert(Degraded, &[Code::W_VOLUME_LATE]);
    fixture.newest("dopey").size = 0;
    fixture.assert(Unprotected, &[Code::W_VOLUME_NO_BACKUP]);
}

#[test]
fn large_import_is_not_protected_and_has_a_progress() {
    let mut fixture = Fixture::new();
    let previous = fixture.newest("happy").clone();
    let progress = FirstBackup {
        done: 1,
        total: 9,
        remaining_s: Some(hepto_base::Seconds(60)),
    };
    let facts = &mut fixture.report("sleepy").facts;
    facts.first_backups.insert("happy".into(), progress);
    // As on a new primary.
    fixture.assert(Protected, &[]);
    fixture
        .report("sleepy")
        .facts
        .sent
        .insert("happy".into(), previous);
    let status = fixture.assert(Degraded, &[Code::W_VOLUME_LATE]);
    assert_eq!(status.volumes[0].backups[0].progress, Some(progress));
}
