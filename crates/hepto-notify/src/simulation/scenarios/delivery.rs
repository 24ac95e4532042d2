//! Targets that fail, the queue of messages, and the heartbeat.

use super::*;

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
        let site = |index| site_down(&format!("site{round}x{index}.test"));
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
fn healthy_month_is_quiet_and_cheap() {
    let mut cluster = Simulation::new(0, 2);
    cluster.expect(30 * DAY, &[]);
    assert_eq!(cluster.heartbeats / (2 * 30), 144);
    let bytes = cluster.machines[MARS].traffic;
    println!("{bytes} bytes");
    assert!(bytes < 50_000_000);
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
fn heartbeat_stops_if_the_target_is_lost_with_the_other_home() {
    let mut cluster = Simulation::new(0, 2);
    cluster.machines[MARS].is_off = true;
    cluster.machines[PLUTO].rejection = Some(UNREACHABLE);
    cluster.run(10);
    cluster.heartbeats = 0;
    cluster.expect(60, &[]);
    assert_eq!(cluster.heartbeats, 0);
}
