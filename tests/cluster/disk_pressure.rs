//! kubelet's eviction follows `limits.disk`, not the size of `disk.img`, and containers cannot use
//! the space reserved for k3s.

use std::thread::sleep;
use std::time::{Duration, Instant};

use hepto_tests::{Disk, Node, NodeSpec, directory, ensure};
use nix::sys::statvfs::statvfs;
use serde_json::Value;

use crate::TIMEOUT;
use crate::check::{retry, wait_for};
use crate::cluster::Cluster;
use crate::node::{k3s_pid, reload, set_config, wait_for_state};
use crate::objects::{elements, get};
use crate::pods::{self, PodState};
use crate::report::Report;

/// Three runs of kubelet's eviction manager.
const OBSERVATION: Duration = Duration::from_secs(30);
/// What k3s itself may write on the full disk while it is observed.
const K3S_WRITES_MIB: u64 = 32;

/// Runs all checks.
pub fn check(report: &mut Report) {
    let disk = Disk::with_size(&directory().join("disk"), "10G");
    let mut cluster = Cluster::with_layout(&[(1, "mars")], |_, spec| {
        let storage = disk.path().to_owned();
        NodeSpec { storage, ..spec }.with("limits", "disk = \"200G\"")
    });
    cluster.start(report);
    let node = cluster.master();
    pods::create(node, &[pods::pod(node.name(), None)]);
    report.check(
        "with limits.disk = 200G on a disk of 10 GiB there is no DiskPressure, and a pod runs",
        || stays_healthy(node),
    );
    report.check(
        "lowered to 5G by a reload: no DiskPressure, and the pod keeps running",
        || lower_limit(node),
    );
    report.check(
        "a pod that fills the disk is evicted, and the other pod keeps running",
        || evicts_only_the_writer(node),
    );
    report.check(
        "a container that writes until ENOSPC leaves the reserve of k3s, and status reports the full disk",
        || keeps_reserve(node),
    );
    report.check("on the full disk kubelet can still evict a pod", || {
        let waited = await_eviction(node, &pods::name(node.name()))?;
        Ok(format!("after {} s", waited.as_secs()))
    });
    cluster.stop(report);
}

fn running_pod(node: &Node) -> Result<PodState, String> {
    let pod_states = pods::list(node)?;
    match pod_states.as_slice() {
        [pod_state] if !pod_state.addresses.is_empty() => Ok(pod_state.clone()),
        _ => Err(format!("{:?}", node.kubectl(&["describe", "pods"]))),
    }
}

/// Fails as soon as `probe` does. Only time shows that kubelet does not evict.
fn observe(mut probe: impl FnMut() -> Result<(), String>) -> Result<(), String> {
    let start = Instant::now();
    while start.elapsed() < OBSERVATION {
        probe()?;
        sleep(Duration::from_secs(3));
    }
    probe()
}

fn expect_same_pod(node: &Node, before: &PodState) -> Result<(), String> {
    let current = running_pod(node)?;
    ensure(current == *before, format!("{before:?} became {current:?}"))
}

fn expect_no_pressure(node: &Node) -> Result<(), String> {
    let status = r#"jsonpath={.status.conditions[?(@.type=="DiskPressure")].status}"#;
    let pressure = node.kubectl(&["get", "node", node.name(), "-o", status])?;
    let problems = node.status()?["problems"].to_string();
    ensure(
        pressure == "False" && !problems.contains("LIMITS-DISK"),
        format!(
            "DiskPressure is {pressure}, {}; {problems}",
            free_space(node)
        ),
    )
}

/// The free MiB of the node's file system: for pods, and including the reserve.
fn free_mib(node: &Node) -> Result<(u64, u64), String> {
    let path = format!("/proc/{}/root/run/hepto/disk", k3s_pid(node)?);
    let stat = statvfs(path.as_str()).map_err(|error| error.to_string())?;
    let mib = |blocks: u64| (blocks * stat.fragment_size()) >> 20;
    Ok((mib(stat.blocks_available()), mib(stat.blocks_free())))
}

fn free_space(node: &Node) -> String {
    free_mib(node).map_or_else(
        |error| error,
        |(free, _)| format!("{free} MiB free for pods"),
    )
}

fn stays_healthy(node: &Node) -> Result<String, String> {
    observe(|| expect_no_pressure(node))?;
    wait_for(|| running_pod(node))?;
    Ok(free_space(node))
}

fn lower_limit(node: &Node) -> Result<String, String> {
    let before = running_pod(node)?;
    set_config(node, "limits", "disk", "\"5G\"")?;
    reload(node)?;
    wait_for_state(node, "ready");
    wait_for(|| {
        let (free, _) = free_mib(node)?;
        ensure(free < 5 << 10, free_space(node))
    })?;
    observe(|| expect_no_pressure(node))?;
    expect_same_pod(node, &before)?;
    Ok(free_space(node))
}

/// A pod that writes to its root file system, and retries on errors.
fn writer(node: &Node, name: &str) -> Value {
    pods::one_shot(node, name, &["fill", "/all"])
}

pub fn await_eviction(node: &Node, pod: &str) -> Result<Duration, String> {
    let evicted = retry(TIMEOUT, || {
        let status = get(node, &format!("pod {pod}"))?["status"].clone();
        // The reason "Evicted" is set only if the container exits with an error.
        let is_evicted = elements(&status["conditions"])
            .any(|condition| condition["reason"] == "TerminationByKubelet");
        ensure(
            is_evicted && (status["phase"] == "Failed" || status["phase"] == "Succeeded"),
            status,
        )
    });
    evicted.map(|((), waited)| waited)
}

fn evicts_only_the_writer(node: &Node) -> Result<String, String> {
    let before = running_pod(node)?;
    pods::apply(node, &[writer(node, "writer")])?;
    let waited = await_eviction(node, "writer")?;
    observe(|| expect_same_pod(node, &before))?;
    let seconds = waited.as_secs();
    Ok(format!(
        "evicted after {seconds} s; then {}",
        free_space(node)
    ))
}

fn keeps_reserve(node: &Node) -> Result<String, String> {
    // This includes blocks that ext4 reserves for itself.
    let (for_pods, free) = free_mib(node)?;
    let total = free - for_pods;
    // kubelet admits a critical pod under DiskPressure and never evicts it, so the disk stays full.
    let mut pod = writer(node, "critical-writer");
    pod["spec"]["priorityClassName"] = "system-node-critical".into();
    pods::apply(node, &[pod])?;
    wait_for(|| match free_mib(node)? {
        (0, _) => Ok(()),
        _ => Err(free_space(node)),
    })?;
    let mut reserve = 0;
    observe(|| {
        (_, reserve) = free_mib(node)?;
        ensure(
            total >= 512 && reserve + K3S_WRITES_MIB >= total,
            format!("{reserve} of {total} reserved MiB are left"),
        )
    })?;
    let log = node.kubectl(&["logs", "--tail=1", "critical-writer"])?;
    let problems = node.status()?["problems"].to_string();
    if log.contains("no space left") && problems.contains("W-LIMITS-DISK-FULL") {
        Ok(format!("{reserve} of {total} reserved MiB are left"))
    } else {
        Err(format!("{log}\n{problems}"))
    }
}
