//! Scenarios on the simulated cluster, and the parts that it does not cover.

mod released;
mod simulation;

use hepto_diagnostic::{Code, diagnostic};
use serde_json::{Value, json};

use self::simulation::{Fault, MINOR, OLD, PATCH, World, pod, version};
use crate::health::Health;
use crate::node::{Response, rank};
use crate::{Phase, follower, plan};

#[test]
fn offline_agent_and_late_opt_in_catch_up() {
    let mut world = World::new(1, 4, MINOR);
    world.machines[1].is_online = false;
    world.machines[2].is_opted_in = false;
    world.expect(Phase::Waiting, &[MINOR, OLD, OLD, MINOR]);
    assert_eq!(world.problem(), Some(Code::W_UPGRADE_PENDING));
    world.machines[1].is_online = true;
    world.machines[2].is_opted_in = true;
    world.expect(Phase::Complete, &[MINOR; 4]);
}

#[test]
fn master_without_opt_in_blocks_only_a_minor_version() {
    for (target, agent) in [(MINOR, OLD), (PATCH, PATCH)] {
        let mut world = World::new(1, 2, target);
        world.machines[0].is_opted_in = false;
        world.expect(Phase::Waiting, &[OLD, agent]);
    }
}

#[test]
fn offline_master_blocks_every_node() {
    let mut world = World::new(3, 4, PATCH);
    world.machines[2].is_online = false;
    world.expect(Phase::Waiting, &[OLD; 4]);
}

#[test]
fn failed_start_stops_at_the_first_node_until_a_retry() {
    let mut world = World::new(1, 3, MINOR);
    world.machines[0].fault = Fault::Start;
    world.expect(Phase::Stopped, &[OLD; 3]);
    assert_eq!(world.problem(), Some(Code::E_UPGRADE_STOPPED));
    world.machines[0].fault = Fault::None;
    world.command(MINOR);
    world.expect(Phase::Complete, &[MINOR; 3]);
}

#[test]
fn crash_looping_application_causes_only_safe_rollbacks() {
    for (masters, faulty, target, expected) in [
        (1, 0, PATCH, [OLD; 3]),
        (1, 0, MINOR, [MINOR, OLD, OLD]),
        (3, 0, PATCH, [PATCH, OLD, OLD]),
        (1, 1, MINOR, [MINOR, OLD, OLD]),
    ] {
        let mut world = World::new(masters, 3, target);
        world.machines[faulty].fault = Fault::Application;
        world.expect(Phase::Stopped, &expected);
    }
}

#[test]
fn endless_download_is_reported_and_can_be_cancelled() {
    let mut world = World::new(1, 2, MINOR);
    world.machines[0].fault = Fault::Download;
    world.run(400);
    assert_eq!(world.problem(), Some(Code::W_UPGRADE_STALLED));
    world.rollout.phase = Phase::Cancelled;
    world.expect(Phase::Cancelled, &[OLD; 2]);
    assert_eq!(world.problem(), None);
}

/// The first agent was offline in its turn, and has just returned with a failing application.
fn stopped_by_an_outage() -> World {
    let mut world = World::new(1, 3, MINOR);
    while !world.machines[1].report.is_installing {
        world.run(1);
    }
    world.machines[1].is_online = false;
    world.run(100);
    world.machines[1].is_online = true;
    world.machines[1].fault = Fault::Application;
    world
}

#[test]
fn pending_rollback_survives_a_cancellation_and_a_retry() {
    stopped_by_an_outage().expect(Phase::Stopped, &[MINOR, OLD, OLD]);
    let mut world = stopped_by_an_outage();
    world.rollout.phase = Phase::Cancelled;
    world.expect(Phase::Cancelled, &[MINOR, OLD, OLD]);
    let mut world = stopped_by_an_outage();
    world.command(MINOR);
    world.expect(Phase::Stopped, &[MINOR, OLD, OLD]);
    let mut world = stopped_by_an_outage();
    world.machines[1].fault = Fault::None;
    world.command(MINOR);
    world.expect(Phase::Complete, &[MINOR; 3]);
}

