//! Bootstrapping, joining and leaving a cluster with several masters.

use hepto_base::Timestamp;

use super::*;
use crate::lifecycle::timeouts::JOIN_TARGET_TIMEOUT;

/// Creates a node of an HA cluster that is preparing its sandbox or waiting to do so.
fn ha_node(role: Role, membership: Membership) -> Harness {
    let persisted = PersistedState {
        has_run: membership != Membership::None,
        ..persisted()
    };
    let mut harness = Harness::with(role, persisted);
    harness.lifecycle = harness.lifecycle.with_ha(membership, Join::Implicit);
    harness.event(Event::Begin);
    harness.acquire(1);
    harness
}

fn ready_master(membership: Membership) -> Harness {
    let mut harness = ha_node(Role::Server, membership);
    assert_eq!(harness.event(prepared()), [spawn()]);
    harness.become_ready(41);
    harness
}

fn serving(master: &str) -> Cluster {
    Cluster::Serving(master.parse().unwrap())
}

#[test]
fn master_bootstraps_only_after_stable_absence() {
    let mut harness = ha_node(Role::Server, Membership::None);
    let awaited = Cluster::Pending("venus".into());
    assert_eq!(harness.report(&awaited, 600), []);
    assert_eq!(harness.lifecycle.awaited(), Some("venus"));
    // A stale record may arrive first.
    assert_eq!(harness.report(&Cluster::Absent, 2), []);
    assert_eq!(harness.report(&awaited, 1), []);
    assert_eq!(harness.report(&Cluster::Absent, 5), [Action::Prepare]);
    assert!(!harness.lifecycle.holds_data(|| false));
    assert_eq!(harness.event(prepared()), [spawn()]);
    assert_eq!(*harness.lifecycle.join(), Join::Bootstrap);
    assert!(harness.lifecycle.holds_data(|| false));
    // k3s exits before it has bootstrapped, and the other masters report nothing new.
    harness.event(Event::Spawned { pid: 41 });
    harness.exit("early");
    harness.report(&awaited, 60);
    assert_eq!(*harness.lifecycle.join(), Join::Bootstrap);
}

#[test]
fn node_joins_through_serving_master() {
    for role in [Role::Server, Role::Agent] {
        let mut harness = ha_node(role, Membership::None);
        assert_eq!(harness.report(&serving("venus"), 1), [Action::Prepare]);
        assert_eq!(harness.event(prepared()), [spawn()]);
        assert_eq!(
            *harness.lifecycle.join(),
            Join::Via("venus".parse().unwrap())
        );
        harness.event(Event::Spawned { pid: 41 });
        assert_eq!(harness.report(&serving("venus"), 60), []);
        // The target goes offline before the join completes.
        let seconds = match role {
            Role::Server => JOIN_TARGET_TIMEOUT.as_secs(),
            Role::Agent => 1,
        };
        assert_eq!(harness.report(&serving("pluto"), seconds), [SIGTERM]);
        assert_eq!(harness.exit("stopped"), [spawn()]);
        assert_eq!(
            *harness.lifecycle.join(),
            Join::Via("pluto".parse().unwrap())
        );
        harness.become_ready(42);
        harness.run_healthy(2 * SECOND, 42);
        harness.event(Event::Cluster(serving("venus")));
        assert_eq!(
            harness.lifecycle.state(),
            State::Ready,
            "a joined k3s fails over by itself"
        );
    }
}

/// A master whose k3s has started to join through venus.
fn joining_master() -> Harness {
    let mut harness = ha_node(Role::Server, Membership::None);
    harness.report(&serving("venus"), 1);
    assert_eq!(harness.event(prepared()), [spawn()]);
    harness.event(Event::Spawned { pid: 41 });
    harness
}

/// Prefers `master` as the join target until one second before the timeout, and expects no action.
fn prefer_until_just_before_timeout(harness: &mut Harness, master: &str) {
    let seconds = JOIN_TARGET_TIMEOUT.as_secs() - 1;
    assert_eq!(harness.report(&serving(master), seconds), []);
}

#[test]
fn joining_master_switches_target_only_after_timeout() {
    let mut harness = joining_master();
    prefer_until_just_before_timeout(&mut harness, "pluto");
    // A third target does not extend the timeout.
    let actions = harness.event(Event::Cluster(serving("ceres")));
    assert_eq!(actions, [SIGTERM]);
    harness.exit("stopped");
    assert_eq!(harness.report(&serving("ceres"), 1), [spawn()]);
    assert_eq!(
        *harness.lifecycle.join(),
        Join::Via("ceres".parse().unwrap())
    );
}

#[test]
fn join_target_timeout_resets_when_target_returns() {
    let mut harness = joining_master();
    prefer_until_just_before_timeout(&mut harness, "pluto");
    assert_eq!(harness.event(Event::Cluster(serving("venus"))), []);
    prefer_until_just_before_timeout(&mut harness, "pluto");
}

