//! The lifecycle of the demo's homes: setup, readiness, description and teardown.

use std::env;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use hepto_base::table;
use hepto_lab::{Internet, LAN};
use ipnet::IpNet;
use nix::unistd::mkdtemp;

use super::home::HomeNode;
use super::interrupt::Interrupt;
use super::k3s::K3s;
use super::master::Master;
use super::progress::{Progress, print_stderr};
use super::status::Status;
use super::{images, k3s_binary};

const CLUSTER: &str = "demo";
/// The IPv4 address of every home's router.
pub const ROUTER: &str = "192.168.77.254";

/// The seven dwarfs of Snow White, and the thirteen of The Hobbit.
const NAMES: [&str; 20] = [
    "grumpy", "sleepy", "happy", "doc", "bashful", "sneezy", "dopey", "balin", "dwalin", "fili",
    "kili", "dori", "nori", "ori", "oin", "gloin", "bifur", "bofur", "bombur", "thorin",
];

/// Timeout for the full mesh to form. Much longer than the documented time.
const MESH_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for k3s to be ready on all nodes. The first start unpacks it and creates certificates.
const K3S_TIMEOUT: Duration = Duration::from_secs(600);
/// After this many restarts, k3s is considered to have failed.
const MAX_K3S_RESTARTS: u64 = 3;
/// Timeout for a mesh-only node to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for a node to stop if k3s has pods to terminate.
const K3S_STOP_TIMEOUT: Duration = Duration::from_secs(120);

/// The result of checking one node's status.
enum Readiness {
    /// The condition holds. Contains the progress message.
    Ready(String),
    /// The condition does not hold yet. Contains the reason.
    Pending(String),
}

/// The homes and the network between them. Dropping it stops the nodes and removes everything.
#[derive(Debug)]
pub struct Homes {
    /// The network between the homes.
    pub internet: Internet,
    /// The homes, the master first.
    pub homes: Vec<HomeNode>,
    /// The temporary directory with all files.
    pub directory: PathBuf,
    /// The k3s that the nodes run, if any. Set it before [`Self::build`].
    pub k3s: Option<K3s>,
    program: PathBuf,
    kind: &'static str,
    kept: bool,
}

impl Homes {
    /// Creates the simulated Internet, without homes, and a temporary directory.
    ///
    /// # Errors
    /// Fails on a kernel or disk error.
    pub fn open(is_for_k3s: bool) -> anyhow::Result<Homes> {
        let program = env::current_exe().context("cannot find the path of this executable")?;
        let internet = Internet::open(&[net(&format!("{ROUTER}/24")), net("2001:db8:77::fe/48")])?;
        // k3s and its images take gigabytes, and /tmp is often in memory.
        let parent = if is_for_k3s && env::var_os("TMPDIR").is_none() {
            PathBuf::from("/var/tmp")
        } else {
            env::temp_dir()
        };
        let directory = mkdtemp(&parent.join("hepto-demo.XXXXXX"))
            .with_context(|| format!("cannot create a directory in {}", parent.display()))?;
        Ok(Homes {
            internet,
            homes: Vec::new(),
            program,
            directory,
            k3s: None,
            kind: "macvlan",
            kept: false,
        })
    }

    /// Builds the homes and writes their nodes' config and key files.
    ///
    /// # Errors
    /// Fails on a kernel or disk error, or if the demo is interrupted.
    pub fn build(
        &mut self,
        count: usize,
        progress: &Progress,
        interrupt: &Interrupt,
    ) -> anyhow::Result<()> {
        progress.step(&format!("building {count} homes"), count);
        for (number, name) in (1u8..).zip(&NAMES[..count]) {
            interrupt.check()?;
            let addresses = [
                net(&format!("192.168.77.{number}/24")),
                net(&format!("2001:db8:77::{number:x}/64")),
            ];
            let home = self.internet.home(&format!("home-{name}"), &addresses)?;
            let config = self.directory.join(format!("{name}.toml"));
            progress.part(&format!("home of {name}: 192.168.77.{number}"));
            self.homes.push(HomeNode::new(name, home, config));
        }
        if self
            .homes
            .iter()
            .any(|home_node| home_node.home.has_ipvlan())
        {
            self.kind = "ipvlan";
        }
        self.generate_keys()?;
        for (number, home_node) in (1u8..).zip(&self.homes) {
            let text = self.config(number, home_node.name);
            fs::write(&home_node.config, text)
                .with_context(|| format!("cannot write {}", home_node.config.display()))?;
        }
        Ok(())
    }

