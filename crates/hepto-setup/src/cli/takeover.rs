//! `hepto-node master takeover`: checks, then `create`'s setup, `restore` and `volume failover`.
//!
//! The restore ends with one rename. Until the master has started, another run starts over, since
//! the cluster may have moved on; after that, it continues with the applications.

mod install;
mod new_keys;
mod pulled;
mod start;

use std::cmp::Ordering;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{bail, ensure};
use clap::Args;
use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_config::paths::RunDirectory;
use hepto_config::{Config, DEFAULT_STORAGE, MIN_MASTER_MEMORY, Mode, secret_file};
use hepto_control::node_selection::{self, Target};
use hepto_control::state;
use hepto_control::terminal::{confirm_by_typing, expect_root, print};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_master_snapshot::{parse_name, restore};
use hepto_status::format::{join, rfc3339};
use hepto_volume_pull::Rebuild;

use super::new_node::SetupArgs;
use super::storage_steps;
use crate::systemd::CONFIG_DIR;
use crate::takeover::agent::Agent;
use crate::takeover::settings::Settings;
use crate::takeover::snapshot::Snapshot;
use crate::takeover::{old_address, resources};
use crate::{Files, Plan, Progress, fill_in};

/// Arguments of `takeover`.
#[derive(Debug, Args)]
pub struct TakeoverArgs {
    /// The operator key file; it is only read
    #[arg(long, value_name = "FILE")]
    pub identity: PathBuf,
    /// On a new machine: a snapshot file, or the directory of `volume pull` if all nodes are lost
    #[arg(long, value_name = "PATH")]
    pub from: Option<PathBuf>,
    /// Use this snapshot on the agents instead of the newest one
    #[arg(long, value_name = "NAME", conflicts_with = "from")]
    pub snapshot: Option<String>,
    /// Check the key and the snapshot, print the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Continue although other nodes do not respond
    #[arg(long)]
    pub force: bool,
    /// Trust the snapshot on a machine that has no key to verify it with
    #[arg(long)]
    pub unproved: bool,
    /// After a theft: replace all keys, certificates and tokens; each other owner must then confirm
    #[arg(long)]
    pub new_keys: bool,
    /// Which of several masters was stolen; the others become agents
    #[arg(long, value_name = "NAME", requires = "new_keys")]
    pub stolen: Option<NodeName>,
    /// Also print the command for a node that is not in the snapshot; `master trust` there prints the value
    #[arg(long, value_name = "NAME=KEY", requires = "new_keys", value_parser = new_keys::parse_added_node)]
    add_node: Vec<new_keys::AddedNode>,
    #[command(flatten)]
    pub(crate) agent: Target,
    /// The release of k3s, or the path of a k3s on this machine; by default, the lost master's
    #[arg(long, value_name = "VERSION|PATH", help_heading = SETUP_HEADING)]
    pub k3s: Option<String>,
    /// Where the others find this home: its address on the Internet, or a name that follows it
    #[arg(long, value_name = "ADDRESS", help_heading = SETUP_HEADING)]
    pub anchor: Vec<String>,
    #[command(flatten, next_help_heading = SETUP_HEADING)]
    pub(crate) setup: SetupArgs,
}

const SETUP_HEADING: &str = "Options for the new master";

/// A takeover that has passed its checks.
struct Takeover {
    agent: Option<Agent>,
    snapshot: Snapshot,
    settings: Settings,
    /// The settings that change in the agent's config.
    agent_changes: toml::Table,
    /// Whether a key on this machine proves that the master created the snapshot.
    is_proved: bool,
    /// What the master's storage must have room for.
    required_bytes: u64,
    new_keys: Option<restore::NewKeys>,
}

