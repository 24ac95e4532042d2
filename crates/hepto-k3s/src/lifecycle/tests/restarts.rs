//! Upgrades, pauses and a hung k3s.

use super::*;

#[test]
fn agent_delays_upgrade_until_lock_is_acquired() {
    let mut harness = Harness::new(Role::Agent);
    harness.event(master(true));
    assert_eq!(harness.event(prepared()), [spawn()]);
    harness.become_ready(41);
    assert_eq!(harness.acquire(2), []);
    assert!(harness.lifecycle.awaits_restart_lock());
    harness.run_healthy(60 * SECOND, 41);
    assert_eq!(harness.event(Event::RestartLockAcquired), [SIGTERM]);
    assert_eq!(harness.exit("stopped"), [Action::Spawn(version(2))]);
    harness.become_ready(42);
    assert!(!harness.lifecycle.wants_restart_lock());

    // A restart for any other reason does not wait.
    harness.acquire(3);
    assert!(harness.lifecycle.awaits_restart_lock());
    for failure in 0..2 {
        let actions = harness.advance(10 * SECOND);
        assert_eq!(actions[0], Action::Probe { pid: 42 }, "{failure}");
        let unknown = NotReady {
            is_unregistered: true,
            ..not_ready("the node is not registered")
        };
        harness.probed(42, Err(unknown));
    }
    assert_eq!(harness.lifecycle.state(), State::Restarting);
    assert_eq!(harness.exit("stopped"), [Action::Spawn(version(2))]);

    // The machine was powered off while the upgrade was waiting.
    let mut harness = Harness::with(Role::Agent, persisted());
    harness.event(Event::Begin);
    harness.acquire(2);
    harness.event(master(true));
    assert_eq!(harness.event(prepared()), [spawn()]);
    assert_eq!(harness.event(Event::Spawned { pid: 41 }), []);
    assert!(harness.lifecycle.awaits_restart_lock());
    // The new version may fix the crash.
    let delay = harness.crash();
    assert_eq!(harness.advance(delay), [Action::Spawn(version(2))]);
}

#[test]
fn adopted_k3s_is_upgraded_once_new_version_is_acquired() {
    let is_running = true;
    let mut harness = Harness::with(
        Role::Server,
        PersistedState {
            is_running,
            ..persisted()
        },
    );
    assert_eq!(harness.event(Event::Begin), [Action::Prepare]);
    assert_eq!(harness.event(Event::Spawned { pid: 41 }), []);
    assert_eq!(harness.event(prepared()), []);
    assert_eq!(harness.acquire(2), [SIGTERM]);
    assert_eq!(harness.exit("exit code 0"), [Action::Spawn(version(2))]);
    assert!(
        matches!(&harness.disk[..], [Plan::Upgrade(attempt)] if attempt.from == Some(version(1)))
    );
}

#[test]
fn upgrade_timeout_rolls_back_binary_and_datastore() {
    let mut harness = Harness::ready();
    harness.acquire(2);
    harness.exit("exit code 0");
    harness.event(Event::Spawned { pid: 42 });
    let due = harness
        .lifecycle
        .upgrade_deadline()
        .expect("an upgrade deadline");
    harness.advance(due - harness.now);
    let logged_error = Some("no such table".into());
    let over = harness.event(Event::UpgradeTimeout { logged_error });
    assert_eq!(over, [SIGTERM]);
    assert_eq!(harness.exit("signal 15"), [spawn()]);
    assert_eq!(harness.disk.last(), Some(&Plan::Rollback(version(1))));
    let (name, reason) = harness
        .lifecycle
        .failed()
        .expect("the failed attempt is recorded");
    assert!(
        name == "v2" && reason.contains("no such table"),
        "{name} {reason}"
    );
}

#[test]
fn paused_node_starts_nothing_until_resumed() {
    let mut harness = Harness::ready();
    assert_eq!(harness.event(Event::Pause), []);
    assert_eq!(harness.event(Event::SandboxGone), []);
    assert_eq!(harness.acquire(2), []);
    assert_eq!(harness.lifecycle.state(), State::Pausing);
    harness.event(Event::Stopped);
    assert_eq!(harness.advance(3600 * SECOND), []);
    assert_eq!(harness.lifecycle.state(), State::Paused);
    assert_eq!(harness.event(Event::Begin), [Action::Prepare]);
}

