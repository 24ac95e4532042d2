//! The cluster fixture: nodes with a real k3s or kubelab, and helpers to start, query and stop
//! them.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{Home, Inventory, Lab, Node, NodeSpec, until};
use serde_json::Value;

use crate::report::Report;
use crate::{PROGRAM, TIMEOUT};

/// Absolute path of the `hepto-node` that the nodes run instead of this build, such as a release build.
const PROGRAM_ENV: &str = "HEPTO_NODE";
/// Path of the k3s or kubelab binary.
const K3S_ENV: &str = "HEPTO_K3S";
/// Path of another build, to which the nodes are upgraded.
const NEXT_K3S_ENV: &str = "HEPTO_K3S_NEXT";
/// Path of the archive with the test images: `hepto.test/pod:1`, and a pause image under the name
/// that k3s uses.
const TEST_IMAGES_ENV: &str = "HEPTO_TEST_IMAGES";
/// Directory with further archives: the images of a real k3s release.
pub const K3S_IMAGES_ENV: &str = "HEPTO_K3S_IMAGES";
/// Limit for hepto-node's share of the startup: until every node has started its k3s.
const MAX_SUPERVISOR_STARTUP: Duration = Duration::from_secs(2);
/// Limit for the time from Ready in Kubernetes to ready in `status`.
const MAX_READY_LAG: Duration = Duration::from_secs(20);
/// Interval between polls.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A lab network with nodes in its homes.
pub struct Cluster {
    /// The simulated Internet and its homes.
    pub lab: Lab,
    /// The master, then its agents.
    pub nodes: Vec<Node>,
    /// Each home, with its inventory from before any node was started.
    homes: Vec<(Arc<Home>, Inventory)>,
}

impl Cluster {
    /// Creates nodes with these names in homes 1, 2, … without starting them. The first is the
    /// master.
    pub fn new(names: &[&str]) -> Cluster {
        let layout: Vec<(u8, &str)> = (1..).zip(names.iter().copied()).collect();
        Cluster::with_layout(&layout, |_, spec| spec)
    }

    /// Creates nodes in the given homes, which may repeat, without starting them. The first is the
    /// master. `settings` adjusts the spec of each node, numbered from 1.
    pub fn with_layout(
        layout: &[(u8, &str)],
        settings: impl Fn(u8, NodeSpec) -> NodeSpec,
    ) -> Cluster {
        let mut cluster = Cluster {
            lab: Lab::new(&program_under_test()),
            nodes: Vec::new(),
            homes: Vec::new(),
        };
        let mut homes = BTreeMap::new();
        for (number, (home, name)) in (1..).zip(layout) {
            let home: &Arc<Home> = homes.entry(home).or_insert_with(|| cluster.home(*home));
            let spec = NodeSpec {
                master: layout[0].1.to_owned(),
                ..cluster.lab.spec(number, name)
            };
            let spec = settings(number, with_k3s(spec));
            let node = cluster.lab.node(home, spec);
            install_images(&node);
            cluster.nodes.push(node);
        }
        cluster
    }

    /// Adds a home that is also checked for leftovers. Call this before starting any node.
    pub fn home(&mut self, number: u8) -> Arc<Home> {
        let home = self.lab.home(number);
        let before = Inventory::of(&home);
        self.homes.push((home.clone(), before));
        home
    }

    /// Adds an agent in any kind of home. Call this before starting any node.
    pub fn add(&mut self, home: &Arc<Home>, spec: NodeSpec) {
        let mut homes = self.homes.iter();
        if !homes.any(|(known, _)| Arc::ptr_eq(known, home)) {
            self.homes.push((home.clone(), Inventory::of(home)));
        }
        let master = self.master().name().to_owned();
        let spec = with_k3s(NodeSpec { master, ..spec });
        let node = self.lab.node(home, spec);
        install_images(&node);
        self.nodes.push(node);
    }

    /// Returns the first node.
    pub fn master(&self) -> &Node {
        &self.nodes[0]
    }

