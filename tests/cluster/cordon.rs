//! A drain respects the administrator's cordon, and gets past a pod that cannot be evicted.

use hepto_tests::{Node, ensure};
use serde_json::{Value, json};

use crate::check::wait_for;
use crate::cluster::Cluster;
use crate::node::{run_cli, wait_for_state};
use crate::objects::{deployment_of, get};
use crate::report::Report;
use crate::{TIMEOUT, pods};

/// Runs all checks on the second node, which is schedulable afterwards.
pub fn check(cluster: &mut Cluster, report: &mut Report) {
    report.check(
        "a pod under two disruption budgets is reported, and the drain evicts the other pod",
        || two_budgets(cluster.master(), &cluster.nodes[1]),
    );
    report.check(
        "kubectl cordon outlasts a stop and start, and the owner's drain and uncordon",
        || keeps_cordon(cluster),
    );
    report.check(
        "after kubectl uncordon, a stop cordons the node and the next start uncordons it",
        || {
            let name = cluster.nodes[1].name().to_owned();
            cluster.master().kubectl(&["uncordon", &name])?;
            restart(cluster)?;
            expect_cordoned(cluster.master(), &name, false)?;
            Ok("schedulable".into())
        },
    );
}

/// Builds a Deployment with one pod that is pinned to `node`.
pub fn deployment(name: &str, node: &Node) -> Value {
    let mut spec = pods::spec();
    spec["nodeSelector"] = json!({ "kubernetes.io/hostname": node.name() });
    deployment_of(name, 1, &spec)
}

/// Waits for the running pod of a Deployment, and returns its name.
pub fn await_running(master: &Node, app: &str) -> Result<String, String> {
    wait_for(|| {
        let pods = pods::of_app(master, app)?;
        let running = pods.iter().find(|pod| !pod.addresses.is_empty());
        Ok(running.ok_or(format!("{pods:?}"))?.name.clone())
    })
}

fn expect_cordoned(master: &Node, name: &str, expected: bool) -> Result<(), String> {
    let spec = get(master, &format!("node {name}"))?["spec"].take();
    ensure(
        (spec["unschedulable"] == true) == expected,
        format!("unschedulable is not {expected}: {spec}"),
    )
}

/// Stops the second node, which must cordon it, and starts it again.
fn restart(cluster: &mut Cluster) -> Result<(), String> {
    let status = cluster.nodes[1].stop(TIMEOUT);
    let cordoned = expect_cordoned(cluster.master(), cluster.nodes[1].name(), true);
    cluster.nodes[1].start();
    wait_for_state(&cluster.nodes[1], "ready");
    ensure(status.success(), status)?;
    cordoned
}

fn keeps_cordon(cluster: &mut Cluster) -> Result<String, String> {
    let name = cluster.nodes[1].name().to_owned();
    cluster.master().kubectl(&["cordon", &name])?;
    restart(cluster)?;
    expect_cordoned(cluster.master(), &name, true)?;
    run_cli(&cluster.nodes[1], &["drain"])?;
    let output = run_cli(&cluster.nodes[1], &["uncordon"])?;
    expect_cordoned(cluster.master(), &name, true)?;
    ensure(output.contains("stays cordoned"), output)?;
    Ok("still cordoned, and uncordon reports why".into())
}

fn two_budgets(master: &Node, node: &Node) -> Result<String, String> {
    let budget = |name: &str| {
        json!({
            "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": { "name": name },
            "spec": { "maxUnavailable": 1, "selector": { "matchLabels": { "app": "guarded" } } },
        })
    };
    // Pods are evicted in the order of their names, so the error comes first.
    let apps = ["guarded", "plain"];
    let [first, second] = apps.map(|app| deployment(app, node));
    pods::apply(master, &[first, second, budget("one"), budget("two")])?;
    let guarded = await_running(master, "guarded")?;
    let plain = await_running(master, "plain")?;
    let output = run_cli(node, &["drain"]).err().unwrap_or_default();
    let remaining = master.kubectl(&["get", "pods", "-o", "name"])?;
    master.kubectl(&["delete", "deployment,pdb", "--all", "--cascade=foreground"])?;
    run_cli(node, &["uncordon"])?;
    let reason = format!("default/{guarded}: This pod has more than one PodDisruptionBudget");
    let is_reported = output.contains("E-DRAIN-LEFT") && output.contains(&reason);
    if is_reported && remaining.contains(&guarded) && !remaining.contains(&plain) {
        Ok("E-DRAIN-LEFT names the pod and the reason".into())
    } else {
        Err(format!("{output}\n{remaining}"))
    }
}
