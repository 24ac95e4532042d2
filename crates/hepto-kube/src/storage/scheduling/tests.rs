use serde_json::{Value, from_value, json};

use super::*;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// Returns the nodes mars and venus in one zone, with the pod web on mars and db on venus.
fn cluster(web: Value, db: Value, venus: Value) -> Scheduler {
    let node = |name: &str, spec: Value| {
        let metadata = json!({ "name": name, "labels": { "host": name, "zone": "home" } });
        let status = json!({ "allocatable": { "cpu": "1", "memory": "1Gi", "pods": "110" } });
        from_value(json!({ "metadata": metadata, "spec": spec, "status": status })).unwrap()
    };
    let pod = |name: &str, node: &str, mut spec: Value| {
        spec["nodeName"] = node.into();
        let metadata =
            json!({ "namespace": "blog", "name": name, "uid": name, "labels": { "app": name } });
        from_value(json!({ "metadata": metadata, "spec": spec })).unwrap()
    };
    Scheduler {
        templates: Arc::default(),
        nodes: vec![node("mars", json!({})), node("venus", venus)].into(),
        pods: vec![pod("web", "mars", web), pod("db", "venus", db)].into(),
    }
}

fn place_web(scheduler: &Scheduler, target: &str, pinned_to: Option<&str>) -> Option<Obstacle> {
    let pod = Pod {
        uid: "web".into(),
        pinned_to: pinned_to.map(String::from),
        ..Pod::default()
    };
    scheduler
        .obstacle(&[&pod], target)
        .map(|(_, obstacle)| obstacle)
}

fn beside_db(web: Value, db: Value) -> Option<Obstacle> {
    place_web(&cluster(web, db, json!({})), "venus", None)
}

fn rule(kind: &str, app: &str, key: &str) -> Value {
    let term = json!({ "labelSelector": { "matchLabels": { "app": app } }, "topologyKey": key });
    json!({ "affinity": { kind: { REQUIRED: [term] } } })
}

#[test]
fn node_name_selector_and_affinity_exclude_nodes() {
    let requirement = json!({ "key": "host", "operator": "NotIn", "values": ["venus"] });
    let terms = json!({ "nodeSelectorTerms": [{ "matchExpressions": [requirement] }] });
    for (web, pinned_to) in [
        (json!({}), Some("mars")),
        (json!({ "nodeSelector": { "host": "mars" } }), None),
        (
            json!({ "affinity": { "nodeAffinity": { REQUIRED: terms } } }),
            None,
        ),
    ] {
        let scheduler = cluster(web, json!({}), json!({}));
        assert_eq!(
            place_web(&scheduler, "venus", pinned_to),
            Some(Obstacle::NodeSelector)
        );
        assert_eq!(place_web(&scheduler, "mars", pinned_to), None);
    }
}

#[test]
fn taints_and_cordons_need_a_toleration() {
    let tainted = |key: &str| json!({ "taints": [{ "key": key, "effect": "NoSchedule" }] });
    let pressure = "node.kubernetes.io/disk-pressure";
    for (venus, expected, stops_pinned_pod) in [
        (tainted("gpu"), Some(Obstacle::Taint("gpu".into())), false),
        (
            tainted(pressure),
            Some(Obstacle::Taint(pressure.into())),
            true,
        ),
        (
            json!({ "unschedulable": true }),
            Some(Obstacle::Cordon),
            false,
        ),
        (tainted(CORDON_TAINT), None, false),
    ] {
        let scheduler = cluster(json!({}), json!({}), venus.clone());
        assert_eq!(place_web(&scheduler, "venus", None), expected);
        assert_eq!(
            place_web(&scheduler, "venus", Some("venus")).is_some(),
            stops_pinned_pod
        );
        let tolerant = json!({ "tolerations": [{ "operator": "Exists" }] });
        assert_eq!(
            place_web(&cluster(tolerant, json!({}), venus), "venus", None),
            None
        );
    }
}

#[test]
fn anti_affinity_counts_in_both_directions_but_not_against_the_pod_itself() {
    let away_from = |app| rule("podAntiAffinity", app, "host");
    let expected = Some(Obstacle::AntiAffinity("blog/db".into()));
    assert_eq!(beside_db(away_from("db"), json!({})), expected);
    assert_eq!(beside_db(json!({}), away_from("web")), expected);
    assert_eq!(
        beside_db(rule("podAntiAffinity", "web", "zone"), json!({})),
        None
    );
    let mut scheduler = cluster(away_from("db"), json!({}), json!({}));
    Arc::make_mut(&mut scheduler.pods)[1].metadata.namespace = Some("shop".into());
    assert_eq!(place_web(&scheduler, "venus", None), None);
}

#[test]
fn affinity_needs_a_matching_pod_in_the_topology() {
    for (app, key, expected) in [
        ("db", "host", Some(Obstacle::Affinity)),
        ("db", "zone", None),
        ("web", "host", None),
    ] {
        let scheduler = cluster(rule("podAffinity", app, key), json!({}), json!({}));
        assert_eq!(place_web(&scheduler, "mars", None), expected);
    }
}

#[test]
fn requests_and_host_ports_must_fit_beside_the_other_pods() {
    let requests = |list: &str, name: &str, amount: &str| json!({ list: [{ "resources": { "requests": { name: amount } } }] });
    for (mut web, lacking) in [
        (requests("containers", "cpu", "300m"), None),
        (requests("containers", "cpu", "301m"), Some("cpu")),
        (requests("initContainers", "memory", "2Gi"), Some("memory")),
        (
            requests("containers", "example.org/gpu", "1"),
            Some("example.org/gpu"),
        ),
    ] {
        let db = requests("containers", "cpu", "700m");
        let expected = lacking.map(|name| Obstacle::Resource(name.into()));
        assert_eq!(beside_db(web.clone(), db.clone()), expected);
        web["priority"] = 1000.into();
        let after_preemption = if lacking == Some("cpu") {
            None
        } else {
            expected
        };
        assert_eq!(beside_db(web, db), after_preemption);
    }
    let ssh = json!({ "containers": [{ "ports": [{ "hostPort": 22 }] }] });
    assert_eq!(
        beside_db(ssh.clone(), ssh),
        Some(Obstacle::HostPort("blog/db".into()))
    );
}
