//! Events, and the messages that they cause.

mod failed_disk;
mod mutes;
mod whole_node;

use hepto_diagnostic::Code;

use super::*;

const DAY: u64 = 24 * 60;

/// Returns one cluster per seed. `HEPTO_SIM_SEEDS` sets their number, and `HEPTO_SIM_SEED` selects one.
fn clusters(sizes: &[usize]) -> impl Iterator<Item = Simulation> {
    let number = |name| Some(std::env::var(name).ok()?.parse::<usize>().unwrap());
    let seeds = match number("HEPTO_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("HEPTO_SIM_SEEDS").unwrap_or(2),
    };
    seeds.map(|seed| Simulation::new(seed as u64, sizes[seed % sizes.len()]))
}

fn problem(code: Code, what: &str) -> Problem {
    Problem {
        code: code.to_string(),
        hint: code.is_hint(),
        what: what.into(),
        fix: Some("do this".into()),
        ..Problem::default()
    }
}

fn full_disk() -> Vec<Problem> {
    vec![problem(Code::W_LIMITS_DISK_HOST, "the disk is nearly full")]
}

fn consequences_of_losing_mars() -> Vec<Problem> {
    vec![
        problem(Code::W_K3S_DEGRADED, "the node is no longer ready"),
        problem(Code::E_MESH_ANCHORS, "no anchor responds"),
        problem(Code::W_VOLUME_LATE, "the backup of blog/data is old"),
        problem(Code::W_SITE_DOWN, "the site blog.example is down"),
    ]
}

#[test]
fn offline_master_is_one_message_and_one_on_return() {
    for mut cluster in clusters(&[2, 4]) {
        cluster.machines[MARS].is_disconnected = true;
        cluster.machines[MARS].problems = vec![problem(Code::W_DDNS_UPDATE, "no network")];
        cluster.machines[PLUTO].problems = consequences_of_losing_mars();
        cluster.expect(7, &["mars is offline", "blog, blog.example", "takeover"]);
        let minutes = cluster.random(300);
        cluster.expect(minutes, &[]);
        cluster.machines[MARS].is_disconnected = false;
        cluster.expect(8, &["mars is online again"]);
        cluster
            .machines
            .iter_mut()
            .for_each(|machine| machine.problems.clear());
        cluster.expect(120, &[]);
    }
}

#[test]
fn offline_home_is_one_daily_message_and_hides_no_other_problem() {
    for mut cluster in clusters(&[4]) {
        cluster.machines[VENUS].is_off = true;
        cluster.machines[VESTA].is_off = true;
        cluster.expect(10, &["venus is offline", "vesta is offline"]);
        cluster.machines[MARS].problems = vec![problem(Code::W_SITE_DOWN, "blog.example is down")];
        cluster.expect(60, &["blog.example"]);
        cluster.restart(MARS);
        cluster.expect(DAY, &["Still unresolved: venus", "vesta", "blog.example"]);
    }
}

#[test]
fn each_lasting_problem_is_one_message_with_its_fix() {
    for mut cluster in clusters(&[4]) {
        for (nodes, code, what) in [
            (&[MARS, VENUS][..], Code::W_VOLUME_LATE, "blog/data is late"),
            (
                &[VENUS],
                Code::W_LIMITS_DISK_HOST,
                "the disk is nearly full",
            ),
            (
                &[VESTA],
                Code::W_LIMITS_DISK_HOST,
                "the disk is nearly full",
            ),
            (&[MARS], Code::W_INGRESS_CERTIFICATE, "renewal is overdue"),
            (&[MARS], Code::W_SITE_DOWN, "blog.example is down"),
            (
                &[MARS],
                Code::W_WORKLOAD_CRASHING,
                "blog/app1 keeps crashing",
            ),
            (
                &[MARS],
                Code::W_WORKLOAD_CRASHING,
                "blog/app2 keeps crashing",
            ),
        ] {
            for node in nodes {
                let what = format!("{what} for {node} min: cause{node}");
                cluster.machines[*node].problems.push(problem(code, &what));
                cluster.expect(
                    15,
                    if *node == nodes[0] {
                        &["Fix: do this"]
                    } else {
                        &[]
                    },
                );
            }
        }
        cluster.machines[MARS].problems[4].what = "blog/app2 cannot start".into();
        cluster.expect(30, &[]);
        cluster.machines[VESTA].problems.clear();
        cluster.expect(
            60,
            &[
                "Resolved: the problem with vesta is over",
                "“vesta: the disk",
            ],
        );
    }
}

