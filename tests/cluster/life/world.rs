//! Three homes behind routers, set up by `create` and `join`: the master mars, venus with Gitea, and
//! pluto.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Lan, Node};

use super::client::Client;
use crate::check::retry;
use crate::cluster::{Cluster, ready_nodes};
use crate::gitea::Gitea;
use crate::node::{self, generate_operator_key};
use crate::{onboarding, terminal};

/// Gitea's namespace.
pub const NAMESPACE: &str = "forge";
const BACKUP_SPACE: &str = "--backup-space=4G";
const MAX_COMMANDS: usize = 3;
const WAIT_TIMEOUT: Duration = Duration::from_secs(240);

pub struct World {
    pub client: Client,
    /// Has the cluster, whose first node must be a master.
    pub gitea: Gitea,
    pub lans: [Lan; 3],
    /// The client's access token.
    token: String,
    commands: AtomicUsize,
}

impl World {
    /// Creates the networks.
    pub fn new() -> World {
        let cluster = Cluster::new(&[]);
        let lans = onboarding::homes(&cluster.lab);
        World {
            client: Client::new(),
            gitea: Gitea {
                cluster,
                namespace: NAMESPACE,
                repositories: BTreeSet::new(),
            },
            lans,
            token: String::new(),
            commands: AtomicUsize::new(0),
        }
    }

    /// Creates the cluster, installs Gitea, and waits for the client's first write.
    pub fn set_up(&mut self) -> Result<()> {
        let key = generate_operator_key();
        let recipient = key.split('"').nth(1).context("no public key")?;
        let options = onboarding::Options {
            create: &[BACKUP_SPACE, "--snapshot-recipient", recipient],
            join: &[BACKUP_SPACE],
        };
        onboarding::create_and_join(&mut self.gitea.cluster, &self.lans, &options)?;
        self.wait_for_nodes()?;
        println!("installing Gitea");
        self.gitea.deploy("venus", "venus")?;
        let output = self.gitea.kubectl(
            "exec deployment/gitea -- gitea admin user generate-access-token --username=tester \
             --scopes=all --raw",
        )?;
        self.token = output.split_whitespace().last().context("no token")?.into();
        self.wait_until_healthy()
    }

    pub fn master(&self) -> &Node {
        self.gitea.master()
    }

    pub fn node(&self, name: &str) -> &Node {
        self.gitea.cluster.node(name)
    }

    pub fn node_mut(&mut self, name: &str) -> &mut Node {
        self.gitea.cluster.node_mut(name)
    }

    /// Makes [`World::master`] return this node.
    pub fn set_master(&mut self, name: &str) {
        let nodes = &mut self.gitea.cluster.nodes;
        nodes.sort_by_key(|node| node.name() != name);
    }

    /// Resets the command count and the downtime. An event may call it again after its preparation.
    pub fn begin_event(&self) {
        self.commands.store(0, Ordering::Relaxed);
        self.client.begin_period();
    }

    pub fn command_count(&self) -> usize {
        self.commands.load(Ordering::Relaxed)
    }

    /// Counts one of the event's commands.
    pub fn count_command(&self) -> Result<()> {
        let previous = self.commands.fetch_add(1, Ordering::Relaxed);
        ensure!(previous < MAX_COMMANDS, "more than {MAX_COMMANDS} commands");
        Ok(())
    }

    /// Runs one of the event's commands on a terminal of a node's machine. It must succeed, and
    /// prompt at most once. Returns its output.
    pub fn command(&self, on: &Node, command: &str) -> Result<String> {
        self.count_command()?;
        let output = terminal::run(on, command)?;
        let prompts = output.matches(terminal::PROMPT).count();
        ensure!(prompts <= 1, "{command} prompts {prompts} times");
        Ok(output)
    }

    /// Stops a node if it is running, whether the test or a command has started it.
    pub fn stop(&mut self, name: &str) -> Result<()> {
        let node = self.node_mut(name);
        if node.is_started() {
            node::stop(node).map_err(Error::msg)?;
        }
        if node.status().is_ok() {
            node.run(&["stop"]).into_result().map_err(Error::msg)?;
        }
        Ok(())
    }

    /// Waits until all nodes are ready, Gitea has its repositories, and it confirms a new write.
    pub fn wait_until_healthy(&self) -> Result<()> {
        wait("Gitea has a Service", || self.connect_client())?;
        self.wait_for_nodes()?;
        let start = Instant::now();
        wait("Gitea confirms a write", || {
            ensure!(self.client.confirmed_since(start) > 0, "it has not");
            Ok(())
        })?;
        wait("Gitea has its repositories", || self.gitea.check())
    }

    /// Points the client at the current nodes and the current address of the Service.
    pub fn connect_client(&self) -> Result<()> {
        let service = self.gitea.get("service gitea-http")?;
        let address = service["spec"]["clusterIP"].as_str();
        let address = SocketAddr::new(address.context("no cluster IP")?.parse()?, 3000);
        let nodes = &self.gitea.cluster.nodes;
        self.client.connect(nodes, address, &self.token);
        Ok(())
    }

    fn wait_for_nodes(&self) -> Result<()> {
        for node in &self.gitea.cluster.nodes {
            let name = node.name().to_owned();
            let running = retry(Duration::from_secs(30), || node.status());
            running.map_err(Error::msg).context(name.clone())?;
            wait(&format!("{name} is ready"), || {
                let status = node.status().map_err(Error::msg)?;
                let k3s = &status["k3s"];
                ensure!(k3s["state"] == "ready", "{k3s} {}", status["problems"]);
                let ready = ready_nodes(self.master()).map_err(Error::msg)?;
                ensure!(ready.contains(&name), "Ready nodes: {ready:?}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Stops the client and all nodes, the master last.
    pub fn shut_down(&mut self) -> Result<()> {
        self.client.disconnect();
        let nodes = self.gitea.cluster.nodes.iter().rev();
        let names: Vec<String> = nodes.map(|node| node.name().to_owned()).collect();
        names.iter().try_for_each(|name| self.stop(name))
    }
}

/// Returns the last command in `output` that starts with `hepto-node SUBCOMMAND`. It ends with its
/// line, or at a backtick.
pub fn printed_command(output: &str, subcommand: &str) -> Result<String> {
    let prefix = format!("hepto-node {subcommand}");
    let start = output.rfind(&prefix);
    let start = start.with_context(|| format!("no `{prefix}` in:\n{output}"))?;
    let command = output[start..].split(['\n', '`']).next();
    Ok(command.unwrap_or_default().trim().to_owned())
}

/// Polls until `poll` succeeds, and logs the wait.
pub fn wait<T>(what: &str, mut poll: impl FnMut() -> Result<T>) -> Result<T> {
    println!("waiting until {what}");
    let result = retry(WAIT_TIMEOUT, || {
        poll().map_err(|error| format!("{error:#}"))
    });
    let (value, _) = result.map_err(Error::msg).context(what.to_owned())?;
    Ok(value)
}
