//! `hepto-node master restore`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use hepto_age::Identity;
use hepto_config::paths::RunDirectory;
use hepto_config::{Config, secret_file};
use hepto_control::state::{self, RunRecord};
use hepto_control::terminal::expect_root;
use hepto_control::{Client, node_selection};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_master_snapshot::restore::{self, Existing};
use hepto_status::{Gossip, StatusClient};

/// Arguments of `restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The master's config file, adapted to this machine
    #[arg(long, short, value_name = "FILE")]
    pub config: PathBuf,
    /// The snapshot file
    #[arg(long, value_name = "FILE", group = "source", required_unless_present_any = ["from_agent", "in_place"])]
    pub from: Option<PathBuf>,
    /// Use the latest snapshot stored by this agent, which must be on this machine
    #[arg(long, value_name = "NODE", group = "source")]
    pub from_agent: Option<String>,
    /// The operator key file, which may contain several keys
    #[arg(long, value_name = "FILE")]
    pub identity: PathBuf,
    /// Move the node's existing data aside
    #[arg(long)]
    pub force: bool,
    /// Replace only the cluster's data, and keep the node's volumes; the default snapshot is the
    /// master's own latest
    #[arg(long, conflicts_with = "force")]
    pub in_place: bool,
    /// Extract missing key files from the snapshot without verifying it; use only if you trust the
    /// snapshot
    #[arg(long, conflicts_with = "from_agent")]
    pub unproved: bool,
    /// Restore even if the old master still appears online in the mesh
    #[arg(long)]
    pub old_is_gone: bool,
}

/// Restores a master's data on this machine.
pub fn run(args: RestoreArgs) -> anyhow::Result<ExitCode> {
    expect_root(diagnostic!(E_RESTORE_ROOT))?;
    let keys = restore::operator_keys(&args.identity)?;
    let written = match (&args.from, args.unproved) {
        (Some(file), true) => extract_missing_keys(&args.config, file, &keys)?,
        _ => Vec::new(),
    };
    let restored = restore_master(&args, &keys);
    if restored.is_err() {
        // Remove the extracted keys, since their snapshot was not restored.
        for path in written {
            let _ = fs::remove_file(path);
        }
    }
    restored
}

fn restore_master(args: &RestoreArgs, keys: &[Identity]) -> anyhow::Result<ExitCode> {
    let Ok((config, _)) = hepto_control::config_file::read(&args.config) else {
        return Ok(Exit::BadConfig.into());
    };
    let file = match (&args.from, &args.from_agent) {
        (Some(file), _) => file.clone(),
        (None, Some(agent)) => {
            restore::latest_on_agent(&config, agent, &agent_directory(&config, agent))?
        }
        (None, None) => restore::latest_own(&config)?,
    };
    if !args.old_is_gone
        && let Some(witness) = find_witness(&config)
    {
        return Err(diagnostic!(E_RESTORE_ALIVE, peer = witness, master = config.node.name).into());
    }
    let survivors = restore::Survivors::default();
    let existing = if args.in_place {
        Existing::Keep
    } else if args.force {
        Existing::MoveAside
    } else {
        Existing::Refuse
    };
    let restored = restore::restore(&config, &file, keys, &survivors, existing, state::lock)?;
    let head = &restored.metadata;
    state::replace_fingerprint(&config, &head.identity);
    eprintln!(
        "{} of {} is restored as it was at {}, with the identity {}",
        head.node, head.cluster, head.created_at, head.identity
    );
    if let Some(aside) = &restored.backup {
        eprintln!("the previous data was moved to {}", aside.display());
    }
    if restored.overlay_key_differs {
        eprintln!("warning: {}", diagnostic!(W_RESTORE_OVERLAY_KEY));
    }
    if restored.needs_cluster_reset {
        eprintln!(
            "when it starts, the whole cluster rolls back to that time: the other masters move their data aside and join it"
        );
    }
    if args.in_place {
        eprintln!("next: start the node");
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!(
        "next: make sure that the old machine never starts it again; then enable its systemd unit, or run hepto-node run --config {}",
        secret_file::quote(&args.config)
    );
    Ok(ExitCode::SUCCESS)
}

/// Returns the node directory of `agent`, a node of the same cluster on this machine.
fn agent_directory(config: &Config, agent: &str) -> PathBuf {
    let run = RunDirectory::new(config.cluster.name.as_str(), agent);
    // Assume that a stopped node uses the same storage directory.
    RunRecord::read(&run.path).map_or_else(
        || config.node.storage.join(agent),
        |record| record.directory,
    )
}

/// Finds a node of the cluster on this machine that currently sees the master as alive.
fn find_witness(config: &Config) -> Option<String> {
    let sees_master = |run: &RunDirectory| {
        let peers = Client::connect(&run.path).ok()?.peers().ok()?;
        // Gossip may report a failed node as alive for minutes, but its session ends in seconds.
        let alive = peers.iter().any(|peer| {
            peer.name == config.node.name.as_str() && peer.session && peer.gossip == Gossip::Alive
        });
        alive.then(|| run.name())
    };
    let in_cluster = |run: &RunDirectory| run.cluster == config.cluster.name.as_str();
    // `restore` runs as root, which can see all nodes.
    let nodes = node_selection::running_nodes().unwrap_or_default();
    nodes
        .iter()
        .filter(|run| in_cluster(run))
        .find_map(sees_master)
}

/// Writes the key files that the config references and this machine lacks. Returns their paths.
fn extract_missing_keys(
    config: &Path,
    file: &Path,
    keys: &[Identity],
) -> Result<Vec<PathBuf>, Diagnostic> {
    let named = hepto_config::key_files(config)
        .map_err(|error| diagnostic!(E_CONFIG_READ::restore, error).with_exit(Exit::BadConfig))?;
    let missing = |path: &Option<PathBuf>| path.clone().filter(|path| !path.exists());
    let overlay = missing(&named.0);
    let cluster = missing(&named.1);
    if overlay.is_none() && cluster.is_none() {
        return Ok(Vec::new());
    }
    let contents = restore::verify(file, keys, None)?;
    let mut written = Vec::new();
    for (path, text) in [
        (overlay, contents.overlay_key),
        (cluster, contents.cluster_key),
    ] {
        let Some(path) = path else { continue };
        if let Err(error) = secret_file::write_new(&path, &text) {
            for path in written {
                // Best-effort cleanup: the first error is the one to report.
                let _ = fs::remove_file::<PathBuf>(path);
            }
            return Err(error.into());
        }
        written.push(path);
    }
    Ok(written)
}
