//! A controller, and a backup node that has the repository of a claim deleted on day 0.

use std::sync::Arc;

use hepto_diagnostic::Code;

use super::*;
use crate::core::controller::Controller;
use crate::core::labels;
use crate::core::node::{Job, Node, Saved};
use crate::core::view::View;
use crate::model::fixtures::{at, claim, snapshot};
use crate::model::{Entry, Label, Repository};
use crate::requests::SyncRequest;

const DAY: u64 = 24 * 3600;
const DELETED: Lifecycle = Lifecycle::Deleted(Timestamp(0));

fn keys() -> Keys {
    Keys::new("key".to_owned().into())
}

fn signed(application: &str, months: u16, revision: u64) -> Retention {
    let mut retention = Retention {
        revision,
        ..Retention::new(30, months)
    };
    keys().sign_retention(application, &mut retention);
    retention
}

struct Fixture {
    controller: Controller,
    node: Node,
    view: View,
}

impl Fixture {
    fn new(
        lifecycle: Lifecycle,
        recorded: Retention,
        stored: Retention,
        name: Option<&str>,
    ) -> Self {
        let mut assignment = Assignment::new(claim("data"), "happy");
        assignment.backup_nodes = vec!["happy".into()];
        assignment.lifecycle = lifecycle;
        keys().sign(&mut assignment);
        let label = Label {
            operation: 1,
            name: name.map(str::to_owned),
        };
        let mut node = Node::new("happy", Saved::default(), true, 1);
        node.recover(assignment.clone());
        node.facts
            .volumes
            .entry(assignment.id())
            .or_default()
            .repository = Some(Repository {
            newest: vec![snapshot("a1", 0)],
            retention: Some(stored),
            labels: [("a1".into(), label)].into(),
            ..Repository::default()
        });
        let record = Record {
            volumes: [(assignment.id(), Entry::new(assignment, None))].into(),
            retention: recorded,
            ..Record::default()
        };
        let mut view = View::new(Arc::default());
        view.records.insert("blog".into(), record);
        let mut fixture = Fixture {
            controller: Controller::new(keys(), None, 1),
            node,
            view,
        };
        fixture.poll(0);
        fixture
    }

    fn poll(&mut self, day: u64) {
        let now = at(1, day * DAY);
        let response = self.node.sync(SyncRequest::default(), now);
        self.controller
            .peers
            .update("happy", now.boot, Ok(response));
    }

    fn world(&self) -> World<'_> {
        World {
            view: &self.view,
            peers: &self.controller.peers,
            now: at(1, 0),
        }
    }

    fn record(&self) -> &Record {
        &self.view.records["blog"]
    }

    /// Reconciles until the record is stable.
    fn lifecycle_on(&mut self, day: u64) -> Lifecycle {
        self.poll(day);
        for _ in 0..8 {
            let plan = self
                .controller
                .reconcile(&self.view, "blog", None, at(1, day * DAY));
            match plan.record {
                Some(record) => self.view.records.insert("blog".into(), record),
                None => {
                    return self.record().volumes[&claim("data").id]
                        .assignment
                        .lifecycle;
                }
            };
        }
        panic!("the record keeps changing");
    }

    fn deletes_repository_on(&self, day: u64) -> bool {
        self.node
            .jobs(at(1, day * DAY))
            .contains(&Job::DeleteRepository(claim("data").id))
    }
}

#[test]
fn record_without_the_retention_adopts_it_and_undoes_an_early_expiry() {
    let year = signed("blog", 12, 5);
    for lifecycle in [DELETED, Lifecycle::Expired] {
        let mut fixture = Fixture::new(lifecycle, Retention::default(), year.clone(), None);
        assert!(!fixture.deletes_repository_on(365));
        assert_eq!(fixture.lifecycle_on(365), DELETED);
        assert_eq!(fixture.record().retention, year);
        assert_eq!(fixture.lifecycle_on(373), Lifecycle::Expired);
        assert_eq!(
            fixture.deletes_repository_on(373),
            lifecycle == Lifecycle::Expired
        );
    }
}

#[test]
fn node_cannot_shorten_the_retention() {
    let year = signed("blog", 12, 5);
    let altered = Retention {
        months: 0,
        ..signed("blog", 12, 9)
    };
    for reported in [
        altered,
        signed("shop", 0, 9),
        signed("blog", 0, 4),
        signed("blog", 0, 5),
    ] {
        let mut fixture = Fixture::new(DELETED, year.clone(), reported, None);
        assert_eq!(fixture.lifecycle_on(100), DELETED);
        assert_eq!(fixture.record().retention, year);
    }
}

#[test]
fn named_backup_keeps_a_deleted_claim_and_its_name() {
    for lifecycle in [DELETED, Lifecycle::Expired] {
        let mut fixture = Fixture::new(
            lifecycle,
            Retention::default(),
            Retention::default(),
            Some("v1"),
        );
        assert!(!fixture.deletes_repository_on(999));
        assert_eq!(fixture.lifecycle_on(999), DELETED);
        let check = |name| labels::check_name(fixture.world(), "blog", name);
        assert_eq!(check("v1").unwrap_err().code(), Code::E_BACKUP_NAME);
        check("v2").unwrap();
    }
}

#[test]
fn outdated_old_and_offline_nodes_do_not_count_as_applying_it() {
    let mut fixture = Fixture::new(DELETED, signed("blog", 12, 5), Retention::default(), None);
    let observe = |fixture: &Fixture| {
        let world = fixture.world();
        (
            node_states(world, fixture.record())["happy"],
            problems(world, "blog", fixture.record()).len(),
            deliveries(world.peers, fixture.record(), "happy").len(),
        )
    };
    assert_eq!(observe(&fixture), (NodeState::Pending, 1, 1));
    fixture.controller.peers.0.get_mut("happy").unwrap().report = Some(Default::default());
    assert_eq!(observe(&fixture), (NodeState::Unsupported, 1, 0));
    fixture.controller.peers.0.clear();
    assert_eq!(observe(&fixture), (NodeState::Unknown, 0, 0));
}

#[test]
fn only_the_current_key_can_shorten_the_retention() {
    let replaced = Keys::new("new".to_owned().into()).with_former("key");
    for (keys, reported, expected) in [(&keys(), 1, 1), (&replaced, 1, 12), (&replaced, 24, 24)] {
        let fixture = Fixture::new(
            DELETED,
            signed("blog", 12, 5),
            signed("blog", reported, 6),
            None,
        );
        let adopted = newest(fixture.world().peers, keys, "blog", fixture.record());
        assert_eq!(adopted.months, expected);
    }
}
