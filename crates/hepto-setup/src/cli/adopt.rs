//! `hepto-node node adopt`.
//!
//! Every step can be repeated. The config is written after the generation is raised, so the node
//! never starts as the equal of another copy.

mod network;
mod storage;

use std::fs::{self, DirBuilder};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::ControlFlow;
use std::os::unix::fs::DirBuilderExt;
use std::path::{self, Path, PathBuf};
use std::process::ExitCode;

use anyhow::ensure;
use clap::Args;
use hepto_base::atomic_file::{self, folder};
use hepto_config::paths::RunDirectory;
use hepto_config::{Config, Mode, is_same_file, read_table, read_text, secret_file};
use hepto_control::config_file::read_as_is;
use hepto_control::state::{self, RunRecord, relocation, saved_config};
use hepto_control::terminal::expect_root;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_master_snapshot::restore::raise_generation;
use hepto_net::{Interface, arp};
use hepto_sandbox::disk;
use toml::Table;

use self::storage::Storage;
use super::new_node::{exit_on_interrupt, mode_parser, print_problems};
use super::opt_in;
use super::storage_steps::{self as steps, Confirmation, text_setting};
use crate::background::wait_for_run_record;
use crate::local_nodes::config_files;
use crate::systemd::{self, CONFIG_DIR, systemctl};
use crate::{Address, Fallbacks, LocalNodes, Machine, Options, Plan, Uplink, preflight};

/// Linux trusts an ARP entry for up to 45 s, and each check of a cached address takes 9 s.
const ARP_CHECKS: usize = 6;
/// With `stop` in this file, the node uncordons itself once it is ready (`hepto_kube::drain`).
const DRAIN_MARKER: &str = "drained";

/// Arguments of `node adopt`.
#[derive(Debug, Args)]
pub struct AdoptArgs {
    /// The node's directory, or the storage that contains it
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// The config file to update or create; by default /etc/hepto/NODE.toml
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Instead of the saved config: a backup of this node's config, or another node's config
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Go back to this copy, although the node has since run on another disk or machine
    #[arg(long)]
    old_copy: bool,
    /// Continue although a node responds at this node's last address
    #[arg(long)]
    force: bool,
    /// The new path of `node.bulk_storage`
    #[arg(long, value_name = "DIR")]
    bulk_storage: Option<PathBuf>,
    /// The new path of `backup.directory`
    #[arg(long, value_name = "DIR")]
    backup_directory: Option<PathBuf>,
    /// The interface that leads to your router
    #[arg(long, value_name = "NAME")]
    interface: Option<String>,
    /// How the node attaches to that interface
    #[arg(long, value_parser = mode_parser())]
    mode: Option<Mode>,
    /// The node's own address; one for IPv4, one for IPv6
    #[arg(long, value_name = "ADDRESS")]
    address: Vec<Address>,
    /// Your router's address; one for IPv4, one for IPv6
    #[arg(long, value_name = "ADDRESS")]
    gateway: Vec<IpAddr>,
    #[command(flatten)]
    confirmation: Confirmation,
}

struct Adoption {
    storage: Storage,
    /// The config file.
    path: PathBuf,
    /// The config that it starts from.
    text: String,
    /// The same, with the paths of this machine.
    settings: Table,
    /// The missing key files and their contents.
    secrets: Vec<(PathBuf, String)>,
    /// Another copy on this machine, which the config named.
    previous: Option<PathBuf>,
}

/// Starts a node from its existing storage.
pub fn run(args: AdoptArgs) -> anyhow::Result<ExitCode> {
    expect_root(diagnostic!(E_MOVE_ROOT))?;
    let storage = Storage::open(&args.directory)?;
    let _lock = steps::lock_out_others(&storage.directory)?;
    let run = RunDirectory::new(storage.cluster.as_str(), storage.node.as_str());
    let directory = storage.directory.clone();
    if let Some(record) = wait_for_run_record(&run.path, &directory)? {
        return resume(&run, &record, &directory, &args);
    }
    match configure(storage, &run, &args) {
        Ok(ControlFlow::Continue(config)) => enable_and_start(&config),
        Ok(ControlFlow::Break(code)) => Ok(code),
        // systemd or an interrupted run may have started the node meanwhile. It then holds the
        // lock, and the checks mistake it for another machine.
        Err(error) => match wait_for_run_record(&run.path, &directory)? {
            Some(record) => resume(&run, &record, &directory, &args),
            None => Err(error),
        },
    }
}

