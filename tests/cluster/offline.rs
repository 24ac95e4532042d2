//! A home stays offline for a long time and then returns: the effect on its pods and its node.

use hepto_tests::{Node, ensure};
use serde_json::{Value, json};

use crate::check::{retry, time_until, wait_for};
use crate::cluster::Cluster;
use crate::node::wait_for_state;
use crate::objects::{deployment_of, get, has_condition, kubectl, local_volume};
use crate::report::Report;
use crate::{TIMEOUT, pods};

/// The node whose home goes offline.
const OFFLINE: &str = "pluto";
/// Two applications with one pod each: one can run anywhere, the other has a volume in that home.
const STATELESS: &str = "free";
const STATEFUL: &str = "bound";

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = Cluster::new(&["mars", "venus", OFFLINE]);
    cluster.start(report);
    let [master, other, lost] = &cluster.nodes[..] else {
        unreachable!("there are three");
    };
    // The kubelet does not create the directory of a local volume.
    let directory = format!("{}/volume", pods::DATA);
    let created = lost.exec(&["mkdir", "--parents", &directory]);
    created.expect("create the volume directory");
    let mut objects = vec![application(STATELESS, false), application(STATEFUL, true)];
    objects.extend(local_volume(STATEFUL, lost, &directory));
    pods::create(master, &objects);
    report.check("two pods run in a home, one of them with a volume", || {
        retry(TIMEOUT, || {
            [STATELESS, STATEFUL]
                .iter()
                .try_for_each(|app| runs_on(master, app, OFFLINE))
        })
        .map(|_| OFFLINE.to_owned())
    });
    cluster.disconnect(lost);
    report.check("the home goes offline: the other nodes report it", || {
        time_until(|| {
            reports_unreachable(master, OFFLINE)?;
            reports_unreachable(other, OFFLINE)
        })
    });
    report.check("the pod without a volume runs elsewhere", || {
        // It takes two minutes until the node counts as lost, and one more until the eviction.
        time_until(|| {
            runs_on(master, STATELESS, "mars").or_else(|_| runs_on(master, STATELESS, "venus"))
        })
    });
    report.check(
        "the pod with a volume stays pending, and an event gives the reason",
        || {
            wait_for(|| {
                let events = kubectl(
                    master,
                    "get events --field-selector=reason=FailedScheduling",
                )?;
                let message = events.lines().find(|event| event.contains("node affinity"));
                Ok(message.ok_or("no such event")?.to_owned())
            })
        },
    );
    cluster.reconnect(lost);
    report.check(
        "the home returns, and the pod with the volume runs again",
        || time_until(|| runs_on(master, STATEFUL, OFFLINE)),
    );

    cluster.disconnect(lost);
    report.check(
        "it goes offline again and its node is deleted: its pods are removed",
        || {
            master.kubectl(&["delete", "node", OFFLINE])?;
            let gone = || {
                let pods = get(master, "pods")?;
                let pods = pods["items"].as_array().ok_or("not a list")?.clone();
                let left = pods.iter().any(|pod| pod["spec"]["nodeName"] == OFFLINE);
                ensure(!left, format!("{pods:?}"))
            };
            time_until(gone)
        },
    );
    cluster.reconnect(lost);
    report.check(
        "it returns anyway: it registers again and runs its pod",
        || {
            let ((), took) = retry(TIMEOUT, || cluster.check_nodes_ready())?;
            wait_for_state(lost, "ready");
            wait_for(|| runs_on(master, STATEFUL, OFFLINE))?;
            Ok(format!("after {:.1} s", took.as_secs_f64()))
        },
    );
    cluster.stop(report);
}

/// Checks that the status of `node` lists `other` as unreachable.
fn reports_unreachable(node: &Node, other: &str) -> Result<(), String> {
    let mesh = node.status()?["mesh"].clone();
    let unreached = mesh["unreached"].as_array().ok_or("not a list")?;
    let is_reported = unreached.iter().any(|unreached| unreached["name"] == other);
    ensure(is_reported, mesh)
}

/// Checks that the application has a ready pod on `node` that is not terminating.
fn runs_on(master: &Node, app: &str, node: &str) -> Result<(), String> {
    let pods = get(master, &format!("pods --selector app={app}"))?;
    let pods = pods["items"].as_array().ok_or("not a list")?;
    let is_running = |pod: &Value| {
        let ready = has_condition(pod, "Ready");
        ready && pod["spec"]["nodeName"] == node && pod["metadata"]["deletionTimestamp"].is_null()
    };
    ensure(
        pods.iter().any(is_running),
        format!("{app} does not run on {node}: {pods:?}"),
    )
}

/// Builds a Deployment with one pod that prefers the node that goes offline.
fn application(name: &str, has_volume: bool) -> Value {
    let mut pod = pods::spec_preferring(OFFLINE);
    if has_volume {
        pod["volumes"] =
            json!([{ "name": "data", "persistentVolumeClaim": { "claimName": STATEFUL } }]);
        pod["containers"][0]["volumeMounts"] = json!([{ "name": "data", "mountPath": "/data" }]);
    }
    deployment_of(name, 1, &pod)
}
