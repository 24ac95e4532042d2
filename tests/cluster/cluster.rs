//! The cluster fixture: nodes with a real k3s binary, which start and stop together.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use hepto_tests::{Home, Inventory, Lab, Node, NodeSpec, ensure};

use crate::check::{retry, retry_or_panic, seconds_since, wait_for};
use crate::node::{data_dir, k3s_log, k3s_log_tail, stop, wait_for_state};
use crate::objects::{elements, get, has_condition, kubectl};
use crate::report::Report;
use crate::{PROGRAM, TIMEOUT};

/// Absolute path of the `hepto-node` that the nodes run instead of this build, such as a release build.
pub const PROGRAM_ENV: &str = "HEPTO_NODE";
/// Path of the k3s binary.
const K3S_ENV: &str = "HEPTO_K3S";
/// Path of another build, to which the nodes are upgraded.
const NEXT_K3S_ENV: &str = "HEPTO_K3S_NEXT";
/// Path of the archive with the test images: `hepto.test/pod:1`, and a pause image under the name
/// that k3s uses.
pub const TEST_IMAGES_ENV: &str = "HEPTO_TEST_IMAGES";
/// Directory with further archives: the images of a real k3s release.
pub const K3S_IMAGES_ENV: &str = "HEPTO_K3S_IMAGES";

/// A lab network with nodes in its homes. Each node's storage is the mount point of a disk.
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

    /// Like [`Cluster::new`], with an anchor in each of the first three homes. If `masters` is
    /// empty, the first node is the only master.
    pub fn with_masters(
        names: &[&str],
        masters: &[&str],
        settings: impl Fn(NodeSpec) -> NodeSpec,
    ) -> Cluster {
        let layout: Vec<(u8, &str)> = (1..).zip(names.iter().copied()).collect();
        Cluster::with_layout(&layout, |_, mut spec| {
            spec.masters = masters.iter().map(|name| (*name).to_owned()).collect();
            spec.anchors = (1..=3)
                .map(|home| format!("2001:db8:77::1:{home}"))
                .collect();
            settings(spec)
        })
    }

    /// Creates nodes in the given homes, which may repeat, without starting them. The first is the
    /// master. `settings` adjusts the spec of each node, numbered from 1.
    pub fn with_layout(
        layout: &[(u8, &str)],
        settings: impl Fn(u8, NodeSpec) -> NodeSpec,
    ) -> Cluster {
        let mut cluster = Cluster {
            lab: Lab::new(&program_under_test()).with_disks(),
            nodes: Vec::new(),
            homes: Vec::new(),
        };
        let mut homes = BTreeMap::new();
        for (number, (home, name)) in (1..).zip(layout) {
            let home: &Arc<Home> = homes.entry(home).or_insert_with(|| cluster.home(*home));
            let spec = cluster.lab.spec(number, name).with_master(layout[0].1);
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
        let what = "hepto-node's share of the startup, until every k3s is started";
        report.record(what, &seconds_since(start));
        retry_or_panic("all nodes are Ready", || self.check_nodes_ready());
        let what = format!("from start to {} Ready nodes", self.nodes.len());
        report.record(&what, &seconds_since(start));
        self.wait_for_ready_status();
        let what = "from start to a ready status, which includes enforcing network policies";
        report.record(what, &seconds_since(start));
    }

    /// Checks that all nodes are Ready in Kubernetes.
    pub fn check_nodes_ready(&self) -> Result<(), String> {
        let ready = ready_nodes(self.master())?;
        if ready.len() != self.nodes.len() {
            return Err(format!("Ready nodes: {ready:?}\n{}", self.logs()));
        }
        Ok(())
    }

    /// Waits until the `status` of every node reports k3s as ready.
    pub fn wait_for_ready_status(&self) {
        for node in &self.nodes {
            wait_for_state(node, "ready");
        }
    }

    /// Waits until all nodes are ready, both in Kubernetes and in `status`.
    pub fn wait_until_ready(&self) {
        // Masters join one at a time, and each imports its images.
        let ready = retry(3 * TIMEOUT, || self.check_nodes_ready());
        ready.unwrap_or_else(|error| panic!("all nodes are Ready: {error}"));
        self.wait_for_ready_status();
    }

    /// Takes the home of a node offline.
    pub fn disconnect(&self, node: &Node) {
        self.lab.internet.cut(node.home()).expect("disconnect");
    }

    pub fn reconnect(&self, node: &Node) {
        self.lab.internet.heal(node.home()).expect("reconnect");
    }

    /// Stops all nodes and checks for leftovers.
    pub fn stop(&mut self, report: &mut Report) {
        let start = Instant::now();
        // Stop the master last: its agents need the API while they shut down.
        for node in self.nodes.iter_mut().rev() {
            report.check(&format!("{} stops", node.name()), || {
                stop(node).map(|()| "exit code 0".to_owned())
            });
        }
        let took = start.elapsed();
        report.check("after the stop nothing is left in any home", || {
            let homes = self.homes.iter();
            let left: Vec<String> = homes
                .flat_map(|(home, before)| Inventory::of(home).added_since(before))
                .collect();
            if left.is_empty() {
                Ok(format!(
                    "stopped one after another in {:.1} s",
                    took.as_secs_f64()
                ))
            } else {
                Err(left.join("\n"))
            }
        });
    }

    /// Saves each node's config, status and logs, and the state of the pods.
    pub fn save_logs(&self, directory: &Path) {
        fs::create_dir_all(directory).expect("create the directory");
        for node in &self.nodes {
            let config = fs::read_to_string(&node.config).unwrap_or_default();
            let list = "get nodes,pods,pvc,events -A --output=wide --request-timeout=5s";
            let objects = kubectl(node, list);
            for (extension, text) in [
                ("toml", config),
                ("log", node.log()),
                ("k3s.log", k3s_log(node)),
                ("status", node.run(&["status", "--all"]).text),
                ("objects", objects.unwrap_or_else(|error| error)),
            ] {
                let file = directory.join(format!("{}.{extension}", node.name()));
                fs::write(file, text).expect("write the log");
            }
        }
        println!("the logs are in {}", directory.display());
    }

    /// Returns the tail of every k3s log, for failure messages.
    pub fn logs(&self) -> String {
        self.nodes.iter().map(k3s_log_tail).collect()
    }
}

