//! `hepto-node cluster upgrade`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use hepto_base::units::parse_duration;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target, sandbox_error};
use hepto_control::state::RunRecord;
use hepto_control::terminal::{confirm_by_typing, print};
use hepto_diagnostic::diagnostic;
use hepto_k3s::api_target;
use hepto_kube::storage::Storage;
use hepto_master_snapshot::control::request_snapshot;
use hepto_rollout::{Cluster, Phase, Rollout, Timers, Version, plan};

const API_DOWN: &str = "waiting for this master's API server";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// For a snapshot on a slow disk, and for an API server whose upgrade times out and is rolled back.
const MASTER_TIMEOUT: Duration = Duration::from_secs(1800);
/// The node to roll back may be offline. The masters keep waiting after the command has exited.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(600);

/// Arguments of `cluster upgrade`.
#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// The release to install, such as v1.37.1+k3s1; without it, follow the current upgrade
    #[arg(long, value_name = "VERSION")]
    k3s: Option<Version>,
    /// How long a node and the applications must stay healthy before the next node starts
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = parse_duration)]
    min_ready: Duration,
    /// How long they may be unhealthy before the upgrade stops
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_duration)]
    health_timeout: Duration,
    /// Upgrade no further node
    #[arg(long, conflicts_with = "k3s")]
    cancel: bool,
    /// Do not prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: Target,
}

/// Starts, cancels or follows an upgrade.
pub fn run(args: &UpgradeArgs) -> anyhow::Result<ExitCode> {
    let run = node_selection::resolve_master(&args.target)?;
    let members = hepto_rpc::Members::default();
    members.set(&hepto_status::query_members(&run)?);
    let record = RunRecord::read(&run.path);
    let api = record.and_then(|record| api_target::last_started(&record.directory));
    let api = api.filter(|api| api.role == hepto_kube::Role::Master);
    let api = api.ok_or_else(|| diagnostic!(E_UPGRADE_COMMAND::agent, node = run.name()))?;
    hepto_sandbox::enter_network(&run.namespace(), &run.path).map_err(sandbox_error)?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let storage = Storage::connect(&api);
        let cluster = Cluster { storage, members };
        let (current, mut revision) = cluster.load().await?;
        let change = match (&args.k3s, current) {
            (None, Some(mut rollout)) if args.cancel => {
                rollout.phase = Phase::Cancelled;
                rollout.message = "the upgrade is cancelled".into();
                Some(rollout)
            }
            (None, _) => None,
            (Some(version), Some(rollout))
                if rollout.version == *version && rollout.phase == Phase::Running =>
            {
                None
            }
            (Some(version), current) => {
                Some(prepare(&cluster, &run, args, version, current).await?)
            }
        };
        if let Some(rollout) = change {
            revision = cluster.store(&rollout, &revision).await?;
        }
        // Also without a change: an earlier command may have been interrupted here.
        cluster.wake(&run.node, &revision).await?;
        follow(&cluster).await
    })
}

/// Shows the plan, has it confirmed, and takes a snapshot.
async fn prepare(
    cluster: &Cluster,
    run: &RunDirectory,
    args: &UpgradeArgs,
    version: &Version,
    current: Option<Rollout>,
) -> anyhow::Result<Rollout> {
    let nodes = cluster.nodes().await?;
    plan::check(version, &nodes, current.as_ref())?;
    print(plan::describe(version, &nodes).as_bytes())?;
    for workload in cluster.health(&nodes).await?.unhealthy() {
        eprintln!("{workload} is already unhealthy, and will not stop the upgrade");
    }
    let no_terminal = diagnostic!(E_UPGRADE_COMMAND::confirm);
    let is_confirmed = args.yes || confirm_by_typing("yes", "Type yes to start: ", no_terminal)?;
    anyhow::ensure!(is_confirmed, "nothing was changed");
    // It precedes the rollout, so restoring it does not repeat the upgrade.
    let snapshot = request_snapshot(node_selection::connect(run)?, MASTER_TIMEOUT)?;
    eprintln!("created the snapshot {}", snapshot.name);
    let min_ready = args.min_ready;
    let timeout = args.health_timeout;
    Ok(Rollout::new(version, &nodes, current, min_ready, timeout))
}

/// Prints the progress until the masters have nothing left to do.
async fn follow(cluster: &Cluster) -> anyhow::Result<ExitCode> {
    let mut printed = String::new();
    let mut since = Instant::now();
    loop {
        let (line, is_final) = match cluster.load().await {
            Ok((Some(rollout), _)) => {
                let mut line = format!("{}: {}", rollout.version, rollout.message);
                if rollout.is_aborted() && rollout.step.is_some() {
                    line += "; stopping, with a rollback where needed and safe";
                }
                let is_overdue = line == printed && since.elapsed() > ROLLBACK_TIMEOUT;
                let is_final =
                    rollout.phase != Phase::Running && (rollout.step.is_none() || is_overdue);
                match rollout.problem(&Timers::default()) {
                    _ if !is_final => (line, false),
                    Some(problem) if rollout.phase == Phase::Stopped => return Err(problem.into()),
                    Some(problem) => (problem.to_string(), true),
                    None => (line, true),
                }
            }
            Ok((None, _)) => (
                "there is no upgrade; start one with --k3s VERSION".into(),
                true,
            ),
            Err(error) if printed == API_DOWN && since.elapsed() > MASTER_TIMEOUT => {
                return Err(error.into());
            }
            Err(_) => (API_DOWN.into(), false),
        };
        if line != printed {
            eprintln!("{line}");
            printed = line;
            since = Instant::now();
        }
        if is_final {
            return Ok(ExitCode::SUCCESS);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
