//! Workloads, Jobs and routes over several polls, a minute apart.

use serde_json::{Value, json};

use super::cluster::{Cluster, START, object, owned};

fn replicas(wanted: u64, updated: u64) -> Value {
    let status = json!({ "updatedReplicas": updated });
    object("web", json!({ "replicas": wanted }), status)
}

/// A pod of the Deployment `web`.
fn pod(status: Value) -> Value {
    let pod = object("web-5d9-x", json!({ "nodeName": "happy" }), status);
    let mut pod = owned(pod, "ReplicaSet", "web-5d9");
    pod["metadata"]["labels"] = json!({ "pod-template-hash": "5d9" });
    pod
}

fn ready() -> Value {
    json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] })
}

fn unschedulable() -> Value {
    let message = "0/3 nodes are available: 3 Insufficient memory. no new claims to deallocate, preemption: no victims";
    let condition = json!({ "type": "PodScheduled", "status": "False", "message": message });
    json!({ "phase": "Pending", "conditions": [condition] })
}

fn creating() -> Value {
    let state = json!({ "waiting": { "reason": "ContainerCreating" } });
    json!({ "phase": "Pending", "containerStatuses": [{ "name": "php", "state": state }] })
}

fn event(kind: &str, name: &str, reason: &str, message: &str) -> Value {
    let object = json!({ "kind": kind, "namespace": "blog", "name": name });
    json!({ "involvedObject": object, "reason": reason, "message": message })
}

const UNAVAILABLE: &str = "W-WORKLOAD-UNAVAILABLE";
const JOB: &str = "W-WORKLOAD-JOB";
const QUOTA: &str = "pods \"web-x\" is forbidden: exceeded quota: small";

#[test]
fn pod_that_fits_no_node_is_reported_until_it_is_ready() {
    let mut cluster = Cluster::with(&[
        ("deployments", replicas(1, 1)),
        ("pods", pod(unschedulable())),
    ]);
    cluster.expect_quiet(2);
    cluster.expect(
        UNAVAILABLE,
        &["blog/web has 0 of 1", "Insufficient memory)"],
    );
    cluster.first("pods")["status"] = ready();
    cluster.expect_quiet(5);
}

#[test]
fn rejected_pod_is_reported_and_its_namespace_listed() {
    let mut deployment = replicas(2, 0);
    deployment["status"]["conditions"] = json!([
        { "type": "ReplicaFailure", "status": "True", "reason": "FailedCreate", "message": QUOTA },
    ]);
    let database = object("web", json!({ "instances": 2 }), json!({}));
    for (kind, object, cause) in [
        ("deployments", deployment, "exceeded quota"),
        ("statefulsets", replicas(2, 0), "exceeded quota"),
        ("clusters", database, "not been created"),
    ] {
        let event = event("StatefulSet", "web", "FailedCreate", QUOTA);
        let mut cluster = Cluster::with(&[(kind, object), ("events", event)]);
        cluster.expect(UNAVAILABLE, &["0 of 2", cause]);
        let application = &cluster.inventory.applications[0];
        assert_eq!((&*application.namespace, application.pods), ("blog", 2));
    }
}

#[test]
fn pod_of_any_owner_is_reported_with_or_without_a_cause() {
    let missing = "MountVolume.SetUp failed for volume \"a\" : secret \"keys\" not found";
    for (reason, message, cause) in [
        ("FailedMount", missing, "secret \"keys\" not found"),
        (
            "Unhealthy",
            "the probe printed a password",
            "ContainerCreating",
        ),
    ] {
        let mut cluster = Cluster::with(&[
            ("pods", owned(pod(creating()), "MariaDB", "db")),
            ("events", event("Pod", "web-5d9-x", reason, message)),
        ]);
        cluster.expect(UNAVAILABLE, &["MariaDB blog/db", cause]);
    }
}

#[test]
fn rollout_is_quiet_while_it_advances_and_reported_once_it_is_stuck() {
    let mut cluster = Cluster::with(&[("deployments", replicas(9, 1)), ("pods", pod(creating()))]);
    cluster
        .objects
        .get_mut("pods")
        .unwrap()
        .extend(vec![pod(ready()); 9]);
    for updated in 1..9 {
        *cluster.first("deployments") = replicas(9, updated);
        cluster.expect_quiet(2);
    }
    cluster.expect(UNAVAILABLE, &["cannot finish its rollout"]);
}

