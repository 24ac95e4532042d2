//! Nodes and homes that go offline, pause or flap.

use std::time::Duration;

use super::*;

fn consequences_of_losing_mars() -> Vec<Problem> {
    vec![
        problem(Code::W_K3S_DEGRADED, "the node is no longer ready"),
        problem(Code::E_MESH_ANCHORS, "no anchor responds"),
        late("blog/data", "pluto"),
        site_down("blog.example"),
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
        cluster.machines[MARS].problems = vec![site_down("blog.example")];
        cluster.expect(60, &["blog.example"]);
        cluster.restart(MARS);
        cluster.expect(DAY, &["Still unresolved: venus", "vesta", "blog.example"]);
    }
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
        let end = cluster.now + Duration::from_mins(DAY);
        let mut messages = Vec::new();
        while cluster.now < end {
            for (is_disconnected, limit) in [(true, down), (false, up)] {
                for (machine, (_, home)) in cluster.machines.iter_mut().zip(NODES) {
                    machine.is_disconnected = is_disconnected && home == NODES[index].1;
                }
                let minutes =
                    (1 + cluster.random(limit)).min(end.duration_since(cluster.now).as_secs() / 60);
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
fn node_that_others_reach_is_not_offline() {
    let mut cluster = Simulation::new(0, 3);
    cluster.partition = Some([MARS, VENUS]);
    cluster.expect(60, &[]);
}

#[test]
fn short_outages_hide_a_late_backup_for_only_a_day() {
    let mut cluster = Simulation::new(0, 3);
    let mut messages = Vec::new();
    cluster.machines[MARS].problems = vec![late("blog/data", "venus")];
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
