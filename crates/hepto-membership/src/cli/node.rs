//! `hepto-node node list|revoke|accept|forget|apply`: cluster membership.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use hepto_base::name::{ClusterName, NodeName};
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::print_report;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic, text};
use hepto_mesh::identity::fingerprint;
use hepto_mesh::revoke_accept_lock;
use hepto_status::{ListedNode, MemberState, volume_warnings};

use super::decision::{Decision, DecisionArgs, report_enforcement, run_decision};
use super::keys;
use super::sign::{argument_or_stdin, confirm_and_sign};
use crate::operator::offline_signing::{SignedStatements, SigningRequest};
use crate::operator::{self, ANY_MASTER};
use crate::requests::MembershipState;

/// Subcommands of `node`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the cluster's nodes, including revoked nodes, invitations and pending join requests
    List(ListArgs),
    /// Exclude a node from the mesh, for example if its machine was stolen or its owner is no
    /// longer trusted
    Revoke(NodeArgs),
    /// Accept a pending join request, from a new node or from one that lost its disk
    Accept(NodeArgs),
    /// Remove an uninstalled node, and free its name; revoke one that may still have its keys
    Forget(NodeArgs),
    /// Apply a decision signed with `hepto-node keys sign`, or approve another node's request on a
    /// master
    Apply(ApplyArgs),
}

/// Arguments of `node list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// Arguments of `node revoke`, `node accept` and `node forget`.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// The node's name
    #[arg(value_parser = keys::name::<NodeName>)]
    pub name: NodeName,
    #[command(flatten)]
    pub(crate) order: DecisionArgs,
}

/// Arguments of `node apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// The text printed by `hepto-node keys sign` or by another node; `-` reads standard input
    pub text: String,
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// Runs the subcommand.
pub fn run(command: NodeCommand) -> anyhow::Result<ExitCode> {
    match command {
        NodeCommand::List(args) => list(&args),
        NodeCommand::Apply(args) => apply(args),
        NodeCommand::Revoke(args) => run_decision(&args.order, |membership, sequence| {
            revoke(membership, sequence, &args.name)
                .map(|decision| with_volume_warning(decision, &args))
        }),
        NodeCommand::Accept(args) => run_decision(&args.order, |membership, sequence| {
            let decision = accept(membership, sequence, &args.name)?;
            Ok(match other_node(membership, &args.name) {
                Ok(_) => with_volume_warning(decision, &args),
                Err(_) => decision,
            })
        }),
        NodeCommand::Forget(args) => run_decision(&args.order, |membership, sequence| {
            forget(membership, sequence, &args.name)
                .map(|decision| with_volume_warning(decision, &args))
        }),
    }
}

/// Puts the warning about the node's volumes before the other consequences.
fn with_volume_warning(mut decision: Decision, args: &NodeArgs) -> Decision {
    let warning = volume_warnings::removal_warning(&args.order.target, args.name.as_str());
    decision.consequences.insert_str(0, &warning);
    decision
}

/// A decision about a name overrides its open invitation, whose token the old machine may hold.
fn invitation_warning(membership: &MembershipState, name: &NodeName) -> Option<String> {
    membership.list.is_invited(name).then(|| {
        format!("\nThis cancels the open invitation for {name}. For a new join token, run afterwards: hepto-node invite {name}")
    })
}

fn list(args: &ListArgs) -> anyhow::Result<ExitCode> {
    let mut client = node_selection::connect(&node_selection::resolve_master(&args.target)?)?;
    let list = operator::query_membership(&mut client)?.list;
    print_report(args.json, &list, || list.text())?;
    Ok(ExitCode::SUCCESS)
}

fn apply(args: ApplyArgs) -> anyhow::Result<ExitCode> {
    let text = argument_or_stdin(args.text)?;
    let node = node_selection::resolve_master(&args.target)?;
    let mut client = node_selection::connect(&node)?;
    let membership = operator::query_membership(&mut client)?;
    if membership.facts.log.is_none() {
        return Err(hepto_control::unsupported_request().into());
    }
    let signed = match SigningRequest::decode(&text) {
        // A node that cannot sign for the operator is requesting this master's signature.
        Ok(request) if membership.is_operator && request.operator == ANY_MASTER => {
            expect_cluster(&membership, &request.cluster)?;
            match confirm_and_sign(request, &operator::node_identity(&node)?, args.yes)? {
                Some(signed) => signed,
                None => return Ok(Exit::Failed.into()),
            }
        }
        _ => SignedStatements::decode(&text)?,
    };
    expect_cluster(&membership, &signed.cluster)?;
    let mut client = node_selection::connect(&node)?;
    operator::submit(&mut client, &signed.statements)?;
    report_enforcement(&mut client, "it is done", None)?;
    Ok(ExitCode::SUCCESS)
}

fn expect_cluster(membership: &MembershipState, cluster: &ClusterName) -> Result<(), Diagnostic> {
    if *cluster == membership.facts.cluster {
        return Ok(());
    }
    Err(diagnostic!(E_OPERATOR_CLUSTER, cluster).with_exit(Exit::Usage))
}

/// Looks up a node by name. Fails if it is the node on which the command runs.
fn other_node<'a>(
    membership: &'a MembershipState,
    name: &NodeName,
) -> Result<&'a ListedNode, Diagnostic> {
    let nodes = &membership.list.nodes;
    match nodes.iter().find(|node| node.name == name.as_str()) {
        Some(node) if node.state == MemberState::ThisNode => {
            Err(diagnostic!(E_OPERATOR_SELF, name).with_exit(Exit::Usage))
        }
        Some(node) => Ok(node),
        None => Err(unknown_node_error(membership, name)),
    }
}

