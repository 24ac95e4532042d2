mod ha;
mod invariants;
mod restarts;

use std::time::Duration;

use hepto_diagnostic::Text;

use super::*;
use crate::acquire::version;

const SECOND: Duration = Duration::from_secs(1);
const SIGTERM: Action = Action::Terminate { kill: false };
const SIGKILL: Action = Action::Terminate { kill: true };

/// A state machine with a simulated clock, and a disk that completes work immediately.
struct Harness {
    lifecycle: Lifecycle,
    now: Instant,
    /// Disk plans other than plain starts.
    disk: Vec<Plan>,
}

/// Returns the action that starts version 1, which most tests use.
fn spawn() -> Action {
    Action::Spawn(version(1))
}

fn prepared() -> Event {
    Event::Prepared {
        settings: "settings".into(),
        changed: false,
    }
}

fn master(live: bool) -> Event {
    Event::Mesh {
        master_live: live,
        has_peers: live,
    }
}

/// Returns the state of a node that has run version 1.
fn persisted() -> PersistedState {
    PersistedState {
        has_run: true,
        last_started: Some(version(1)),
        last_good: Some(version(1)),
        ..PersistedState::default()
    }
}

impl Harness {
    /// Creates a node that has run version 1 and is about to create its sandbox.
    fn new(role: Role) -> Harness {
        let mut harness = Harness::with(role, persisted());
        harness.event(Event::Begin);
        assert_eq!(harness.acquire(1), [Action::Prepare]);
        harness
    }

    fn with(role: Role, persisted: PersistedState) -> Harness {
        let now = Instant::now();
        Harness {
            lifecycle: Lifecycle::new(role, persisted, Timeouts::default(), 7, now),
            now,
            disk: Vec::new(),
        }
    }

    fn event(&mut self, event: Event) -> Vec<Action> {
        self.lifecycle.handle(self.now, event);
        self.actions()
    }

    fn acquire(&mut self, number: u8) -> Vec<Action> {
        self.event(Event::Acquired(version(number)))
    }

    fn probed(&mut self, pid: i32, result: Result<(), NotReady>) -> Vec<Action> {
        self.event(Event::Probed { pid, result })
    }

    fn exit(&mut self, reason: &str) -> Vec<Action> {
        self.event(Event::Exited(reason.into()))
    }

    /// Reports `cluster` every second, from 0 to `seconds` inclusive. Returns the resulting actions.
    fn report(&mut self, cluster: &Cluster, seconds: u64) -> Vec<Action> {
        let mut actions = Vec::new();
        for _ in 0..=seconds {
            actions.extend(self.event(Event::Cluster(cluster.clone())));
            actions.extend(self.advance(SECOND));
        }
        actions
    }

    fn actions(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        while let Some(action) = self.lifecycle.poll_action() {
            let Action::Disk(plan) = action else {
                actions.push(action);
                continue;
            };
            if !matches!(plan, Plan::Start(_)) {
                self.disk.push(plan.clone());
            }
            if self.lifecycle.wants_migration() {
                let prepared = Event::MigrationPrepared(Ok(()));
                self.lifecycle.handle(self.now, prepared);
            }
            let result = Ok(());
            self.lifecycle
                .handle(self.now, Event::DiskDone { plan, result });
        }
        actions
    }

    /// Advances the clock, and handles each timeout when it is due.
    fn advance(&mut self, duration: Duration) -> Vec<Action> {
        let end = self.now + duration;
        let mut actions = Vec::new();
        while let Some(at) = self.lifecycle.poll_timeout().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.lifecycle.handle_timeout(self.now);
            actions.extend(self.actions());
            if self.lifecycle.poll_timeout() == Some(at) {
                panic!("a handled timeout is due again");
            }
        }
        self.now = end;
        actions
    }

    /// A server that has become ready.
    fn ready() -> Harness {
        let mut harness = Harness::new(Role::Server);
        assert_eq!(harness.event(prepared()), [spawn()]);
        harness.become_ready(41);
        harness
    }

    fn become_ready(&mut self, pid: i32) {
        self.event(Event::Spawned { pid });
        self.event(Event::Notified);
        assert_eq!(self.advance(Duration::ZERO), [Action::Probe { pid }]);
        self.probed(pid, Ok(()));
        assert_eq!(self.lifecycle.state(), State::Ready);
    }

    /// Advances the clock, and lets every probe succeed.
    fn run_healthy(&mut self, duration: Duration, pid: i32) {
        let end = self.now + duration;
        while self.now < end {
            let step = SECOND.min(end - self.now);
            for action in self.advance(step) {
                assert_eq!(action, Action::Probe { pid });
                self.probed(pid, Ok(()));
            }
        }
    }

    /// Simulates a crash, and returns the backoff delay.
    fn crash(&mut self) -> Duration {
        assert_eq!(self.exit("exit code 1"), []);
        assert_eq!(self.lifecycle.state(), State::Backoff);
        self.lifecycle.retry_at().expect("a retry time") - self.now
    }
}

