//! `cluster upgrade` from `HEPTO_K3S` to `HEPTO_K3S_NEXT`, which may be the next minor version.
//! An administrator runs it from a laptop, while the cluster runs Gitea.

use std::fs;
use std::path::Path;
use std::time::Instant;

use hepto_tests::{Laptop, Mirror, Node, Webhook, ensure, isolated_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::check::{eventually, seconds_since, time_until, verdict, wait_for};
use crate::cluster::{Cluster, next_k3s, this_k3s};
use crate::gitea::Gitea;
use crate::lifecycle::assert_undisturbed;
use crate::node::{k3s_pid, k3s_pids, wait_for_diagnostic, wait_for_new_k3s};
use crate::objects::kubectl;
use crate::replication::homes::{self, Provisioner};
use crate::report::Report;
use crate::upgrade::{version, versions};
use crate::{TEST_TIMEOUT, pods};

const GATE: &str = "hepto.test/gate";
const LIST_CONTAINERS: &str =
    "get pods --output=jsonpath={.items[*].status.containerStatuses[*].containerID}";

#[test]
fn cluster_upgrade() {
    isolated_for(2 * TEST_TIMEOUT, || {
        Report::new("An upgrade from one place").run(check)
    });
}

/// The name of a binary on the mirror. One that was built from source has no release number.
fn release(program: &Path, build: u8) -> String {
    let version = version(program).expect("the version of k3s");
    format!(
        "{}+k3s{build}",
        version.split('+').next().unwrap_or_default()
    )
}

fn arguments(version: &str) -> Vec<&str> {
    vec![
        "cluster",
        "upgrade",
        "--yes",
        "--min-ready=20s",
        "--k3s",
        version,
    ]
}

/// Returns the command's progress messages, as an error if it has failed.
fn run_cli(laptop: &Laptop, arguments: &[&str]) -> Result<String, String> {
    let outcome = laptop.run(arguments);
    println!("{}", outcome.text);
    verdict(outcome.code == 0, outcome.stderr.trim().to_owned())
}

fn check(report: &mut Report) {
    let mut cluster = homes::create(Provisioner::Enabled, |spec| {
        spec.with("backup", "space = \"8G\"")
    });
    let laptop = Laptop::new(&cluster.lab, 8);
    let old = release(&this_k3s(), 101);
    let [broken, new] = [102, 103].map(|build| release(&next_k3s(), build));
    let mirror = Mirror::for_nodes(&cluster.lab, &cluster.nodes, &old);
    mirror.publish(&old, &fs::read(this_k3s()).expect("read k3s"));
    mirror.publish(&new, &fs::read(next_k3s()).expect("read k3s"));
    mirror.publish(&broken, b"#!/bin/sh\nexit 3\n");
    cluster.start(report);
    homes::wait_until_ready(&cluster);
    // Volumes without a snapshot are a warning.
    cluster.master().run(&["snapshot", "now"]).success();
    let webhook = Webhook::start(&cluster.lab);
    laptop.enroll(cluster.master(), &["alice"]);
    // Without --senders, the command would prompt for one in another home.
    let add_target = ["notify", "add", &webhook.url, "--senders", "mars"];
    laptop.run(&add_target).success();
    let mut gitea = Gitea::install(cluster, "forge", "mars", "venus");
    let cluster = &gitea.cluster;
    let master = gitea.master();
    let pod = |node: &Node| {
        let mut pod = pods::pod(node.name(), None);
        // Otherwise Kubernetes evicts the offline node's pod, with or without an upgrade.
        pod["spec"]["tolerations"] =
            json!([{ "key": "node.kubernetes.io/unreachable", "operator": "Exists" }]);
        pod
    };
    pods::create(master, &cluster.nodes.iter().map(pod).collect::<Vec<_>>());
    wait_for(|| kubectl(master, "wait --for=condition=Ready pods --all")).expect("the pods start");
    let before = pods::list(master).expect("the pods");
    let containers = gitea.kubectl(LIST_CONTAINERS).expect("the containers");
    for node in &cluster.nodes {
        node.run(&["k3s", "opt-in"]).success();
    }

    report.check(
        "a k3s that fails to start stops the upgrade at the first node",
        || failed_start(cluster, &laptop, &broken, &old),
    );
    report.check("a notification reports the stop", || {
        wait_for_stop_message(&webhook, &broken)
    });
    let mut gated = pod(cluster.node("pluto"));
    gated["metadata"] = json!({ "name": "unready" });
    gated["spec"]["readinessGates"] = json!([{ "conditionType": GATE }]);
    pods::create(master, &[gated]);
    set_gate(master, "True").expect("open the gate");
    report.check(
        "the upgrade continues after Ctrl-C, and skips an offline node",
        || interrupted(cluster, &laptop, &new),
    );
    report.check(
        "that node returns, and is rolled back when a workload fails",
        || failed_workload(cluster, &laptop, &old),
    );
    report.check("another one reports the second stop", || {
        wait_for_stop_message(&webhook, "default/unready")
    });
    report.check("a second command completes the upgrade", || {
        let output = run_cli(&laptop, &arguments(&new))?;
        ensure(output.ends_with("complete"), output)?;
        let expected = version(&next_k3s())?;
        let found = versions(master)?;
        verdict(
            found.values().all(|kubelet| *kubelet == expected),
            format!("{found:?}"),
        )
    });
    report.step("the privileged components are on the master", || {
        crate::privileges::wait_for_provisioner(master)
    });
    report.check("no application pod has restarted", || {
        assert_undisturbed(cluster, &before).map(|()| format!("{} pods", before.len()))
    });
    report.step("Gitea has the same containers, and accepts a push", || {
        let after = gitea.kubectl(LIST_CONTAINERS)?;
        anyhow::ensure!(
            after == containers && after.contains("://"),
            "{containers} became {after}"
        );
        gitea.push("after-upgrade")?;
        eventually(|| gitea.check())
    });
    let what = "an upgrade between minor versions";
    let minor_differs = old.split('.').nth(1) != new.split('.').nth(1);
    if report.require(what, "k3s-next", minor_differs) {
        report.record(what, &format!("{old} to {new}"));
    }
    drop(laptop);
    gitea.cluster.stop(report);
}

fn wait_for_stop_message(webhook: &Webhook, part: &str) -> Result<String, String> {
    time_until(|| {
        let mut is_reported = false;
        for body in webhook.take() {
            let message = body["message"].as_str().unwrap_or_default();
            println!("notification: {message}");
            is_reported |= message.contains("E-UPGRADE-STOPPED") && message.contains(part);
        }
        ensure(is_reported, "no such notification")
    })
}

fn failed_start(
    cluster: &Cluster,
    laptop: &Laptop,
    broken: &str,
    old: &str,
) -> Result<String, String> {
    let master = cluster.master();
    let agents = &cluster.nodes[1..];
    let pids = k3s_pids(agents)?;
    let start = Instant::now();
    let outcome = run_cli(laptop, &arguments(broken));
    let is_rolled_back = |text: &String| text.contains(&format!("mars runs {old}"));
    ensure(
        outcome.as_ref().is_err_and(is_rolled_back),
        format!("{outcome:?}"),
    )?;
    ensure(k3s_pids(agents)? == pids, "an agent's k3s was restarted")?;
    let problem = wait_for_diagnostic(master, "E-UPGRADE-STOPPED")?;
    Ok(format!("{problem}, {}", seconds_since(start)))
}

fn interrupted(cluster: &Cluster, laptop: &Laptop, new: &str) -> Result<String, String> {
    let [mars, pluto, venus] = ["mars", "pluto", "venus"].map(|name| cluster.node(name));
    let pids = k3s_pids(&cluster.nodes)?;
    let start = Instant::now();
    cluster.disconnect(pluto);
    let mut command = laptop.command("hepto-node");
    command.args(arguments(new)).arg("--health-timeout=90s");
    let mut child = laptop
        .space()
        .spawn(&mut command)
        .expect("spawn the command");
    let restarted = wait_for_new_k3s(mars, pids[0]);
    kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGINT).expect("interrupt the command");
    let status = child.wait().expect("the command exits");
    restarted?;
    ensure(status.code() == Some(130), status)?;
    ensure(k3s_pid(venus)? == pids[1], "venus did not wait for mars")?;
    wait_for_new_k3s(venus, pids[1])?;
    let problem = wait_for_diagnostic(mars, "W-UPGRADE-PENDING")?;
    ensure(k3s_pid(pluto)? == pids[2], "pluto's k3s was restarted")?;
    Ok(format!("{problem}, {}", seconds_since(start)))
}

