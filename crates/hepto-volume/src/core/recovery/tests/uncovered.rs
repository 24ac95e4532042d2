//! Data beside the claim `data-db-0` on doc, and backups that are lost with doc's home.

use std::sync::Arc;

use hepto_kube::storage::{ForeignVolume, Template};
use serde_json::Value;

use super::*;
use crate::command::takeover::plan_failover;
use crate::core::uncovered::node_local;
use crate::model::LocalState;

const CLAIM: &str = "data-db-0";

fn fixture() -> Fixture {
    let mut fixture = Fixture::new(&[(CLAIM, "doc", 1)]);
    fixture.cluster.namespaces.entry("blog".into()).or_default();
    fixture.report("doc", CLAIM).state = LocalState::Open;
    for name in NODES {
        let node = json!({ "metadata": { "name": name, "labels": { "name": name } } });
        Arc::make_mut(&mut fixture.pods.scheduler.nodes)
            .push(serde_json::from_value(node).expect("a Node"));
    }
    fixture
}

fn mount_host_path(fixture: &mut Fixture) {
    let volumes = &mut fixture.pods.workloads.pods[0].volumes;
    volumes.host_paths.insert("/mnt/photos".into());
}

/// Without `nodes`, its PersistentVolume has no node affinity.
fn mount_foreign(fixture: &mut Fixture, nodes: &[&str], path: Option<&str>) {
    let claim = fixture.cluster.claims.entry("media".into()).or_default();
    claim.namespace = "blog".into();
    claim.name = "media".into();
    let volume = ForeignVolume {
        name: "media".into(),
        nodes: (!nodes.is_empty()).then(|| nodes.iter().map(ToString::to_string).collect()),
        path: path.map(String::from),
    };
    fixture
        .cluster
        .foreign_volumes
        .insert("media".into(), volume);
    fixture.pods.workloads.pods[0].claims.insert("media".into());
}

/// Adds the workload `db`, which has no pod. It mounts the claim, besides the volumes in `pod`.
fn add_template(fixture: &mut Fixture, kind: &str, mut pod: Value) {
    let mut object = json!({});
    if kind == "StatefulSet" {
        object["spec"]["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data" } }]);
    } else {
        let mut volumes = pod["volumes"].as_array().cloned().unwrap_or_default();
        volumes.push(json!({ "persistentVolumeClaim": { "claimName": CLAIM } }));
        pod["volumes"] = volumes.into();
    }
    object["spec"]["template"]["spec"] = pod;
    if kind == "CronJob" {
        object = json!({ "spec": { "jobTemplate": object } });
    }
    let template = Template::parse("blog", kind, "db", &object).expect("a template");
    Arc::make_mut(&mut fixture.pods.scheduler.templates).push(template);
}

fn move_to(fixture: &Fixture, node: &str) -> Result<Plan, Diagnostic> {
    let command = Command::Move {
        name: "blog".into(),
        to: node.into(),
    };
    fixture.with_world(|world| plan(world, &command, &fixture.pods))
}

/// The prediction, a move, a failover and the prompt of a forced one must name the same cause.
#[track_caller]
fn assert_blocked(mut fixture: Fixture, cause: &str) {
    let predicted = fixture.assess().parts.remove(0).targets.expect_err(cause);
    assert!(predicted.message().contains(cause), "{predicted}");
    assert_eq!(move_to(&fixture, "happy"), Err(predicted.clone()));
    assert_eq!(fixture.failover(None), Err(predicted.clone()));
    let command = Command::Failover {
        name: "blog".into(),
        to: None,
        force: true,
    };
    let forced = fixture.with_world(|world| plan(world, &command, &fixture.pods));
    assert_eq!(forced.expect("a plan").omissions.obstacle, Some(predicted));
}

#[test]
fn host_path_blocks_unless_it_is_portable() {
    let mut fixture = fixture();
    mount_host_path(&mut fixture);
    fixture.annotate("portable-paths", "/opt, /mnt");
    let uncovered = move_to(&fixture, "happy").unwrap().omissions.uncovered;
    assert_eq!(uncovered[0].name, "blog (hostPath /mnt/photos)");
    assert_eq!(fixture.assess().warnings, []);
    fixture.annotate("portable-paths", "/mnt/photo,");
    let fix = move_to(&fixture, "happy").unwrap_err().fix().unwrap();
    assert!(fix.contains("/mnt/photo,/mnt/photos"), "{fix}");
    assert_blocked(fixture, "/mnt/photos");
}

#[test]
fn hand_written_and_csi_volumes_block() {
    for (nodes, path, cause) in [
        (&["doc"][..], Some("/mnt/media"), "blog/media"),
        (&["doc"], None, "blog/media"),
        (&[], Some("/mnt/media"), "/mnt/media"),
        (&NODES, Some("/mnt/media"), "/mnt/media"),
    ] {
        let mut fixture = fixture();
        mount_foreign(&mut fixture, nodes, path);
        assert_blocked(fixture, cause);
    }
}

#[test]
fn split_application_can_only_join_its_pinned_volume() {
    let mut fixture = fixture();
    mount_foreign(&mut fixture, &["sleepy"], Some("/mnt/media"));
    move_to(&fixture, "happy").unwrap_err();
    move_to(&fixture, "sleepy").unwrap();
    assert_eq!(fixture.failover(None).unwrap().target.unwrap(), "sleepy");
}