/// Returns a readiness failure of a k3s that is still live.
fn not_ready(message: &str) -> NotReady {
    NotReady {
        message: Text::verbatim(message),
        fix: Text::verbatim("wait"),
        liveness_failed: false,
        is_unregistered: false,
    }
}

#[test]
fn server_starts_without_peers() {
    let mut harness = Harness::new(Role::Server);
    assert_eq!(harness.event(prepared()), [spawn()]);
    assert_eq!(harness.lifecycle.state(), State::Spawn);
    harness.event(Event::Spawned { pid: 41 });
    assert_eq!(harness.lifecycle.state(), State::Joining);
    assert_eq!(harness.lifecycle.pid(), Some(41));
    assert_eq!(
        harness.advance(60 * SECOND),
        [],
        "before READY there is nothing to probe"
    );
    harness.event(Event::Notified);
    assert_eq!(harness.advance(Duration::ZERO), [Action::Probe { pid: 41 }]);
    harness.probed(41, Err(not_ready("API server: 500")));
    assert_eq!(harness.lifecycle.last_error(), Some("API server: 500"));
    assert_eq!(harness.lifecycle.stall_reason(), "API server: 500");
    assert_eq!(harness.advance(SECOND), [Action::Probe { pid: 41 }]);
    harness.probed(41, Ok(()));
    assert_eq!(harness.lifecycle.state(), State::Ready);
    assert_eq!(harness.lifecycle.last_error(), None);
}

#[test]
fn agent_waits_for_live_master() {
    let mut harness = Harness::new(Role::Agent);
    assert_eq!(harness.event(prepared()), []);
    assert_eq!(harness.lifecycle.state(), State::MeshUp);
    assert_eq!(harness.advance(3600 * SECOND), []);
    assert_eq!(harness.event(master(true)), [spawn()]);
    assert_eq!(harness.event(master(false)), []);
    assert_eq!(
        harness.lifecycle.state(),
        State::Spawn,
        "losing the master does not cancel the start"
    );
}

#[test]
fn master_seen_before_prepared_counts() {
    let mut harness = Harness::new(Role::Agent);
    assert_eq!(harness.event(master(true)), []);
    assert_eq!(harness.event(prepared()), [spawn()]);
}

#[test]
fn crashed_agent_waits_for_master_again() {
    let mut harness = Harness::new(Role::Agent);
    harness.event(master(true));
    harness.event(prepared());
    harness.become_ready(41);
    harness.event(master(false));
    harness.crash();
    assert_eq!(harness.advance(120 * SECOND), []);
    assert_eq!(harness.lifecycle.state(), State::MeshUp);
    assert_eq!(harness.event(master(true)), [spawn()]);
}

#[test]
fn crash_loop_backs_off_from_one_to_sixty_seconds() {
    let mut harness = Harness::ready();
    let mut last = Duration::ZERO;
    for (nth, nominal) in [1, 2, 4, 8, 16, 32, 60, 60, 60].into_iter().enumerate() {
        let delay = harness.crash();
        assert!(
            delay >= (nominal * SECOND / 2).max(SECOND) && delay <= nominal * SECOND,
            "{nth}: {delay:?}"
        );
        assert!(nominal == 60 || delay >= last);
        last = delay;
        assert_eq!(harness.advance(delay - Duration::from_millis(1)), []);
        assert_eq!(harness.advance(Duration::from_millis(1)), [spawn()]);
        harness.event(Event::Spawned {
            pid: 50 + nth as i32,
        });
    }
    assert_eq!(harness.lifecycle.restarts(), 9);
    assert_eq!(
        harness.lifecycle.last_error(),
        Some("k3s exited: exit code 1")
    );
    assert_eq!(
        harness.lifecycle.stall_reason(),
        "k3s has not reported READY"
    );
}