    pub fn node(&self, name: &str) -> &Node {
        let found = self.nodes.iter().find(|node| node.name() == name);
        found.expect("a node of the cluster")
    }

    pub fn node_mut(&mut self, name: &str) -> &mut Node {
        let mut nodes = self.nodes.iter_mut();
        let found = nodes.find(|node| node.name() == name);
        found.expect("a node of the cluster")
    }

    /// Starts all nodes at once and waits until they are Ready.
    ///
    /// # Panics
    /// On timeout, because no further check could run.
    pub fn start(&mut self, report: &mut Report) {
        let start = Instant::now();
        self.nodes.iter_mut().for_each(Node::start);
        for node in &self.nodes {
            node.wait_for_log("k3s is joining", TIMEOUT);
        }
        let supervisor_startup = start.elapsed();
        let count = self.nodes.len();
        retry_or_panic(&format!("{count} nodes are Ready"), || {
            let ready = ready_nodes(self.master())?;
            (ready.len() == count)
                .then_some(())
                .ok_or_else(|| format!("Ready nodes: {ready:?}\n{}", self.logs()))
        });
        let all = start.elapsed();
        report.record(
            &format!("from start to {count} Ready nodes"),
            &format!("{:.1} s", all.as_secs_f64()),
        );
        report.check(
            "status reports ready, which includes enforcing network policies, at most 20 s later",
            || {
                let start = Instant::now();
                self.nodes.iter().try_for_each(wait_until_ready)?;
                within_limit(start.elapsed(), MAX_READY_LAG)
            },
        );
        // At its first start a server waits for a peer, and a single node has none.
        if count > 1 {
            report.check(
                "hepto-node's share, until the mesh is up and every k3s is started, is at most 2 s",
                || within_limit(supervisor_startup, MAX_SUPERVISOR_STARTUP),
            );
        }
    }

    /// Stops all nodes and checks for leftovers.
    pub fn stop(&mut self, report: &mut Report) {
        let start = Instant::now();
        // Stop the master last: its agents need the API while they shut down.
        for node in self.nodes.iter_mut().rev() {
            report.check(&format!("{} stops", node.name()), || {
                let status = node.stop(TIMEOUT);
                status
                    .success()
                    .then(|| "exit code 0".to_owned())
                    .ok_or_else(|| format!("{status}\n{}", node.log()))
            });
        }
        let took = start.elapsed();
        report.check("after the stop nothing is left in any home", || {
            let homes = self.homes.iter();
            let left: Vec<String> = homes
                .flat_map(|(home, before)| Inventory::of(home).added_since(before))
                .collect();
            left.is_empty()
                .then(|| format!("stopped one after another in {:.1} s", took.as_secs_f64()))
                .ok_or_else(|| left.join("\n"))
        });
    }

    /// Returns the tail of every k3s log, for failure messages.
    pub fn logs(&self) -> String {
        self.nodes.iter().map(k3s_log_tail).collect()
    }
}

/// Returns the last 30 lines of a node's k3s log.
pub fn k3s_log_tail(node: &Node) -> String {
    let log = fs::read_to_string(data_dir(node).with_file_name("log").join("k3s.log"));
    let log = log.unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    let tail = lines[lines.len().saturating_sub(30)..].join("\n");
    format!("---- k3s of {}:\n{tail}\n", node.name())
}

/// Returns the host path of k3s's data directory.
pub fn data_dir(node: &Node) -> PathBuf {
    node.spec.storage.join(node.name()).join("rancher")
}

/// Configures a node to run the k3s from `HEPTO_K3S`.
///
/// # Panics
/// If the variable is not set.
pub fn with_k3s(spec: NodeSpec) -> NodeSpec {
    let binary = format!("binary = {:?}", this_k3s());
    spec.without("k3s").with("k3s", &binary)
}

/// Returns the path in `HEPTO_NODE`, or that of this build.
pub fn program_under_test() -> String {
    std::env::var(PROGRAM_ENV).unwrap_or_else(|_| PROGRAM.to_owned())
}