#[test]
fn deliberate_absence_is_quiet() {
    let annotated = |mut object: Value, key: &str, value: &str| {
        object["metadata"]["annotations"][key] = value.into();
        object
    };
    let database = object("web", json!({ "instances": 2 }), json!({}));
    let unmonitored = |object| annotated(object, "hepto-node/monitor", "false");
    let rehearsal = json!({ "name": "blog", "annotations": { "hepto-node/rehearsal-of": "shop" } });
    let missing = || ("deployments", replicas(1, 0));
    for objects in [
        &[("deployments", replicas(0, 0))][..],
        &[("deployments", unmonitored(replicas(1, 0)))],
        &[("clusters", annotated(database, "cnpg.io/hibernation", "on"))],
        &[
            missing(),
            (
                "namespaces",
                unmonitored(object("blog", json!({}), json!({}))),
            ),
        ],
        &[missing(), ("namespaces", json!({ "metadata": rehearsal }))],
    ] {
        Cluster::with(objects).expect_quiet(5);
    }
    let mut cluster = Cluster::with(&[missing()]);
    cluster.has_operation = true;
    cluster.expect_quiet(30);
    cluster.has_operation = false;
    cluster.expect_quiet(2);
    cluster.expect(UNAVAILABLE, &[]);
}

#[test]
fn replica_that_waits_for_its_paused_node_is_quiet() {
    let mut other = pod(ready());
    other["spec"]["nodeName"] = "sleepy".into();
    let mut cluster = Cluster::with(&[
        ("nodes", object("happy", json!({}), ready())),
        ("deployments", replicas(2, 2)),
        ("pods", pod(ready())),
        ("pods", other),
    ]);
    cluster.expect_quiet(1);
    cluster.first("nodes")["status"].take();
    cluster.first("pods")["spec"].take();
    cluster.first("pods")["status"] = unschedulable();
    cluster.expect_quiet(30);
    cluster.first("nodes")["status"] = ready();
    cluster.expect(UNAVAILABLE, &["1 of 2"]);
}

#[test]
fn unavailable_workload_keeps_its_code_when_it_starts_to_crash() {
    let mut cluster = Cluster::with(&[("pods", pod(creating()))]);
    cluster.expect(UNAVAILABLE, &[]);
    let status = &mut cluster.first("pods")["status"]["containerStatuses"][0];
    status["state"]["waiting"]["reason"] = "ErrImagePull".into();
    cluster.expect(UNAVAILABLE, &["ErrImagePull"]);
}

#[test]
fn cron_job_fails_until_its_next_success() {
    let running = json!({ "lastScheduleTime": START, "active": [{}] });
    let job = |status| owned(object("dump-1", json!({}), status), "CronJob", "dump");
    let mut cluster = Cluster::with(&[
        ("cronjobs", object("dump", json!({}), running)),
        ("jobs", job(json!({ "active": 1, "failed": 1 }))),
    ]);
    cluster.expect_quiet(5);
    cluster.first("jobs")["status"]["failed"] = 2.into();
    cluster.expect(JOB, &["CronJob blog/dump fails"]);
    cluster.first("jobs")["status"]["conditions"] = json!([{ "type": "Failed", "status": "True" }]);
    cluster.expect(JOB, &["CronJob blog/dump fails"]);
    let failed = cluster.first("jobs").clone();
    *cluster.first("jobs") = job(json!({ "active": 1 }));
    cluster.expect(JOB, &["CronJob blog/dump fails"]);
    *cluster.first("jobs") = failed;
    cluster.first("cronjobs")["status"]["lastSuccessfulTime"] = "1970-01-01T00:09:00Z".into();
    cluster.expect_quiet(5);
}

#[test]
fn cron_job_that_keeps_no_job_is_reported_unless_it_is_suspended() {
    let status = json!({ "lastScheduleTime": START });
    let mut cluster = Cluster::with(&[("cronjobs", object("dump", json!({}), status))]);
    cluster.expect(JOB, &["did not succeed"]);
    cluster.first("cronjobs")["spec"]["suspend"] = true.into();
    cluster.expect_quiet(1);
}

