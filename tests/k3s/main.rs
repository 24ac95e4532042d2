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
mod k3s_node;
mod kubectl;
mod lan_access;
mod limits;
mod logs;
mod master_move;
mod master_roles;
mod master_snapshot;
mod masters;
mod masters_recovery;
mod old_kernel;
mod pause;
mod pod_check;
mod released;
mod reload;
mod revocation;
mod rollout;
mod secret;
mod server_settings;
mod stop;
mod storage;
mod upgrade;
mod volumes;

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_tests::{Lab, Node, ensure, enter, find_by, replace_file, until, within};
use serde_json::Value;

use crate::k3s_node::{k3s_log, node_path, ready_nodes, stand_in_file, with_k3s};

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_hepto-node");

/// Timeout for steps that have no specified time limit. It only guards against a hang.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The address of the metrics and the status page, in each home.
const METRICS: &str = "127.0.0.1:9586";
/// A server and one agent.
const PAIR: [&str; 2] = ["mars", "venus"];
/// A server and two agents.
const TRIO: [&str; 3] = ["mars", "venus", "pluto"];

/// Creates a server and its agents, each in its own home, without starting them.
fn cluster(names: &[&str]) -> (Lab, Vec<Node>) {
    let lab = Lab::new(PROGRAM);
    let nodes = lab.nodes_with(names, with_k3s);
    (lab, nodes)
}

/// Creates a lab with a single server in home 1, without starting it.
fn server() -> (Lab, Node) {
    let (lab, mut nodes) = cluster(&["mars"]);
    (lab, nodes.remove(0))
}

/// Adds lines to a section of the config file.
fn add_setting(node: &Node, section: &str, lines: &str) {
    let header = format!("[{section}]\n");
    node.edit_config(&header, &format!("{header}{lines}\n"));
}

/// Starts a node, waits until k3s is ready, and returns its status object.
fn start_ready(node: &mut Node) -> Value {
    node.start();
    wait_for_state(node, "ready")
}

/// Starts all nodes at once, and waits until every k3s is ready.
fn start_all(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::start);
    for node in nodes {
        wait_for_state(node, "ready");
    }
}

/// Starts a pod that outlives k3s, and returns its PID.
fn start_pod(node: &Node) -> u32 {
    inject_faults(node, "leave-children\n");
    wait_for_pid(node, "shim");
    wait_for_pid(node, "pod")
}

/// Starts a node and a pod in it. Returns the pod's PID.
fn start_with_pod(node: &mut Node) -> u32 {
    start_ready(node);
    start_pod(node)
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

/// Returns the `k3s` object of `status --json`.
fn k3s(node: &Node) -> Result<Value, String> {
    Ok(node.status()?["k3s"].clone())
}

/// Waits until the stand-in has started `count` times.
fn wait_for_start(node: &Node, count: u64) {
    let what = format!("start {count} of k3s on {}", node.name());
    until(TIMEOUT, &what, || start_count(node) >= count);
}

/// Waits until a master lists exactly these nodes as Ready, in alphabetical order.
fn wait_for_ready_nodes(master: &Node, names: &[&str]) {
    within(TIMEOUT, &format!("{names:?} are Ready"), || {
        let ready = ready_nodes(master);
        ensure(ready == names, format!("{ready:?}"))
    });
}

/// Waits for a problem whose `field` contains each of `parts`.
fn wait_for_problem_with(node: &Node, code: &str, field: &str, parts: &[&str]) {
    node.wait_for_status(TIMEOUT, &format!("{code} with {parts:?}"), |status| {
        let problem = find_by(&status["problems"], "code", code);
        problem.is_some_and(|problem| contains_all(&problem[field], parts))
    });
}

/// Waits until the k3s detail in `status` contains each of `parts`.
fn wait_for_detail(node: &Node, parts: &[&str]) {
    node.wait_for_status(TIMEOUT, &format!("k3s reports {parts:?}"), |status| {
        contains_all(&status["k3s"]["detail"], parts)
    });
}

fn contains_all(text: &Value, parts: &[&str]) -> bool {
    parts.iter().all(|part| text.to_string().contains(part))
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
fn stand_in_pids() -> BTreeSet<i32> {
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
fn wait_all_exited() {
    until(TIMEOUT, "nothing of k3s runs", || {
        stand_in_pids().is_empty()
    });
}

/// Reloads a node without waiting for the result.
fn request_reload(node: &Node) {
    node.run(&["reload"]).success();
}

/// Lists the entries of a directory whose names start with `prefix`.
fn entries_with_prefix(directory: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("a directory").flatten();
    let found = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    found.map(|entry| entry.path()).collect()
}

/// Returns the node's response to an HTTP request to [`METRICS`].
fn fetch(node: &Node, path: &str) -> String {
    enter(node.home().space(), || {
        let mut stream = TcpStream::connect(METRICS)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {METRICS}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        io::read_to_string(stream)
    })
}

/// Stops a node at the end of a test, so that no cgroup is left behind.
fn stop_node(mut node: Node) {
    node.shut_down();
}
