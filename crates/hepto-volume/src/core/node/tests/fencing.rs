//! Which assignments, grants and uploads a node accepts. sleepy is the primary, and happy its backup node.

use super::*;
use crate::model::fence_time;
use crate::requests::Lease;

const LEASE: Duration = Duration::from_secs(180);

fn leased() -> Assignment {
    Assignment {
        backup_nodes: vec!["happy".into()],
        failover_delay: Some(Duration::from_secs(300)),
        is_lease_confirmed: true,
        ..Assignment::new(fixtures::claim("data"), "sleepy")
    }
}

fn grant(epoch: u64, session: u64, requested: Now) -> Vec<Lease> {
    let token = Token {
        session,
        time: requested.boot,
    };
    vec![Lease {
        volume: leased().id(),
        epoch,
        token,
    }]
}

fn gate(node: &Node, now: Now) -> Gate {
    node.gates(now)[&leased().id()]
}

/// Its lease starts at time zero.
fn leaseholder() -> Node {
    let mut node = assigned("sleepy", leased());
    node.renewed("happy", grant(1, 1, at(0)), at(0));
    node
}

#[test]
fn lease_time_and_fence_time_are_those_of_every_release() {
    assert_eq!(leased().lease(), Some(LEASE));
    assert_eq!(fence_time(LEASE), Duration::from_secs(200));
}

#[test]
fn lease_counts_from_its_request_and_is_never_shortened() {
    let mut node = leaseholder();
    node.renewed("happy", grant(1, 1, at(200)), at(230));
    node.renewed("happy", grant(1, 1, at(190)), at(230));
    assert_eq!(gate(&node, at(379)), Gate::Leased(at(380).boot));
    assert_eq!(gate(&node, at(380)), Gate::Fenced);
}

#[test]
fn invalid_grant_lifts_no_fence() {
    for (case, peer, grant) in [
        ("no backup node", "grumpy", grant(1, 1, at(200))),
        ("another epoch", "happy", grant(2, 1, at(200))),
        ("another session", "happy", grant(1, 2, at(200))),
        ("in the future", "happy", grant(1, 1, at(201))),
    ] {
        let mut node = leaseholder();
        node.renewed(peer, grant, at(200));
        assert_eq!(gate(&node, at(200)), Gate::Fenced, "{case}");
    }
}

#[test]
fn lease_survives_a_restart_but_not_a_reboot() {
    for (is_same_boot, expected) in [(true, Gate::Leased(LEASE)), (false, Gate::Fenced)] {
        let node = Node::new("sleepy", leaseholder().saved().clone(), is_same_boot, 2);
        assert_eq!(gate(&node, at(1)), expected);
    }
}

#[test]
fn new_assignment_prolongs_no_lease_on_which_a_failover_relies() {
    let after = |change: fn(&mut Assignment)| {
        let mut node = leaseholder();
        revise(&mut node, change);
        gate(&node, at(1))
    };
    assert_eq!(
        after(|new| new.failover_delay = Some(10 * LEASE)),
        Gate::Leased(LEASE)
    );
    assert_eq!(after(|new| new.version.epoch += 1), Gate::Fenced);
    assert_eq!(
        after(|new| new.version.phase = Phase::Revoked),
        Gate::Fenced
    );
    assert_eq!(after(|new| new.primary = "happy".into()), Gate::Fenced);

    let unconfirmed = Assignment {
        is_lease_confirmed: false,
        ..leased()
    };
    assert_eq!(
        gate(&assigned("sleepy", unconfirmed), at(1)),
        Gate::Leased(LEASE)
    );
}

#[test]
fn older_assignment_does_not_undo_a_revocation() {
    let mut node = leaseholder();
    revise(&mut node, |new| new.version.phase = Phase::Revoked);
    let revoked = report(&node).assignment;
    for version in [
        revoked.version,
        Version {
            revision: 9,
            ..leased().version
        },
        Version {
            generation: 2,
            ..leased().version
        },
        Version {
            generation: 0,
            epoch: 2,
            ..leased().version
        },
    ] {
        deliver(
            &mut node,
            Assignment {
                version,
                failover_delay: None,
                ..leased()
            },
        );
        assert_eq!(report(&node).assignment, revoked, "{version:?}");
    }
    assert!(node.renewal_requests(at(170)).is_empty());
}

#[test]
fn backup_node_serves_only_the_primary_of_an_epoch_that_is_not_revoked() {
    let id = leased().id();
    for (name, peer, epoch, phase, expected) in [
        ("happy", "sleepy", 1, Phase::Active, Ok(())),
        ("happy", "sleepy", 1, Phase::Revoked, Err(Denied::Revoked)),
        (
            "happy",
            "sleepy",
            0,
            Phase::Active,
            Err(Denied::WrongEpoch(1)),
        ),
        ("happy", "grumpy", 1, Phase::Active, Err(Denied::NotPrimary)),
        (
            "grumpy",
            "sleepy",
            1,
            Phase::Active,
            Err(Denied::NotAssigned),
        ),
    ] {
        let mut node = assigned(name, leased());
        revise(&mut node, |new| new.version.phase = phase);
        let append = Access::Append(SnapshotKind::Regular, epoch);
        assert_eq!(node.authorize(peer, id, append), expected);
        assert_eq!(
            node.authorize(peer, id, Access::Read).is_ok(),
            peer == "sleepy"
        );
        let grants = node.renew(peer, grant(epoch, 1, at(0)), at(0));
        assert_eq!(grants.is_empty(), expected.is_err(), "{expected:?}");
    }
}
