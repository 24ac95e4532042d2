//! The grants in the polls of a primary, during an operation. The lease time is 180 s.

use super::*;
use crate::model::LocalState;

/// Returns the seconds of one minute at which ceres gets a grant. The view has version 1 of the record.
fn grant_times(state: LocalState, stored_version: Option<&str>) -> Vec<u64> {
    let mut entry = claim_entry("db");
    entry.assignment.backup_nodes = vec!["mars".into()];
    entry.assignment.interval = Some(Duration::from_secs(900));
    entry.assignment.failover_delay = Some(Duration::from_secs(300));
    let assignment = entry.assignment.clone();
    let id = assignment.id();
    let record = Record {
        volumes: [(id, entry)].into(),
        operation: Some(Operation::new(
            TaskId(1),
            OperationKind::Repair,
            [id].into(),
        )),
        ..Record::default()
    };
    let stored = StoredRecord {
        version: "1".into(),
        json: record.to_json(),
    };
    let view = View::new(Arc::new(Cluster {
        is_leader: true,
        records: [("blog".into(), stored)].into(),
        ..Cluster::default()
    }));
    let versions = stored_version.map(|version| ("blog".to_owned(), version.to_owned()));
    let versions = versions.into_iter().collect();
    let mut controller = Controller::new(Keys::new("key".to_owned().into()), None, 0);
    let mut times = Vec::new();
    for second in 0..60 {
        let now = fixtures::at(second, second);
        for (name, poll) in controller.polls(&view, now).0 {
            if !poll.into_request(&view, &versions).grants.is_empty() {
                times.push(second);
            }
            let mut node = Node::new(&name, Saved::default(), true, 0);
            node.recover(assignment.clone());
            let mut response = node.sync(SyncRequest::default(), now);
            let report = response.report.as_mut().expect("a report");
            report.volumes.get_mut(&id).expect("the volume").state = state;
            controller.polled(&name, Ok(response), now);
        }
    }
    times
}

#[test]
fn frequent_polls_renew_a_lease_only_after_a_tenth_of_it() {
    assert_eq!(grant_times(LocalState::Open, Some("1")), [1, 18, 35, 52]);
}

#[test]
fn fenced_volume_gets_a_grant_with_every_poll() {
    assert_eq!(grant_times(LocalState::Fenced, Some("1")).len(), 59);
}

#[test]
fn outdated_or_unconfirmed_view_grants_nothing() {
    assert!(grant_times(LocalState::Fenced, Some("2")).is_empty());
    assert!(grant_times(LocalState::Fenced, None).is_empty());
}