/// Finishes the adoption of a node that has already started.
fn resume(
    run: &RunDirectory,
    record: &RunRecord,
    directory: &Path,
    args: &AdoptArgs,
) -> anyhow::Result<ExitCode> {
    ensure!(
        is_same_file(&record.directory, directory),
        diagnostic!(
            E_ADOPT_RUNNING::local,
            node = run.name(),
            directory = record.directory.display()
        )
    );
    let step = format!(
        "Wait for {}, which already runs from this storage.",
        run.node
    );
    match args.confirmation.review(&[step])? {
        Some(code) => Ok(code),
        None => enable_and_start(&record.config),
    }
}

/// Prepares a stopped node. Continues with the path of its config, unless the plan is declined.
fn configure(
    storage: Storage,
    run: &RunDirectory,
    args: &AdoptArgs,
) -> anyhow::Result<ControlFlow<ExitCode, PathBuf>> {
    let mut adoption = Adoption::check(storage, args)?;
    let local_nodes = LocalNodes::read(folder(&adoption.path), &adoption.path);
    let machine = Machine {
        connections: &hepto_net::connections().map_err(Diagnostic::from)?,
        local_nodes: &local_nodes,
        names: [&run.cluster, &run.node],
        needs_ipv6: false,
        probe_unused: &probe_unused,
    };
    let uplink = adoption.select_uplink(args, &machine)?;
    if let Some(code) = args.confirmation.review(&adoption.describe(&uplink))? {
        return Ok(ControlFlow::Break(code));
    }
    adoption.install(uplink, &machine)?;
    Ok(ControlFlow::Continue(adoption.path))
}

/// A single address is the node's old one. The ARP cache may still have it from a machine that has
/// just stopped, which must not cost the node its address.
fn probe_unused(addresses: &[Ipv4Addr], interface: &str) -> Vec<Ipv4Addr> {
    let unused = arp::unanswered(addresses, interface);
    if let [address] = addresses
        && unused.is_empty()
    {
        eprintln!("Checking whether another device has {address}; this takes up to a minute.");
        if (0..ARP_CHECKS).any(|_| !arp::is_in_use(*address, interface)) {
            return vec![*address];
        }
    }
    unused
}

fn enable_and_start(path: &Path) -> anyhow::Result<ExitCode> {
    // This also reports missing data and backup directories, without which the node still starts.
    let Ok((config, _)) = read_as_is(path) else {
        return Ok(Exit::BadConfig.into());
    };
    if let Some(unit) = systemd::unit(path) {
        systemctl(&["enable", &unit]).map_err(|error| diagnostic!(E_SETUP_START, unit, error))?;
    }
    steps::start_and_wait(&config)?;
    Ok(ExitCode::SUCCESS)
}

fn default_config(storage: &Storage) -> PathBuf {
    let directory = Path::new(CONFIG_DIR);
    config_files(directory)
        .find(|path| read_table(path).is_ok_and(|config| storage.is_described_by(&config)))
        .unwrap_or_else(|| directory.join(format!("{}.toml", storage.node)))
}

/// Returns the config to start from. An installed one may be newer than the saved one.
fn source_text(storage: &Storage, path: &Path, from: Option<&Path>) -> anyhow::Result<String> {
    let directory = storage.directory.display();
    if path.exists() {
        let fingerprint = fs::read_to_string(state::fingerprint_file(path)).unwrap_or_default();
        ensure!(
            storage.is_described_by(&read_table(path)?)
                && storage.fingerprint.starts_with(fingerprint.trim()),
            diagnostic!(E_ADOPT_CONFIG::other_node, path = path.display(), directory)
        );
        return Ok(read_text(path)?);
    }
    let Some(from) = from else {
        let saved = storage
            .saved
            .as_ref()
            .ok_or_else(|| diagnostic!(E_ADOPT_CONFIG::missing, path = directory))?;
        return Ok(saved.config.clone());
    };
    let other = read_table(from)?;
    if storage.is_described_by(&other) {
        return Ok(read_text(from)?);
    }
    ensure!(
        text_setting(&other, "cluster", "name") == Some(storage.cluster.as_str()),
        diagnostic!(
            E_ADOPT_CONFIG::other_cluster,
            path = from.display(),
            cluster = storage.cluster
        )
    );
    eprintln!(
        "warning: {}",
        diagnostic!(W_ADOPT_SETTINGS, path = path.display())
    );
    Ok(storage.rebuild_config(&other, folder(path)).to_string())
}

