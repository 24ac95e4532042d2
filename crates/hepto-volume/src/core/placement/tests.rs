//! Runs the controller on several applications. Each has one claim on grumpy.

use std::collections::BTreeMap;
use std::sync::Arc;

use hepto_base::Timestamp;
use hepto_diagnostic::Code;
use hepto_kube::storage::{Claim, Cluster, LocalVolume};
use serde_json::json;

use super::*;
use crate::core::checks::Pods;
use crate::core::controller::Controller;
use crate::core::node::{Node, Saved};
use crate::keys::Keys;
use crate::model::fixtures::at;
use crate::model::{Label, LocalState, Record, Repository, VolumeFacts, VolumeId};
use crate::requests::SyncRequest;

const MB: u64 = 1 << 20;
const APPLICATIONS: [&str; 4] = ["blog", "chat", "shop", "wiki"];

struct Fixture {
    cluster: Cluster,
    records: BTreeMap<String, Record>,
    controller: Controller,
    /// Of the nodes that are online.
    facts: BTreeMap<String, BTreeMap<VolumeId, VolumeFacts>>,
    seconds: u64,
}

fn controller() -> Controller {
    Controller::new(Keys::new("key".to_owned().into()), None, 0)
}

impl Fixture {
    /// One home backs up applications of 150 MB locally.
    fn new(applications: &[&str]) -> Fixture {
        let mut fixture = Fixture {
            cluster: Cluster::default(),
            records: BTreeMap::new(),
            controller: controller(),
            facts: BTreeMap::new(),
            seconds: 0,
        };
        for &name in applications {
            let claim = Claim {
                namespace: name.into(),
                name: "data".into(),
                ..Claim::default()
            };
            let volume = LocalVolume {
                node: Some("grumpy".into()),
                capacity: "1Gi".into(),
                ..LocalVolume::default()
            };
            fixture.cluster.claims.insert(name.into(), claim);
            fixture.cluster.volumes.insert(name.into(), volume);
        }
        fixture.offer("grumpy", 2000);
        for name in applications {
            fixture.back_up(name, "grumpy", 150);
        }
        fixture
    }

    /// The blog's only backup node is sleepy.
    fn with_second_home() -> Fixture {
        let mut fixture = Fixture::new(&["blog"]);
        fixture.offer("sleepy", 400);
        fixture.back_up("blog", "sleepy", 150);
        assert_eq!(fixture.nodes("blog"), ["sleepy"]);
        fixture
    }

    fn offer(&mut self, name: &str, megabytes: u64) {
        let node = self.cluster.nodes.entry(name.into()).or_default();
        node.zone = Some(name.into());
        node.is_ready = true;
        node.offer.space = megabytes * MB;
        self.facts.entry(name.into()).or_default();
        self.run(1);
    }

    fn facts(&mut self, application: &str, node: &str) -> &mut VolumeFacts {
        let volumes = self.facts.entry(node.into()).or_default();
        volumes.entry(VolumeId::of_claim(application)).or_default()
    }

    fn back_up(&mut self, application: &str, node: &str, megabytes: u64) {
        let time = Timestamp(self.seconds);
        let snapshot = json!({
            "id": "", "capture": time.to_string(), "time": time, "epoch": 1, "primary": "grumpy",
            "kind": "regular", "is_consistent": true, "size": megabytes * MB, "files": 1,
        });
        let facts = self.facts(application, node);
        facts.is_full = false;
        let repository = facts.repository.get_or_insert_default();
        repository.size = megabytes * MB;
        repository.oldest.get_or_insert(time);
        repository.newest = vec![serde_json::from_value(snapshot).expect("a snapshot")];
        self.run(1);
    }

    fn now(&self) -> Now {
        at(self.seconds, self.seconds)
    }

    fn view(&self) -> View {
        let mut view = View::new(Arc::new(self.cluster.clone()));
        view.records.clone_from(&self.records);
        view
    }

    fn poll(&mut self, name: &str) {
        let now = self.now();
        let response = self.facts.get(name).map(|volumes| {
            let mut node = Node::new(name, Saved::default(), true, 0);
            for assignment in self.records.values().flat_map(Record::assignments) {
                node.recover(assignment.clone());
            }
            node.facts.offered = self.cluster.nodes[name].offer.space;
            node.facts.volumes.clone_from(volumes);
            let mut response = node.sync(SyncRequest::default(), now);
            let report = response.report.as_mut().expect("a report");
            for volume in report.volumes.values_mut() {
                if volume.assignment.primary == name {
                    volume.state = LocalState::Open;
                }
            }
            response
        });
        let timeout = hepto_rpc::Error::Io(std::io::ErrorKind::TimedOut.into());
        self.controller
            .peers
            .update(name, now.boot, response.ok_or(timeout));
    }

    /// All applications get the same view, as when the watch is slower than the controller.
    fn reconcile(&mut self) {
        let view = self.view();
        let now = self.now();
        for name in self.controller.applications(&view) {
            let plan = self
                .controller
                .reconcile(&view, &name, Some(&Pods::default()), now);
            self.records
                .extend(plan.record.map(|record| (name, record)));
        }
    }