#[test]
fn only_a_command_downgrades_and_a_restored_rollout_does_not() {
    let mut world = World::new(1, 2, OLD);
    let snapshot = world.rollout.clone();
    world.command(PATCH);
    world.expect(Phase::Complete, &[PATCH; 2]);
    world.rollout = snapshot;
    world.expect(Phase::Complete, &[PATCH; 2]);
    world.command(OLD);
    world.expect(Phase::Complete, &[OLD; 2]);
}

#[test]
fn application_that_was_still_starting_is_checked() {
    let mut world = World::new(1, 1, PATCH);
    world.machines[0].fault = Fault::Application;
    world.unhealthy.insert("blog/wordpress".into());
    world.run(3);
    world.unhealthy.clear();
    world.expect(Phase::Stopped, &[OLD]);
}

#[test]
fn only_master_that_keeps_crashing_is_rolled_back() {
    let mut world = World::new(1, 2, PATCH);
    world.unhealthy.clear();
    for _ in 0..20 {
        world.run(3);
        world.timers.outage = Some(std::time::Duration::from_secs(60));
    }
    world.expect(Phase::Stopped, &[OLD; 2]);
}

#[test]
fn plan_enforces_the_skew_policy() {
    let world = World::new(1, 2, MINOR);
    let mut nodes = world.nodes();
    let check = |target, nodes: &[_]| plan::check(&version(target), nodes, None);
    assert_eq!(check(MINOR, &nodes), Ok(()));
    assert!(check("v1.38.0+k3s1", &nodes).is_err());
    assert!(check("v1.35.9+k3s1", &nodes).is_err());
    assert!(plan::check(&version(PATCH), &nodes, Some(&world.rollout)).is_err());
    nodes[1].response = Response::Unsupported;
    nodes[1].kubelet = "v1.33.1+k3s1".into();
    assert_eq!(check(PATCH, &nodes), Ok(()));
    assert!(check(MINOR, &nodes).is_err());
}

#[test]
fn plan_requires_the_patch_release_that_etcd_needs() {
    let check = |has_etcd, running: &str| {
        let mut nodes = World::new(1, 2, MINOR).nodes();
        nodes[0].has_etcd = has_etcd;
        if let Response::OptedIn(report) = &mut nodes[0].response {
            report.running = version(running);
        }
        nodes[0].kubelet = running.into();
        [PATCH, MINOR].map(|target| plan::check(&version(target), &nodes, None).is_ok())
    };
    assert_eq!(check(true, "v1.36.1+k3s1"), [true, false]);
    assert_eq!(check(true, "v1.36.2+k3s1"), [true, true]);
    assert_eq!(check(false, "v1.36.1+k3s1"), [true, true]);
}

#[test]
fn workload_that_is_deployed_during_a_step_does_not_stop_it() {
    let mut world = World::new(1, 2, PATCH);
    while !world.machines[1].report.is_installing {
        world.run(1);
    }
    world.unhealthy.insert("blog/wrong-probe".into());
    world.expect(Phase::Complete, &[PATCH; 2]);
}

#[test]
fn step_breaks_only_revisions_that_depended_on_its_node() {
    let nodes = World::new(1, 2, PATCH).nodes();
    let [master, agent] = [&nodes[0], &nodes[1]];
    let health = |is_ready| {
        let mut health = Health::default();
        for (workload, node, is_edited) in [
            ("blog/db", agent, false),
            ("blog/web", master, false),
            ("blog/edited", agent, true),
            ("shop/web", master, false),
            ("kube-system/coredns", master, true),
        ] {
            let mut pod = pod(workload, &node.name, is_ready);
            let hash = if is_edited && !is_ready { "new" } else { "old" };
            pod["metadata"]["labels"]["pod-template-hash"] = hash.into();
            health.add(&pod, &nodes);
        }
        health
    };
    let broken = |node, after: Health| {
        after
            .broken(node, &health(true).dependents(node))
            .into_iter()
            .collect::<Vec<_>>()
    };
    assert_eq!(broken(agent, health(false)), ["blog/db", "blog/web"]);
    let mut restoring = health(false);
    restoring.exempt("blog");
    assert_eq!(
        broken(master, restoring),
        ["kube-system/coredns", "shop/web"]
    );
}

