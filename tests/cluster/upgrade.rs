//! Upgrading k3s with a reload, and rolling back from a k3s that never becomes ready.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{Node, ensure, replace_file, sha256, stored_path};
use serde_json::json;

use crate::check::wait_for;
use crate::cluster::{Cluster, next_k3s};
use crate::lifecycle::assert_undisturbed;
use crate::node::{
    data_dir, k3s_log_tail, k3s_pid, parent, reload, set_config, wait_for_new_k3s, wait_for_state,
};
use crate::objects::{elements, get, kubectl};
use crate::pods::{self, PodState};
use crate::report::Report;

/// Long enough for the API server of the k3s that never reports ready to serve requests.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of objects created during the failed upgrade, which the rollback discards.
const LOST_OBJECTS: usize = 300;

/// Runs all checks. Afterwards every node runs the new k3s.
pub fn check(cluster: &Cluster, report: &mut Report) {
    let pod_states = match pods::list(cluster.master()) {
        Ok(pod_states) => pod_states,
        Err(error) => return report.check("the pods can be listed", || Err(error)),
    };
    let next = next_k3s();
    // Upgrade the server first, as the version skew policy requires.
    for node in &cluster.nodes {
        let what = format!(
            "{} is upgraded by a reload: only k3s restarts, 0 pod restarts",
            node.name()
        );
        report.check(&what, || check_upgrade(cluster, node, &next, &pod_states));
    }
    let master = cluster.master();
    let what = format!(
        "a k3s on {} that serves but never reports ready is rolled back: 0 pod restarts",
        master.name()
    );
    report.check(&what, || {
        check_rollback_on_timeout(cluster, &next, &pod_states)
    });
    report.check(
        "the datastore is rolled back: earlier objects exist, later ones are gone",
        || check_datastore_restored(master),
    );
    report.check(
        "a pod created during the upgrade is stopped, and new pods start on every node",
        || check_agents_resynced(cluster),
    );
    let node = &cluster.nodes[2];
    let what = format!(
        "a k3s on {} that exits immediately is rolled back: 0 pod restarts",
        node.name()
    );
    report.check(&what, || {
        check_rollback_on_crash(cluster, node, &next, &pod_states)
    });
}

/// Returns the kubelet version of each node.
pub fn versions(master: &Node) -> Result<BTreeMap<String, String>, String> {
    let nodes = get(master, "nodes")?;
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let items = elements(&nodes["items"]);
    let version = |node: &serde_json::Value| {
        (
            text(&node["metadata"]["name"]),
            text(&node["status"]["nodeInfo"]["kubeletVersion"]),
        )
    };
    Ok(items.map(version).collect())
}

/// Parses the version from `--version` output such as `k3s version v1.33.4+k3s1 (…)`.
pub fn version(program: &Path) -> Result<String, String> {
    let text = hepto_tests::stdout(Command::new(program).arg("--version"))?;
    let word = text.split_whitespace().nth(2).map(str::to_owned);
    word.ok_or_else(|| {
        format!(
            "unexpected output of {} --version: {text:?}",
            program.display()
        )
    })
}

fn check_upgrade(
    cluster: &Cluster,
    node: &Node,
    next: &Path,
    pod_states: &[PodState],
) -> Result<String, String> {
    let target = version(next)?;
    let before = versions(cluster.master())?;
    let old = k3s_pid(node)?;
    let supervisor = node.pid();
    let init = parent(old)?;
    set_config(node, "k3s", "binary", &format!("{next:?}"))?;
    let start = Instant::now();
    reload(node)?;
    let took = start.elapsed().as_secs_f64();
    let current = k3s_pid(node)?;
    if current == old {
        return Err(format!("k3s still has PID {old}"));
    }
    if (init, supervisor) != (parent(current)?, node.pid()) {
        return Err("the init or the supervisor was restarted too".into());
    }
    let mut expected = before.clone();
    expected.insert(node.name().to_owned(), target.clone());
    wait_for(|| {
        let now = versions(cluster.master())?;
        ensure(
            now == expected,
            format!("the versions are {now:?}, not {expected:?}"),
        )
    })?;
    assert_undisturbed(cluster, pod_states)?;
    let old = &before[node.name()];
    Ok(format!("{old}, then {target}, ready after {took:.1} s"))
}

/// Writes a shell script to run in place of k3s.
fn script(cluster: &Cluster, name: &str, body: &str) -> PathBuf {
    let path = cluster.lab.directory.join(name);
    replace_file(&path, format!("#!/bin/sh\n{body}\n").as_bytes());
    path
}

/// Checks that `program` is stored as the rollback target.
fn check_rollback_target(node: &Node, program: &Path) -> Result<(), String> {
    let digest = sha256(program);
    let history = fs::read_to_string(data_dir(node).with_file_name("k3s.toml"));
    let history = history.map_err(|error| error.to_string())?;
    let good = history.split("[good]").nth(1).unwrap_or_default();
    ensure(
        good.contains(&digest) && stored_path(&node.spec.storage, program).is_file(),
        format!("{digest} is not kept in {history}"),
    )
}