    fn run(&mut self, seconds: u64) {
        for step in [0, seconds, 0, 0] {
            self.seconds += step;
            for name in self.cluster.nodes.clone().keys() {
                self.poll(name);
            }
            self.reconcile();
        }
    }

    fn assignment(&self, application: &str) -> &Assignment {
        &self.records[application].volumes[&VolumeId::of_claim(application)].assignment
    }

    fn nodes(&self, application: &str) -> Vec<String> {
        self.assignment(application).backup_nodes.clone()
    }

    fn with_blog<T>(&self, read: impl FnOnce(World, &Assignment) -> T) -> T {
        let world = World {
            view: &self.view(),
            peers: &self.controller.peers,
            now: self.now(),
        };
        read(world, self.assignment("blog"))
    }
}

#[test]
fn small_second_home_gets_only_what_fits_and_ends_no_backups() {
    let mut fixture = Fixture::new(&APPLICATIONS);
    let placement = |fixture: &Fixture| APPLICATIONS.map(|name| fixture.nodes(name).join("+"));
    fixture.offer("sleepy", 400);
    fixture.run(3600);
    let expected = ["grumpy+sleepy", "grumpy+sleepy", "grumpy", "grumpy"];
    assert_eq!(placement(&fixture), expected);

    // A new leader does not know the sizes yet.
    fixture.controller = controller();
    fixture.poll("sleepy");
    fixture.reconcile();
    assert_eq!(placement(&fixture), expected);

    fixture.back_up("blog", "sleepy", 150);
    fixture.back_up("chat", "sleepy", 150);
    assert_eq!(
        placement(&fixture),
        ["sleepy", "sleepy", "grumpy", "grumpy"]
    );
    fixture.offer("sleepy", 1000);
    assert_eq!(fixture.nodes("wiki"), ["grumpy", "sleepy"]);
}

#[test]
fn offer_counts_only_as_far_as_the_disk_has_room() {
    let mut fixture = Fixture::new(&["blog"]);
    fixture.offer("sleepy", 400);
    let peer = fixture.controller.peers.0.get_mut("sleepy").unwrap();
    peer.report.as_mut().unwrap().backup_available = Some(100 * MB);
    assert_eq!(
        fixture.with_blog(|world, blog| world.room("sleepy", &[blog])),
        None
    );
}

#[test]
fn primary_stores_the_backups_whenever_the_only_backup_node_does_not() {
    let faults: [fn(&mut Fixture); 7] = [
        |fixture| fixture.facts("blog", "sleepy").is_full = true,
        |fixture| fixture.facts("blog", "sleepy").is_store_unavailable = true,
        |fixture| fixture.facts("blog", "sleepy").repository = None,
        |fixture| fixture.facts.retain(|node, _| node != "sleepy"),
        |fixture| fixture.offer("sleepy", 0),
        |fixture| fixture.cluster.removed.extend(["sleepy".to_owned()]),
        |fixture| {
            let annotations = fixture.cluster.namespaces.entry("blog".into()).or_default();
            annotations.insert("hepto-node/backup-nodes".into(), "sleppy".into());
        },
    ];
    for (index, fault) in faults.into_iter().enumerate() {
        let mut fixture = Fixture::with_second_home();
        let cluster = fixture.cluster.clone();
        let facts = fixture.facts.clone();
        fault(&mut fixture);
        fixture.run(3000);
        assert!(
            fixture.assignment("blog").is_backup_node("grumpy"),
            "{index}"
        );

        fixture.cluster = cluster;
        fixture.facts = facts;
        fixture.back_up("blog", "grumpy", 150);
        assert_eq!(fixture.nodes("blog"), ["grumpy", "sleepy"], "{index}");
        fixture.back_up("blog", "sleepy", 150);
        assert_eq!(fixture.nodes("blog"), ["sleepy"], "{index}");
    }
}

#[test]
fn reboot_of_the_backup_node_changes_nothing() {
    let mut fixture = Fixture::with_second_home();
    fixture.facts.remove("sleepy");
    fixture.run(600);
    assert_eq!(fixture.nodes("blog"), ["sleepy"]);
}

#[test]
fn move_onto_the_only_backup_node_keeps_it_and_warns() {
    let mut fixture = Fixture::with_second_home();
    assert_eq!(
        fixture.with_blog(|world, blog| world.move_warning("sleepy", &[blog])),
        None
    );
    fixture.offer("grumpy", 0);
    fixture.with_blog(|world, blog| {
        assert_eq!(world.backup_nodes("sleepy", &[blog]), ["sleepy"]);
        let warning = world.move_warning("sleepy", &[blog]).unwrap();
        assert_eq!(warning.code(), Code::W_VOLUME_FEWER_BACKUPS);
    });
}

#[test]
fn backup_node_that_joins_the_home_of_the_primary_stays_until_it_has_a_successor() {
    let mut fixture = Fixture::with_second_home();
    fixture.cluster.nodes.get_mut("sleepy").unwrap().zone = Some("grumpy".into());
    fixture.run(1);
    let status = crate::status::cluster(&fixture.view(), &fixture.controller.peers, fixture.now());
    assert_eq!(
        status.volumes[0].protection,
        crate::status::Protection::Degraded
    );
    fixture.offer("happy", 400);
    assert_eq!(fixture.nodes("blog"), ["happy", "sleepy"]);
    fixture.back_up("blog", "happy", 150);
    assert_eq!(fixture.nodes("blog"), ["happy"]);
}