#[test]
fn job_is_reported_if_it_fails_or_cannot_start() {
    let job = |status| ("jobs", object("migrate", json!({}), status));
    let ended = |kind| json!({ "failed": 7, "conditions": [{ "type": kind, "status": "True", "reason": "Limit" }] });
    let stuck = ("pods", owned(pod(unschedulable()), "Job", "migrate"));
    let rejected = ("events", event("Job", "migrate", "FailedCreate", QUOTA));
    Cluster::with(&[job(ended("Failed"))]).expect(JOB, &["Job blog/migrate", "Limit"]);
    Cluster::with(&[job(json!({ "active": 1 })), stuck]).expect(JOB, &["Insufficient memory"]);
    Cluster::with(&[job(json!({})), rejected]).expect(JOB, &["exceeded quota"]);
    Cluster::with(&[job(ended("Complete"))]).expect_quiet(5);
    Cluster::with(&[job(json!({ "active": 1 }))]).expect_quiet(60);
}

#[test]
fn routes_of_every_kind_are_sites() {
    let backends = json!([{ "name": "web", "port": 80 }]);
    let rule = json!({ "match": "Host(`a.example`)", "services": backends });
    let ingress_route = object("web", json!({ "routes": [rule] }), json!({}));
    let spec = json!({
        "parentRefs": [{ "name": "public" }],
        "hostnames": ["a.example"],
        "rules": [{ "backendRefs": backends }],
    });
    let accepted = |status| {
        let condition = json!({ "type": "Accepted", "status": status, "reason": "NoMatch" });
        json!({ "parents": [{ "conditions": [condition] }] })
    };
    let mut slice = object("web-x", json!({}), json!({}));
    slice["metadata"]["labels"] = json!({ "kubernetes.io/service-name": "web" });
    let mut cluster = Cluster::default();
    for route in [
        ("ingressroutes", ingress_route),
        ("httproutes", object("web", spec, accepted("True"))),
    ] {
        let gateway = object("public", json!({ "listeners": [{}] }), json!({}));
        cluster = Cluster::with(&[
            route,
            ("gateways", gateway),
            ("endpointslices", slice.clone()),
        ]);
        cluster.expect("W-SITE-DOWN", &["a.example", "blog/web has no ready pod"]);
        cluster.first("endpointslices")["endpoints"] = json!([{}]);
        cluster.expect_quiet(3);
        assert_eq!(cluster.inventory.sites[0].host, "a.example");
    }
    for (status, reason) in [(accepted("False"), "NoMatch"), (json!({}), "NoGateway")] {
        cluster.first("httproutes")["status"] = status;
        cluster.expect("W-SITE-DOWN", &["no Gateway serves", reason]);
    }
    cluster.first("httproutes")["status"] = accepted("True");
    cluster.expect_quiet(1);
    cluster.objects.remove("gateways");
    cluster.expect("W-SITE-DOWN", &["NoGateway"]);
}

#[test]
fn site_that_is_scaled_to_0_is_a_hint() {
    let backend = json!({ "service": { "name": "web" } });
    let ingress = json!({ "defaultBackend": backend, "rules": [{ "host": "a.example" }] });
    let mut deployment = replicas(0, 0);
    deployment["spec"]["template"]["metadata"]["labels"] = json!({ "app": "web", "tier": "a" });
    let mut cluster = Cluster::with(&[
        ("deployments", deployment),
        (
            "services",
            object("web", json!({ "selector": { "app": "web" } }), json!({})),
        ),
        ("ingresses", object("web", ingress, json!({}))),
    ]);
    cluster.expect("W-SITE-STOPPED", &["a.example"]);
    assert!(cluster.poll()[0].hint);
    cluster.first("services")["spec"]["selector"]["app"] = "other".into();
    cluster.expect("W-SITE-DOWN", &["a.example"]);
}

#[test]
fn operation_does_not_end_a_problem() {
    let mut cluster = Cluster::with(&[("deployments", replicas(1, 0))]);
    cluster.expect(UNAVAILABLE, &[]);
    cluster.has_operation = true;
    *cluster.first("deployments") = replicas(0, 0);
    cluster.expect(UNAVAILABLE, &[]);
    cluster.has_operation = false;
    cluster.expect_quiet(1);
}