/// Makes this machine the master.
pub fn run(mut args: TakeoverArgs) -> anyhow::Result<ExitCode> {
    if !args.dry_run {
        expect_root(diagnostic!(E_RESTORE_ROOT))?;
    }
    let keys = restore::operator_keys(&args.identity)?;
    let directory = args.from.as_ref().filter(|path| path.is_dir());
    let (from, rebuild) = directory
        .map(|path| pulled::select(path, &keys))
        .transpose()?
        .unzip();
    let from = from.or(args.from.clone());
    let rebuild = rebuild.as_ref();
    let claimed = from
        .as_ref()
        .map(|path| Snapshot::metadata(path, &keys))
        .transpose()?;
    let cluster = claimed.as_ref().map(|file| &*file.cluster);
    let agent = find_agent(&args, cluster);
    // An interrupted run may have left the agent stopped.
    let running = agent
        .iter()
        .flatten()
        .map(|agent| agent.run.cluster.as_str())
        .next();
    if args.new_keys
        && let Some(config) = new_keys::find_master(&args, cluster.or(running))
    {
        eprintln!(
            "{} has its new keys on this machine already.",
            config.node.name
        );
        if args.dry_run {
            print(b"This was a dry run: nothing was changed.\n")?;
            return Ok(ExitCode::SUCCESS);
        }
        return new_keys::finish(&config, &args, &keys, rebuild);
    }
    let agent = agent?;
    ensure!(
        agent.is_none() || rebuild.is_none() || args.dry_run,
        diagnostic!(E_PULL_REBUILD)
    );
    let no_agent = || diagnostic!(E_TAKEOVER_SNAPSHOT::no_agent);
    let (cluster, master) = match (&agent, &claimed) {
        (Some(agent), _) => {
            default_to_agent(&mut args.setup, &agent.config);
            (agent.config.cluster.name.clone(), agent.master().clone())
        }
        (None, Some(file)) => (file.cluster.parse()?, file.node.parse()?),
        (None, None) => bail!(no_agent()),
    };
    let files = Files::new(
        &std::path::absolute(&args.setup.out)?,
        cluster,
        args.stolen.clone().unwrap_or(master),
        true,
    );
    let wanted = claimed.map(|file| file.created_at);
    let wanted = wanted.or_else(|| Some(parse_name(args.snapshot.as_ref()?)?.1));
    if !args.dry_run
        && let Some(config) = restored_master(&files, agent.as_ref(), wanted)?
    {
        ensure!(!args.new_keys, local_master(&config));
        eprintln!(
            "{} is already restored on this machine; continuing.",
            files.node
        );
        return start::start_and_recover(&config, args.force, rebuild);
    }

    let own_key = files
        .k3s
        .as_ref()
        .and_then(|path| secret_file::read(path).ok());
    let is_proved = own_key.is_some() || agent.iter().any(|agent| agent.config.k3s.is_some());
    ensure!(
        is_proved || args.unproved || args.dry_run,
        diagnostic!(E_TAKEOVER_SNAPSHOT::unproved, cluster = files.cluster)
    );
    let accepts_key = &|key: &str| {
        own_key.iter().all(|own| **own == key) && agent.iter().all(|agent| agent.accepts_key(key))
    };
    let file = from
        .map(|path| Snapshot::open(&path, &keys, accepts_key))
        .transpose()?;
    let mut survey = agent
        .as_ref()
        .map(Agent::survey)
        .transpose()?
        .unwrap_or_default();
    survey.listings.retain(|(node, _)| *node != files.node);
    for node in &survey.outdated {
        eprintln!("warning: {}", diagnostic!(W_TAKEOVER_RELEASE, node));
    }
    // Without an agent, only the addresses in the snapshot can be probed.
    let probes_addresses = agent.is_none() && !args.dry_run && !args.force;
    // With new keys, it does not matter whether the old master runs.
    let obstacle = if args.new_keys {
        None
    } else if let Some(obstacle) = survey.obstacle(&files.node, args.force) {
        Some(obstacle)
    } else if probes_addresses && let Some(snapshot) = &file {
        old_address::find_responding(snapshot)
            .map(|address| diagnostic!(E_TAKEOVER_ALIVE::address, address, master = files.node))
    } else {
        None
    };
    if args.new_keys
        && let Some(agent) = &agent
    {
        agent.warn_about_thief(&survey, &files.node);
    }
    if let Some(error) = obstacle.clone()
        && !args.dry_run
    {
        bail!(error);
    }
    let snapshot = match (file, &agent) {
        (Some(snapshot), _) => snapshot,
        (None, Some(agent)) => {
            Snapshot::fetch(agent, &survey, args.snapshot.as_deref(), &keys, accepts_key)?
        }
        (None, None) => bail!(no_agent()),
    };
    let mut takeover = Takeover::check(agent, snapshot, is_proved, rebuild, &files, &args)?;
    if args.new_keys {
        takeover.plan_new_keys(&files, &keys, &args, rebuild.is_some())?;
    }
    print(takeover.describe(&files.node, rebuild).as_bytes())?;
    if args.dry_run {
        if let Some(error) = obstacle {
            print(format!("A takeover would be refused now: {}.\n", error.message()).as_bytes())?;
        }
        print(b"This was a dry run: nothing was changed.\n")?;
        return Ok(match pulled::is_complete(rebuild) {
            true => ExitCode::SUCCESS,
            false => Exit::Failed.into(),
        });
    }
    if confirm(&mut args)?
        && let Some(config) = takeover.install(&args, &files, &keys)?
    {
        if args.new_keys {
            return new_keys::finish(&config, &args, &keys, rebuild);
        }
        return start::start_and_recover(&config, args.force, rebuild);
    }
    print(b"nothing was changed\n")?;
    Ok(Exit::Failed.into())
}