/// Returns the path in `HEPTO_K3S`.
///
/// # Panics
/// If the variable is not set.
pub fn this_k3s() -> PathBuf {
    program(K3S_ENV)
}

/// Returns the path in `HEPTO_K3S_NEXT`.
///
/// # Panics
/// If the variable is not set.
pub fn next_k3s() -> PathBuf {
    program(NEXT_K3S_ENV)
}

fn program(variable: &str) -> PathBuf {
    let program = std::env::var_os(variable).unwrap_or_else(|| {
        panic!("{variable} names no program: run `make test-cluster`, or `{K3S_ENV}=/usr/local/bin/k3s make test-k3s`")
    });
    program.into()
}

/// Copies the image archives to k3s's airgap directory.
pub fn install_images(node: &Node) {
    node.claim();
    let images = data_dir(node).join("agent/images");
    fs::create_dir_all(&images).expect("create the airgap directory");
    let own = std::env::var_os(TEST_IMAGES_ENV)
        .unwrap_or_else(|| panic!("{TEST_IMAGES_ENV} names no archive: run `make test-cluster`"));
    let mut archives = vec![PathBuf::from(own)];
    if let Some(more) = std::env::var_os(K3S_IMAGES_ENV) {
        let entries = fs::read_dir(&more).expect("read the image directory");
        archives.extend(entries.flatten().map(|entry| entry.path()));
    }
    for archive in archives {
        let name = archive.file_name().expect("an archive has a name");
        fs::copy(&archive, images.join(name))
            .unwrap_or_else(|error| panic!("{}: {error}", archive.display()));
    }
}

/// Returns the names of the nodes that are Ready in Kubernetes.
pub fn ready_nodes(master: &Node) -> Result<Vec<String>, String> {
    let nodes = json(master, &["get", "nodes"])?;
    let is_ready = |node: &&Value| {
        let conditions = node["status"]["conditions"].as_array();
        let mut ready = conditions.into_iter().flatten();
        ready.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    };
    let items = nodes["items"].as_array().into_iter().flatten();
    let names = items
        .filter(is_ready)
        .filter_map(|node| node["metadata"]["name"].as_str());
    Ok(names.map(str::to_owned).collect())
}

/// Runs `kubectl … -o json` and parses the output.
pub fn json(master: &Node, arguments: &[&str]) -> Result<Value, String> {
    let text = master.kubectl(&[arguments, &["-o", "json"]].concat())?;
    serde_json::from_str(&text).map_err(|error| format!("{error} in {text}"))
}

/// Returns the UID of `kube-system` as a cluster ID. Fails unless all `nodes` agree on it.
pub fn cluster_id(nodes: &[Node]) -> Result<String, String> {
    let query = |node: &Node| {
        let uid = "jsonpath={.metadata.uid}";
        node.kubectl(&["get", "namespace", "kube-system", "-o", uid])
    };
    let ids: Vec<String> = nodes.iter().map(query).collect::<Result<_, _>>()?;
    let are_equal = ids.iter().all(|id| *id == ids[0]);
    are_equal
        .then(|| ids[0].clone())
        .ok_or_else(|| format!("{ids:?}"))
}

/// Like [`retry`] with the default timeout.
///
/// # Panics
/// On timeout, with the last error.
pub fn retry_or_panic<T>(what: &str, poll: impl FnMut() -> Result<T, String>) -> (T, Duration) {
    retry(TIMEOUT, poll).unwrap_or_else(|error| panic!("{what}: {error}"))
}

/// Like [`retry`] with the default timeout, for `anyhow` errors.
pub fn eventually<T>(mut poll: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let result = retry(TIMEOUT, || poll().map_err(|error| format!("{error:#}")));
    result.map(|(value, _)| value).map_err(anyhow::Error::msg)
}

