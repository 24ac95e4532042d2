//! `hepto-node cluster lock|unlock|confirm`: the cluster's admission policy.

use std::process::ExitCode;

use clap::Subcommand;
use hepto_membership::cli::decision::{Decision, DecisionArgs, run_decision};
use hepto_membership::operator::describe;
use hepto_mesh::revoke_accept_lock;

/// Subcommands of `cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Show every node, application and site, with their problems
    Status(super::cluster_status::ClusterStatusArgs),
    /// Upgrade k3s on one node at a time, while the applications stay healthy
    Upgrade(super::upgrade::UpgradeArgs),
    /// Admit only invited or accepted nodes
    Lock(DecisionArgs),
    /// Admit any node that has the overlay key
    Unlock(DecisionArgs),
    /// Re-sign the decisions of a former master or operator key, so that new nodes enforce them
    Confirm(DecisionArgs),
}

/// Runs the subcommand.
pub fn run(command: ClusterCommand) -> anyhow::Result<ExitCode> {
    match command {
        ClusterCommand::Upgrade(args) => super::upgrade::run(&args),
        ClusterCommand::Status(args) => super::cluster_status::run(args),
        ClusterCommand::Lock(args) => run_decision(&args, |membership, sequence| {
            let cluster = &membership.list.cluster;
            Ok(Decision {
                consequences: format!(
                    "{cluster} will admit only new nodes that are invited (hepto-node invite) or accepted (hepto-node node accept). These will stay; revoke any that you do not know: {}.",
                    membership.list.names()
                ),
                name: cluster.clone(),
                contents: revoke_accept_lock::close(&membership.facts, sequence),
                affected_node: None,
                success_message: format!("{cluster} is locked"),
                needs_local_state: false,
            })
        }),
        ClusterCommand::Confirm(args) => run_decision(&args, |membership, _| {
            let cluster = &membership.list.cluster;
            let contents = revoke_accept_lock::confirm(&membership.facts);
            let decisions: String = contents
                .iter()
                .map(|content| format!("\n  {}", describe::statement(content)))
                .collect();
            Ok(Decision {
                consequences: format!(
                    "These decisions are in effect on this node, and will be signed again:{decisions}"
                ),
                name: cluster.clone(),
                contents,
                affected_node: None,
                success_message: format!("the decisions of {cluster} are confirmed"),
                needs_local_state: true,
            })
        }),
        ClusterCommand::Unlock(args) => run_decision(&args, |membership, sequence| {
            let cluster = &membership.list.cluster;
            Ok(Decision {
                consequences: format!(
                    "{cluster} will admit every new node that has the overlay key. Revoked nodes remain excluded by their identity and name; anyone who has their key can join under another name."
                ),
                name: cluster.clone(),
                contents: revoke_accept_lock::open(&membership.facts, sequence),
                affected_node: None,
                success_message: format!("{cluster} is unlocked"),
                needs_local_state: false,
            })
        }),
    }
}
