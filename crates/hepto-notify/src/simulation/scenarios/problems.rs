//! Problems and events that online nodes report.

use super::*;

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
                let subject = (Role::Workload, what.split(' ').next().unwrap());
                let what = format!("{what} for {node} min: cause{node}");
                let problem = problem_about(code, &what, &[subject]);
                cluster.machines[*node].problems.push(problem);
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
fn each_failover_is_one_message_although_its_node_is_offline() {
    let mut cluster = Simulation::new(0, 2);
    cluster.machines[PLUTO].is_off = true;
    cluster.expect(10, &["pluto is offline"]);
    for time in ["2026-12-25T18:00:00Z", "2026-12-25T19:00:00Z"] {
        let what = format!("blog has failed over from pluto to the backup of {time}; later");
        cluster.machines[MARS].problems = vec![problem_about(
            Code::W_VOLUME_FAILED_OVER,
            &what,
            &[(Role::Node, "pluto"), (Role::Time, time)],
        )];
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
fn problem_of_an_application_names_no_node_and_its_end_reads_as_an_end() {
    let mut cluster = Simulation::new(0, 2);
    let what = "the site blog.example is down";
    cluster.machines[MARS].problems = vec![site_down("blog.example")];
    let message = cluster.run(15).concat();
    assert!(message.starts_with(what) && message.contains("application's administrator"));
    cluster.machines[MARS].problems.clear();
    let message = cluster.run(15).concat();
    assert!(message.starts_with("Resolved: the problem with blog.example is over [W-SITE-DOWN]\n"));
}

#[test]
fn lost_quorum_is_one_message_at_once_although_it_names_an_offline_node() {
    for mut cluster in clusters(&[4]) {
        for node in [MARS, VESTA] {
            let lost = problem(Code::W_K3S_QUORUM, "etcd needs venus");
            cluster.machines[node].problems.push(lost);
        }
        cluster.machines[VENUS].is_off = true;
        cluster.expect(1, &["etcd needs venus"]);
    }
}

#[test]
fn master_that_was_cut_off_reports_no_lost_quorum() {
    for mut cluster in clusters(&[4]) {
        cluster.machines[MARS].is_disconnected = true;
        cluster.machines[MARS].problems = vec![problem(Code::W_K3S_QUORUM, "etcd needs venus")];
        cluster.expect(3, &[]);
        cluster.machines[MARS].is_disconnected = false;
        cluster.machines[MARS].problems.clear();
        cluster.expect(15, &[]);
    }
}
