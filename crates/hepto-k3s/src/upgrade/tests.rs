use super::*;
use crate::acquire::Digest;

const MINUTE: Duration = Duration::from_secs(60);

fn version(number: u8) -> Known {
    Known {
        sha256: Digest::of(&[number][..]).unwrap(),
        name: format!("v{number}"),
        images: None,
    }
}

/// A node that was ready with version 1, which runs.
fn node() -> Upgrade {
    again(version(1), None, "settings")
}

/// A supervisor that finds this version running.
fn again(ran: Known, trial: Option<Trial>, settings: &str) -> Upgrade {
    found(ran, trial, settings, false)
}

/// The same; `changed`: it was started with other settings.
fn found(ran: Known, trial: Option<Trial>, settings: &str, changed: bool) -> Upgrade {
    let past = Past {
        has_run: true,
        runs: true,
        ran: Some(ran),
        good: Some(version(1)),
        trial,
    };
    let mut upgrade = Upgrade::new(past, 10 * MINUTE);
    let why = upgrade.prepared(settings.into(), changed, Instant::now());
    assert_eq!(why, None, "nothing is known yet");
    upgrade
}

/// Why k3s is started anew for this version.
fn to_run(number: u8) -> Option<String> {
    Some(format!("v{number} is to run"))
}

/// Does what the plans ask, as the supervisor does; the version that is started.
fn starts(upgrade: &mut Upgrade, now: Instant) -> (u8, Vec<&'static str>) {
    let mut work = Vec::new();
    loop {
        let plan = upgrade.next().expect("a k3s to start");
        match plan.clone() {
            Plan::Return(from) => {
                work.push("return");
                upgrade.returned(from);
                continue;
            }
            Plan::Try(_) => work.push("copy"),
            Plan::Start(_) => {}
        }
        let name = upgrade.start(plan, now).name;
        return (name[1..].parse().unwrap(), work);
    }
}

#[test]
fn what_runs_already_is_left_alone() {
    let mut upgrade = node();
    assert_eq!(upgrade.want(version(1)), None);
    assert_eq!(starts(&mut upgrade, Instant::now()), (1, vec![]));
    assert_eq!(upgrade.poll_timeout(), None);
}

#[test]
fn a_first_start_is_no_trial() {
    let mut upgrade = Upgrade::new(Past::default(), MINUTE);
    upgrade.prepared(String::new(), false, Instant::now());
    assert_eq!(upgrade.want(version(1)), None);
    assert_eq!(starts(&mut upgrade, Instant::now()), (1, vec![]));
    assert!(upgrade.trial().is_none());
}

#[test]
fn a_new_version_that_is_ready_settles() {
    let (mut upgrade, now) = (node(), Instant::now());
    assert_eq!(upgrade.want(version(2)), to_run(2));
    assert_eq!(starts(&mut upgrade, now), (2, vec!["copy"]));
    assert_eq!(upgrade.poll_timeout(), Some(now + 10 * MINUTE));
    assert!(upgrade.is_trying());
    upgrade.ready(now + MINUTE);
    assert!(!upgrade.is_trying());
    // Crashes later are crashes like any other.
    assert!((0..20).all(|_| upgrade.ended("exit code 1").is_none()));
    assert_eq!(starts(&mut upgrade, now), (2, vec![]));
    upgrade.unready();
    assert_eq!(upgrade.poll_timeout(), None);
    upgrade.ready(now + 2 * MINUTE);
    let settled = now + 12 * MINUTE;
    assert_eq!(upgrade.handle_timeout(settled, true, None), None);
    assert!(upgrade.trial().is_none());
    assert_eq!(upgrade.want(version(2)), None);
}

#[test]
fn one_that_is_not_ready_in_time_gives_its_place_back_and_is_not_tried_again() {
    let (mut upgrade, now) = (node(), Instant::now());
    upgrade.want(version(2));
    starts(&mut upgrade, now);
    let late = now + 10 * MINUTE;
    let due = upgrade.handle_timeout(late, true, Some("the API server answers 500"));
    assert!(due.is_some_and(|why| why.starts_with("v2 is given up: it was not ready")));
    assert_eq!(starts(&mut upgrade, late), (1, vec!["return"]));
    let trial = upgrade.trial().cloned().expect("it is remembered");
    assert!(matches!(&trial.stage, Stage::Failed(why) if why.contains("600 s: the API server")));
    // The earlier one crashes, the supervisor does, the config is read again: never a loop.
    assert_eq!(starts(&mut upgrade, late), (1, vec![]));
    assert!(!upgrade.is_trying() && upgrade.poll_timeout().is_none());
    let mut next = again(version(1), Some(trial.clone()), "settings");
    assert_eq!(next.want(version(2)), None);
    assert_eq!(starts(&mut next, late), (1, vec![]));
    // Until something is different: the settings, or the version.
    let mut next = again(version(1), Some(trial.clone()), "other settings");
    assert_eq!(next.want(version(2)), to_run(2));
    assert_eq!(starts(&mut next, late), (2, vec!["copy"]));
    let mut next = again(version(1), Some(trial), "settings");
    assert_eq!(next.want(version(3)), to_run(3));
    assert_eq!(next.want(version(1)), None);
    assert!(next.trial().is_none(), "the owner has put it back himself");
}

