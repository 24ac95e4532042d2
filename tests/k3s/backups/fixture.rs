//! A cluster whose nodes are in different homes and have their own disks.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use hepto_tests::{Lab, Node, NodeSpec, RepositoryCopy, ensure, stdout, until, within};
use serde_json::Value;

use super::OPERATION_TIMEOUT;
use crate::k3s_node::{ZONE, generate_operator_key, k3s_log, ready_nodes, stand_in_file, with_k3s};
use crate::{PROGRAM, TIMEOUT};

/// The master, the usual primary, and another agent.
pub const NODES: [&str; 3] = ["mars", "venus", "pluto"];
/// The line in `[backup]` with which a node offers space.
pub const OFFER: &str = "space = \"1G\"";

pub struct Cluster {
    pub lab: Lab,
    /// The first one is a master.
    pub nodes: Vec<Node>,
    /// The private key of the snapshot recipient.
    pub key: PathBuf,
}

impl Cluster {
    /// Starts [`NODES`], which all offer space.
    pub fn start() -> Cluster {
        Cluster::start_with(&NODES, |spec| spec.with("backup", OFFER))
    }

    /// Starts nodes with adjusted settings, and waits until all are Ready.
    pub fn start_with(names: &[&str], settings: impl Fn(NodeSpec) -> NodeSpec) -> Cluster {
        let mut cluster = Cluster::create(names, settings);
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_until_ready();
        cluster
    }

    /// Creates nodes with adjusted settings, without starting them.
    pub fn create(names: &[&str], settings: impl Fn(NodeSpec) -> NodeSpec) -> Cluster {
        // `make bench-backup` selects the release build.
        let lab = Lab::new(std::env::var("HEPTO_NODE").as_deref().unwrap_or(PROGRAM));
        let (key, recipient) = generate_operator_key(&lab, "operator.key");
        let node = |(number, name): (u8, &&str)| {
            let spec = lab.spec(number, name).with_master(names[0]);
            // Mount before creating the home, which copies the mount table.
            fs::create_dir(&spec.storage).expect("create the storage directory");
            mount(&["-t", "tmpfs", "-o", "mode=755", "tmpfs"], &spec.storage);
            // The homes share one network, so their zones would not differ by themselves.
            let zone = format!("args = [\"--node-label={ZONE}=home-of-{name}\"]");
            let spec = with_k3s(spec).with("k3s", &zone);
            let spec = spec.with("snapshot", &recipient);
            let spec = spec.with("snapshot", "every = \"never\"");
            lab.node(&lab.home(number), settings(spec))
        };
        let nodes = (1..).zip(names).map(node).collect();
        Cluster { lab, nodes, key }
    }

    pub fn wait_until_ready(&self) {
        for node in &self.nodes {
            let is_ready = |status: &Value| status["k3s"]["state"] == "ready";
            node.wait_for_status(OPERATION_TIMEOUT, "k3s is ready", is_ready);
        }
        until(OPERATION_TIMEOUT, "all nodes are Ready", || {
            ready_nodes(self.master()).len() == self.nodes.len()
        });
    }

    /// Starts a stopped node, which may be offline, and waits until its supervisor responds.
    pub fn restart(&mut self, name: &str) {
        let node = self.node_mut(name);
        node.start();
        within(OPERATION_TIMEOUT, "the node starts", || node.try_overlay());
    }

    pub fn master(&self) -> &Node {
        &self.nodes[0]
    }

    pub fn node(&self, name: &str) -> &Node {
        let found = self.nodes.iter().find(|node| node.name() == name);
        found.expect("a node of the cluster")
    }

    pub fn node_mut(&mut self, name: &str) -> &mut Node {
        let found = self.nodes.iter_mut().find(|node| node.name() == name);
        found.expect("a node of the cluster")
    }

    /// Sends a request to the API as an administrator.
    pub fn api(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let arguments = ["raw", method, path, &body.to_string()];
        let response = self.master().kubectl(&arguments)?;
        serde_json::from_str(&response).map_err(|error| format!("{error}: {response}"))
    }

    pub fn get(&self, path: &str) -> Result<Value, String> {
        self.api("GET", path, &Value::Null)
    }

    /// Deletes an object, and waits until it is gone.
    pub fn delete(&self, path: &str) {
        self.api("DELETE", path, &Value::Null).expect(path);
        self.wait_until_gone(path);
    }

    pub fn wait_until_gone(&self, path: &str) {
        until(OPERATION_TIMEOUT, path, || {
            self.get(path).is_err_and(|error| error.contains("404"))
        });
    }

    /// Returns the controller's record of the namespace `blog`.
    pub fn record(&self) -> Result<Value, String> {
        let config_map =
            self.get("/api/v1/namespaces/kube-system/configmaps/hepto-volumes.blog")?;
        Ok(serde_json::from_str(text(&config_map["data"], "record.json")).expect("JSON"))
    }