/// Decides whether the pod `unready` is Ready.
fn set_gate(master: &Node, status: &str) -> Result<String, String> {
    let patch = json!({ "status": { "conditions": [{ "type": GATE, "status": status }] } });
    kubectl(
        master,
        &format!("patch pod unready --subresource=status --patch={patch}"),
    )
}

fn failed_workload(cluster: &Cluster, laptop: &Laptop, old: &str) -> Result<String, String> {
    let mars = cluster.master();
    let pluto = cluster.node("pluto");
    cluster.reconnect(pluto);
    let resumed = time_until(|| {
        let state = kubectl(mars, "-n kube-system get configmap hepto-upgrade -o yaml")?;
        ensure(state.contains(r#""node":"pluto""#), state)
    })?;
    let mut unrelated = pods::pod("mars", None);
    unrelated["metadata"] = json!({ "name": "unrelated" });
    unrelated["spec"]["readinessGates"] = json!([{ "conditionType": GATE }]);
    pods::apply(mars, &[unrelated])?;
    set_gate(mars, "False")?;
    let outcome = run_cli(laptop, &["cluster", "upgrade"]);
    kubectl(mars, "delete pod unready unrelated")?;
    let is_rolled_back = |text: &String| {
        text.contains("default/unready")
            && !text.contains("default/unrelated")
            && text.contains(&format!("pluto runs {old}"))
    };
    verdict(
        outcome.as_ref().is_err_and(is_rolled_back),
        format!("resumed: {resumed}; {outcome:?}"),
    )
}