#[test]
fn problem_with_short_gaps_is_reported() {
    let mut cluster = Simulation::new(0, 2);
    let mut messages = Vec::new();
    for minute in 0..120 {
        cluster.machines[PLUTO].problems = if minute % 2 == 0 {
            full_disk()
        } else {
            Vec::new()
        };
        messages.extend(cluster.run(1));
    }
    assert_eq!(messages.len(), 1, "{messages:#?}");
}

#[test]
fn reload_reboot_and_pause_cause_no_message() {
    for mut cluster in clusters(&[2, 4]) {
        for index in 0..cluster.machines.len() {
            cluster.restart(index);
            cluster.expect(5, &[]);
            cluster.machines[index].is_off = true;
            cluster.expect(3, &[]);
            cluster.restart(index);
            cluster.expect(15, &[]);
        }
        cluster.machines[MARS].is_paused = true;
        cluster.machines[PLUTO].problems = consequences_of_losing_mars();
        cluster.expect(120, &[]);
        cluster.machines[MARS].is_off = true;
        cluster.expect(DAY - 5, &[]);
        cluster.expect(15, &["mars is offline"]);
    }
}

#[test]
fn day_of_flapping_causes_at_most_five_messages() {
    // Seed 17 flaps every few minutes, which loses confirmations.
    for mut cluster in clusters(&[4, 2]).chain([Simulation::new(17, 2)]) {
        let index = cluster.random(cluster.machines.len().min(3) as u64) as usize;
        let [up, down] = [[3, 12], [15, 15], [60, 30], [300, 90]][cluster.random(4) as usize];
        let end = cluster.now + DAY * 60;
        let mut messages = Vec::new();
        while cluster.now < end {
            for (is_disconnected, limit) in [(true, down), (false, up)] {
                for (machine, (_, home)) in cluster.machines.iter_mut().zip(NODES) {
                    machine.is_disconnected = is_disconnected && home == NODES[index].1;
                }
                let minutes = (1 + cluster.random(limit)).min((end - cluster.now) / 60);
                messages.extend(cluster.run(minutes));
            }
        }
        messages.extend(cluster.run(60));
        assert!(
            (2..=5).contains(&messages.len()),
            "{up} {down} {messages:#?}"
        );
        cluster.machines[index].is_off = true;
        cluster.expect(130, &["is offline"]);
    }
}

#[test]
fn message_survives_a_failing_target_and_restarts() {
    for mut cluster in clusters(&[2, 4]) {
        cluster
            .machines
            .iter_mut()
            .for_each(|machine| machine.rejection = Some(3600));
        cluster.machines[PLUTO].problems = full_disk();
        cluster.expect(20, &[]);
        for index in [MARS, PLUTO] {
            cluster.restart(index);
            assert_eq!(
                cluster.machines[index].notifier.problems()[0].code(),
                Code::W_NOTIFY_DELIVERY
            );
        }
        cluster.expect(40, &[]);
        assert_eq!(cluster.rejected, 2);
        cluster
            .machines
            .iter_mut()
            .for_each(|machine| machine.rejection = None);
        cluster.expect(120, &["nearly full", "was delayed"]);
        assert!(
            cluster
                .machines
                .iter()
                .all(|machine| machine.notifier.problems().is_empty())
        );
    }
}