#[test]
fn requested_restart_has_no_backoff() {
    let mut harness = Harness::ready();
    let restart = || Event::Acquired(version(2));
    assert_eq!(harness.event(restart()), [SIGTERM]);
    assert_eq!(harness.lifecycle.state(), State::Restarting);
    assert_eq!(harness.event(restart()), [], "once");
    assert_eq!(harness.exit("exit code 0"), [Action::Spawn(version(2))]);
    harness.become_ready(42);
    assert_eq!(
        harness.lifecycle.restarts(),
        0,
        "a requested restart is not a failure"
    );
}

#[test]
fn new_version_skips_pending_backoff() {
    let mut harness = Harness::ready();
    harness.crash();
    assert_eq!(harness.acquire(2), [Action::Spawn(version(2))]);
}

#[test]
fn k3s_is_killed_after_grace_period() {
    let mut harness = Harness::ready();
    harness.acquire(2);
    assert_eq!(harness.advance(29 * SECOND), []);
    assert_eq!(harness.advance(SECOND), [SIGKILL]);
    assert_eq!(harness.advance(3600 * SECOND), []);
    assert_eq!(harness.exit("signal 9"), [Action::Spawn(version(2))]);
}

/// Fails every probe until k3s is stopped, for at most `limit`. Returns the elapsed time.
fn fail_probes_for(
    harness: &mut Harness,
    liveness_failed: bool,
    limit: Duration,
) -> Option<Duration> {
    let start = harness.now;
    while harness.now < start + limit {
        for action in harness.advance(SECOND) {
            match action {
                Action::Probe { pid } => {
                    let not_ready = NotReady {
                        liveness_failed,
                        ..not_ready("the kubelet does not respond")
                    };
                    if harness.probed(pid, Err(not_ready)) == [SIGTERM] {
                        return Some(harness.now - start);
                    }
                }
                Action::Stalled => {}
                other => panic!("{other:?}"),
            }
        }
    }
    None
}

#[test]
fn hung_k3s_is_stopped_and_backs_off() {
    let mut harness = Harness::ready();
    let elapsed = fail_probes_for(&mut harness, true, 600 * SECOND).expect("it hangs");
    assert!(
        (300 * SECOND..330 * SECOND).contains(&elapsed),
        "{elapsed:?}"
    );
    assert_eq!(harness.advance(30 * SECOND), [SIGKILL]);
    harness.crash();
    let reason = harness.lifecycle.last_error().expect("a reason");
    assert!(reason.starts_with("k3s hung: the kubelet"), "{reason}");
    assert_eq!(harness.lifecycle.restarts(), 1);
}

#[test]
fn adopted_hung_k3s_is_stopped() {
    let mut harness = Harness::new(Role::Server);
    harness.event(Event::Spawned { pid: 41 });
    harness.event(Event::Notified);
    assert_eq!(harness.event(prepared()), []);
    assert!(fail_probes_for(&mut harness, true, 600 * SECOND).is_some());
}

#[test]
fn live_but_unready_k3s_is_never_stopped() {
    let mut harness = Harness::ready();
    assert_eq!(fail_probes_for(&mut harness, false, 7200 * SECOND), None);
    assert_eq!(harness.lifecycle.state(), State::Degraded);
}

#[test]
fn deleted_node_restarts_to_register_again() {
    let unknown = || NotReady {
        is_unregistered: true,
        ..not_ready("the node is not registered in the cluster yet")
    };
    let mut harness = Harness::new(Role::Agent);
    harness.event(master(true));
    harness.event(prepared());
    harness.event(Event::Spawned { pid: 41 });
    harness.event(Event::Notified);
    // Before the first registration, a missing Node is expected.
    for _ in 0..5 {
        assert_eq!(harness.advance(SECOND), [Action::Probe { pid: 41 }]);
        assert_eq!(harness.probed(41, Err(unknown())), []);
    }
    harness.run_healthy(60 * SECOND, 41);
    assert_eq!(harness.advance(10 * SECOND), [Action::Probe { pid: 41 }]);
    assert_eq!(harness.probed(41, Err(unknown())), []);
    assert_eq!(harness.advance(10 * SECOND), [Action::Probe { pid: 41 }]);
    assert_eq!(harness.probed(41, Err(unknown())), [SIGTERM]);
    assert_eq!(harness.exit("exit code 0"), [spawn()]);
    assert_eq!(
        harness.lifecycle.restarts(),
        0,
        "a requested restart is not a failure"
    );
}