/// Selects a running agent, of `cluster` if that is known. For new keys, a surviving master will do.
fn find_agent(args: &TakeoverArgs, cluster: Option<&str>) -> anyhow::Result<Option<Agent>> {
    let target = &args.agent;
    let mut nodes = if target.config.is_some() || target.node.is_some() {
        vec![node_selection::resolve(target)?]
    } else if let Some(cluster) = cluster {
        // A dry run with a file needs no root.
        let mut nodes = node_selection::running_nodes().unwrap_or_default();
        nodes.retain(|run| run.cluster == cluster);
        nodes
    } else {
        node_selection::running_nodes()?
    };
    let has_other_masters = |run: &RunDirectory| {
        node_selection::running_config(run).is_ok_and(|(config, _)| config.cluster.masters.is_ha())
    };
    nodes
        .retain(|run| !node_selection::is_master(run) || (args.new_keys && has_other_masters(run)));
    ensure!(
        nodes.len() <= 1,
        diagnostic!(
            E_TARGET_AMBIGUOUS,
            nodes = join(nodes.iter().map(|run| run.name()))
        )
        .with_exit(Exit::Usage)
    );
    let Some(mut agent) = nodes.pop().map(Agent::open).transpose()? else {
        return Ok(None);
    };
    let masters = &agent.config.cluster.masters;
    if !args.new_keys {
        ensure!(!masters.is_ha(), diagnostic!(E_TAKEOVER_MASTERS));
        return Ok(Some(agent));
    }
    ensure!(
        !masters.is_ha() || args.stolen.is_some(),
        diagnostic!(E_NEW_KEYS_STOLEN, masters = join(masters.iter())).with_exit(Exit::Usage)
    );
    let named = args
        .snapshot
        .as_deref()
        .and_then(parse_name)
        .map(|(master, _)| master);
    let own = agent
        .config
        .is_master()
        .then(|| agent.config.node.name.clone());
    if let Some(master) = named.or(own).or(args.stolen.clone()) {
        agent.master = master;
    }
    Ok(Some(agent))
}

fn local_master(config: &Config) -> Diagnostic {
    let directory = config.node_directory();
    diagnostic!(
        E_TAKEOVER_ALIVE::local,
        master = config.node.name,
        path = directory.display()
    )
}

/// Puts the master beside the agent. They share the downloaded k3s, and must reach each other.
fn default_to_agent(setup: &mut SetupArgs, agent: &Config) {
    if setup.out == Path::new(CONFIG_DIR) {
        setup.out = hepto_base::atomic_file::folder(&agent.path).to_owned();
    }
    setup.storage.get_or_insert(agent.node.storage.clone());
    setup
        .interface
        .get_or_insert(agent.network.interface.clone());
    if agent.network.mode == Mode::Nat && setup.address.is_empty() {
        setup.mode.get_or_insert(Mode::Nat);
    }
}

/// Returns the config of a master that an earlier run set up here, if it is the cluster's current
/// one. `wanted` is the time of a snapshot that the command names.
fn restored_master(
    files: &Files,
    agent: Option<&Agent>,
    wanted: Option<Timestamp>,
) -> anyhow::Result<Option<Config>> {
    let Some(table) = files.existing_config()? else {
        return Ok(None);
    };
    let directory = Plan::from_config(&table, true)
        .storage
        .join(files.node.as_str());
    if !directory.join("identity").exists() || directory.join(state::MOVED_MARKER).exists() {
        return Ok(None);
    }
    let config = install::read_config(files)?;
    let known = if config.run_directory().exists() {
        None
    } else {
        agent.and_then(Agent::known_master)
    };
    let order = known.map(|known| restore::generation(&config).cmp(&known.generation));
    let is_current = match order {
        // Another machine has taken over since.
        Some(Ordering::Less) => return Ok(None),
        Some(Ordering::Greater) if !state::has_started_k3s(&directory) => return Ok(None),
        // Either the agent's store is stale, or this master never joined and its own data is.
        Some(Ordering::Greater) => false,
        Some(Ordering::Equal) | None => true,
    };
    let earlier = Progress::read(&files.config).and_then(|progress| progress.takeover);
    ensure!(
        is_current
            && earlier
                .is_some_and(|earlier| wanted.is_none_or(|time| time == earlier.snapshot_time)),
        local_master(&config)
    );
    Ok(Some(config))
}