fn missing_secrets(
    storage: &Storage,
    settings: &Table,
) -> Result<Vec<(PathBuf, String)>, Diagnostic> {
    let mut missing = Vec::new();
    for (setting, path) in saved_config::secret_files(settings) {
        if path.exists() {
            // These two change only when the cluster gets new keys. The others rotate.
            if ["cluster_key_file", "agent_key_file"].contains(&setting)
                && let Some(saved) = storage
                    .saved
                    .as_ref()
                    .and_then(|saved| saved.secrets.get(setting))
                && secret_file::read(&path).is_ok_and(|installed| *installed != *saved)
            {
                return Err(diagnostic!(
                    E_ADOPT_CONFIG::other_key,
                    path = path.display()
                ));
            }
            continue;
        }
        match storage.secret(setting) {
            Some(secret) => missing.push((path, secret)),
            // The node runs without dynamic DNS, and reports that.
            None if setting == "token_file" => {}
            None => return Err(diagnostic!(E_ADOPT_CONFIG::key, path = path.display())),
        }
    }
    Ok(missing)
}

/// Creates the directory of a file, and then runs `write`.
fn write_file(path: &Path, write: impl FnOnce() -> io::Result<()>) -> Result<(), Diagnostic> {
    let created = DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder(path));
    created
        .and_then(|()| write())
        .map_err(|error| diagnostic!(E_SETUP_WRITE, path = path.display(), error))
}

impl Adoption {
    fn check(storage: Storage, args: &AdoptArgs) -> anyhow::Result<Adoption> {
        ensure!(
            args.old_copy || !storage.is_old_copy(),
            diagnostic!(E_ADOPT_SUPERSEDED, path = storage.directory.display())
        );
        if let Some(saved) = &storage.saved {
            ensure!(
                saved.architecture == std::env::consts::ARCH,
                diagnostic!(
                    E_ADOPT_ARCHITECTURE,
                    node = storage.node,
                    architecture = saved.architecture
                )
            );
        }
        let path = hepto_config::config_path(
            &args
                .config
                .clone()
                .unwrap_or_else(|| default_config(&storage)),
        );
        let text = source_text(&storage, &path, args.from.as_deref())?;
        let mut settings: Table = text.parse()?;
        let old_storage = Plan::from_config(&settings, false).storage;
        steps::set_path(&mut settings, "node", "storage", storage.parent());
        steps::rewrite_paths(&mut settings, |path| {
            let relative = path.strip_prefix(&old_storage).ok()?;
            let moved = storage.parent().join(relative);
            let is_in_node_directory = relative.starts_with(storage.node.as_str());
            let has_moved = is_in_node_directory || (moved.exists() && !path.exists());
            has_moved.then_some(moved)
        });
        if let Some(directory) = &args.bulk_storage {
            steps::set_path(
                &mut settings,
                "node",
                "bulk_storage",
                &path::absolute(directory)?,
            );
        }
        if let Some(directory) = &args.backup_directory {
            steps::set_path(
                &mut settings,
                "backup",
                "directory",
                &path::absolute(directory)?,
            );
        }
        let secrets = missing_secrets(&storage, &settings)?;
        if !args.force {
            eprintln!("Checking that {} does not run elsewhere.", storage.node);
            storage.check_original_is_gone(&settings)?;
        }
        let previous = Storage::open(&old_storage.join(storage.node.as_str()))
            .ok()
            .filter(|other| {
                other.fingerprint == storage.fingerprint
                    && !disk::is_same_directory(&other.directory, &storage.directory)
            })
            .map(|other| other.directory);
        Ok(Adoption {
            storage,
            path,
            text,
            settings,
            secrets,
            previous,
        })
    }

    fn select_uplink(&mut self, args: &AdoptArgs, machine: &Machine<'_>) -> anyhow::Result<Uplink> {
        let old = Plan::from_config(&self.settings, false);
        let interfaces = hepto_net::interfaces().map_err(Diagnostic::from)?;
        let has_old_interface = old.uplink().is_some_and(|uplink| {
            interfaces
                .iter()
                .any(|interface| interface.has_name(&uplink.interface))
        });
        let options = Options {
            interface: args.interface.clone(),
            mode: args.mode,
            addresses: args.address.clone(),
            gateways: args.gateway.clone(),
            ..Options::default()
        };
        let uplink = network::select(old.uplink(), has_old_interface, &options, machine)?;
        // Only nodes in NAT mode share the machine's ports.
        let port = machine.local_nodes.free_port(old.port);
        if uplink.mode == Mode::Nat && port != old.port && !self.path.exists() {
            steps::set(&mut self.settings, "mesh", "port", i64::from(port));
        }
        Ok(uplink)
    }