#[test]
fn former_node_is_evicted_only_if_another_has_its_history() {
    for (head_start, has_safety_backup, is_evicted) in
        [(0, false, true), (0, true, false), (60, false, false)]
    {
        let mut fixture = Fixture::with_second_home();
        let repository = fixture.facts("blog", "sleepy").repository.as_mut();
        repository.unwrap().has_safety_backup = has_safety_backup;
        fixture.run(head_start);
        fixture.offer("happy", 400);
        fixture.back_up("blog", "happy", 150);
        fixture.offer("sleepy", 0);
        fixture.with_blog(|world, blog| {
            assert_eq!(world.should_evict("sleepy", blog), is_evicted);
            assert_eq!(world.remaining_copies(blog).is_empty(), is_evicted);
        });
    }
}

#[test]
fn former_node_is_not_evicted_while_anything_casts_doubt_on_its_successor() {
    fn repository<'a>(fixture: &'a mut Fixture, node: &str) -> &'a mut Repository {
        fixture
            .facts("blog", node)
            .repository
            .get_or_insert_default()
    }
    fn name_backup(fixture: &mut Fixture, node: &str, name: &str) {
        let label = Label {
            operation: 1,
            name: Some(name.into()),
        };
        repository(fixture, node)
            .labels
            .insert(String::new(), label);
    }
    let evicts = |change: fn(&mut Fixture)| {
        let mut fixture = Fixture::with_second_home();
        fixture.offer("happy", 400);
        fixture.back_up("blog", "happy", 150);
        name_backup(&mut fixture, "sleepy", "v1");
        name_backup(&mut fixture, "happy", "v1");
        fixture.offer("sleepy", 0);
        change(&mut fixture);
        fixture.poll("sleepy");
        fixture.poll("happy");
        fixture.with_blog(|world, blog| world.should_evict("sleepy", blog))
    };
    assert!(evicts(|_| {}));
    let doubts: [fn(&mut Fixture); 7] = [
        |fixture| name_backup(fixture, "happy", "v2"),
        |fixture| repository(fixture, "happy").newest[0].is_consistent = false,
        |fixture| fixture.facts("blog", "happy").is_damaged = true,
        |fixture| fixture.facts("blog", "happy").is_full = true,
        |fixture| fixture.facts.retain(|node, _| node != "happy"),
        |fixture| fixture.cluster.nodes.get_mut("happy").unwrap().offer.space = 0,
        |fixture| fixture.cluster.nodes.get_mut("sleepy").unwrap().offer.space = MB,
    ];
    assert_eq!(doubts.map(evicts), [false; 7]);
}

#[test]
fn former_node_is_needed_again_when_its_successor_is_damaged() {
    let mut fixture = Fixture::with_second_home();
    assert!(fixture.assignment("blog").is_replicated);
    fixture.facts("blog", "sleepy").is_damaged = true;
    fixture.run(1);
    assert!(!fixture.assignment("blog").is_replicated);
}

#[test]
fn large_cluster_selects_less_often_and_shares_no_room() {
    let names: Vec<_> = (0..30).map(|index| format!("site{index}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let mut fixture = Fixture::new(&names);
    let count = |fixture: &Fixture| {
        let assignments = fixture.records.values().flat_map(Record::assignments);
        assignments
            .filter(|volume| volume.is_backup_node("sleepy"))
            .count()
    };
    fixture.run(60);
    fixture.offer("sleepy", 400);
    assert_eq!(count(&fixture), 0);
    fixture.run(2);
    assert_eq!(count(&fixture), 2);
}

#[test]
fn import_is_checked_against_the_room_on_allowed_backup_nodes() {
    let warning = |fixture: &Fixture, megabytes: u64| {
        let import = crate::import::Import {
            namespace: "blog".into(),
            claim: "photos".into(),
            bytes: megabytes * MB,
            ..Default::default()
        };
        let world = World {
            view: &fixture.view(),
            peers: &fixture.controller.peers,
            now: fixture.now(),
        };
        let warning = world.import_warning(&import, "grumpy");
        warning.map_or(String::new(), |warning| warning.message())
    };
    assert_eq!(warning(&Fixture::new(&["blog"]), 1000), "");
    let mut fixture = Fixture::with_second_home();
    assert_eq!(warning(&fixture, 100), "");
    // It would fit into the offer, but not beside the other claim.
    assert!(warning(&fixture, 300).contains("only on grumpy"));
    assert!(warning(&fixture, 3000).contains("NO BACKUP"));
    fixture.offer("happy", 8000);
    assert_eq!(warning(&fixture, 3000), "");
    let allowed = [("hepto-node/backup-nodes".into(), "sleepy".into())];
    fixture.cluster.namespaces = [("blog".into(), allowed.into())].into();
    assert!(warning(&fixture, 3000).contains("NO BACKUP"));
}