/// Polls until the result is `Ok`. Returns the value and the elapsed time, or the last error on
/// timeout.
pub fn retry<T>(
    timeout: Duration,
    mut poll: impl FnMut() -> Result<T, String>,
) -> Result<(T, Duration), String> {
    let (timeout, start) = (hepto_tests::scale_timeout(timeout), Instant::now());
    loop {
        match poll() {
            Ok(response) => return Ok((response, start.elapsed())),
            Err(error) if start.elapsed() > timeout => {
                return Err(format!("not within {} s: {error}", timeout.as_secs()));
            }
            // Each poll spawns processes, so keep the rate low.
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Returns the PID of k3s from `status`.
pub fn k3s_pid(node: &Node) -> Result<i32, String> {
    let status = node.status()?;
    let pid = status["k3s"]["pid"].as_i64().ok_or("k3s is not running")?;
    i32::try_from(pid).map_err(|error| error.to_string())
}

/// Returns the parent PID of a process.
pub fn parent(pid: i32) -> Result<i32, String> {
    let status =
        fs::read_to_string(format!("/proc/{pid}/status")).map_err(|error| error.to_string())?;
    let line = status.lines().find_map(|line| line.strip_prefix("PPid:"));
    line.and_then(|parent| parent.trim().parse().ok())
        .ok_or_else(|| format!("process {pid} has no parent"))
}

/// Sets `key = value` in a section of a node's config file, replacing any previous value.
pub fn set_config(node: &Node, section: &str, key: &str, value: &str) -> Result<(), String> {
    let text = fs::read_to_string(&node.config).map_err(|error| error.to_string())?;
    let header = format!("[{section}]\n");
    let (before, rest) = text
        .split_once(&header)
        .ok_or_else(|| format!("there is no [{section}] in {text}"))?;
    let (own, after) = rest.split_at(rest.find("\n[").map_or(rest.len(), |tail| tail + 1));
    let others = own
        .lines()
        .filter(|line| !line.starts_with(&format!("{key} = ")));
    let others: String = others.map(|line| format!("{line}\n")).collect();
    let text = format!("{before}{header}{key} = {value}\n{others}{after}");
    fs::write(&node.config, text).map_err(|error| error.to_string())
}

/// Runs a `hepto-node` command. Returns its stderr, as an error if it failed.
pub fn run_cli(node: &Node, args: &[&str]) -> Result<String, String> {
    let output = node.cli(args);
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() {
        return Ok(stderr);
    }
    Err(stderr)
}

/// Runs `reload --wait` and returns its last line.
pub fn reload(node: &Node) -> Result<String, String> {
    let stderr = run_cli(node, &["reload", "--wait"])?;
    Ok(stderr.lines().last().unwrap_or_default().to_owned())
}

/// Waits until `status` reports k3s as ready.
fn wait_until_ready(node: &Node) -> Result<(), String> {
    let ready = || {
        let k3s = node.status()?["k3s"].clone();
        (k3s["state"] == "ready")
            .then_some(())
            .ok_or_else(|| format!("{}: {k3s}", node.name()))
    };
    retry(TIMEOUT, ready).map(drop)
}

/// Waits until `status` reports k3s in `state`.
pub fn wait_for_state(node: &Node, state: &str) {
    let is_in_state = || {
        node.status()
            .is_ok_and(|status| status["k3s"]["state"] == state)
    };
    until(
        TIMEOUT,
        &format!("k3s of {} is {state}", node.name()),
        is_in_state,
    );
}

/// Formats a duration, as an error if it exceeds the limit.
pub fn within_limit(took: Duration, limit: Duration) -> Result<String, String> {
    let limit = hepto_tests::scale_timeout(limit);
    let seconds = format!("{:.2} s", took.as_secs_f64());
    if took <= limit {
        return Ok(seconds);
    }
    Err(format!("{seconds}, at most {} s", limit.as_secs_f64()))
}

/// Runs a command on the host of a home. Returns its stdout, or its stderr as an error.
pub fn run(home: &Home, command: &mut Command) -> Result<String, String> {
    let child = home
        .space()
        .spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    let output = child
        .map_err(|error| error.to_string())?
        .wait_with_output()
        .map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(text(&output.stderr)),
    }
}
