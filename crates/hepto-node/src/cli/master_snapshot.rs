//! `hepto-node master snapshot now|list`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::{Args, Subcommand};
use hepto_control::Client;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::{self, RunRecord};
use hepto_control::terminal::{ReportArgs, create_private_file, print, print_report};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_k3s::ha;
use hepto_master_snapshot::control::request_snapshot;
use hepto_master_snapshot::{Job, MasterSnapshot, MasterSnapshotStore};
use schemars::JsonSchema;
use serde::Serialize;

/// Long enough for a large datastore on a slow SD card.
const CREATE_TIMEOUT: Duration = Duration::from_secs(1800);

/// Subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub enum MasterSnapshotCommand {
    /// Create a snapshot now; the master may be running or stopped
    Now(NowArgs),
    /// List the snapshots on this node, oldest first
    List(ReportArgs),
}

/// Arguments of `snapshot now`.
#[derive(Debug, Args)]
pub struct NowArgs {
    #[command(flatten)]
    pub target: Target,
    /// Also copy the snapshot to this file, which must not exist
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
}

/// Runs the subcommand.
pub fn run(command: MasterSnapshotCommand) -> anyhow::Result<ExitCode> {
    match command {
        MasterSnapshotCommand::Now(args) => now(args),
        MasterSnapshotCommand::List(args) => list(args),
    }
}

fn now(args: NowArgs) -> anyhow::Result<ExitCode> {
    let path = match connect_if_running(&args.target)? {
        Some((client, directory)) => {
            let snapshot = request_snapshot(client, CREATE_TIMEOUT)?;
            MasterSnapshotStore::for_node(&directory).path(&snapshot.name)
        }
        None => create_on_stopped_node(&args.target)?,
    };
    if let Some(out) = &args.out {
        copy(&path, out)?;
    }
    let path = args.out.unwrap_or(path);
    print(format!("{}\n", path.display()).as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Returns a control client and the node's directory, or `None` if the node is not running.
fn connect_if_running(target: &Target) -> Result<Option<(Client, PathBuf)>, Diagnostic> {
    let node = node_selection::resolve_master(target)?;
    match node_selection::connect(&node) {
        Ok(client) => Ok(RunRecord::read(&node.path).map(|record| (client, record.directory))),
        Err(error) if error.exit() == Exit::NotReady => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates a snapshot directly from the files of a stopped master.
fn create_on_stopped_node(target: &Target) -> anyhow::Result<PathBuf> {
    let Some(config) = &target.config else {
        bail!(diagnostic!(E_SNAPSHOT_STOPPED::now).with_exit(Exit::NotReady));
    };
    let Ok((config, _)) = hepto_control::config_file::read_as_is(config) else {
        bail!(
            diagnostic!(E_SNAPSHOT_STOPPED::invalid_config, path = config.display())
                .with_exit(Exit::BadConfig)
        );
    };
    let Some(job) = Job::new(&config)? else {
        return Err(diagnostic!(E_SNAPSHOT_AGENT::by_config, node = config.node.name).into());
    };
    if !job.directory.exists() {
        bail!(diagnostic!(
            E_SNAPSHOT_STOPPED::no_directory,
            path = job.directory.display()
        ));
    }
    // Held until the end, so that the node cannot start in the meantime.
    let _lock = state::lock(&job.directory)?;
    if ha::has_etcd(&job.directory) {
        bail!(diagnostic!(E_SNAPSHOT_STOPPED::etcd).with_exit(Exit::NotReady));
    }
    let snapshot = job.create()?;
    Ok(job.store().path(&snapshot.name))
}

fn copy(from: &Path, to: &Path) -> Result<(), Diagnostic> {
    let copied = File::open(from).and_then(|source| create_private_file(to, source));
    copied.map_err(|error| {
        diagnostic!(
            E_SNAPSHOT_WRITE::copy,
            path = to.display(),
            error,
            source = from.display()
        )
    })
}

/// An entry of `snapshot list --json`.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "SnapshotEntry")]
pub struct MasterSnapshotEntry {
    #[serde(flatten)]
    snapshot: MasterSnapshot,
    /// The path of the snapshot file.
    path: PathBuf,
}

fn list(args: ReportArgs) -> anyhow::Result<ExitCode> {
    let directory = match connect_if_running(&args.target)? {
        Some((_, directory)) => directory,
        None => {
            let config = args
                .target
                .config
                .as_deref()
                .map(hepto_control::config_file::read_as_is);
            let Some(Ok((config, _))) = config else {
                bail!(diagnostic!(E_SNAPSHOT_STOPPED::list).with_exit(Exit::NotReady));
            };
            config.node_directory()
        }
    };
    let store = MasterSnapshotStore::for_node(&directory);
    let entries = store
        .list()
        .into_iter()
        .map(|snapshot| MasterSnapshotEntry {
            path: store.path(&snapshot.name),
            snapshot,
        });
    let entries: Vec<MasterSnapshotEntry> = entries.collect();
    let line = |entry: &MasterSnapshotEntry| {
        format!(
            "{:>12} bytes  {}\n",
            entry.snapshot.size,
            entry.path.display()
        )
    };
    print_report(args.json, &entries, || match entries[..] {
        [] => format!("no snapshots in {}\n", store.path("").display()),
        _ => entries.iter().map(line).collect(),
    })?;
    Ok(ExitCode::SUCCESS)
}
