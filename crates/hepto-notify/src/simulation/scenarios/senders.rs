//! Which nodes send, and how the settings reach them.

use super::*;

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
            targets
                .iter()
                .map(|target| &*target.name)
                .collect::<Vec<_>>(),
            ["ntfy", "matrix"]
        );
    }
}

#[test]
fn promoted_node_gets_the_settings_if_it_reloads_after_the_master() {
    let mut cluster = Simulation::new(0, 2);
    cluster.configure(MARS, |settings| settings.agents.clear());
    cluster.run(2);
    let masters = vec!["mars".to_owned(), "pluto".to_owned()];
    cluster.restart(MARS);
    cluster.machines[MARS].notifier.masters.clone_from(&masters);
    cluster.run(1);
    assert!(!cluster.machines[MARS].notifier.is_synced("pluto"));

    cluster.restart(PLUTO);
    cluster.machines[PLUTO].notifier.masters = masters;
    cluster.run(5);
    assert_eq!(
        cluster.machines[PLUTO]
            .notifier
            .state
            .settings
            .targets
            .len(),
        2
    );
    assert!(cluster.machines[MARS].notifier.is_synced("pluto"));
}

#[test]
fn approved_agent_gets_the_settings_if_it_learns_of_the_master_late() {
    let mut cluster = Simulation::new(0, 2);
    cluster.machines[PLUTO].disk.0.clear();
    cluster.restart(PLUTO);
    cluster.machines[PLUTO].notifier.masters = vec!["former".into()];
    cluster.restart(MARS);
    cluster.run(1);
    assert!(!cluster.machines[PLUTO].notifier.is_configured());

    cluster.restart(PLUTO);
    cluster.run(5);
    assert!(cluster.machines[PLUTO].notifier.is_configured());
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
    let codes: Vec<_> = notifier
        .problems()
        .iter()
        .map(|problem| problem.code())
        .collect();
    assert_eq!(codes, [Code::W_NOTIFY_ONE_HOME; 2]);
    cluster.configure(MARS, |new| new.agents = settings.agents);
    cluster.expect(30, &[]);
    cluster.machines[MARS].is_off = true;
    cluster.expect(8, &["mars is offline"]);
}