    fn describe(&self, uplink: &Uplink) -> Vec<String> {
        let Storage {
            directory,
            node,
            cluster,
            ..
        } = &self.storage;
        let mut plan = Vec::new();
        if self.storage.is_old_copy() {
            plan.push(format!("Go back to an OLD COPY, without what {node} has stored since. Volumes may have newer backups: see `hepto-node volume history`."));
        }
        for (path, _) in &self.secrets {
            plan.push(format!("Restore {}.", path.display()));
        }
        plan.push(format!(
            "Write {}, with the uplink {uplink}.",
            self.path.display()
        ));
        if let Some(previous) = &self.previous {
            plan.push(format!(
                "Keep {} as an old copy, which does not start.",
                previous.display()
            ));
        }
        plan.push(format!(
            "Start {node} of the cluster {cluster} from {}.",
            directory.display()
        ));
        plan.push(format!("Any other machine that runs {node} then stops. Data that it wrote after this copy stays there."));
        plan
    }

    fn render(&self, uplink: &Uplink) -> anyhow::Result<String> {
        steps::render(&self.text, &network::apply(&self.settings, uplink))
    }

    fn validate(&self, uplink: &Uplink) -> anyhow::Result<Config> {
        steps::validate(
            &self.path,
            &self.render(uplink)?,
            self.storage.node.as_str(),
        )
    }

    /// Runs preflight, with the fallbacks of a new node. Returns the uplink that works.
    fn check_uplink(&self, mut uplink: Uplink, machine: &Machine<'_>) -> anyhow::Result<Uplink> {
        eprintln!("Checking the network; this takes ten to thirty seconds.");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let mut fallbacks = Fallbacks::default();
        let report = loop {
            let config = self.validate(&uplink)?;
            // The node may itself be the only anchor, so those are not checked.
            let report = runtime.block_on(preflight::run_with(&config, &[], async |_, _, _| {
                Vec::new()
            }));
            let results: Vec<_> = report
                .findings
                .iter()
                .map(|result| (result.check, result.code()))
                .collect();
            let is_wireless = Interface::is_wireless("/sys".as_ref(), &uplink.interface);
            match fallbacks.next(&uplink, &results, is_wireless, machine) {
                Some(next) if !report.interrupted() => uplink = next,
                _ => break report,
            }
            eprintln!("That uplink does not work here. Trying {uplink}.");
        };
        exit_on_interrupt(runtime);
        let has_passed = report.passed;
        print_problems(report)?;
        ensure!(
            has_passed,
            diagnostic!(E_SETUP_PREFLIGHT, node = self.storage.node)
        );
        Ok(uplink)
    }

    fn install(&self, mut uplink: Uplink, machine: &Machine<'_>) -> anyhow::Result<()> {
        for (path, secret) in &self.secrets {
            write_file(path, || secret_file::replace(path, secret))?;
        }
        if network::apply(&self.settings, &uplink) != self.settings {
            uplink = self.check_uplink(uplink, machine)?;
        }
        let config = self.validate(&uplink)?;
        steps::check_disk(&config)?;
        let old = self.settings.get("network").and_then(Uplink::from_config);
        if uplink.mode == Mode::Nat || old.is_none_or(|old| old.families().ne(uplink.families())) {
            eprintln!("warning: {}", diagnostic!(W_ADOPT_NETWORK));
        }
        let directory = &self.storage.directory;
        let _lock = state::lock(directory)?;
        if let Some(previous) = &self.previous {
            steps::retire(previous, self.storage.parent());
            relocation::record_copy(directory, previous);
        }
        raise_generation(&config)?;
        // Otherwise the start would move the volumes out of the previous bulk directory.
        if let Some(bulk) = config.bulk_directory().filter(|bulk| bulk.is_dir()) {
            disk::record_bulk_directory(directory, Some(&bulk))
                .map_err(|error| error.diagnostic())?;
        }
        // The original's last stop has cordoned the Node, which an earlier copy does not record.
        let drained = directory.join(DRAIN_MARKER);
        if config.k3s.is_some() && !drained.exists() {
            write_file(&drained, || atomic_file::write(&drained, 0o644, b"stop\n"))?;
        }
        let marker = directory.join(state::MOVED_MARKER);
        write_file(&marker, || {
            atomic_file::remove(&marker).and_then(|()| relocation::unmark(directory))
        })?;
        let text = self.render(&uplink)?;
        write_file(&self.path, || {
            state::replace_fingerprint(&config, &self.storage.fingerprint);
            if !self.path.exists() {
                atomic_file::write(&self.path, 0o644, text.as_bytes())?;
            } else if text != self.text {
                opt_in::replace(&self.path, &text)?;
            }
            Ok(())
        })?;
        Ok(())
    }
}
