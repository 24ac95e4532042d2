//! Properties that hold for any sequence of events.

use proptest::prelude::*;

use super::*;

/// Generates a delay in milliseconds, and an event or a timeout (`None`).
fn any_step() -> impl Strategy<Value = (u64, Option<Event>)> {
    let pid = 1..4i32;
    let event = prop_oneof![
        Just(None),
        Just(Some(prepared())),
        any::<bool>().prop_map(|live| Some(master(live))),
        pid.clone().prop_map(|pid| Some(Event::Spawned { pid })),
        Just(Some(Event::SpawnFailed("why".into()))),
        Just(Some(Event::Notified)),
        (pid.clone(), 0..3u8).prop_map(|(pid, health)| {
            Some(Event::Probed {
                pid,
                result: match health {
                    0 => Ok(()),
                    1 => Err(not_ready("why")),
                    _ => Err(NotReady {
                        liveness_failed: true,
                        ..not_ready("why")
                    }),
                },
            })
        }),
        Just(Some(Event::Exited("how".into()))),
        (1..4u8).prop_map(|number| Some(Event::Acquired(version(number)))),
        Just(Some(Event::Unavailable { fallback: None })),
        Just(Some(Event::UpgradeTimeout { logged_error: None })),
        Just(Some(Event::SandboxGone)),
        Just(Some(Event::Pause)),
        Just(Some(Event::Stopped)),
        Just(Some(Event::Begin)),
    ];
    (0..100_000u64, event)
}

proptest! {
    /// For any event sequence: at most one k3s and one probe run at a time, no start violates the
    /// mesh condition or the backoff, and no state is a dead end.
    #[test]
    fn one_k3s_at_a_time(seed: u64, agent: bool, steps in proptest::collection::vec(any_step(), 0..80)) {
        let role = if agent { Role::Agent } else { Role::Server };
        let mut now = Instant::now();
        let mut lifecycle = Lifecycle::new(role, persisted(), Timeouts::default(), seed, now);
        let mut live = false;
        for (wait, event) in steps {
            now += Duration::from_millis(wait);
            if let Some(Event::Mesh { master_live, .. }) = event {
                live = master_live;
            }
            // A new version skips the backoff. One that is still pending takes effect on
            // `Prepared` or `Unavailable`.
            let is_replaced = lifecycle.target() != lifecycle.running();
            let wanted = matches!(event, Some(Event::Acquired(_) | Event::UpgradeTimeout { .. }))
                || is_replaced && matches!(event, Some(Event::Prepared { .. } | Event::Unavailable { .. }));
            let before = lifecycle.state();
            let retry = if wanted { None } else { lifecycle.retry_at() };
            match event {
                Some(event) => lifecycle.handle(now, event),
                None => lifecycle.handle_timeout(now),
            }
            let mut probes = 0;
            while let Some(action) = lifecycle.poll_action() {
                match action {
                    Action::Unpack(_) => prop_assert_eq!(lifecycle.state(), State::Waiting),
                    Action::Prepare => {
                        prop_assert_eq!(lifecycle.state(), State::Prepare);
                        prop_assert!(matches!(before, State::Off | State::Acquiring | State::Waiting | State::Lost | State::Paused));
                    }
                    Action::Disk(plan) => {
                        prop_assert_eq!(lifecycle.state(), State::Spawn);
                        let ended = [State::Prepare, State::MeshUp, State::Backoff, State::Restarting];
                        let has_failed = lifecycle.failed().is_some();
                        prop_assert!(ended.contains(&before) || has_failed, "{:?}", before);
                        prop_assert!(retry.is_none_or(|at| at <= now), "started during the backoff");
                        prop_assert!(role == Role::Server || live, "an agent started without its master");
                        let result = Ok(());
                        lifecycle.handle(now, Event::DiskDone { plan, result });
                    }
                    Action::Spawn(binary) => {
                        prop_assert_eq!(lifecycle.state(), State::Spawn);
                        prop_assert_eq!(lifecycle.running(), Some(&binary));
                    }
                    Action::Probe { pid } => {
                        probes += 1;
                        prop_assert_eq!(lifecycle.pid(), Some(pid));
                    }
                    Action::Terminate { .. } => prop_assert_eq!(lifecycle.state(), State::Restarting),
                    Action::Stalled => prop_assert_eq!(lifecycle.state(), State::Joining),
                }
            }
            prop_assert!(probes <= 1);
            if let Some(at) = lifecycle.retry_at() {
                prop_assert!(at - now <= Duration::from_secs(60));
            }
            if lifecycle.state() == State::Backoff {
                prop_assert!(lifecycle.poll_timeout().is_some(), "backoff without a timer");
            }
            if lifecycle.state() == State::Restarting {
                prop_assert!(lifecycle.pid().is_some(), "restarting without a process");
            }
        }
    }
}
