//! Tests of k3s supervision, with the stand-in in place of k3s.
//!
//! Unless it is started exactly as the real k3s requires, the stand-in logs every violation and
//! exits. So each test that sees a ready node also checks the whole contract. Every test runs in
//! its own process and needs root; without root it fails with a one-line message.

mod adoption;
mod api_client;
mod backups;
mod balancer;
mod certificates;
mod cluster;
mod common;
mod contract;
mod crash;
mod damaged_files;
mod diagnose;
mod disk;
mod dns;
mod download;
mod drain;
mod health;
mod homes;
mod host_changes;
mod kubectl;
mod limits;
mod masters;
mod masters_snapshots;
mod old_kernel;
mod pause;
mod released;
mod reload;
mod revocation;
mod secret;
mod server_settings;
mod snapshot;
mod stop;
mod upgrade;
mod volumes;

use std::fs;
use std::time::Duration;

use hepto_tests::{Lab, Node, replace_file, until, within};
use serde_json::Value;

use crate::common::{k3s, k3s_log, node_path, stand_in_file, with_k3s};

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_hepto-node");

/// Timeout for steps that have no specified time limit.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for a stop that may use all of `k3s.drain`, 60 s: a node that is cut off from the quorum
/// gets no response to its cordon.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// Creates a lab with a single server in home 1, without starting it.
fn server() -> (Lab, Node) {
    let lab = Lab::new(PROGRAM);
    let spec = with_k3s(lab.spec(1, "mars"));
    let home = lab.home(1);
    let node = lab.node(&home, spec);
    (lab, node)
}

/// Writes the stand-in's control file, one directive per line. An empty string clears all faults.
fn inject_faults(node: &Node, args: &str) {
    let path = stand_in_file(node, "control");
    fs::create_dir_all(path.parent().expect("path has a parent")).expect("k3s data directory");
    node.claim();
    // The stand-in polls the file, and would take a truncated one for the end of all faults.
    replace_file(&path, args.as_bytes());
}

/// Creates Kubernetes objects on a server, in place of all earlier ones.
fn write_objects(server: &Node, objects: &Value) {
    let path = stand_in_file(server, "objects");
    replace_file(&path, objects.to_string().as_bytes());
}

/// Returns the current state of the objects from [`write_objects`].
fn read_objects(server: &Node) -> Value {
    let text = fs::read_to_string(stand_in_file(server, "objects")).expect("the objects");
    serde_json::from_str(&text).expect("JSON")
}

/// Returns how often the stand-in has started in this storage.
fn start_count(node: &Node) -> u64 {
    let text = fs::read_to_string(stand_in_file(node, "starts")).unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}

/// Returns the diagnostic with this code from `status --json`.
fn diagnostic(node: &Node, code: &str) -> Option<Value> {
    let status = node.status().expect("node is running");
    let mut problems = status["problems"].as_array().expect("JSON array").iter();
    problems.find(|item| item["code"] == code).cloned()
}

/// Waits until k3s is in `state`, and returns its status object.
fn wait_for_state(node: &Node, state: &str) -> Value {
    let what = format!("k3s of {} is {state}", node.name());
    let poll = || {
        let k3s = k3s(node)?;
        if k3s["state"] == state {
            return Ok(k3s);
        }
        Err(format!("{k3s}; its log:\n{}", k3s_log(node)))
    };
    within::<_, String>(TIMEOUT, &what, poll).0
}

/// Waits for the PID of the pod or the shim, in the node's PID namespace.
fn wait_for_pid(node: &Node, name: &str) -> u32 {
    let path = stand_in_file(node, name);
    let read = || {
        let text = fs::read_to_string(&path).map_err(|error| error.to_string())?;
        let line = text.lines().next().ok_or("empty")?;
        line.parse::<u32>().map_err(|error| error.to_string())
    };
    within::<_, String>(TIMEOUT, &format!("{} holds a pid", path.display()), read).0
}

/// Whether the pod or the shim received SIGTERM.
fn got_sigterm(node: &Node, name: &str) -> bool {
    fs::read_to_string(stand_in_file(node, name))
        .unwrap_or_default()
        .lines()
        .any(|line| line == "terminated")
}

/// Returns the PIDs of all k3s, shim and pod processes, in the test's PID namespace.
fn stand_in_pids() -> Vec<i32> {
    let entries = fs::read_dir("/proc").expect("/proc").flatten();
    let is_ours = |entry: &fs::DirEntry| {
        let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let args: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
        // Ignore the short-lived pod launcher.
        let lasting: [&[u8]; 4] = [b"server", b"agent", b"stand-in-shim", b"stand-in-pod"];
        let ours = args[0].ends_with(b"/k3s") || args[0].starts_with(b"containerd-shim");
        ours && args.get(1).is_some_and(|word| lasting.contains(word))
    };
    entries
        .filter(|entry| is_ours(entry))
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Waits until no stand-in process is left.
fn wait_all_exited(timeout: Duration) {
    until(timeout, "nothing of k3s runs", || {
        stand_in_pids().is_empty()
    });
}

/// Reloads a node and waits for the reload to succeed.
fn reload_and_wait(node: &Node) {
    let output = node.cli(&["reload", "--wait"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}\n{}", node.log());
}

/// Stops a node at the end of a test, so that no cgroup is left behind.
fn stop_node(mut node: Node) {
    assert!(node.stop(STOP_TIMEOUT).success(), "{}", node.log());
}
