use hepto_base::Seconds;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};

use crate::testing::{inventory, node, nodes, summary};
use crate::{ClusterStatus, Node, NodeState, Problem};

fn status(nodes: &[Node]) -> ClusterStatus {
    ClusterStatus::new("labo", "happy", nodes.into())
}

#[track_caller]
fn assert_effect(nodes: &[Node], home: usize, expected: Diagnostic) {
    let effects = &status(nodes).homes[home].if_lost;
    assert!(effects.contains(&Problem::from(&expected)), "{effects:#?}");
}

#[test]
fn check_reports_the_worst_condition_but_no_pause_or_older_release() {
    let mut nodes = nodes();
    nodes[2].state = NodeState::OlderRelease;
    nodes[2].summary = None;
    assert_eq!(status(&nodes).check(), None);
    summary(&mut nodes[0]).problems.push(Problem::default());
    assert_eq!(status(&nodes).check(), Some(Exit::Problem));
    summary(&mut nodes[1]).ready = false;
    assert_eq!(status(&nodes).check(), Some(Exit::NotReady));
    nodes[1].state = NodeState::Offline;
    assert_eq!(status(&nodes).check(), Some(Exit::Unreached));
    summary(&mut nodes[1]).paused = true;
    summary(&mut nodes[1]).problems = std::mem::take(&mut summary(&mut nodes[0]).problems);
    assert_eq!(status(&nodes).check(), None);
    let no_backup_node = diagnostic!(W_VOLUME_NO_SPACE, volumes = "blog/data");
    summary(&mut nodes[0])
        .problems
        .push((&no_backup_node).into());
    assert_eq!(status(&nodes).check(), Some(Exit::Problem));
}

#[test]
fn copies_on_an_offline_node_do_not_count() {
    let mut nodes = nodes();
    nodes[1].state = NodeState::Offline;
    assert_effect(
        &nodes,
        0,
        diagnostic!(E_LOSS_DATA::volumes, volumes = "blog/data"),
    );
    assert_effect(&nodes, 0, diagnostic!(E_LOSS_DATA::master));
}

#[test]
fn versions_are_compared_by_their_numbers() {
    let behind = |nodes: &[Node]| {
        status(nodes)
            .nodes
            .iter()
            .map(|node| node.behind)
            .collect::<Vec<_>>()
    };
    let mut nodes = nodes();
    assert_eq!(behind(&nodes), [false; 3]);
    summary(&mut nodes[1]).version = "0.10.0".into();
    assert_eq!(behind(&nodes), [true, false, true]);
    inventory(&mut nodes)
        .k3s_versions
        .insert("grumpy".into(), "v1.36.3+k3s2".into());
    assert_eq!(behind(&nodes), [true; 3]);
}

#[test]
fn backup_ages_stay_current_without_the_master() {
    let age = |nodes: &[Node]| {
        status(nodes).inventory.unwrap().applications[0].volumes[0].backups["happy"]
    };
    let mut nodes = nodes();
    nodes[0].state = NodeState::Offline;
    nodes[0].summary_age_s = Some(Seconds(7000));
    assert!(status(&nodes).is_inventory_stale());
    assert_eq!(age(&nodes), Seconds(7240));
    summary(&mut nodes[1])
        .backups
        .insert("blog/data".into(), Seconds(60));
    assert_eq!(age(&nodes), Seconds(60));
}

#[test]
fn loss_of_a_master_depends_on_snapshots_and_quorum() {
    let mut nodes = nodes();
    assert_effect(
        &nodes,
        0,
        diagnostic!(W_LOSS_OUTAGE::takeover, node = "happy"),
    );
    summary(&mut nodes[1]).has_snapshot = false;
    assert_effect(&nodes, 0, diagnostic!(E_LOSS_DATA::master));
    nodes[1].master = true;
    nodes[2].master = true;
    assert_effect(&nodes, 0, diagnostic!(I_LOSS_AUTOMATIC::quorum));
    // The third master is listed, but has no vote yet.
    let voters = [0, 2].map(|index| nodes[index].name.clone());
    summary(&mut nodes[0]).voters = Some(voters.into());
    assert_effect(
        &nodes,
        0,
        diagnostic!(W_LOSS_OUTAGE::quorum, node = "sleepy"),
    );
    summary(&mut nodes[0]).voters = None;
    nodes[1].state = NodeState::Offline;
    assert_effect(
        &nodes,
        0,
        diagnostic!(W_LOSS_OUTAGE::quorum, node = "sleepy"),
    );
}