#[test]
fn external_and_ephemeral_volumes_are_named_but_do_not_block() {
    let mut fixture = fixture();
    mount_foreign(&mut fixture, &[], None);
    fixture.pods.workloads.pods[0].volumes.ephemeral = ["tmp".into()].into();
    let warning = diagnostic!(W_VOLUME_RECOVERY::external, volume = "blog/media");
    assert_eq!(fixture.assess().warnings, [warning]);
    let omissions = fixture.failover(None).unwrap().omissions;
    assert_eq!(omissions.uncovered[0].name, "blog/media");
    assert_eq!(omissions.ephemeral, ["tmp of StatefulSet/data-db-0"]);
}

#[test]
fn workload_without_a_pod_blocks() {
    let claim = |name| json!({ "volumes": [{ "persistentVolumeClaim": { "claimName": name } }] });
    for kind in ["CronJob", "Deployment", "Job", "StatefulSet"] {
        for (pod, cause) in [
            (
                json!({ "volumes": [{ "hostPath": { "path": "/mnt/dumps" } }] }),
                "/mnt/dumps",
            ),
            (claim("media"), "blog/media"),
            (claim("cache"), "cache"),
            (json!({ "nodeSelector": { "name": "doc" } }), "nodeSelector"),
            (json!({ "nodeName": "doc" }), "nodeName"),
        ] {
            let mut fixture = fixture();
            mount_foreign(&mut fixture, &["doc"], None);
            let cache = fixture.add_claim("cache", "doc");
            fixture.record.volumes.remove(&cache.id());
            fixture.pods.workloads.pods.clear();
            move_to(&fixture, "happy").unwrap();
            add_template(&mut fixture, kind, pod);
            assert_blocked(fixture, cause);
        }
    }
}

#[test]
fn corrected_template_overrides_the_terminating_pod() {
    let mut fixture = fixture();
    mount_host_path(&mut fixture);
    fixture.pods.workloads.pods[0].workload = "StatefulSet/db".into();
    fixture.pods.workloads.pods[0].is_terminating = true;
    fixture.failover(None).unwrap_err();
    add_template(&mut fixture, "StatefulSet", json!({}));
    fixture.failover(None).unwrap();
}

#[test]
fn data_of_another_workload_is_a_warning() {
    let mut fixture = fixture();
    mount_foreign(&mut fixture, &["doc"], None);
    fixture.pods.workloads.pods[0].claims.remove("media");
    let warning = diagnostic!(
        W_VOLUME_RECOVERY::uncovered,
        volume = "blog/media",
        node = "doc"
    );
    assert_eq!(fixture.assess().warnings, [warning]);
    fixture.failover(None).unwrap();
}

#[test]
fn node_local_data_covers_namespaces_without_claims_but_no_node_agents() {
    let mut fixture = fixture();
    for (namespace, kind) in [
        ("photos", "ReplicaSet"),
        ("logs", "DaemonSet"),
        ("kube-system", "Job"),
    ] {
        fixture
            .cluster
            .namespaces
            .entry(namespace.into())
            .or_default();
        let pod = json!({
            "metadata": { "namespace": namespace, "ownerReferences": [{ "kind": kind, "controller": true }] },
            "spec": { "nodeName": "sleepy", "volumes": [{ "hostPath": { "path": "/mnt" } }] },
        });
        Arc::make_mut(&mut fixture.pods.scheduler.pods).push(serde_json::from_value(pod).unwrap());
    }
    add_template(
        &mut fixture,
        "CronJob",
        json!({ "volumes": [{ "hostPath": { "path": "/opt" } }] }),
    );
    let all = fixture.with_world(|world| node_local(world.view, &fixture.pods.scheduler));
    let found: Vec<_> = all
        .iter()
        .map(|data| (data.name.as_str(), data.node.as_deref()))
        .collect();
    assert_eq!(
        found,
        [
            ("blog (hostPath /opt)", Some("doc")),
            ("photos (hostPath /mnt)", Some("sleepy"))
        ]
    );
}

#[test]
fn takeover_does_not_start_pods_on_a_lost_host_path() {
    let mut fixture = fixture();
    fixture.report("doc", CLAIM).state = LocalState::Missing;
    let take_over = |fixture: &Fixture| {
        fixture.with_world(|world| plan_failover(world, "blog", false, &fixture.pods, &[]))
    };
    take_over(&fixture).unwrap();
    mount_host_path(&mut fixture);
    let fix = take_over(&fixture).unwrap_err().fix().unwrap();
    assert!(fix.contains("volume failover blog/data-db-0"), "{fix}");
    let command = Command::Failover {
        name: "blog/data-db-0".into(),
        to: None,
        force: false,
    };
    let manual = fixture.with_world(|world| plan(world, &command, &fixture.pods));
    assert_eq!(manual.unwrap().target.unwrap(), "doc");
}

#[test]
fn backup_in_the_lost_home_does_not_count() {
    for holder in ["doc", "grumpy"] {
        let mut fixture = fixture();
        fixture.cluster.nodes.get_mut("grumpy").unwrap().zone = Some("doc".into());
        for entry in fixture.record.volumes.values_mut() {
            entry.assignment.backup_nodes.push(holder.into());
        }
        let repository = fixture.report("happy", CLAIM).facts.repository.take();
        fixture.report(holder, CLAIM).facts.repository = repository.clone();
        let error = diagnostic!(
            E_VOLUME_REFUSED::no_backup_elsewhere,
            node = "doc",
            volumes = "blog/data-db-0"
        );
        assert_eq!(fixture.assess().parts[0].targets, Err(error));

        fixture.report("happy", CLAIM).facts.repository = repository;
        let part = fixture.assess().parts.remove(0);
        assert_eq!(part.targets.unwrap()[0].0, "happy");
        assert_eq!(part.needs_force, holder == "grumpy");
        fixture.lose("grumpy");
        assert_eq!(fixture.failover(None).is_err(), part.needs_force);
    }
}