#[test]
fn next_sender_delivers_what_the_first_cannot() {
    for mut cluster in clusters(&[2, 4]) {
        cluster.machines[MARS].rejection = Some(0);
        cluster.machines[MARS].problems = full_disk();
        cluster.expect(13, &["nearly full"]);
        cluster.machines[MARS].rejection = None;
        cluster.expect(60, &[]);
    }
}

#[test]
fn failure_of_a_target_is_sent_to_the_others_in_their_language() {
    let mut cluster = Simulation::new(0, 2);
    cluster.configure(MARS, |settings| {
        settings.targets.push(Target {
            french: true,
            ..target("email")
        })
    });
    cluster
        .machines
        .iter_mut()
        .for_each(|machine| machine.rejection = Some(0));
    cluster.machines[MARS].problems = full_disk();
    cluster.expect(15, &["Solution", "do this"]);
    cluster.expect(60, &["notifications à ntfy"]);
}

#[test]
fn full_queue_still_accepts_an_offline_node() {
    let mut cluster = Simulation::new(0, 3);
    cluster
        .machines
        .iter_mut()
        .for_each(|machine| machine.rejection = Some(0));
    for round in 0..6 {
        let site = |index| problem(Code::W_SITE_DOWN, &format!("site{round}x{index} is down"));
        cluster.machines[VENUS].problems = (0..64).map(site).collect();
        cluster.expect(12, &[]);
    }
    cluster.machines[VENUS].is_off = true;
    cluster.expect(10, &[]);
    assert_eq!(cluster.machines[MARS].notifier.state.alerts.0.len(), 257);
    cluster.machines[MARS].rejection = None;
    assert!(cluster.run(11)[0].starts_with("venus is offline"));
}

#[test]
fn node_that_others_reach_is_not_offline() {
    let mut cluster = Simulation::new(0, 3);
    cluster.partition = Some([MARS, VENUS]);
    cluster.expect(60, &[]);
}

#[test]
fn healthy_month_is_quiet_and_cheap() {
    let mut cluster = Simulation::new(0, 2);
    cluster.expect(30 * DAY, &[]);
    assert_eq!(cluster.heartbeats / (2 * 30), 144);
    let bytes = cluster.machines[MARS].traffic;
    println!("{bytes} bytes");
    assert!(bytes < 50_000_000);
}

#[test]
fn restored_master_accepts_only_its_own_settings_from_an_agent() {
    for is_changed_by_agent in [false, true] {
        let mut cluster = Simulation::new(0, 3);
        cluster.machines[MARS].is_off = true;
        cluster.expect(10, &["mars is offline"]);
        if is_changed_by_agent {
            cluster.configure(PLUTO, |settings| settings.targets.truncate(1));
        }
        cluster.machines[MARS].disk.0.clear();
        cluster.restart(MARS);
        cluster.expect(30, &["mars is online again"]);
        assert_eq!(
            cluster.machines[MARS].notifier.is_configured(),
            !is_changed_by_agent
        );
    }
}

#[test]
fn removed_target_stays_removed_after_a_change_on_a_master_that_was_offline() {
    let mut cluster = Simulation::new(0, 3);
    for machine in &mut cluster.machines {
        machine.notifier.masters = vec!["mars".into(), "pluto".into()];
    }
    cluster.run(5);
    cluster.machines[PLUTO].is_off = true;
    cluster.configure(MARS, |settings| settings.targets.truncate(1));
    cluster.run(1);
    let mut added = target("matrix");
    added.url += "/other";
    cluster.configure(PLUTO, |settings| settings.targets.push(added));
    cluster.machines[PLUTO].is_off = false;
    cluster.run(20);
    for machine in &cluster.machines[..=PLUTO] {
        let targets = &machine.notifier.state.settings.targets;
        assert_eq!(
            Vec::from_iter(targets.iter().map(|it| &*it.name)),
            ["ntfy", "matrix"]
        );
    }
}