/// Upgrades the server to a k3s that works and writes to the datastore, but never reports ready.
fn check_rollback_on_timeout(
    cluster: &Cluster,
    next: &Path,
    pod_states: &[PodState],
) -> Result<String, String> {
    let node = cluster.master();
    check_rollback_target(node, next)?;
    pods::apply(node, &[config_map("before".into())])?;
    let before = k3s_pid(node)?;
    let program = stored_path(&node.spec.storage, next);
    let body = format!("unset NOTIFY_SOCKET\nexec {} \"$@\"", program.display());
    let never_ready = script(cluster, "k3s-mute", &body);
    let trial = hepto_tests::scale_timeout(UPGRADE_TIMEOUT).as_secs();
    set_config(node, "k3s", "upgrade_timeout", &format!("\"{trial}s\""))?;
    set_config(node, "k3s", "binary", &format!("{never_ready:?}"))?;
    let start = Instant::now();
    let (written, text) = thread::scope(|scope| {
        let reloaded = scope.spawn(|| reload(node));
        let written = write_during_upgrade(cluster, before);
        (written, reloaded.join())
    });
    let text = expect_upgrade_error(
        text.map_err(|_| "the reload panicked")?,
        &format!("{trial} s"),
    )?;
    written?;
    wait_for_state(node, "ready");
    let took = start.elapsed().as_secs_f64();
    assert_undisturbed(cluster, pod_states)?;
    let current = versions(node)?;
    let target = version(next)?;
    if current[node.name()] != target {
        return Err(format!("expected a rollback to {target}: {current:?}"));
    }
    Ok(format!("{text}; ready after {took:.0} s in all"))
}

/// Checks that a reload failed with `E-K3S-UPGRADE`, and that the message contains `value`.
fn expect_upgrade_error(text: Result<String, String>, value: &str) -> Result<String, String> {
    match text {
        Err(text) if text.contains("[E-K3S-UPGRADE]") && text.contains(value) => {
            Ok(format!("`E-K3S-UPGRADE` mentions {value:?}"))
        }
        other => Err(format!("unexpected reload result: {other:?}")),
    }
}

fn config_map(name: String) -> serde_json::Value {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name } })
}

/// Creates objects through the new k3s, then a pod on another node, and waits until it runs.
fn write_during_upgrade(cluster: &Cluster, before: i32) -> Result<(), String> {
    let node = cluster.master();
    wait_for_new_k3s(node, before)?;
    let trial = k3s_pid(node)?;
    let lost: Vec<_> = (0..LOST_OBJECTS)
        .map(|index| config_map(format!("lost-{index}")))
        .collect();
    wait_for(|| pods::apply(node, &lost))?;
    let venus = cluster.nodes[1].name();
    let mut pod = pods::pod(venus, None);
    pod["metadata"]["name"] = "lost".into();
    pod["metadata"]["labels"]["app"] = "lost".into();
    pods::apply(node, &[pod])?;
    wait_for_pod(node, "lost")?;
    let error = "the rollback came before the writes: the machine is too slow for UPGRADE_TIMEOUT";
    ensure(k3s_pid(node)? == trial, error)
}

/// Waits until the application's single pod is running.
fn wait_for_pod(master: &Node, app: &str) -> Result<(), String> {
    wait_for(|| {
        let pods = pods::of_app(master, app)?;
        if pods.len() == 1 && pods[0].addresses.len() == 2 {
            Ok(())
        } else {
            Err(format!("{pods:?}\n{}", k3s_log_tail(master)))
        }
    })?;
    Ok(())
}

fn check_datastore_restored(master: &Node) -> Result<String, String> {
    master.kubectl(&["get", "configmap", "before"])?;
    let names = kubectl(master, "get configmaps -o name")?;
    let leftovers = names.matches("configmap/lost-").count();
    if leftovers > 0 || !pods::of_app(master, "lost")?.is_empty() {
        return Err(format!(
            "{leftovers} objects from the failed upgrade remain"
        ));
    }
    Ok(format!(
        "{LOST_OBJECTS} objects and a pod from the failed upgrade"
    ))
}

/// Checks that the agents resynchronize: they have seen newer state than the restored API has.
fn check_agents_resynced(cluster: &Cluster) -> Result<String, String> {
    let master = cluster.master();
    let node = &cluster.nodes[1];
    let start = Instant::now();
    wait_for(|| match pods::count_serving(node)? {
        1 => Ok(()),
        pods => Err(format!("{pods} pods run on {}", node.name())),
    })?;
    let stopped = start.elapsed().as_secs_f64();
    let start = Instant::now();
    let new = cluster.nodes.iter().map(|node| {
        let mut pod = pods::pod(node.name(), None);
        let name = format!("new-{}", node.name());
        pod["metadata"]["name"] = name.clone().into();
        pod["metadata"]["labels"]["app"] = name.into();
        pod
    });
    let new: Vec<_> = new.collect();
    pods::apply(master, &new)?;
    for pod in &new {
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        wait_for_pod(master, name)?;
    }
    let started = start.elapsed().as_secs_f64();
    for pod in &new {
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        master.kubectl(&["delete", "pod", name])?;
    }
    Ok(format!(
        "stopped within {stopped:.1} s, started within {started:.1} s"
    ))
}

fn check_rollback_on_crash(
    cluster: &Cluster,
    node: &Node,
    next: &Path,
    pod_states: &[PodState],
) -> Result<String, String> {
    check_rollback_target(node, next)?;
    let broken = script(cluster, "k3s-broken", "exit 3");
    set_config(node, "k3s", "binary", &format!("{broken:?}"))?;
    let start = Instant::now();
    let text = expect_upgrade_error(reload(node), "5 times")?;
    wait_for_state(node, "ready");
    let took = start.elapsed().as_secs_f64();
    assert_undisturbed(cluster, pod_states)?;
    // The diagnostic clears once the config names the running binary again.
    for node in [node, cluster.master()] {
        set_config(node, "k3s", "binary", &format!("{next:?}"))?;
        reload(node)?;
        let problems = node.status()?["problems"].to_string();
        if problems.contains("E-K3S-UPGRADE") {
            return Err(format!("{} still reports {problems}", node.name()));
        }
    }
    assert_undisturbed(cluster, pod_states)?;
    Ok(format!("{text}; ready after {took:.0} s in all"))
}