#[test]
fn offline_node_hides_only_its_own_pod_of_a_daemon_set() {
    let status = json!({ "desiredNumberScheduled": 2, "updatedNumberScheduled": 1 });
    let mut absent = owned(pod(creating()), "DaemonSet", "proxy");
    absent["spec"]["nodeName"] = "sleepy".into();
    let mut cluster = Cluster::with(&[
        ("nodes", object("sleepy", json!({}), json!({}))),
        ("daemonsets", object("proxy", json!({}), status)),
        ("pods", owned(pod(ready()), "DaemonSet", "proxy")),
        ("pods", absent),
    ]);
    cluster.expect_quiet(5);
    cluster.first("pods")["status"] = creating();
    cluster.expect(UNAVAILABLE, &["0 of 1"]);
}

#[test]
fn crash_loop_keeps_its_code_while_its_pod_is_replaced() {
    let mut cluster = Cluster::with(&[("pods", pod(creating()))]);
    let status = &mut cluster.first("pods")["status"]["containerStatuses"][0];
    status["state"]["waiting"]["reason"] = "ErrImagePull".into();
    cluster.expect("W-WORKLOAD-CRASHING", &["cannot start"]);
    cluster.first("pods")["status"] = creating();
    cluster.expect("W-WORKLOAD-CRASHING", &["blog/web", "not ready yet"]);
}

#[test]
fn crash_loop_of_a_pod_without_a_job_is_reported() {
    let exit = json!({ "terminated": { "startedAt": START, "finishedAt": START } });
    let container = json!({ "lastState": exit, "restartCount": 5 });
    let status = json!({ "phase": "Running", "containerStatuses": [container] });
    let pod = object("import", json!({ "restartPolicy": "OnFailure" }), status);
    Cluster::with(&[("pods", pod)]).expect("W-WORKLOAD-CRASHING", &["blog/import"]);
}

#[test]
fn only_a_failed_exec_suggests_resetting_the_images() {
    for (code, is_suggested) in [(1, false), (255, true)] {
        let exit = json!({ "startedAt": START, "finishedAt": START, "exitCode": code });
        let container = json!({ "lastState": { "terminated": exit }, "restartCount": 5 });
        let pod = object(
            "web",
            json!({}),
            json!({ "containerStatuses": [container] }),
        );
        let problem = crate::cause::crash(&pod, &mut Default::default()).unwrap();
        assert_eq!(
            problem.fix_or_default().contains("reset-images"),
            is_suggested
        );
    }
}

#[test]
fn database_is_quiet_while_its_job_copies_an_instance() {
    let job = object("db-2-join", json!({}), json!({ "active": 1 }));
    let mut cluster = Cluster::with(&[
        (
            "clusters",
            object("db", json!({ "instances": 2 }), json!({})),
        ),
        ("jobs", owned(job, "Cluster", "db")),
    ]);
    cluster.expect_quiet(120);
    cluster.objects.remove("jobs");
    cluster.expect(UNAVAILABLE, &["Cluster blog/db"]);
}

#[test]
fn cron_job_is_reported_if_its_jobs_are_rejected_replaced_or_hang() {
    let mut rejection = event("CronJob", "dump", "FailedCreate", QUOTA);
    rejection["lastTimestamp"] = START.into();
    let cron_job = |spec, status| ("cronjobs", object("dump", spec, status));
    Cluster::with(&[cron_job(json!({}), json!({})), ("events", rejection)]).expect(JOB, &["quota"]);

    let running = json!({ "lastScheduleTime": START, "active": [{}] });
    let replacing = json!({ "concurrencyPolicy": "Replace" });
    let mut cluster = Cluster::with(&[cron_job(replacing, running.clone())]);
    cluster.expect_quiet(5);
    cluster.first("cronjobs")["status"]["lastScheduleTime"] = "1970-01-01T00:05:00Z".into();
    cluster.expect(JOB, &["did not succeed"]);

    let job = owned(
        object("dump-1", json!({}), json!({ "active": 1 })),
        "CronJob",
        "dump",
    );
    let mut cluster = Cluster::with(&[cron_job(json!({}), running), ("jobs", job)]);
    cluster.expect_quiet(24 * 60);
    cluster.expect(JOB, &["more than a day"]);
}