#[test]
fn plan_reports_why_a_master_is_unavailable() {
    let world = World::new(1, 1, PATCH);
    let mut nodes = world.nodes();
    let node = "m0";
    let mut degraded = world.machines[0].report.clone();
    degraded.is_ready = false;
    for (response, refusal) in [
        (
            Response::Offline,
            diagnostic!(E_UPGRADE_REFUSED::offline, node),
        ),
        (
            Response::Unsupported,
            diagnostic!(E_UPGRADE_REFUSED::unsupported, node),
        ),
        (
            Response::OptedIn(degraded),
            diagnostic!(E_UPGRADE_REFUSED::unready, node),
        ),
    ] {
        nodes[0].response = response;
        assert_eq!(plan::check(&version(PATCH), &nodes, None), Err(refusal));
    }
}

#[test]
fn versions_are_ordered_numerically() {
    let versions = [
        OLD,
        "v1.36.10-rc1+k3s1",
        PATCH,
        "v1.36.10+k3s2",
        "v1.36.10+k3s10",
        MINOR,
    ];
    assert!(
        versions
            .map(rank)
            .is_sorted_by(|older, newer| older < newer)
    );
}

#[test]
fn node_rejects_unsafe_requests() {
    let mut report = World::new(1, 1, MINOR).machines.remove(0).report;
    report.running = version(MINOR);
    let accepts = |target, is_master| follower::accept(&report, version(target), is_master).is_ok();
    assert!(accepts(OLD, false) && !accepts(OLD, true));
    assert!(!accepts("v1.36.8+k3s1", false) && !accepts("v1.39.0+k3s1", true));
}

#[test]
fn newer_version_wins_even_with_a_damaged_file() {
    let directory = tempfile::tempdir().unwrap();
    let newest = |configured| follower::newest(&version(configured), directory.path()).to_string();
    let file = follower::version_file(directory.path());
    let history = format!("[good]\nname = '{PATCH}'\nsha256 = '{:064}'", 0);
    std::fs::write(directory.path().join("k3s.toml"), history).unwrap();
    assert_eq!(newest(OLD), OLD);
    file.save(&version(PATCH)).unwrap();
    assert_eq!([newest(OLD), newest(MINOR)], [PATCH, MINOR]);
    std::fs::write(file.path(), "").unwrap();
    assert_eq!(newest(OLD), PATCH);
}

#[test]
fn only_pods_that_should_be_ready_count() {
    let mut nodes = World::new(1, 2, MINOR).nodes();
    let mut health = Health::default();
    nodes[1].response = Response::Offline;
    let ready = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });
    let online = nodes[0].name.as_str();
    let offline = nodes[1].name.as_str();
    for (kind, name, node, status) in [
        ("ReplicaSet", "crashes-5d8", online, Value::Null),
        ("ReplicaSet", "pending-5d8", "", Value::Null),
        ("ReplicaSet", "works-5d8", online, ready),
        (
            "ReplicaSet",
            "works-5d8",
            online,
            json!({ "phase": "Failed" }),
        ),
        ("ReplicaSet", "away-5d8", offline, Value::Null),
        ("ReplicaSet", "away-5d8", "", Value::Null),
        ("Job", "cron", online, Value::Null),
    ] {
        let metadata = json!({
            "namespace": "blog", "labels": { "pod-template-hash": "5d8" },
            "ownerReferences": [{ "kind": kind, "name": name }],
        });
        health.add(
            &json!({ "metadata": metadata, "spec": { "nodeName": node }, "status": status }),
            &nodes,
        );
    }
    assert_eq!(
        health.unhealthy().into_iter().collect::<Vec<_>>(),
        ["blog/crashes", "blog/pending"]
    );
}