fn unknown_node_error(membership: &MembershipState, name: &NodeName) -> Diagnostic {
    if membership.list.is_revoked(name) {
        return diagnostic!(E_OPERATOR_NAME::revoked, name);
    }
    let known: Vec<&str> = membership
        .list
        .nodes
        .iter()
        .map(|node| &*node.name)
        .collect();
    let error = operator::decision_error(revoke_accept_lock::DecisionError::Unknown(name.clone()));
    match hepto_base::nearest(name.as_str(), &known) {
        Some(suggestion) => error.with_fix(text!(operator_name_suggestion, suggestion)),
        None => error,
    }
}

fn revoke(
    membership: &MembershipState,
    sequence: u64,
    name: &NodeName,
) -> Result<Decision, Diagnostic> {
    let list = &membership.list;
    let facts = &membership.facts;
    let already_revoked = list.is_revoked(name);
    let is_master = match already_revoked {
        true => facts
            .identity_of(name)
            .is_some_and(|identity| facts.is_master(&identity)),
        false => other_node(membership, name)?.master,
    };
    let mut consequences = match already_revoked {
        true => {
            format!(
                "{name} is revoked already. It will be revoked once more, with your signature.\n"
            )
        }
        false => format!(
            "{name} will be revoked from {}: no node will talk to it, and its pods will start elsewhere.\n",
            list.cluster
        ),
    };
    if !list.closed {
        consequences.push_str(
            "Anyone who has it could rejoin under another name, so the cluster will admit only nodes that you invite or accept.\n",
        );
    }
    if is_master {
        consequences.push_str(
            "It is a master: whoever has it has all secrets of the cluster, and you need a new cluster if it was stolen. \
             Also remove it with hepto-node master demote. Until you do, or revoke it on a second master too, it can revoke this master in return.\n",
        );
    }
    consequences.push_str(
        "Whoever has the machine will still have the overlay key. Afterwards, check hepto-node node list for nodes that you do not know, then: hepto-node keys rotate",
    );
    consequences.extend(invitation_warning(membership, name));
    Ok(Decision {
        consequences,
        name: name.to_string(),
        contents: revoke_accept_lock::revoke(facts, sequence, name)
            .map_err(operator::decision_error)?,
        affected_node: Some(name.to_string()),
        success_message: format!("{name} is revoked"),
        needs_local_state: false,
    })
}

fn accept(
    membership: &MembershipState,
    sequence: u64,
    name: &NodeName,
) -> Result<Decision, Diagnostic> {
    let list = &membership.list;
    let facts = &membership.facts;
    let contents =
        revoke_accept_lock::accept(facts, sequence, name).map_err(operator::decision_error)?;
    let candidate = facts.candidate(name).unwrap_or_default();
    let identity = fingerprint(&candidate);
    let applicant = list
        .applicants
        .iter()
        .find(|applicant| applicant.name == name.as_str());
    let mut consequences = match applicant.map(|applicant| applicant.address) {
        Some(address) => format!(
            "The machine at {address} will become {name}. Its identity is {identity}: if hepto-node status on that machine shows another one, it is a different machine."
        ),
        None => format!("The machine with the identity {identity} will keep the name {name}."),
    };
    let mut revocations = facts.log().revocations.iter();
    if revocations.any(|revocation| revocation.identity == candidate && revocation.is_in_force) {
        consequences.push_str("\nThat is the machine which was revoked. If a thief may have copied its disk, reinstall the node instead.");
        if facts.is_master(&candidate) {
            consequences.push_str(
                "\nIt is a master: whatever it signed while it was revoked will take effect too.",
            );
        }
    }
    let mut nodes = list.nodes.iter();
    if let Some(current) =
        nodes.find(|node| node.name == name.as_str() && node.identity != identity)
    {
        consequences.push_str(&format!(
            "\nThe previous {name}, with the identity {}, will no longer be a member.",
            current.identity
        ));
    }
    if membership
        .needs_key_file
        .iter()
        .any(|applicant| applicant == name.as_str())
    {
        consequences.push_str(
            "\nIt has a retired overlay key, and its hepto-node is too old to receive the current one: update it, or run hepto-node keys rotate afterwards.",
        );
    }
    consequences.extend(invitation_warning(membership, name));
    Ok(Decision {
        consequences,
        name: name.to_string(),
        contents,
        affected_node: Some(name.to_string()),
        success_message: format!("{name} is accepted"),
        needs_local_state: true,
    })
}

fn forget(
    membership: &MembershipState,
    sequence: u64,
    name: &NodeName,
) -> Result<Decision, Diagnostic> {
    let node = other_node(membership, name)?;
    let mut consequences = format!(
        "{name} will disappear from every list, in Kubernetes too, and its name will be free. If its machine may still have the keys: hepto-node node revoke {name}"
    );
    if node.is_reachable() {
        consequences.push_str(&format!(
            "\n{name} is running: it will be disconnected, and will be a new node when it next starts. To remove it, run hepto-node node uninstall on its machine."
        ));
    }
    consequences.extend(invitation_warning(membership, name));
    Ok(Decision {
        consequences,
        name: name.to_string(),
        contents: revoke_accept_lock::forget(&membership.facts, sequence, name)
            .map_err(operator::decision_error)?,
        affected_node: Some(name.to_string()),
        success_message: format!("{name} is forgotten"),
        needs_local_state: false,
    })
}
