//! `hepto-node snapshot now|list`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_k3s::ha;
use hepto_master_snapshot::{Job, MasterSnapshot, MasterSnapshotStore};
use schemars::JsonSchema;
use serde::Serialize;

use super::{Target, print};
use crate::control::Client;
use crate::state::{self, RunRecord};
use crate::target;

/// Long enough for a large datastore on a slow SD card.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(1800);

/// Subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub enum MasterSnapshotCommand {
    /// Create a snapshot now; the master may be running or stopped
    Now(NowArgs),
    /// List the snapshots on this node, oldest first
    List(ListArgs),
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

/// Arguments of `snapshot list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    pub target: Target,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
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
            let snapshot = client.snapshot(SNAPSHOT_TIMEOUT)?;
            MasterSnapshotStore::for_node(&directory).path(&snapshot.name)
        }
        None => snapshot_stopped_node(&args.target)?,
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
    let node = target::resolve(target)?;
    match target::connect(&node) {
        Ok(client) => Ok(RunRecord::read(&node.path).map(|record| (client, record.directory))),
        Err(error) if error.exit() == Exit::NotReady => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates a snapshot directly from the files of a stopped master.
fn snapshot_stopped_node(target: &Target) -> anyhow::Result<PathBuf> {
    let Some(config) = &target.config else {
        return Err(diagnostic!(E_SNAPSHOT_STOPPED::now)
            .with_exit(Exit::NotReady)
            .into());
    };
    let Ok((config, _)) = super::config::read_as_is(config) else {
        return Err(
            diagnostic!(E_SNAPSHOT_STOPPED::invalid_config, path = config.display())
                .with_exit(Exit::BadConfig)
                .into(),
        );
    };
    let Some(job) = Job::new(&config)? else {
        return Err(diagnostic!(E_SNAPSHOT_AGENT::by_config, node = config.node.name).into());
    };
    if !job.directory.exists() {
        return Err(diagnostic!(
            E_SNAPSHOT_STOPPED::no_directory,
            path = job.directory.display()
        )
        .into());
    }
    // Held until the end, so that the node cannot start in the meantime.
    let _lock = state::lock(&job.directory)?;
    if ha::has_etcd(&job.directory) {
        return Err(diagnostic!(E_SNAPSHOT_STOPPED::etcd)
            .with_exit(Exit::NotReady)
            .into());
    }
    let snapshot = job.create()?;
    Ok(job.store().path(&snapshot.name))
}

fn copy(from: &Path, to: &Path) -> Result<(), Diagnostic> {
    use std::os::unix::fs::OpenOptionsExt;
    let try_copy = || {
        let mut options = std::fs::OpenOptions::new();
        let mut file = options.write(true).create_new(true).mode(0o600).open(to)?;
        io::copy(&mut std::fs::File::open(from)?, &mut file)?;
        file.sync_all()
    };
    try_copy().map_err(|error| {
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

fn list(args: ListArgs) -> anyhow::Result<ExitCode> {
    let directory = match connect_if_running(&args.target)? {
        Some((_, directory)) => directory,
        None => match args
            .target
            .config
            .as_deref()
            .and_then(|file| super::config::read_as_is(file).ok())
        {
            Some((config, _)) => config.node_directory(),
            None => {
                return Err(diagnostic!(E_SNAPSHOT_STOPPED::list)
                    .with_exit(Exit::NotReady)
                    .into());
            }
        },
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
    let text = match args.json {
        true => serde_json::to_string_pretty(&entries)? + "\n",
        false if entries.is_empty() => format!("no snapshots in {}\n", store.path("").display()),
        false => entries.iter().map(line).collect(),
    };
    print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}