#[test]
fn former_sender_erases_the_secrets_when_it_returns() {
    let mut cluster = Simulation::new(0, 3);
    cluster.machines[PLUTO].is_off = true;
    cluster.configure(MARS, |settings| settings.agents.clear());
    cluster.expect(2, &[]);
    cluster.restart(PLUTO);
    cluster.expect(30, &["W-NOTIFY-SENDERS"]);
    cluster.expect(2 * DAY, &[]);
    assert!(!String::from_utf8_lossy(&cluster.machines[PLUTO].disk.0).contains("secret"));
}

#[test]
fn approval_is_bound_to_an_identity() {
    let mut cluster = Simulation::new(0, 3);
    cluster.configure(MARS, |settings| {
        drop(settings.agents.insert("venus".into(), "old".into()))
    });
    cluster.expect(5, &[]);
    assert!(!cluster.machines[VENUS].notifier.is_configured());
}

#[test]
fn short_outages_hide_a_late_backup_for_only_a_day() {
    let mut cluster = Simulation::new(0, 3);
    let mut messages = Vec::new();
    cluster.machines[MARS].problems = vec![problem(Code::W_VOLUME_LATE, "venus has no backup")];
    for minute in 0..DAY + 60 {
        cluster.machines[VENUS].is_off = minute % 10 < 2;
        messages.extend(cluster.run(1));
    }
    assert_eq!(messages.len(), 1, "{messages:#?}");
}

#[test]
fn paused_node_reports_its_backup_disk() {
    let mut cluster = Simulation::new(0, 3);
    cluster.machines[VENUS].is_paused = true;
    cluster.machines[VENUS].problems = vec![problem(Code::W_BACKUP_FULL, "no space")];
    cluster.expect(15, &["venus: no space"]);
}

#[test]
fn each_failover_is_one_message_although_its_node_is_offline() {
    let mut cluster = Simulation::new(0, 2);
    cluster.machines[PLUTO].is_off = true;
    cluster.expect(10, &["pluto is offline"]);
    for time in ["2026-12-25T18:00:00Z", "2026-12-25T19:00:00Z"] {
        let what = format!("blog has failed over from pluto to the backup of {time}; later");
        cluster.machines[MARS].problems = vec![problem(Code::W_VOLUME_FAILED_OVER, &what)];
        cluster.expect(1, &[time]);
        cluster.expect(30, &[]);
    }
    cluster.machines[MARS].problems.clear();
    cluster.expect(30, &[]);
}

#[test]
fn stopped_upgrade_is_sent_at_once() {
    let mut cluster = Simulation::new(0, 2);
    cluster.machines[MARS].problems = vec![problem(Code::E_UPGRADE_STOPPED, "it stopped")];
    cluster.expect(1, &["it stopped"]);
}

#[test]
fn retried_upgrade_that_stops_again_is_sent_again() {
    let mut cluster = Simulation::new(0, 2);
    for _ in 0..3 {
        cluster.machines[MARS].problems = vec![problem(Code::E_UPGRADE_STOPPED, "it stopped")];
        cluster.expect(1, &["E-UPGRADE-STOPPED"]);
        cluster.machines[MARS].problems.clear();
        cluster.run(5);
    }
}

#[test]
fn home_that_returns_at_the_deadline_is_not_split() {
    let mut cluster = Simulation::new(0, 4);
    for _ in 0..20 {
        for (is_off, minutes) in [(true, 5), (false, 5)] {
            cluster.machines[VENUS].is_off = is_off;
            cluster.machines[VESTA].is_off = is_off;
            for message in cluster.run(minutes) {
                assert!(message.contains("venus") && message.contains("vesta"));
            }
        }
        for machine in &mut cluster.machines {
            machine.notifier.state.alerts.0.clear();
        }
    }
}