fn confirm(args: &mut TakeoverArgs) -> anyhow::Result<bool> {
    eprintln!("This machine will hold every Secret of the cluster, so its owner must agree.");
    let yes = args.setup.yes;
    if args.new_keys {
        // The setup does not prompt a second time.
        args.setup.yes = true;
        return Ok(yes || storage_steps::prompt()?);
    }
    eprintln!("If the old machine was stolen, the thief has the same keys: pass --new-keys.\n");
    let prompt = "If the owner agrees, and the old machine was not stolen, type yes: ";
    Ok(yes || confirm_by_typing("yes", prompt, diagnostic!(E_TAKEOVER_ASK))?)
}

impl Takeover {
    fn check(
        agent: Option<Agent>,
        snapshot: Snapshot,
        is_proved: bool,
        rebuild: Option<&Rebuild>,
        files: &Files,
        args: &TakeoverArgs,
    ) -> anyhow::Result<Takeover> {
        ensure!(
            args.new_keys
                || rebuild.is_some()
                || hepto_config::masters_in(&snapshot.config).len() <= 1,
            diagnostic!(E_TAKEOVER_MASTERS)
        );
        let lost =
            old_address::LostAnchors::new(&snapshot, agent.as_ref(), &files.node, args.new_keys);
        // A new master in the same home finds its own address again.
        let is_lost = |anchor: &str| rebuild.is_some() || lost.contains(anchor);
        let mut settings = Settings::new(
            &snapshot.config,
            agent.as_ref().map(|agent| &agent.table),
            &is_lost,
            args.k3s.as_deref(),
        );
        settings.dropped.retain(|key| match *key {
            "backup.space" => args.setup.backup_space.is_none(),
            "ingress.enabled" => !args.setup.ingress,
            _ => true,
        });
        let mut agent_changes = toml::Table::new();
        if let Some(agent) = &agent {
            // The stolen identity may be revoked by now, and is not used again.
            if !args.new_keys {
                snapshot.check_against(agent)?;
            }
            if files.config.exists() {
                // The limits are divided only once.
                let earlier = Progress::read(&files.config).and_then(|progress| progress.takeover);
                agent_changes = earlier.unwrap_or_default().agent_changes;
            } else {
                let [master, rest] = resources::share_limits(agent)?;
                fill_in(&mut settings.other, &master);
                agent_changes = rest;
            }
        }
        let required_bytes =
            snapshot.contents.unpacked_bytes + rebuild.map_or(0, |rebuild| rebuild.bytes);
        // A dry run without an agent may be on a computer that will never be the master.
        if agent.is_some() || !args.dry_run {
            resources::check_memory(MIN_MASTER_MEMORY)?;
            // Without --storage, the setup may prompt for another disk, and then checks that one.
            let storage = args.setup.storage.as_deref();
            let default = args.setup.yes.then_some(Path::new(DEFAULT_STORAGE));
            if let Some(storage) = storage.or(default) {
                resources::check_disk(&std::path::absolute(storage)?, required_bytes)?;
            }
        }
        Ok(Takeover {
            agent,
            snapshot,
            settings,
            agent_changes,
            is_proved,
            required_bytes,
            new_keys: None,
        })
    }

    fn describe(&self, master: &NodeName, rebuild: Option<&Rebuild>) -> String {
        let Snapshot {
            origin,
            cluster,
            contents,
            ..
        } = &self.snapshot;
        let mut text = format!("The key opens {origin}, and its datastore is intact.\n");
        if !self.is_proved {
            text += "This machine has no key to verify that the master created it.\n";
        }
        let time = rfc3339(contents.metadata.created_at);
        text += &format!(
            "\nThe plan:\n  - Restore {master}, the master of {cluster}, as it was at {time}.\n"
        );
        if let Some(new) = &self.new_keys {
            text += &new_keys::describe(
                new,
                self.agent.as_ref().map(|agent| agent.run.node.as_str()),
            );
        }
        if let Some(agent) = self.agent.as_ref().map(|agent| &agent.run.node) {
            text += &format!("  - Run it as a second node on this machine, beside {agent}.\n");
            if let Some(limits) = self.agent_changes.get("limits") {
                text += &format!(
                    "  - Give it a share of the owner's limits, which leaves {agent} {limits}.\n"
                );
            }
        }
        if !self.settings.dropped.is_empty() {
            text += &format!(
                "  - Leave out the lost machine's {}.\n",
                join(&self.settings.dropped)
            );
        }
        if let Some(rebuild) = rebuild {
            return text + &pulled::describe(rebuild);
        }
        text + "  - Restart the lost node's applications from their newest backups.\n\n"
    }
}