#[test]
fn job_is_quiet_once_an_attempt_works_or_its_owner_has_succeeded() {
    let state = json!({ "running": { "startedAt": START } });
    let status =
        json!({ "phase": "Running", "containerStatuses": [{ "state": state, "restartCount": 2 }] });
    let job = |name, status| {
        (
            "jobs",
            owned(object(name, json!({}), status), "Backup", "nightly"),
        )
    };
    let mut cluster = Cluster::with(&[
        job("a", json!({ "active": 1 })),
        ("pods", owned(pod(status), "Job", "a")),
    ]);
    cluster.minute = 2;
    cluster.expect_quiet(60);

    let ended = |kind| json!({ "conditions": [{ "type": kind, "status": "True" }] });
    let mut cluster = Cluster::with(&[job("b", ended("Complete")), job("a", ended("Failed"))]);
    cluster.expect(JOB, &["blog/a"]);
    cluster.first("jobs")["metadata"]["creationTimestamp"] = "1970-01-01T00:01:00Z".into();
    cluster.expect_quiet(1);
}

#[test]
fn output_of_a_mount_helper_is_not_quoted() {
    let message = "MountVolume.SetUp failed for volume \"a\" : mount failed: -o password=x";
    let event = event("Pod", "web-5d9-x", "FailedMount", message);
    let mut cluster = Cluster::with(&[("pods", pod(creating())), ("events", event)]);
    cluster.expect(UNAVAILABLE, &[]);
    assert!(cluster.poll()[0].what.ends_with("failed for volume \"a\""));
}

/// Returns a failed mount of the pod that last occurred at this second.
fn failed_mount(message: &str, second: u8) -> (&'static str, Value) {
    let mut event = event("Pod", "web-5d9-x", "FailedMount", message);
    event["lastTimestamp"] = format!("1970-01-01T00:00:{second:02}Z").into();
    ("events", event)
}

/// Returns a cluster with these Events, whose only pod belongs to a Deployment or runs once.
fn cluster_with_events(
    restart_policy: &str,
    status: Value,
    events: &[(&'static str, Value)],
) -> Cluster {
    let mut cluster = Cluster::with(events);
    let mut pod = pod(status);
    pod["spec"]["restartPolicy"] = restart_policy.into();
    cluster.objects.insert("pods", vec![pod]);
    cluster
}

#[test]
fn latest_event_is_the_cause_in_any_order() {
    let recurring = failed_mount("secret \"keys\" not found", 50);
    let transient = failed_mount("failed to fetch token", 2);
    for (restart_policy, code) in [("Always", UNAVAILABLE), ("Never", JOB)] {
        for events in [[&recurring, &transient], [&transient, &recurring]] {
            cluster_with_events(restart_policy, creating(), &events.map(Clone::clone))
                .expect(code, &["secret \"keys\" not found"]);
        }
    }
}

#[test]
fn latest_rejection_is_the_cause_for_a_cron_job_in_any_order() {
    let rejection = |message: &str, time: &str| {
        let mut event = event("CronJob", "dump", "FailedCreate", message);
        event["lastTimestamp"] = time.into();
        ("events", event)
    };
    let latest = rejection(QUOTA, "1970-01-01T00:00:50Z");
    let earlier = rejection("jobs is forbidden: a policy", "1970-01-01T00:00:02Z");
    let cron_job = ("cronjobs", object("dump", json!({}), json!({})));
    for objects in [
        [&cron_job, &latest, &earlier],
        [&cron_job, &earlier, &latest],
    ] {
        Cluster::with(&objects.map(Clone::clone)).expect(JOB, &["quota"]);
    }
}

#[test]
fn failed_mount_is_no_cause_once_the_pod_has_a_sandbox() {
    for (restart_policy, code) in [("Always", UNAVAILABLE), ("Never", JOB)] {
        let mut status = creating();
        status["conditions"] = json!([{ "type": "PodReadyToStartContainers", "status": "True" }]);
        cluster_with_events(
            restart_policy,
            status,
            &[failed_mount("failed to fetch token", 2)],
        )
        .expect(code, &["ContainerCreating"]);
    }
}
