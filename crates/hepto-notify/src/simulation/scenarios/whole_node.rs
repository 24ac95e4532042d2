//! A node with twenty applications is lost, and returns.

use hepto_cluster_status::testing::{after_return, forty_applications, inventory};

use super::*;

#[test]
fn outage_offers_one_command() {
    let mut cluster = Simulation::new(0, 3);
    let mut known = inventory(&mut forty_applications()).clone();
    for application in &mut known.applications[..20] {
        application.nodes = ["venus".into()].into();
        application.volumes[0].primary = "venus".into();
    }
    for machine in &mut cluster.machines {
        machine.notifier.inputs.status.inventory = Some(known.clone());
    }
    cluster.machines[VENUS].is_off = true;
    cluster.expect(
        10,
        &[
            "and 14 more",
            "master: `hepto-node volume failover --all-from venus` [",
        ],
    );
}

#[test]
fn failovers_return_and_discard_are_one_paragraph_each() {
    let mut cluster = Simulation::new(0, 2);
    let expect_paragraph = |cluster: &mut Simulation, part: &str| {
        let messages = cluster.run(15).join("\n\n");
        assert!(
            messages.contains(part) && !messages.contains("\n\n"),
            "{messages}"
        );
    };
    let (failovers, diverged): (Vec<Problem>, Vec<Problem>) = after_return()
        .iter()
        .map(Problem::from)
        .partition(|problem| problem.hint);
    cluster.machines[MARS].is_failing_over = true;
    for batch in failovers.chunks(7) {
        cluster.machines[MARS].problems.extend_from_slice(batch);
        cluster.expect(1, &[]);
    }
    cluster.machines[MARS].is_failing_over = false;
    expect_paragraph(&mut cluster, "20 applications have failed over");
    cluster.machines[MARS].problems.extend(diverged);
    expect_paragraph(&mut cluster, "volume failback sleepy");
    cluster.machines[MARS].problems = failovers;
    expect_paragraph(&mut cluster, "Resolved");
}

#[test]
fn stuck_failover_delays_the_report_of_another_by_five_minutes() {
    let mut cluster = Simulation::new(0, 2);
    cluster.machines[MARS].is_failing_over = true;
    cluster.machines[MARS].problems =
        vec![problem(Code::W_VOLUME_FAILED_OVER, "blog has failed over")];
    cluster.expect(4, &[]);
    cluster.expect(2, &["blog has failed over"]);
}

#[test]
fn no_alert_is_raised_that_an_older_sender_would_resolve() {
    let mut cluster = Simulation::new(0, 2);
    cluster.machines[PLUTO].is_older_release = true;
    let site = |index| site_down(&format!("site{index}.test"));
    cluster.machines[MARS].problems = (0..20).map(site).collect();
    cluster.expect(15, &["likewise"]);
    assert_eq!(cluster.machines[MARS].notifier.state.alerts.0.len(), 12);
}