    fn generate_keys(&self) -> anyhow::Result<()> {
        for kind in ["overlay", "cluster"] {
            let output = Command::new(&self.program)
                .args(["keys", "generate", kind, "--out"])
                .arg(self.key(kind))
                .output()
                .context("cannot run hepto-node keys generate")?;
            ensure!(
                output.status.success(),
                "cannot generate the {kind} key: {}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
        Ok(())
    }

    fn key(&self, kind: &str) -> PathBuf {
        self.directory.join(format!("{kind}.key"))
    }

    /// Renders a config file like one that an owner would write. Each node has its own IPv6 /56,
    /// from which the nodes detect that they are in different homes.
    fn config(&self, number: u8, name: &str) -> String {
        let storage = self.directory.join("storage").join(name);
        let k3s = match &self.k3s {
            Some(k3s) => k3s.settings(number == 1),
            None => "enabled = false".to_owned(),
        };
        format!(
            r#"[node]
name = "{name}"
storage = {storage:?}

[network]
interface = "{LAN}"
mode = "{kind}"
addresses = ["192.168.77.{host}/24", "2001:db8:77:{number:x}00::1/48"]
gateways = ["{ROUTER}", "2001:db8:77::fe"]
dns = ["{ROUTER}"]

[cluster]
name = "{CLUSTER}"
master = "{master}"
anchors = ["192.168.77.101", "2001:db8:77:200::1"]
overlay_key_file = {overlay:?}
cluster_key_file = {cluster:?}

[k3s]
{k3s}
"#,
            kind = self.kind,
            host = 100 + u16::from(number),
            master = NAMES[0],
            overlay = self.key("overlay"),
            cluster = self.key("cluster"),
        )
    }

    /// Starts every node.
    pub fn start(&mut self) -> anyhow::Result<()> {
        for (home_node, name) in self.homes.iter_mut().zip(NAMES) {
            let storage = self.directory.join("storage").join(name);
            fs::create_dir_all(&storage)
                .with_context(|| format!("cannot create {}", storage.display()))?;
            home_node.start(&self.program)?;
        }
        Ok(())
    }

    /// Waits until every node reaches all others.
    pub fn wait_for_mesh(
        &mut self,
        progress: &Progress,
        interrupt: &Interrupt,
    ) -> anyhow::Result<()> {
        let count = self.homes.len();
        progress.step("waiting until every node reaches every other", count);
        self.wait_for_each(MESH_TIMEOUT, progress, interrupt, |home_node, status| {
            home_node.overlay = status.mesh.addresses.clone();
            home_node.overlay.sort();
            let reachable = status.mesh.reachable;
            if reachable < count {
                return Ok(Readiness::Pending(format!(
                    "reaches {reachable} of {count} nodes"
                )));
            }
            Ok(Readiness::Ready(format!(
                "{} reaches {count} of {count} nodes",
                home_node.name
            )))
        })
    }

    /// Gives the running nodes the archives that their configs do not name, and waits until k3s is
    /// ready on every node. Does nothing without k3s.
    ///
    /// # Errors
    /// Fails on a timeout, or if k3s keeps restarting.
    pub fn wait_for_k3s(
        &mut self,
        progress: &Progress,
        interrupt: &Interrupt,
    ) -> anyhow::Result<()> {
        let Some(k3s) = &self.k3s else {
            return Ok(());
        };
        let program = k3s.name();
        let what = format!("waiting until {program} is ready in every home");
        progress.step(&what, self.homes.len());
        let storage = self.directory.join("storage");
        let node_directory = |name: &str| storage.join(name).join(name);
        for archive in k3s.images.iter().skip(1) {
            for home_node in &self.homes {
                images::install(archive, &node_directory(home_node.name))?;
            }
        }
        self.wait_for_each(K3S_TIMEOUT, progress, interrupt, |home_node, status| {
            let k3s = status
                .k3s
                .as_ref()
                .context("k3s is not known to the node")?;
            if k3s.ready {
                return Ok(Readiness::Ready(format!(
                    "{program} of {} is ready",
                    home_node.name
                )));
            }
            let detail = k3s.detail.as_deref().unwrap_or("no details");
            let name = home_node.name;
            ensure!(
                u64::from(k3s.restarts) < MAX_K3S_RESTARTS,
                "k3s of {name} has exited {} times: {detail}\n{}",
                k3s.restarts,
                k3s_binary::log_tail(&node_directory(name).join("log/k3s.log"))
            );
            Ok(Readiness::Pending(format!(
                "k3s is {}: {detail}",
                k3s.state
            )))
        })
    }

    /// Polls each node's status until `check` reports it ready.
    fn wait_for_each(
        &mut self,
        timeout: Duration,
        progress: &Progress,
        interrupt: &Interrupt,
        check: impl Fn(&mut HomeNode, &Status) -> anyhow::Result<Readiness>,
    ) -> anyhow::Result<()> {
        let start = Instant::now();
        for home_node in &mut self.homes {
            let mut reason = "it does not respond".to_owned();
            loop {
                interrupt.check()?;
                if let Some(status) = home_node.status(&self.program)? {
                    match check(home_node, &status)? {
                        Readiness::Ready(what) => break progress.part(&what),
                        Readiness::Pending(what) => reason = what,
                    }
                }
                if start.elapsed() > timeout {
                    bail!(
                        "{} is not up after {} s: {reason}\n{}",
                        home_node.name,
                        timeout.as_secs(),
                        home_node.log_tail()
                    );
                }
                interrupt.sleep(Duration::from_millis(50))?;
            }
        }
        Ok(())
    }

    /// Returns a shell in the first home.
    pub fn master<'a>(&'a self, interrupt: &'a Interrupt) -> Master<'a> {
        Master {
            node: &self.homes[0],
            program: &self.program,
            interrupt,
        }
    }

    /// Destroys the last home. Its link is cut first, so that its node cannot notify the others.
    pub fn destroy_last(&mut self) -> anyhow::Result<()> {
        let victim = self.homes.last_mut().context("the demo has no homes")?;
        self.internet.cut(&victim.home)?;
        victim.kill(&self.program)?;
        let storage = self.directory.join("storage").join(victim.name);
        self.homes.pop();
        fs::remove_dir_all(&storage).with_context(|| format!("cannot remove {}", storage.display()))
    }

    /// Renders a table of the nodes and their addresses.
    pub fn node_table(&self) -> String {
        let reason = if self.kind == "ipvlan" {
            ""
        } else {
            " (this kernel does not support ipvlan)"
        };
        let headers = ["node", "uplink in its home", "overlay IPv4", "overlay IPv6"];
        let row = |(number, home_node): (u16, &HomeNode)| {
            let mut row = vec![
                home_node.name.to_owned(),
                format!("192.168.77.{}", 100 + number),
            ];
            row.extend(home_node.overlay.iter().map(ToString::to_string));
            row
        };
        format!(
            "\n{} homes on one bridge, a node in each by {}{reason}\n\n{}",
            self.homes.len(),
            self.kind,
            table(&headers, (1..).zip(&self.homes).map(row))
        )
    }

    /// Renders example commands for exploring the demo.
    pub fn usage_hints(&self, has_kubernetes: bool) -> String {
        let program = self.program.display();
        let mut text =
            "Inspect the nodes as root; each home acts as a separate machine:\n".to_owned();
        for home_node in &self.homes {
            let Some(pid) = home_node.pid() else { continue };
            let _ = writeln!(
                text,
                "  nsenter -t {pid} -m -n {program} status    # in the home of {}",
                home_node.name
            );
        }
        if let [one, other, ..] = &self.homes[..] {
            let pid = one.pid().unwrap_or_default();
            let _ = writeln!(text, "  nsenter -t {pid} -m -n {program} peers");
            let _ = writeln!(
                text,
                "  nsenter -t {pid} -m -n {program} exec --net -- ping -c 3 {}",
                other.name
            );
            if has_kubernetes {
                let _ = writeln!(
                    text,
                    "  nsenter -t {pid} -m -n {program} kubectl get pods -A -o wide"
                );
            }
        }
        let _ = writeln!(text, "Config files and logs: {}", self.directory.display());
        text
    }

    /// Leaves everything running, and returns the shell command that tears it down.
    pub fn keep(&mut self) -> String {
        let pids: Vec<String> = self
            .homes
            .iter()
            .filter_map(HomeNode::pid)
            .map(|pid| pid.to_string())
            .collect();
        self.homes.iter_mut().for_each(HomeNode::detach);
        self.kept = true;
        let pids = pids.join(" ");
        // A node takes as long to stop as its pods. Test /proc/PID/exe, which is also gone for an
        // unreaped zombie.
        let wait_loop =
            format!("for pid in {pids}; do while [ -e /proc/$pid/exe ]; do sleep 1; done; done");
        format!(
            "kill {pids}; {wait_loop}; rm -r {}",
            self.directory.display()
        )
    }
}

impl Drop for Homes {
    fn drop(&mut self) {
        if self.kept {
            return;
        }
        if self.k3s.is_some() {
            print_stderr("stopping the nodes");
        }
        let mut failures = Vec::new();
        for home_node in &mut self.homes {
            failures.extend(home_node.stop().err());
        }
        // Wait in parallel, because each node may wait for its pods.
        let timeout = if self.k3s.is_some() {
            K3S_STOP_TIMEOUT
        } else {
            STOP_TIMEOUT
        };
        let program = &self.program;
        failures.extend(thread::scope(|scope| {
            let threads: Vec<_> = self
                .homes
                .iter_mut()
                .map(|home_node| scope.spawn(move || home_node.wait_for_exit(program, timeout)))
                .collect();
            let results = threads.into_iter().filter_map(|thread| thread.join().ok());
            results.filter_map(Result::err).collect::<Vec<_>>()
        }));
        if let Err(error) = fs::remove_dir_all(&self.directory) {
            failures.push(
                anyhow::Error::new(error)
                    .context(format!("cannot remove {}", self.directory.display())),
            );
        }
        for failure in failures {
            print_stderr(&format!("warning: {failure:#}"));
        }
    }
}

fn net(text: &str) -> IpNet {
    text.parse()
        .expect("the demo's own addresses are well-formed")
}