#[test]
fn changed_settings_wait_for_the_word_on_what_is_to_run() {
    let (now, changed) = (Instant::now(), Some("its settings have changed".to_owned()));
    let failed = Trial {
        from: Some(version(1)),
        to: version(2),
        settings: "settings".into(),
        stage: Stage::Failed("it hung".into()),
    };
    let stale = || found(version(1), Some(failed.clone()), "other settings", true);
    // The word comes first: what failed is tried again with the new settings, in one start.
    let mut upgrade = stale();
    assert_eq!(upgrade.want(version(2)), to_run(2));
    assert_eq!(starts(&mut upgrade, now), (2, vec!["copy"]));
    assert_eq!(
        (upgrade.overtaken(), upgrade.want(version(2))),
        (None, None)
    );
    // k3s was on its way before, since it had ended by itself: it is no last word.
    let mut upgrade = stale();
    assert_eq!(starts(&mut upgrade, now).0, 1);
    assert_eq!(upgrade.want(version(2)), to_run(2));
    assert_eq!(upgrade.overtaken(), to_run(2), "said again when it runs");
    assert_eq!(starts(&mut upgrade, now), (2, vec!["copy"]));
    assert_eq!(upgrade.overtaken(), None);
    // The same is wanted, or nothing can be had: the settings alone are the reason, once.
    let mut upgrade = stale();
    assert_eq!(
        (upgrade.want(version(1)), upgrade.want(version(1))),
        (changed.clone(), None)
    );
    let mut upgrade = stale();
    assert_eq!(
        (upgrade.unavailable(None), upgrade.unavailable(None)),
        (changed, None)
    );
    assert_eq!(starts(&mut upgrade, now), (1, vec![]));
}

#[test]
fn one_that_ends_again_and_again_is_not_waited_for() {
    let (mut upgrade, now) = (node(), Instant::now());
    upgrade.want(version(2));
    starts(&mut upgrade, now);
    for _ in 1..5 {
        assert_eq!(upgrade.ended("exit code 1"), None);
        assert_eq!(starts(&mut upgrade, now + MINUTE), (2, vec![]));
        assert_eq!(
            upgrade.poll_timeout(),
            Some(now + 10 * MINUTE),
            "no more time"
        );
    }
    assert!(upgrade.ended("exit code 1").is_some());
    assert_eq!(starts(&mut upgrade, now), (1, vec!["return"]));
}

#[test]
fn an_agent_without_its_master_has_its_time_later() {
    let (mut upgrade, now) = (node(), Instant::now());
    upgrade.want(version(2));
    starts(&mut upgrade, now);
    let late = now + 10 * MINUTE;
    assert_eq!(upgrade.handle_timeout(late, false, None), None);
    assert_eq!(upgrade.poll_timeout(), Some(late + 10 * MINUTE));
}

#[test]
fn a_third_version_in_the_middle_starts_from_the_first_ones_data() {
    let (mut upgrade, now) = (node(), Instant::now());
    upgrade.want(version(2));
    starts(&mut upgrade, now);
    assert_eq!(upgrade.want(version(3)), to_run(3));
    assert_eq!(starts(&mut upgrade, now), (3, vec!["return", "copy"]));
    assert_eq!(upgrade.want(version(1)), to_run(1));
    assert_eq!(starts(&mut upgrade, now), (1, vec!["return"]));
    assert!(upgrade.trial().is_none());
}

#[test]
fn a_supervisor_that_died_in_the_middle_goes_on_from_there() {
    let (mut upgrade, now) = (node(), Instant::now());
    upgrade.want(version(2));
    starts(&mut upgrade, now);
    let trial = upgrade.trial().cloned();
    // While the new one is tried: all its time again, no second copy.
    let mut next = again(version(2), trial.clone(), "settings");
    next.prepared("settings".into(), false, now + MINUTE);
    assert_eq!(next.poll_timeout(), Some(now + 11 * MINUTE));
    assert_eq!(next.want(version(2)), None);
    assert_eq!(starts(&mut next, now), (2, vec![]));
    // After it was given up, before the earlier one was started.
    upgrade.handle_timeout(now + 10 * MINUTE, true, None);
    let mut next = again(version(2), upgrade.trial().cloned(), "settings");
    assert_eq!(next.want(version(2)), to_run(1));
    assert_eq!(starts(&mut next, now), (1, vec!["return"]));
}

