//! Suppression and mutes follow the subjects of a problem, and never the words of its text.

use super::*;

/// Returns a cluster in which venus is offline, and has a pod of each of these applications.
fn outage(namespaces: &[&str]) -> Simulation {
    let mut cluster = Simulation::new(0, 3);
    for machine in &mut cluster.machines {
        let inventory = machine.notifier.inputs.status.inventory.as_mut().unwrap();
        inventory
            .applications
            .extend(namespaces.iter().map(|namespace| Application {
                namespace: namespace.to_string(),
                nodes: ["venus".into()].into(),
                ..Application::default()
            }));
    }
    cluster.machines[VENUS].is_off = true;
    cluster.expect(10, &["venus is offline"]);
    cluster
}

fn diverged(volume: &str) -> Problem {
    let node = "pluto";
    Problem::from(&diagnostic!(
        W_VOLUME_DIVERGED,
        volume,
        node,
        selector = volume
    ))
}

#[test]
fn namespace_named_like_a_word_hides_no_other_application() {
    let mut cluster = outage(&["data", "old", "backup"]);
    cluster.machines[MARS].problems = vec![diverged("blog/db"), late("blog/db", "pluto")];
    cluster.expect(15, &["W-VOLUME-DIVERGED", "W-VOLUME-LATE"]);
}

#[test]
fn pod_on_an_offline_node_hides_no_late_backup_between_other_nodes() {
    let mut cluster = outage(&["shop"]);
    cluster.machines[MARS].problems = vec![late("shop/db", "venus"), crashing("shop", "web")];
    cluster.expect(60, &[]);
    cluster.machines[MARS]
        .problems
        .push(late("shop/db", "pluto"));
    cluster.expect(15, &["shop/db from mars on pluto"]);
}

#[test]
fn many_consequences_leave_room_for_another_problem() {
    let mut cluster = outage(&[]);
    let backups = (0..100).map(|index| late(&format!("app{index}/db"), "venus"));
    cluster.machines[MARS].problems = backups.chain([late("blog/db", "pluto")]).collect();
    cluster.expect(15, &["blog/db"]);
}

#[test]
fn problem_that_an_outage_conceals_is_not_resolved() {
    let mut cluster = Simulation::new(0, 3);
    let damaged = diagnostic!(
        W_VOLUME_DEGRADED::damaged,
        volume = "blog/db",
        node = "venus"
    );
    cluster.machines[MARS].problems = vec![Problem::from(&damaged)];
    cluster.expect(15, &["are damaged"]);
    cluster.machines[VENUS].is_off = true;
    cluster.machines[MARS].problems.clear();
    cluster.expect(60, &["venus is offline"]);
    cluster.restart(VENUS);
    assert!(
        cluster
            .run(30)
            .concat()
            .contains("is over [W-VOLUME-DEGRADED]")
    );
}

#[test]
fn lost_quorum_is_no_consequence_of_the_missing_master() {
    let mut cluster = outage(&[]);
    let quorum = problem_about(Code::W_K3S_QUORUM, "no quorum", &[(Role::Node, "venus")]);
    cluster.machines[MARS].problems = vec![quorum];
    cluster.expect(15, &["W-K3S-QUORUM"]);
}

#[test]
fn each_volume_of_a_node_has_its_own_alert_and_similar_ones_share_a_paragraph() {
    let mut cluster = Simulation::new(0, 2);
    let damaged = |volume| Problem::from(&diagnostic!(W_BACKUP_DAMAGED, volume, count = 1));
    cluster.machines[PLUTO].problems = vec![damaged("blog/db")];
    cluster.expect(15, &["pluto: some backups of blog/db"]);
    cluster.machines[PLUTO]
        .problems
        .extend(["a/db", "b/db", "c/db"].map(damaged));
    cluster.expect(15, &["backups of a/db", "likewise: b/db, c/db"]);
}

#[test]
fn muted_application_is_silent_however_a_message_names_it() {
    let application = "blog";
    let no_space = |volumes: &[String]| {
        diagnostic!(W_VOLUME_NO_SPACE, volumes = "…").with_subjects(Role::Claim, volumes)
    };
    let mut cluster = Simulation::new(0, 2);
    cluster.mute(application, DAY).unwrap();
    let problems = [
        diagnostic!(
            W_VOLUME_NOT_READY,
            application,
            operation = "restore",
            cause = "no pod"
        ),
        diagnostic!(
            W_VOLUME_STUCK,
            application,
            operation = "move",
            nodes = "pluto"
        ),
        diagnostic!(W_VOLUME_RECORD, application),
        diagnostic!(W_INGRESS_CERTIFICATE::untrusted, host = "blog.example"),
        no_space(&["blog/db".into()]),
    ];
    cluster.machines[MARS].problems = problems.iter().map(Problem::from).collect();
    cluster.expect(60, &[]);
    let shared = no_space(&["blog/db".into(), "shop/db".into()]);
    cluster.machines[MARS].problems = vec![Problem::from(&shared), failed_disk("blog")];
    let messages = cluster.run(15).concat();
    assert!(messages.contains("W-VOLUME-NO-SPACE") && messages.contains("E-VOLUME-DISK"));
}
