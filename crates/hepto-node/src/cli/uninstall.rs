//! `hepto-node uninstall`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use super::{Target, confirmed, expect_root, print, stop};
use crate::fault::{Exit, Fault};
use crate::paths::RunDirectory;
use crate::state::Record;
use crate::target;
use crate::uninstall::{NodeFacts, Plan, Wish, plan};
use crate::volumes::{self, Outage};

/// What `uninstall` takes.
#[derive(Debug, Args)]
pub struct UninstallArgs {
    #[command(flatten)]
    pub target: Target,
    /// Also the node's data and identity, its config and its keys
    #[arg(long)]
    pub purge: bool,
    /// A file or folder that stays, with all in it
    #[arg(long, value_name = "PATH", num_args = 1.., requires = "purge")]
    pub keep_data: Vec<PathBuf>,
    /// Show what would be removed, and remove nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// Shows what goes, asks, and removes it.
pub fn run(args: UninstallArgs) -> anyhow::Result<ExitCode> {
    expect_root("E-UNINSTALL-ROOT", "only root uninstalls a node")?;
    let node = target::resolve(&args.target)?;
    let facts = NodeFacts::read(&config(args.target, &node)?)?;
    if (&facts.cluster, &facts.node) != (&node.cluster, &node.node) {
        return Err(renamed(&facts, &node).into());
    }
    let wish = Wish {
        purge: args.purge,
        keep: args.keep_data,
    };
    let plan = plan(&facts, &wish)?;
    let farewell = match facts.masters {
        0 => String::new(),
        1 => farewell(args.purge).to_owned(),
        masters => farewell_of_several(&facts.node, masters),
    };
    let volumes = match args.purge {
        true => volumes::purge_warning(&node, &facts.directory, |path| plan.removes(path)),
        false => volumes::outage_warning(&node, &facts.directory, Outage::Stop),
    };
    print((text(&node, &plan) + &farewell + &volumes).as_bytes())?;
    if args.dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    let unasked = || {
        Fault::new("E-UNINSTALL-ASK", "there is no terminal on which to ask")
            .fix("look with --dry-run, then say --yes")
            .exit(Exit::Usage)
    };
    if !args.yes && !confirmed(&facts.node, "Type the node's name to remove it: ", unasked)? {
        eprintln!("nothing was removed");
        return Ok(Exit::Failed.into());
    }
    plan.disable()?;
    if node.path.exists() {
        stop::stop(&node)?;
    }
    plan.carry_out()?;
    eprintln!("{} is uninstalled", node.name());
    Ok(ExitCode::SUCCESS)
}

/// The config file that is meant: named, or the one with which a node runs.
fn config(target: Target, node: &RunDirectory) -> Result<PathBuf, Fault> {
    let recorded = || Record::read(&node.path).map(|record| record.config);
    target.config.or_else(recorded).ok_or_else(|| {
        let what = format!("{} left no record of its config file", node.name());
        Fault::new("E-TARGET-CONFIG", what)
            .fix("name it: --config FILE")
            .exit(Exit::Usage)
    })
}

/// The refusal of a file by which another folder would go than that of the node that runs.
fn renamed(facts: &NodeFacts, node: &RunDirectory) -> Fault {
    let what = format!(
        "{} names {}.{} by now, and {} runs with it",
        facts.config.display(),
        facts.cluster,
        facts.node,
        node.name()
    );
    Fault::new("E-TARGET-CONFIG", what)
        .fix("put the earlier name back, or stop the node first; nothing was removed")
        .exit(Exit::BadConfig)
}

fn text(node: &RunDirectory, plan: &Plan) -> String {
    let mut text = format!("{}: this is removed\n", node.name());
    text.extend(plan.items.iter().map(|item| format!("  {item}\n")));
    if !plan.kept.is_empty() {
        text += "this stays\n";
    }
    let kept = plan.kept.iter();
    text.extend(kept.map(|(path, reason)| format!("  {} ({reason})\n", path.display())));
    text
}

/// What the end of a master means, which no list of files says.
fn farewell(purge: bool) -> &'static str {
    if purge {
        "this is the master: Kubernetes and all that is deployed in it end for good. To have them elsewhere, make a snapshot\n\
         and restore it there first: hepto-node snapshot now\n"
    } else {
        "this is the master: Kubernetes stands still until a node runs with this storage again\n"
    }
}

/// What the end of one of several masters means.
fn farewell_of_several(node: &str, masters: usize) -> String {
    format!(
        "this is one of {masters} masters: Kubernetes runs on as long as more than half of them do. If this one is to go for good,\n\
         take it out of the cluster first: hepto-node kubectl delete node {node}\n"
    )
}