#[test]
fn exit_reason_is_kept_until_ready() {
    let mut harness = Harness::ready();
    assert_eq!(harness.lifecycle.last_exit_reason(), None);
    let delay = harness.crash();
    assert_eq!(harness.advance(delay), [spawn()]);
    harness.event(Event::Spawned { pid: 42 });
    harness.event(Event::Notified);
    harness.advance(Duration::ZERO);
    harness.probed(42, Err(not_ready("the kubelet is unresponsive")));
    assert_eq!(
        harness.lifecycle.last_exit_reason(),
        Some("k3s exited: exit code 1")
    );
    let missing = harness
        .lifecycle
        .not_ready()
        .map(|not_ready| not_ready.message.to_string());
    assert_eq!(missing.as_deref(), Some("the kubelet is unresponsive"));
    assert_eq!(harness.advance(SECOND), [Action::Probe { pid: 42 }]);
    harness.probed(42, Ok(()));
    assert_eq!(
        (
            harness.lifecycle.last_exit_reason(),
            harness.lifecycle.not_ready()
        ),
        (None, None)
    );
}

#[test]
fn spawn_failure_backs_off() {
    let mut harness = Harness::new(Role::Server);
    harness.event(prepared());
    harness.event(Event::SpawnFailed("no such file".into()));
    assert_eq!(harness.lifecycle.state(), State::Backoff);
    assert_eq!(harness.advance(2 * SECOND), [spawn()]);
}

#[test]
fn backoff_resets_after_ten_healthy_minutes() {
    for (minutes, is_reset) in [(9, false), (10, true)] {
        let mut harness = Harness::ready();
        for pid in 42..46 {
            let delay = harness.crash();
            assert_eq!(harness.advance(delay), [spawn()]);
            harness.become_ready(pid);
        }
        harness.run_healthy(minutes * 60 * SECOND, 45);
        assert_eq!(harness.crash() <= SECOND, is_reset, "{minutes} minutes");
    }
}

#[test]
fn two_failed_probes_degrade_and_one_success_recovers() {
    let mut harness = Harness::ready();
    let failure = || Err(not_ready("kubelet: no response"));
    assert_eq!(harness.advance(10 * SECOND), [Action::Probe { pid: 41 }]);
    harness.probed(41, failure());
    assert_eq!(
        harness.lifecycle.state(),
        State::Ready,
        "one failure does not degrade the node"
    );
    assert!(
        harness.lifecycle.last_error().is_some(),
        "the failure is reported"
    );
    assert_eq!(
        harness.advance(SECOND),
        [Action::Probe { pid: 41 }],
        "the next probe follows quickly"
    );
    harness.probed(41, failure());
    assert_eq!(harness.lifecycle.state(), State::Degraded);
    assert_eq!(harness.advance(SECOND), [Action::Probe { pid: 41 }]);
    harness.probed(41, Ok(()));
    assert_eq!(harness.lifecycle.state(), State::Ready);
    assert_eq!(harness.lifecycle.last_error(), None);
    // A successful probe clears a single failure.
    assert_eq!(harness.advance(10 * SECOND), [Action::Probe { pid: 41 }]);
    harness.probed(41, failure());
    assert_eq!(harness.advance(SECOND), [Action::Probe { pid: 41 }]);
    harness.probed(41, Ok(()));
    assert_eq!(harness.lifecycle.last_error(), None);
    assert_eq!(
        harness.advance(9 * SECOND),
        [],
        "back to the long probe interval"
    );
}

#[test]
fn adopted_k3s_is_not_restarted() {
    let mut harness = Harness::new(Role::Agent);
    assert_eq!(harness.event(Event::Spawned { pid: 41 }), []);
    assert_eq!(harness.lifecycle.state(), State::Joining);
    assert_eq!(harness.event(prepared()), []);
    assert_eq!(harness.event(master(true)), []);
    harness.event(Event::Notified);
    assert_eq!(harness.advance(Duration::ZERO), [Action::Probe { pid: 41 }]);
}

