//! `cluster upgrade` from `HEPTO_K3S` to `HEPTO_K3S_NEXT`, which may be the next minor version.

use std::fs;
use std::path::Path;
use std::time::Instant;

use hepto_tests::{Mirror, Node, ensure, isolated_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::check::{seconds_since, time_until, verdict, wait_for};
use crate::cluster::{Cluster, next_k3s, this_k3s};
use crate::lifecycle::assert_undisturbed;
use crate::node::{
    generate_operator_key, k3s_pid, k3s_pids, set_config, wait_for_diagnostic, wait_for_new_k3s,
};
use crate::objects::kubectl;
use crate::report::Report;
use crate::upgrade::{version, versions};
use crate::{TEST_TIMEOUT, pods};

#[test]
fn cluster_upgrade() {
    isolated_for(TEST_TIMEOUT, || {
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
fn run_cli(node: &Node, arguments: &[&str]) -> Result<String, String> {
    let outcome = node.run(arguments);
    println!("{}", outcome.text);
    verdict(outcome.code == 0, outcome.stderr.trim().to_owned())
}

fn check(report: &mut Report) {
    let recipient = generate_operator_key();
    let layout = [(1, "mars"), (2, "pluto"), (3, "venus")];
    let mut cluster = Cluster::with_layout(&layout, |_, spec| spec.with("snapshot", &recipient));
    let old = release(&this_k3s(), 101);
    let [broken, new] = [102, 103].map(|build| release(&next_k3s(), build));
    let mirror = Mirror::for_nodes(&cluster.lab, &cluster.nodes, &old);
    mirror.publish(&old, &fs::read(this_k3s()).expect("read k3s"));
    mirror.publish(&new, &fs::read(next_k3s()).expect("read k3s"));
    mirror.publish(&broken, b"#!/bin/sh\nexit 3\n");
    let disable = r#"["--disable=traefik,servicelb,metrics-server"]"#;
    set_config(cluster.master(), "k3s", "args", disable).expect("edit the config");
    cluster.start(report);
    let master = cluster.master();
    let pod = |node: &Node| {
        let mut pod = pods::pod(node.name(), None);
        // Otherwise Kubernetes evicts the offline node's pod, with or without an upgrade.
        pod["spec"]["tolerations"] =
            json!([{ "key": "node.kubernetes.io/unreachable", "operator": "Exists" }]);
        pod
    };
    pods::create(master, &Vec::from_iter(cluster.nodes.iter().map(pod)));
    wait_for(|| kubectl(master, "wait --for=condition=Ready pods --all")).expect("the pods start");
    let before = pods::list(master).expect("the pods");
    for node in &cluster.nodes {
        node.run(&["k3s", "opt-in"]).success();
    }

    report.check(
        "a k3s that fails to start stops the upgrade at the first node",
        || failed_start(&cluster, &broken, &old),
    );
    report.check(
        "the upgrade continues after Ctrl-C, and skips an offline node",
        || interrupted(&cluster, &new),
    );
    report.check(
        "that node returns, and is rolled back when a workload fails",
        || failed_workload(&cluster, &old),
    );
    report.check("a second command completes the upgrade", || {
        cluster.wait_until_ready();
        let output = run_cli(master, &arguments(&new))?;
        ensure(output.ends_with("complete"), output)?;
        let (expected, found) = (version(&next_k3s())?, versions(master)?);
        verdict(
            found.values().all(|kubelet| *kubelet == expected),
            format!("{found:?}"),
        )
    });
    report.check("no application pod has restarted", || {
        assert_undisturbed(&cluster, &before).map(|()| format!("{} pods", before.len()))
    });
    if old.split('.').nth(1) == new.split('.').nth(1) {
        report.skip(
            "an upgrade between minor versions",
            "HEPTO_K3S_NEXT has the same one",
        );
    }
    cluster.stop(report);
}

fn failed_start(cluster: &Cluster, broken: &str, old: &str) -> Result<String, String> {
    let (master, agents) = (cluster.master(), &cluster.nodes[1..]);
    let (pids, start) = (k3s_pids(agents)?, Instant::now());
    let outcome = run_cli(master, &arguments(broken));
    let is_rolled_back = |text: &String| text.contains(&format!("mars runs {old}"));
    ensure(
        outcome.as_ref().is_err_and(is_rolled_back),
        format!("{outcome:?}"),
    )?;
    ensure(k3s_pids(agents)? == pids, "an agent's k3s was restarted")?;
    let problem = wait_for_diagnostic(master, "E-UPGRADE-STOPPED")?;
    Ok(format!("{problem}, {}", seconds_since(start)))
}

fn interrupted(cluster: &Cluster, new: &str) -> Result<String, String> {
    let [mars, pluto, venus] = ["mars", "pluto", "venus"].map(|name| cluster.node(name));
    let (pids, start) = (k3s_pids(&cluster.nodes)?, Instant::now());
    cluster.disconnect(pluto);
    let mut command = mars.command(&arguments(new));
    command
        .args(["--health-timeout=90s", "--config"])
        .arg(&mars.config);
    let mut child = hepto_tests::enter(mars.home().space(), || command.spawn());
    let restarted = wait_for_new_k3s(mars, pids[0]);
    kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGINT).expect("interrupt the command");
    let status = child.wait().expect("the command exits");
    restarted?;
    ensure(status.code().is_none(), status)?;
    ensure(k3s_pid(venus)? == pids[2], "venus did not wait for mars")?;
    wait_for_new_k3s(venus, pids[2])?;
    let problem = wait_for_diagnostic(mars, "W-UPGRADE-PENDING")?;
    ensure(k3s_pid(pluto)? == pids[1], "pluto's k3s was restarted")?;
    Ok(format!("{problem}, {}", seconds_since(start)))
}

fn failed_workload(cluster: &Cluster, old: &str) -> Result<String, String> {
    let (mars, pluto) = (cluster.master(), cluster.node("pluto"));
    cluster.reconnect(pluto);
    let resumed = time_until(|| {
        let state = kubectl(mars, "-n kube-system get configmap hepto-upgrade -o yaml")?;
        ensure(state.contains(r#""node":"pluto""#), state)
    })?;
    let mut pod = pods::pod("pluto", None);
    pod["metadata"] = json!({ "name": "unready" });
    pod["spec"]["readinessGates"] = json!([{ "conditionType": "hepto.test/never" }]);
    pods::apply(mars, &[pod])?;
    let outcome = run_cli(mars, &["cluster", "upgrade"]);
    kubectl(mars, "delete pod unready")?;
    let is_rolled_back = |text: &String| {
        text.contains("default/unready") && text.contains(&format!("pluto runs {old}"))
    };
    verdict(
        outcome.as_ref().is_err_and(is_rolled_back),
        format!("resumed: {resumed}; {outcome:?}"),
    )
}