#[test]
fn completed_join_cancels_target_switch() {
    let mut harness = joining_master();
    prefer_until_just_before_timeout(&mut harness, "pluto");
    harness.event(Event::Joined);
    prefer_until_just_before_timeout(&mut harness, "pluto");
    assert!(
        !harness.lifecycle.wants_restart_lock(),
        "no restart is pending"
    );
}

#[test]
fn failed_join_retries_with_new_target_and_new_timeout() {
    let mut harness = joining_master();
    prefer_until_just_before_timeout(&mut harness, "pluto");
    harness.exit("etcd cluster join failed");
    assert_eq!(harness.advance(10 * SECOND), [spawn()]);
    assert_eq!(
        *harness.lifecycle.join(),
        Join::Via("pluto".parse().unwrap())
    );
    harness.event(Event::Spawned { pid: 42 });
    prefer_until_just_before_timeout(&mut harness, "venus");
}

#[test]
fn master_with_data_starts_without_peers() {
    let mut harness = ha_node(Role::Server, Membership::Joined);
    assert_eq!(harness.event(prepared()), [spawn()]);
    assert_eq!(*harness.lifecycle.join(), Join::Implicit);
    let mut agent = ha_node(Role::Agent, Membership::Joined);
    assert_eq!(agent.event(prepared()), [], "no master is reachable");
    assert_eq!(agent.event(master(true)), [spawn()]);
}

#[test]
fn standalone_master_serves_until_ha_conversion() {
    let standalone = || {
        let harness = ready_master(Membership::Standalone);
        assert!(harness.lifecycle.holds_data(|| false) && !harness.lifecycle.serves());
        harness
    };
    let mut harness = standalone();
    let awaited = Cluster::Pending("venus".into());
    for _ in 0..3 {
        harness.event(Event::Cluster(awaited.clone()));
        harness.run_healthy(SECOND, 41);
    }
    assert_eq!(harness.lifecycle.ha_conversion_blocker(), Some("venus"));
    for _ in 0..5 {
        harness.event(Event::Cluster(Cluster::Absent));
        harness.run_healthy(SECOND, 41);
    }
    let actions = harness.event(Event::Cluster(Cluster::Absent));
    assert_eq!(actions, [SIGTERM]);
    assert_eq!(harness.exit("stopped"), [spawn()]);
    assert_eq!(*harness.lifecycle.join(), Join::Reset { from: None });
    harness.event(Event::Spawned { pid: 42 });
    assert_eq!(harness.report(&Cluster::Absent, 30), []);
    let timestamp = Timestamp(9);
    assert_eq!(
        harness.event(Event::ResetCompleted { timestamp }),
        [spawn()]
    );
    assert_eq!(*harness.lifecycle.join(), Join::Implicit);
    harness.become_ready(43);
    assert!(harness.lifecycle.serves());

    // The datastore was restored from before the conversion to HA.
    let mut harness = standalone();
    harness.event(Event::Cluster(serving("venus")));
    harness.run_healthy(SECOND, 41);
    assert_eq!(harness.event(Event::Cluster(serving("venus"))), [SIGTERM]);
    assert_eq!(harness.exit("stopped"), []);
    assert!(
        harness
            .lifecycle
            .awaited()
            .is_some_and(|message| message.contains("moved aside"))
    );
}

#[test]
fn failed_or_hanging_migration_returns_to_sqlite_and_is_not_repeated() {
    for hangs in [false, true] {
        let mut harness = ha_node(Role::Server, Membership::Standalone);
        harness.report(&Cluster::Absent, 5);
        assert_eq!(harness.event(prepared()), [spawn()]);
        harness.event(Event::Spawned { pid: 41 });
        if hangs {
            assert!(harness.report(&Cluster::Absent, 300).contains(&SIGTERM));
        }
        harness.exit("no space left on device");
        assert_eq!(harness.report(&Cluster::Absent, 5), [spawn()]);
        assert_eq!(*harness.lifecycle.join(), Join::Implicit);
        harness.become_ready(42);
        assert_eq!(harness.event(Event::Cluster(Cluster::Absent)), []);
        let cause = harness.lifecycle.migration_failure().unwrap().message();
        assert!(cause.contains(if hangs { "in time" } else { "no space" }));
    }
}

#[test]
fn datastore_is_to_be_moved_aside_only_while_another_master_serves() {
    let mut harness = ha_node(Role::Server, Membership::Standalone);
    harness.report(&Cluster::Offline("venus".into()), 1);
    assert_eq!(harness.event(prepared()), []);
    assert_eq!(harness.lifecycle.awaited(), Some("venus"));
}

#[test]
fn new_master_keeps_its_agent_until_it_can_join() {
    let mut harness = Harness::with(Role::Server, persisted());
    harness.lifecycle = harness.lifecycle.with_ha(Membership::None, Join::Implicit);
    harness.event(Event::Begin);
    harness.acquire(1);
    harness.event(Event::Spawned { pid: 41 });
    let settings = "of a server".into();
    let changed = true;
    assert_eq!(harness.event(Event::Prepared { settings, changed }), []);
    let actions = harness.report(&Cluster::Pending("mars".into()), 3600);
    assert!(!actions.contains(&SIGTERM));
    assert_eq!(harness.report(&serving("mars"), 1), [SIGTERM]);
}