/// Configures a node to run the k3s from `HEPTO_K3S`.
///
/// # Panics
/// If the variable is not set.
pub fn with_k3s(spec: NodeSpec) -> NodeSpec {
    spec.with_k3s(&this_k3s())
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
    required_path(K3S_ENV)
}

/// Returns the path in `HEPTO_K3S_NEXT`.
///
/// # Panics
/// If the variable is not set.
pub fn next_k3s() -> PathBuf {
    required_path(NEXT_K3S_ENV)
}

fn required_path(variable: &str) -> PathBuf {
    let Some(path) = std::env::var_os(variable) else {
        panic!("{variable} is not set: run `make test-k3s`");
    };
    path.into()
}

/// Returns the archives that every node imports.
pub fn image_archives() -> Vec<PathBuf> {
    let mut archives = vec![required_path(TEST_IMAGES_ENV)];
    let entries = fs::read_dir(required_path(K3S_IMAGES_ENV)).expect("read the image directory");
    archives.extend(entries.flatten().map(|entry| entry.path()));
    archives
}

/// Copies the image archives to k3s's airgap directory.
pub fn install_images(node: &Node) {
    node.claim();
    let images = data_dir(node).join("agent/images");
    fs::create_dir_all(&images).expect("create the airgap directory");
    for archive in image_archives() {
        let name = archive.file_name().expect("an archive has a name");
        fs::copy(&archive, images.join(name))
            // It must survive a power cut.
            .and_then(|_| fs::File::open(images.join(name))?.sync_all())
            .unwrap_or_else(|error| panic!("{}: {error}", archive.display()));
    }
}

/// Returns the names of the nodes that are Ready in Kubernetes.
pub fn ready_nodes(master: &Node) -> Result<Vec<String>, String> {
    let nodes = get(master, "nodes")?;
    let names = elements(&nodes["items"])
        .filter(|node| has_condition(node, "Ready"))
        .filter_map(|node| node["metadata"]["name"].as_str());
    Ok(names.map(str::to_owned).collect())
}

/// Returns the UID of `kube-system` as a cluster ID. Fails unless all `nodes` agree on it.
pub fn cluster_id(nodes: &[Node]) -> Result<String, String> {
    let query = |node: &Node| {
        let uid = "jsonpath={.metadata.uid}";
        node.kubectl(&["get", "namespace", "kube-system", "-o", uid])
    };
    let ids: Vec<String> = nodes.iter().map(query).collect::<Result<_, _>>()?;
    ensure(ids.iter().all(|id| *id == ids[0]), format!("{ids:?}"))?;
    Ok(ids[0].clone())
}

/// Checks that `nodes` still belong to the cluster with the ID `before`.
pub fn check_same_cluster(nodes: &[Node], before: &str) -> Result<(), String> {
    let after = wait_for(|| cluster_id(nodes))?;
    let error = format!("the cluster ID changed from {before} to {after}");
    ensure(after == before, error)
}
