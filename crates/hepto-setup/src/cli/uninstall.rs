//! `hepto-node node uninstall`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use hepto_config::NodeInfo;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::{MOVED_MARKER, RunRecord};
use hepto_control::terminal::{confirm_by_typing, expect_root, print};
use hepto_daemon::cli::stop;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_status::volume_warnings::{self, Outage};

use crate::uninstall::{Options, Plan, plan};

/// Arguments of `uninstall`.
#[derive(Debug, Args)]
pub struct UninstallArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// Also delete the node's data, identity, config file and keys
    #[arg(long)]
    pub purge: bool,
    /// Keep this file or directory, with its contents
    #[arg(long, value_name = "PATH", num_args = 1.., requires = "purge")]
    pub keep_data: Vec<PathBuf>,
    /// Show what would be removed, without removing anything
    #[arg(long)]
    pub dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
}

/// Prints the plan, prompts for confirmation, and removes the node.
pub fn run(args: UninstallArgs) -> anyhow::Result<ExitCode> {
    expect_root(diagnostic!(E_UNINSTALL_ROOT))?;
    let node = node_selection::resolve(&args.target)?;
    let info = NodeInfo::read(&config_file(args.target, &node)?)?;
    if (&info.cluster, &info.node) != (&node.cluster, &node.node) {
        return Err(renamed_error(&info, &node).into());
    }
    let options = Options {
        purge: args.purge,
        keep: args.keep_data,
    };
    let plan = plan(&info, &options)?;
    let master_warning = match info.masters {
        0 => String::new(),
        _ if info.directory.join(MOVED_MARKER).exists() => String::new(),
        1 => master_warning(args.purge).to_owned(),
        masters => multi_master_warning(&info.node, masters),
    };
    let volumes = match args.purge {
        true => volume_warnings::purge_warning(&node, &info.directory, &info.backups, |path| {
            plan.removes(path)
        }),
        false => volume_warnings::outage_warning(&node, &info.directory, Outage::Stop),
    };
    print((render_plan(&node, &plan) + &master_warning + &volumes).as_bytes())?;
    if args.dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    let no_terminal = diagnostic!(E_UNINSTALL_ASK);
    let prompt = "Type the node's name to remove it: ";
    if !args.yes && !confirm_by_typing(&info.node, prompt, no_terminal)? {
        eprintln!("nothing was removed");
        return Ok(Exit::Failed.into());
    }
    plan.disable()?;
    if node.path.exists() {
        stop::stop(&node)?;
    }
    crate::preflight::remove_leftovers(&node)?;
    plan.execute()?;
    eprintln!("{} is uninstalled", node.name());
    Ok(ExitCode::SUCCESS)
}

/// Returns the config file given with `--config`, or else the one that the node runs with.
pub(super) fn config_file(target: Target, node: &RunDirectory) -> Result<PathBuf, Diagnostic> {
    let recorded = || RunRecord::read(&node.path).map(|record| record.config);
    target.config.or_else(recorded).ok_or_else(|| {
        diagnostic!(E_TARGET_CONFIG::no_record, node = node.name()).with_exit(Exit::Usage)
    })
}

/// Builds the error for a config file that now names another node than the running one. Continuing
/// would delete the wrong directory.
fn renamed_error(info: &NodeInfo, node: &RunDirectory) -> Diagnostic {
    diagnostic!(
        E_TARGET_CONFIG::renamed,
        path = info.config.display(),
        cluster = info.cluster,
        node = info.node,
        running_node = node.name()
    )
    .with_exit(Exit::BadConfig)
}

fn render_plan(node: &RunDirectory, plan: &Plan) -> String {
    let mut text = format!("{}: this is removed\n", node.name());
    text.extend(plan.items.iter().map(|item| format!("  {item}\n")));
    if !plan.kept.is_empty() {
        text += "this stays\n";
    }
    let kept = plan.kept.iter();
    text.extend(kept.map(|(path, reason)| format!("  {} ({reason})\n", path.display())));
    text
}

/// Explains the effect of uninstalling the only master, which the file list does not show.
fn master_warning(purge: bool) -> &'static str {
    if purge {
        "this is the master: unless it has moved to another machine, Kubernetes and all that is \
         deployed in it are permanently lost.\nTo move it, take a snapshot and restore it there \
         first: hepto-node master snapshot now\n"
    } else {
        "this is the master: Kubernetes is unavailable until a node runs with this storage again\n"
    }
}

/// Explains the effect of uninstalling one of several masters.
fn multi_master_warning(node: &str, masters: usize) -> String {
    format!(
        "this is one of {masters} masters: Kubernetes keeps running as long as they have a \
         quorum. To remove this one permanently,\nfirst run: hepto-node master demote {node}\n"
    )
}
