use hepto_base::{Seconds, Timestamp};
use hepto_diagnostic::{Code, Diagnostic};
use serde_json::{Value, json};

use crate::{Inventory, Problem, Scan, ScanState};

/// Returns the plural name in the path of a collection.
pub fn plural(path: &str) -> &str {
    let path = path.split('?').next().unwrap();
    path.rsplit('/').next().unwrap()
}

/// Passes an object as an item of the collection with this plural name.
pub fn add(scan: &mut Scan, kind: &str, object: &Value) {
    let mut collections = Scan::COLLECTIONS.into_iter();
    match collections.find(|(path, _)| plural(path) == kind) {
        Some((_, add)) => add(scan, object),
        None if kind == "events" && scan.events().is_some() => scan.add_event(object),
        None => assert_eq!(kind, "events"),
    }
}

/// A healthy Node, Pod, Service, EndpointSlice and Ingress.
fn objects() -> [Value; 5] {
    let status = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });
    let metadata = json!({
        "namespace": "blog", "name": "web",
        "labels": { "kubernetes.io/service-name": "web", "pod-template-hash": "5d9" },
        "ownerReferences": [{ "kind": "ReplicaSet", "name": "php-5d9" }],
    });
    let paths = json!({ "paths": [{ "backend": { "service": { "name": "web" } } }] });
    [
        json!({ "metadata": { "name": "happy" }, "status": status }),
        json!({ "metadata": metadata, "spec": { "nodeName": "happy" }, "status": status }),
        json!({ "metadata": metadata }),
        json!({ "metadata": metadata, "endpoints": [{ "conditions": { "ready": true } }] }),
        json!({ "metadata": metadata, "spec": { "rules": [{ "host": "a.example", "http": paths }] } }),
    ]
}

/// Polls at 01:00, a minute after the previous poll.
fn poll(objects: &[Value; 5], inventory: &mut Inventory) -> Vec<Diagnostic> {
    poll_with(objects, inventory, &mut ScanState::default())
}

fn poll_with(
    objects: &[Value; 5],
    inventory: &mut Inventory,
    crash_loops: &mut ScanState,
) -> Vec<Diagnostic> {
    let mut scan = Scan::new(Vec::new(), crash_loops, Timestamp(3600));
    let kinds = ["nodes", "pods", "services", "endpointslices", "ingresses"];
    for (kind, object) in kinds.iter().zip(objects) {
        add(&mut scan, kind, object);
    }
    inventory.advance(Seconds(60));
    let problems;
    (*inventory, problems, *crash_loops) = scan.finish(inventory);
    problems
}

#[test]
fn site_is_down_after_two_polls_unless_its_node_explains_it() {
    let mut objects = objects();
    let inventory = &mut Inventory::default();
    assert_eq!(
        [poll(&objects, inventory), poll(&objects, inventory)],
        [[], []]
    );
    objects[3]["endpoints"][0]["conditions"]["ready"] = false.into();
    assert_eq!(poll(&objects, inventory), []);
    assert_eq!(poll(&objects, inventory)[0].code(), Code::W_SITE_DOWN);
    // The node is paused, and the pod's replacement is pending.
    objects[0]["status"].take();
    objects[1]["spec"].take();
    assert_eq!(poll(&objects, inventory)[0].code(), Code::W_SITE_WAITING);
    objects[2]["spec"]["type"] = "ExternalName".into();
    assert_eq!(poll(&objects, inventory), []);
}

#[test]
fn crash_loop_is_one_problem_in_all_its_phases() {
    let time = |time: &str| format!("1970-01-01T00:{time}Z");
    let key = |state: &Value, reason: &str, restarts: u32| {
        let last =
            json!({ "startedAt": time("50:00"), "finishedAt": time("50:05"), "reason": reason });
        let mut objects = objects();
        objects[1]["status"]["containerStatuses"] = json!([{ "state": state, "lastState": { "terminated": last }, "restartCount": restarts }]);
        Some(Problem::from(poll(&objects, &mut Inventory::default()).first()?).without_numbers())
    };
    let waiting = |reason| json!({ "waiting": { "reason": reason } });
    let running = |start| json!({ "running": { "startedAt": time(start) } });
    let first = key(&waiting("CrashLoopBackOff"), "Error", 3);
    assert!(first.as_ref().unwrap().contains(" blog/php "));
    assert_eq!(key(&running("59:58"), "OOMKilled", 4), first);
    assert_eq!(key(&json!({ "terminated": {} }), "Error", 5), first);
    assert_eq!(key(&running("55:00"), "Error", 6), None);
    assert_eq!(key(&waiting("CrashLoopBackOff"), "Error", 2), None);
    assert_eq!(key(&running("59:58"), "Unknown", 9), None);
    assert!(key(&waiting("ImagePullBackOff"), "", 0).is_some());
}

#[test]
fn restarts_before_a_reboot_or_a_stable_run_are_no_crash_loop() {
    let time = |time: &str| format!("1970-01-01T00:{time}:00Z");
    // The minutes at which the last and the current run started, and the reason of the exit.
    let status = |last_start, start, reason: &str, restarts: u32| {
        let last =
            json!({ "startedAt": time(last_start), "finishedAt": time(start), "reason": reason });
        let state = json!({ "running": { "startedAt": time(start) } });
        json!([{ "state": state, "lastState": { "terminated": last }, "restartCount": restarts }])
    };
    for reset in [
        status("55", "59", "Unknown", 7),
        status("40", "59", "Error", 7),
        status("44", "45", "Error", 7),
    ] {
        let crash_loops = &mut ScanState::default();
        let mut is_reported = |uid: &str, statuses: Value| {
            let mut objects = objects();
            objects[1]["metadata"]["uid"] = uid.into();
            objects[1]["status"]["containerStatuses"] = statuses;
            !poll_with(&objects, &mut Inventory::default(), crash_loops).is_empty()
        };
        let crash = |restarts| status("55", "59", "Error", restarts);
        assert!(!is_reported("first", reset.clone()), "{reset}");
        let reports = [8, 9, 10].map(|restarts| is_reported("first", crash(restarts)));
        assert_eq!(reports, [false, false, true], "{reset}");
        // A StatefulSet's next pod has the same name, and its own count.
        assert!(is_reported("second", crash(3)));
    }
}

#[test]
fn jobs_and_daemon_sets_do_not_tie_an_application_to_a_node() {
    for (kind, nodes) in [("Job", 0), ("DaemonSet", 0), ("StatefulSet", 1)] {
        let mut objects = objects();
        let inventory = &mut Inventory::default();
        objects[1]["metadata"]["ownerReferences"][0]["kind"] = kind.into();
        poll(&objects, inventory);
        assert_eq!(inventory.sites[0].nodes.len(), nodes, "{kind}");
    }
}

#[test]
fn provisioner_without_a_master_is_reported() {
    let mut objects = objects();
    objects[1] = json!({
        "metadata": { "namespace": "kube-system", "labels": { "app": "local-path-provisioner" } },
        "status": { "conditions": [{ "type": "PodScheduled", "reason": "Unschedulable" }] },
    });
    let problems = poll(&objects, &mut Inventory::default());
    assert_eq!(problems[0].code(), Code::W_K3S_PROVISIONER);
}