#[test]
fn automatic_failover_needs_a_quorum_and_a_target() {
    let mut nodes = nodes();
    let namespace = "blog";
    let [age, time] = [240, 130].map(std::time::Duration::from_secs);
    inventory(&mut nodes).applications[0].volumes[0].automatic = true;
    assert_effect(
        &nodes,
        0,
        diagnostic!(W_LOSS_OUTAGE::failover, namespace, age, time),
    );
    nodes[1].master = true;
    nodes[2].master = true;
    assert_effect(
        &nodes,
        0,
        diagnostic!(I_LOSS_AUTOMATIC::failover, namespace, age),
    );
    inventory(&mut nodes).applications[0].volumes[0].estimate_s = None;
    assert_effect(&nodes, 0, diagnostic!(W_LOSS_OUTAGE::blocked, namespace));
}

#[test]
fn another_instance_takes_over_if_kubernetes_survives() {
    let mut nodes = nodes();
    let namespace = "blog";
    inventory(&mut nodes).applications[0].volumes[0].successors = vec!["sleepy".into()];
    assert_effect(&nodes, 0, diagnostic!(W_LOSS_OUTAGE::replica, namespace));
    nodes.iter_mut().for_each(|node| node.master = true);
    assert_effect(&nodes, 0, diagnostic!(I_LOSS_AUTOMATIC::replica, namespace));
}

#[test]
fn copies_and_standbys_in_the_same_zone_do_not_count() {
    let mut nodes = nodes();
    let volumes = "blog/data";
    assert_effect(
        &nodes,
        0,
        diagnostic!(I_LOSS_AUTOMATIC::ingress, nodes = "happy"),
    );
    assert_effect(&nodes, 1, diagnostic!(W_LOSS_OUTAGE::backups, volumes));
    inventory(&mut nodes)
        .zones
        .insert("happy".into(), "grumpy".into());
    assert_effect(&nodes, 0, diagnostic!(E_LOSS_DATA::volumes, volumes));
    assert_effect(&nodes, 0, diagnostic!(E_LOSS_DATA::master));
    assert_effect(&nodes, 0, diagnostic!(W_LOSS_OUTAGE::ingress));
}

#[test]
fn home_without_data_affects_only_its_pods_and_relayed_nodes() {
    let mut nodes = [nodes(), vec![node("spare")]].concat();
    assert_effect(
        &nodes,
        2,
        diagnostic!(I_LOSS_AUTOMATIC::pods, applications = "docs"),
    );
    assert_effect(
        &nodes,
        2,
        diagnostic!(W_LOSS_OUTAGE::sites, hosts = "docs.example.org"),
    );
    assert_eq!(status(&nodes).homes[3].if_lost, []);
    summary(&mut nodes[1])
        .relays
        .insert("sleepy".into(), "spare".into());
    assert_effect(
        &nodes,
        3,
        diagnostic!(W_LOSS_OUTAGE::relay, nodes = "happy"),
    );
}

#[test]
fn data_that_no_failover_restores_is_named() {
    let mut nodes = nodes();
    let volumes = "docs (hostPath /mnt/docs)";
    inventory(&mut nodes).applications[1].volumes = vec![crate::Volume {
        name: volumes.into(),
        primary: "sleepy".into(),
        uncovered: true,
        ..crate::Volume::default()
    }];
    assert_effect(&nodes, 2, diagnostic!(E_LOSS_DATA::uncovered, volumes));
    let restarts = diagnostic!(I_LOSS_AUTOMATIC::pods, applications = "docs");
    assert!(
        !status(&nodes).homes[2]
            .if_lost
            .contains(&(&restarts).into())
    );
    inventory(&mut nodes).applications[1].volumes[0].backups =
        [("happy".into(), Seconds(60))].into();
    assert_effect(&nodes, 2, diagnostic!(W_LOSS_OUTAGE::uncovered, volumes));
}
