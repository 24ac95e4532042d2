//! `hepto-node drain` and `hepto-node uncordon`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use hepto_base::units::parse_duration;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::RunRecord;
use hepto_control::terminal::accepts_outage;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_k3s as k3s;
use hepto_k3s::api_target;
use hepto_kube::blocking;
use hepto_kube::drain::{Drained, Uncordoned};
use hepto_sandbox as sandbox;
use hepto_status::volume_warnings::{self, Outage};
use hepto_status::{FirewallState, Role};
use hepto_volume_cli::NodeMove;

/// Arguments of `drain`.
#[derive(Debug, Args)]
pub struct DrainArgs {
    #[command(flatten)]
    pub target: Target,
    /// Maximum time to wait for the evictions, such as 90s, 5m or 1h
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_duration)]
    pub timeout: Duration,
    /// On a master: first move its applications, as `volume move --all-from` does
    #[arg(long)]
    pub move_volumes: bool,
    /// Do not prompt if this node holds volumes or backups
    #[arg(long)]
    pub yes: bool,
}

/// Cordons the node and evicts its pods.
pub fn drain(args: DrainArgs) -> anyhow::Result<ExitCode> {
    let (run, node) = find(&args.target)?;
    let name = run.name();
    let is_master = matches!(node.role, hepto_kube::Role::Master);
    if args.move_volumes && !is_master {
        bail!(diagnostic!(E_VOLUME_COMMAND::drain_agent, node = run.node));
    }
    let outage = if args.move_volumes {
        Outage::DrainAfterMove
    } else {
        Outage::Drain
    };
    let mut warning = volume_warnings::outage_warning(&run, &node.directory, outage);
    enter(&run)?;
    let node_move = args
        .move_volumes
        .then(|| NodeMove::prepare(&run))
        .transpose()?;
    if let Some(node_move) = &node_move {
        warning += &node_move.plan();
    } else if is_master && NodeMove::has_candidates(&run) {
        warning += &match NodeMove::prepare(&run) {
            Ok(preview) => format!(
                "With --move-volumes, the drain would start with this plan:\n{}",
                preview.plan()
            ),
            Err(error) => format!("Cannot check where its applications could move: {error}\n"),
        };
    }
    if !accepts_outage(&warning, &name, args.yes)? {
        return Ok(Exit::Failed.into());
    }
    if let Some(node_move) = node_move
        && !node_move.run(&args.target)?
    {
        bail!(diagnostic!(
            E_VOLUME_COMMAND::drain_unmoved,
            node = run.node
        ));
    }
    let on_evict = |pod: &str| {
        eprintln!("evicting {pod}");
        if pod.contains("local-path-provisioner") {
            eprintln!(
                "  It runs only on a master. While none can run it, new claims wait for their volumes."
            );
        }
    };
    let Drained {
        evicted,
        remaining,
        unmanaged,
    } = blocking::drain(&node, args.timeout, &on_evict).map_err(Diagnostic::from)?;
    for pod in &unmanaged {
        eprintln!("{pod} stays: nothing would recreate it elsewhere");
    }
    if remaining.is_empty() {
        let summary = match evicted.len() {
            1 => "1 pod is gone".into(),
            count => format!("{count} pods are gone"),
        };
        eprintln!("{name} is drained, {summary}; hepto-node uncordon allows pods on it again");
        return Ok(ExitCode::SUCCESS);
    }
    let remaining: Vec<String> = remaining
        .iter()
        .map(|(pod, why)| format!("{pod}: {why}"))
        .collect();
    Err(diagnostic!(E_DRAIN_LEFT, pods = remaining.join("\n  ")).into())
}

/// Makes the node schedulable again.
pub fn uncordon(target: Target) -> anyhow::Result<ExitCode> {
    let (run, node) = find(&target)?;
    let name = run.name();
    enter(&run)?;
    match blocking::uncordon(&node).map_err(Diagnostic::from)? {
        Uncordoned::Schedulable => eprintln!("{name} accepts pods again"),
        Uncordoned::CordonedBy(client) => eprintln!(
            "{name} is no longer drained, but stays cordoned: an administrator cordoned it with {client}. \
             To undo that, on a master: hepto-node kubectl uncordon {}",
            run.node
        ),
    }
    Ok(ExitCode::SUCCESS)
}

/// Moves this process into the node's network, from where its API server is reachable.
fn enter(run: &RunDirectory) -> Result<(), Diagnostic> {
    sandbox::enter_network(&run.namespace(), &run.path)
        .map_err(hepto_control::node_selection::sandbox_error)
}

/// Finds the node and its API server.
fn find(target: &Target) -> anyhow::Result<(RunDirectory, hepto_kube::Target)> {
    let run = node_selection::resolve(target)?;
    let status = hepto_status::query_status(&run)?;
    if status.k3s.is_none() {
        bail!(diagnostic!(E_DRAIN_ABSENT::no_k3s, node = run.name()).with_exit(Exit::NotReady));
    }
    let record = RunRecord::read(&run.path).ok_or_else(|| {
        diagnostic!(E_DRAIN_ABSENT::no_record, node = run.name()).with_exit(Exit::NotReady)
    })?;
    let role = match status.role {
        Role::Master => k3s::Role::Server,
        _ => k3s::Role::Agent,
    };
    let overlay = status
        .mesh
        .addresses
        .iter()
        .find(|address| address.is_ipv4());
    let bound = if status.network.firewall == FirewallState::Off {
        overlay
    } else {
        None
    };
    let node = api_target::new(role, record.node, &record.directory, bound.copied());
    Ok((run, node))
}