#[test]
fn adopted_agent_is_probed_only_once_master_is_live() {
    let mut harness = Harness::new(Role::Agent);
    harness.event(Event::Spawned { pid: 41 });
    harness.event(prepared());
    harness.event(Event::Notified);
    assert!(harness.lifecycle.awaits_master());
    // The slow-join warning is issued in this case too.
    assert_eq!(harness.advance(3600 * SECOND), [Action::Stalled]);
    harness.event(master(true));
    assert_eq!(harness.advance(Duration::ZERO), [Action::Probe { pid: 41 }]);
    harness.probed(41, Ok(()));
    // Once it is ready, the kubelet is probed even if the master is offline.
    harness.event(master(false));
    assert_eq!(harness.advance(10 * SECOND), [Action::Probe { pid: 41 }]);
}

#[test]
fn k3s_discovered_after_spawn_request_is_adopted() {
    let mut harness = Harness::new(Role::Server);
    assert_eq!(harness.event(prepared()), [spawn()]);
    harness.event(Event::Spawned { pid: 41 });
    harness.event(Event::SpawnFailed("k3s runs already".into()));
    assert_eq!(harness.lifecycle.pid(), Some(41));
    assert_eq!(harness.lifecycle.state(), State::Joining);
}

#[test]
fn stale_probe_result_is_ignored() {
    let mut harness = Harness::ready();
    assert_eq!(harness.advance(10 * SECOND), [Action::Probe { pid: 41 }]);
    let delay = harness.crash();
    harness.advance(delay);
    harness.event(Event::Spawned { pid: 42 });
    harness.probed(41, Ok(()));
    assert_eq!(harness.lifecycle.state(), State::Joining);
}

#[test]
fn slow_join_is_reported_once() {
    let mut harness = Harness::new(Role::Server);
    harness.event(prepared());
    harness.event(Event::Spawned { pid: 41 });
    assert_eq!(harness.advance(179 * SECOND), []);
    assert_eq!(harness.advance(3600 * SECOND), [Action::Stalled]);
}

#[test]
fn nothing_starts_after_stop() {
    let mut harness = Harness::ready();
    harness.exit("signal 9");
    assert_eq!(harness.event(Event::Stop), []);
    assert_eq!(harness.lifecycle.state(), State::Stopping);
    assert_eq!(harness.advance(3600 * SECOND), []);
    harness.exit("exit code 0");
    assert_eq!(harness.lifecycle.state(), State::Stopping);
}

#[test]
fn lost_sandbox_is_recreated_after_delay() {
    let mut harness = Harness::ready();
    assert_eq!(harness.event(Event::SandboxGone), []);
    assert_eq!(harness.lifecycle.state(), State::Lost);
    assert_eq!(harness.advance(4 * SECOND), []);
    assert_eq!(harness.advance(SECOND), [Action::Prepare]);
    assert_eq!(harness.event(prepared()), [spawn()]);
}

#[test]
fn first_start_waits_for_address_sync() {
    let started = |role| {
        let mut harness = Harness::with(role, PersistedState::default());
        harness.event(Event::Begin);
        // Unpacking needs no peer, so it happens while waiting.
        let unpack = [Action::Unpack(version(1))];
        assert_eq!(harness.acquire(1), unpack);
        assert_eq!(harness.lifecycle.state(), State::Waiting);
        harness
    };
    // The first node of a cluster has no peers.
    let mut server = started(Role::Server);
    assert_eq!(server.advance(4 * SECOND), []);
    assert_eq!(server.advance(SECOND), [Action::Prepare]);
    for role in [Role::Server, Role::Agent] {
        let mut harness = started(role);
        assert_eq!(harness.event(master(true)), []);
        assert_eq!(harness.advance(SECOND / 2), [Action::Prepare], "{role:?}");
    }
    let mut agent = started(Role::Agent);
    assert_eq!(agent.advance(3600 * SECOND), [], "not without its master");
}

#[test]
fn prepare_waits_for_a_binary() {
    let mut harness = Harness::with(Role::Server, persisted());
    harness.event(Event::Begin);
    assert_eq!(harness.advance(3600 * SECOND), []);
    assert_eq!(harness.lifecycle.state(), State::Acquiring);
    assert_eq!(harness.event(Event::Unavailable { fallback: None }), []);
    let fallback = Some(version(1));
    let event = Event::Unavailable { fallback };
    assert_eq!(harness.event(event), [Action::Prepare]);
    assert_eq!(harness.event(prepared()), [spawn()]);
}