#[test]
fn heartbeat_stops_while_no_sender_can_deliver() {
    for mut cluster in clusters(&[2, 4]) {
        let heartbeats_in_an_hour = |cluster: &mut Simulation| {
            cluster.run(20);
            cluster.heartbeats = 0;
            cluster.run(60);
            cluster.heartbeats
        };
        cluster.machines[MARS].rejection = Some(0);
        cluster.machines[MARS].problems = full_disk();
        assert!(heartbeats_in_an_hour(&mut cluster) >= 6);
        cluster.machines[PLUTO].rejection = Some(0);
        cluster.machines[PLUTO].problems = full_disk();
        assert_eq!(heartbeats_in_an_hour(&mut cluster), 0);
        cluster.machines[PLUTO].rejection = None;
        assert!(heartbeats_in_an_hour(&mut cluster) >= 6);
    }
}

#[test]
fn rejected_heartbeat_and_missing_recipient_are_sent_to_the_others() {
    let mut cluster = Simulation::new(0, 2);
    cluster.machines[MARS].flaw = Some("it is gone");
    cluster.expect(22, &["W-NOTIFY-HEARTBEAT", "it is gone"]);
    cluster.expect(120, &["W-NOTIFY-INCOMPLETE", "ntfy"]);
}

#[test]
fn agent_beside_the_master_is_suggested_and_reports_its_death() {
    let mut cluster = Simulation::new(0, 2);
    for machine in &mut cluster.machines {
        machine.notifier.inputs.status.nodes[PLUTO].home = "a".into();
    }
    assert_eq!(cluster.machines[MARS].notifier.problems(), []);
    let settings = cluster.machines[MARS].notifier.state.settings.clone();
    cluster.configure(MARS, |settings| {
        settings.agents.clear();
        settings.targets.truncate(1);
    });
    let notifier = &cluster.machines[MARS].notifier;
    assert_eq!(notifier.suggested_sender().as_deref(), Some("pluto"));
    let codes = Vec::from_iter(notifier.problems().iter().map(|it| it.code()));
    assert_eq!(codes, [Code::W_NOTIFY_ONE_HOME; 2]);
    cluster.configure(MARS, |new| new.agents = settings.agents);
    cluster.expect(30, &[]);
    cluster.machines[MARS].is_off = true;
    cluster.expect(8, &["mars is offline"]);
}

#[test]
fn problem_of_an_application_names_no_node_and_its_end_reads_as_an_end() {
    let mut cluster = Simulation::new(0, 2);
    let what = "the site blog.example is down: no pod";
    cluster.machines[MARS].problems = vec![problem(Code::W_SITE_DOWN, what)];
    let message = cluster.run(15).concat();
    assert!(message.starts_with(what) && message.contains("application's administrator"));
    cluster.machines[MARS].problems.clear();
    let message = cluster.run(15).concat();
    assert!(message.starts_with("Resolved: the problem with blog.example is over [W-SITE-DOWN]\n"));
}

impl Simulation {
    fn mute(&mut self, subject: &str, minutes: u64) -> Result<(), Code> {
        let now = self.clock(MARS);
        let notifier = &mut self.machines[MARS].notifier;
        let mut mutes = notifier.state.mutes.clone();
        let result = mutes.set(subject, minutes * 60, &notifier.inputs, now);
        notifier.set_mutes(mutes);
        self.expect(2, &[]);
        result.map_err(|error| error.code())
    }
}

#[test]
fn heartbeat_stops_if_the_target_is_lost_with_the_other_home() {
    let mut cluster = Simulation::new(0, 2);
    cluster.machines[MARS].is_off = true;
    cluster.machines[PLUTO].rejection = Some(UNREACHABLE);
    cluster.run(10);
    cluster.heartbeats = 0;
    cluster.expect(60, &[]);
    assert_eq!(cluster.heartbeats, 0);
}