#[test]
fn learner_claims_data_only_while_it_can_get_its_vote() {
    let mut harness = ha_node(Role::Server, Membership::Joined);
    assert!(harness.lifecycle.holds_data(|| false));
    assert!(!harness.lifecycle.holds_data(|| true));
    harness.report(&serving("mars"), 1);
    assert!(harness.lifecycle.holds_data(|| true));
}

#[test]
fn members_rejoin_after_cluster_reset() {
    for role in [Role::Server, Role::Agent] {
        let mut harness = ha_node(role, Membership::Joined);
        harness.event(master(true));
        if harness.lifecycle.state() == State::Prepare {
            harness.event(prepared());
        }
        harness.become_ready(41);
        assert_eq!(harness.report(&serving("venus"), 1), []);
        assert_eq!(
            harness.event(Event::ServedResetTime {
                reset_at: Timestamp(7)
            }),
            [SIGTERM]
        );
        assert_eq!(harness.exit("stopped"), [spawn()]);
        assert_eq!(
            *harness.lifecycle.join(),
            Join::Via("venus".parse().unwrap())
        );
        assert_eq!(harness.lifecycle.reset_at(), Timestamp(7));
        harness.become_ready(42);
        assert_eq!(
            harness.event(Event::ServedResetTime {
                reset_at: Timestamp(7)
            }),
            [],
            "once"
        );
        assert_eq!(
            harness.event(Event::ServedResetTime {
                reset_at: Timestamp::EPOCH
            }),
            []
        );
    }
}

#[test]
fn cluster_reset_starts_k3s_twice() {
    let mut harness = ready_master(Membership::Joined);
    assert_eq!(harness.event(Event::ResetRequested), [SIGTERM]);
    assert_eq!(harness.exit("stopped"), [spawn()]);
    assert_eq!(*harness.lifecycle.join(), Join::Reset { from: None });
    harness.event(Event::Spawned { pid: 42 });
    // The reset fails.
    harness.exit("no space left on device");
    assert_eq!(harness.lifecycle.state(), State::Backoff);
    assert_eq!(harness.advance(60 * SECOND), [spawn()]);
    assert_eq!(*harness.lifecycle.join(), Join::Reset { from: None });
    harness.event(Event::Spawned { pid: 43 });
    assert!(!harness.lifecycle.serves());
    assert_eq!(
        harness.event(Event::ResetCompleted {
            timestamp: Timestamp(9)
        }),
        [spawn()]
    );
    assert_eq!(
        (harness.lifecycle.join(), harness.lifecycle.reset_at()),
        (&Join::Implicit, Timestamp(9))
    );
    harness.become_ready(44);
    assert!(harness.lifecycle.serves());
    // A master from before the reset is still serving.
    harness.report(&serving("venus"), 2);
    assert_eq!(
        harness.event(Event::ServedResetTime {
            reset_at: Timestamp(8)
        }),
        []
    );
}

#[test]
fn ha_master_restarts_only_with_lock() {
    let mut harness = ready_master(Membership::Joined);
    assert_eq!(harness.acquire(2), []);
    assert!(harness.lifecycle.awaits_restart_lock() && harness.lifecycle.wants_restart_lock());
    assert_eq!(harness.lifecycle.trying(), Some("v2"));
    harness.run_healthy(600 * SECOND, 41);
    assert_eq!(harness.event(Event::RestartLockAcquired), [SIGTERM]);
    let next = Action::Spawn(version(2));
    assert_eq!(harness.exit("stopped"), [next]);
    assert!(
        harness.lifecycle.wants_restart_lock(),
        "until it is ready again"
    );
    harness.become_ready(42);
    assert!(!harness.lifecycle.wants_restart_lock());

    // After a crash, the restart does not wait for the lock.
    harness.acquire(3);
    harness.crash();
    assert!(!harness.lifecycle.wants_restart_lock());
}

#[test]
fn crash_looping_master_upgrades_without_lock() {
    let mut harness = ready_master(Membership::Joined);
    assert_eq!(harness.acquire(2), []);
    for (pid, expected) in [(42, 1), (43, 1), (44, 2)] {
        let backoff = harness.crash();
        assert_eq!(harness.advance(backoff), [Action::Spawn(version(expected))]);
        harness.event(Event::Spawned { pid });
    }
    assert!(!harness.lifecycle.awaits_restart_lock());
}

#[test]
fn removed_master_restarts_as_agent() {
    let mut harness = ready_master(Membership::Joined);
    assert!(harness.lifecycle.is_ha_master());
    assert_eq!(harness.event(Event::Left), [SIGTERM]);
    assert_eq!(harness.exit("stopped"), []);
    assert!(!harness.lifecycle.is_ha_master());
    assert_eq!(harness.event(master(true)), [spawn()]);
}