    /// Runs a `volume` command on the master, which must succeed. Only a refusal is retried: on a
    /// busy machine, a node can briefly be unreachable or not Ready.
    pub fn run(&self, arguments: &str) -> Value {
        let run = || match self.master().volume(arguments) {
            Err(error) if error.contains("[E-VOLUME-REFUSED") => Err(error),
            result => Ok(result),
        };
        let (result, _) = within(OPERATION_TIMEOUT, arguments, run);
        result.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs a `volume` command as another one has printed it.
    pub fn run_printed(&self, command: &str) -> Value {
        self.run(
            command
                .trim()
                .strip_prefix("hepto-node volume ")
                .expect(command),
        )
    }

    /// Repeats a `volume` command until it succeeds, for use while the cluster recovers from a fault.
    pub fn run_with_retries(&self, arguments: &str) -> Value {
        let run = || self.master().volume(arguments);
        within(OPERATION_TIMEOUT, arguments, run).0
    }

    /// Runs a `volume` command that must fail with this code. As in [`Cluster::run`], a refusal
    /// that is not the expected error is retried.
    pub fn assert_refused(&self, arguments: &str, code: &str) {
        let run = || {
            let error = self.master().volume(arguments).expect_err(arguments);
            let is_final =
                !error.contains("[E-VOLUME-REFUSED") || error.contains(&format!("[{code}"));
            ensure(is_final, &error).map(|()| error)
        };
        let (error, _) = within(OPERATION_TIMEOUT, arguments, run);
        assert!(error.contains(&format!("[{code}")), "{code}: {error}");
    }

    /// Waits until the status of a volume meets a condition, and returns it.
    pub fn wait_for_volume(
        &self,
        name: &str,
        what: &str,
        is_met: impl Fn(&Value) -> bool,
    ) -> Value {
        let poll = || {
            let volume = self.master().volume_status(name)?;
            ensure(is_met(&volume), &volume).map(|()| volume)
        };
        within(OPERATION_TIMEOUT, &format!("{name} {what}"), poll).0
    }

    /// Waits until a volume is in this state. Returns its status.
    pub fn wait_for_state(&self, name: &str, state: &str) -> Value {
        self.wait_for_volume(name, state, |volume| volume["state"] == state)
    }

    /// Waits until exactly these nodes back up a volume. Returns its status.
    pub fn wait_for_backups(&self, name: &str, nodes: &[&str]) -> Value {
        let poll = || self.master().check_backups(name, nodes);
        within(OPERATION_TIMEOUT, "the backups exist", poll).0
    }

    /// Waits until `status` on the master has a problem that mentions `text`, or has none.
    pub fn wait_for_problem(&self, text: &str, is_expected: bool) {
        let what = format!("a problem mentions {text}: {is_expected}");
        within(OPERATION_TIMEOUT, &what, || {
            let problems = self.master().problems_about(text)?;
            ensure(problems.is_empty() != is_expected, format!("{problems:?}"))
        });
    }

    pub fn wait_for_operations(&self) {
        within(2 * OPERATION_TIMEOUT, "no operation is in progress", || {
            let operations = self.master().volume("list")?["operations"].take();
            ensure(operations.as_array().is_some_and(Vec::is_empty), operations)
        });
    }

    /// Returns the directory of a volume's repository on a backup node.
    pub fn repository(&self, name: &str, node: &str) -> PathBuf {
        let volume = self.wait_for_volume(name, "has an ID", |volume| volume["id"].is_string());
        let directory = self.node(node).backup_directory();
        directory.join(volume["id"].as_str().expect("an ID"))
    }

    pub fn copy_repository(&self, name: &str, node: &str) -> RepositoryCopy {
        let storage = &self.node(node).spec.storage;
        RepositoryCopy::new(&self.repository(name, node), storage, &self.key)
    }

    /// Stops the agents, and then the master.
    pub fn stop(mut self) {
        while let Some(mut node) = self.nodes.pop() {
            node.shut_down();
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for node in &self.nodes {
            let containers = fs::read_to_string(stand_in_file(node, "containers"));
            let logs = k3s_log(node) + &containers.unwrap_or_default();
            println!("---- k3s and containers of {}:\n{logs}", node.name());
        }
    }
}

/// Fills a node's disk until it is dropped.
pub struct FullDisk(PathBuf);

impl FullDisk {
    pub fn new(node: &Node) -> FullDisk {
        let storage = &node.spec.storage;
        // A tmpfs cannot shrink below what it holds, and the node keeps writing.
        within(TIMEOUT, "the disk shrinks", || {
            let usage = rustix::fs::statvfs(storage).expect("statvfs");
            let size = (usage.f_blocks - usage.f_bfree) * usage.f_frsize + (1 << 20);
            let mut command = Command::new("mount");
            let options = format!("remount,size={size}");
            stdout(command.args(["-o", &options]).arg(storage))
        });
        let mut file = fs::File::create(storage.join("filler")).expect("create a file");
        while file.write_all(&[1; 4096]).is_ok() {}
        FullDisk(storage.clone())
    }
}

impl Drop for FullDisk {
    fn drop(&mut self) {
        mount(&["-o", "remount,size=50%"], &self.0);
        fs::remove_file(self.0.join("filler")).expect("remove the file");
    }
}

fn mount(arguments: &[&str], point: &Path) {
    stdout(Command::new("mount").args(arguments).arg(point)).expect("mount");
}

/// Returns a string field of a JSON object.
pub fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    let value = object[key].as_str();
    value.unwrap_or_else(|| panic!("no {key} in {object}"))
}

/// Returns bytes that neither compress nor deduplicate.
pub fn random_bytes(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    let mut source = fs::File::open("/dev/urandom").expect("open /dev/urandom");
    std::io::Read::read_exact(&mut source, &mut bytes).expect("read /dev/urandom");
    bytes
}

/// Adds [`OFFER`] to a running node without a `[backup]` table.
pub fn offer_space(node: &Node) {
    let config = fs::read_to_string(&node.config).expect("read the config");
    fs::write(&node.config, format!("{config}[backup]\n{OFFER}\n")).expect("write the config");
    node.reload();
}