#[test]
fn without_an_earlier_one_there_is_no_way_back() {
    let now = Instant::now();
    let ran = Some(version(1));
    let mut upgrade = Upgrade::new(
        Past {
            ran,
            ..Past::default()
        },
        MINUTE,
    );
    upgrade.prepared(String::new(), false, now);
    upgrade.want(version(2));
    assert_eq!(starts(&mut upgrade, now), (2, vec!["copy"]));
    assert_eq!(upgrade.handle_timeout(now + MINUTE, true, None), None);
    assert!((0..20).all(|_| upgrade.ended("exit code 1").is_none()));
    assert_eq!(starts(&mut upgrade, now), (2, vec![]));
}

#[test]
fn what_cannot_be_undone_is_not_tried() {
    let (mut upgrade, now) = (node(), Instant::now());
    upgrade.want(version(2));
    let Some(Plan::Try(trial)) = upgrade.next() else {
        panic!("{:?}", upgrade.next());
    };
    upgrade.refuse(trial, "the disk is full".into());
    assert_eq!(starts(&mut upgrade, now), (1, vec![]));
    assert_eq!(upgrade.want(version(2)), None);
}

/// Version 2 has replaced version 1 and has timed out.
fn timed_out(now: Instant) -> Upgrade {
    let mut upgrade = node();
    upgrade.want(version(2));
    starts(&mut upgrade, now);
    assert!(
        upgrade
            .handle_timeout(now + 10 * MINUTE, true, None)
            .is_some()
    );
    upgrade
}

#[test]
fn cancelled_rollback_keeps_the_new_version_for_good() {
    let now = Instant::now();
    let mut upgrade = timed_out(now);
    assert!(upgrade.cancel_rollback("etcd is at 3.7"));
    assert_eq!(starts(&mut upgrade, now), (2, vec![]));
    assert!((0..20).all(|_| upgrade.ended("exit code 1").is_none()));
    assert_eq!(upgrade.poll_timeout(), None);
    assert_eq!(starts(&mut upgrade, now), (2, vec![]));
    // A later upgrade that fails must not go back to version 1 either.
    assert_eq!(upgrade.want(version(3)), to_run(3));
    starts(&mut upgrade, now);
    upgrade.handle_timeout(now + 10 * MINUTE, true, None);
    assert_eq!(starts(&mut upgrade, now), (2, vec!["return"]));
}

#[test]
fn cancelled_rollback_is_forgotten_once_the_new_version_is_ready() {
    let now = Instant::now();
    let mut upgrade = timed_out(now);
    upgrade.cancel_rollback("etcd is at 3.7");
    starts(&mut upgrade, now);
    upgrade.ready(now);
    upgrade.handle_timeout(now + SETTLED, true, None);
    assert_eq!(upgrade.trial(), None);
}

#[test]
fn reverting_the_config_does_not_start_a_k3s_that_cannot_open_the_data() {
    let now = Instant::now();
    for (configured, started) in [(1, (2, vec![])), (3, (3, vec!["copy"]))] {
        let mut upgrade = node();
        upgrade.want(version(2));
        starts(&mut upgrade, now);
        upgrade.want(version(configured));
        assert_eq!(upgrade.next(), Some(Plan::Return(version(1))));
        assert!(upgrade.cancel_rollback("etcd is at 3.7"));
        assert_eq!(starts(&mut upgrade, now), started);
        assert_eq!(upgrade.trial().unwrap().from, Some(version(2)));
    }
}

#[test]
fn rollback_that_etcd_rejects_is_undone() {
    let now = Instant::now();
    let mut upgrade = timed_out(now);
    assert_eq!(starts(&mut upgrade, now), (1, vec!["return"]));
    assert!(upgrade.data_too_new().is_some());
    assert_eq!(starts(&mut upgrade, now), (2, vec![]));
    assert_eq!(upgrade.data_too_new(), None, "no other version is left");
}

#[test]
fn downgrade_that_etcd_rejects_is_rolled_back_at_the_first_exit() {
    let (mut upgrade, now) = (node(), Instant::now());
    upgrade.want(version(0));
    starts(&mut upgrade, now);
    assert!(upgrade.data_too_new().is_some());
    assert_eq!(starts(&mut upgrade, now), (1, vec!["return"]));
}
