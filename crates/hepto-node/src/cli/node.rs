//! `hepto-node node list|revoke|accept|forget`: who belongs to the cluster.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use hepto_mesh::name::{ClusterName, NodeName};
use hepto_mesh::order;

use super::order::{Decision, OrderArgs, carry_out, say_reach};
use super::sign::{agree, given};
use super::{Target, keys, print};
use crate::control::Standing;
use crate::fault::{Exit, Fault};
use crate::operator::paper::{Answer, Order};
use crate::operator::{self, ANY_MASTER};
use crate::status::{ApplyingNode, ListedNode};
use crate::{target, volumes};

/// What can be done with the cluster's nodes.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the cluster's nodes, and who was shut out, is invited, or asks to come in
    List(ListArgs),
    /// Shut a node out of the cluster: its machine was stolen, or its owner is not trusted any more
    Revoke(NodeArgs),
    /// Give a name to the machine that asks for it: a node that has lost its disk, or a new one
    Accept(NodeArgs),
    /// Take a node that is gone for good off every list; its name is free again
    Forget(NodeArgs),
    /// Carry out what was signed elsewhere, or what another node has asked a master for
    Apply(ApplyArgs),
}

/// What `node list` takes.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub target: Target,
}

/// What the others take.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// The node's name
    #[arg(value_parser = keys::name::<NodeName>)]
    pub name: NodeName,
    #[command(flatten)]
    pub order: OrderArgs,
}

/// What `node apply` takes.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// What `hepto-node sign` or another node has printed; `-` reads it from standard input
    pub text: String,
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    pub target: Target,
}

/// Does one of the commands above.
pub fn run(command: NodeCommand) -> anyhow::Result<ExitCode> {
    match command {
        NodeCommand::List(args) => list(&args),
        NodeCommand::Apply(args) => apply(args),
        NodeCommand::Revoke(args) => carry_out(&args.order, |standing, sequence| {
            revoke(standing, sequence, &args.name).map(|it| with_volumes(it, &args))
        }),
        NodeCommand::Accept(args) => carry_out(&args.order, |standing, sequence| {
            let decision = accept(standing, sequence, &args.name)?;
            Ok(match other(standing, &args.name) {
                Ok(_) => with_volumes(decision, &args),
                Err(_) => decision,
            })
        }),
        NodeCommand::Forget(args) => carry_out(&args.order, |standing, sequence| {
            forget(standing, sequence, &args.name).map(|it| with_volumes(it, &args))
        }),
    }
}

/// Puts the warning about the node's volumes before the other consequences.
fn with_volumes(mut decision: Decision, args: &NodeArgs) -> Decision {
    let warning = volumes::removal_warning(&args.order.target, args.name.as_str());
    decision.follows.insert_str(0, &warning);
    decision
}

fn list(args: &ListArgs) -> anyhow::Result<ExitCode> {
    let mut client = target::resolve(&args.target)?.connect()?;
    let list = operator::standing(&mut client)?.list;
    let text = match args.json {
        true => serde_json::to_string_pretty(&list)? + "\n",
        false => list.text(),
    };
    print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn apply(args: ApplyArgs) -> anyhow::Result<ExitCode> {
    let text = given(args.text)?;
    let node = target::resolve(&args.target)?;
    let mut client = node.connect()?;
    let standing = operator::standing(&mut client)?;
    let answer = match Order::read(&text) {
        // Of a node that does not speak for the operator, as this one does.
        Ok(order) if standing.is_operator && order.operator == ANY_MASTER => {
            expect_cluster(&standing, &order.cluster)?;
            match agree(order, &operator::own(&node)?, args.yes)? {
                Some(answer) => answer,
                None => return Ok(Exit::Failed.into()),
            }
        }
        _ => Answer::read(&text)?,
    };
    expect_cluster(&standing, &answer.cluster)?;
    operator::hand_over(&mut node.connect()?, &answer.statements)?;
    say_reach("it is done", &standing.list);
    Ok(ExitCode::SUCCESS)
}

fn expect_cluster(standing: &Standing, cluster: &ClusterName) -> Result<(), Fault> {
    if *cluster == standing.facts.cluster {
        return Ok(());
    }
    let what = format!("it was made for the cluster {cluster}");
    Err(Fault::new("E-OPERATOR-CLUSTER", what)
        .fix("name a node of that cluster: --node CLUSTER.NODE")
        .exit(Exit::Usage))
}

/// The node of a name, which is another than the one that is asked.
fn other<'a>(standing: &'a Standing, name: &NodeName) -> Result<&'a ListedNode, Fault> {
    let nodes = &standing.list.nodes;
    match nodes.iter().find(|node| node.name == name.as_str()) {
        Some(node) if node.state == "self" => {
            let what = format!("{name} is the node on which this command runs");
            Err(Fault::new("E-OPERATOR-SELF", what)
                .fix("run it on another master; to remove a node from its machine: hepto-node uninstall")
                .exit(Exit::Usage))
        }
        Some(node) => Ok(node),
        None => Err(unknown(standing, name)),
    }
}

fn unknown(standing: &Standing, name: &NodeName) -> Fault {
    if standing
        .list
        .shut_out
        .iter()
        .any(|node| node.name == name.as_str())
    {
        let what = format!("{name} was shut out before, and nobody has the name");
        return Fault::new("E-OPERATOR-NAME", what).fix(format!(
            "to give the name to the machine that asks for it: hepto-node node accept {name}"
        ));
    }
    let known: Vec<&str> = standing.list.nodes.iter().map(|node| &*node.name).collect();
    let fault = Fault::from(order::OrderError::Unknown(name.clone()));
    match hepto_base::nearest(name.as_str(), &known) {
        Some(near) => fault.fix(format!("did you mean {near}?")),
        None => fault,
    }
}

fn revoke(standing: &Standing, sequence: u64, name: &NodeName) -> Result<Decision, Fault> {
    let node = other(standing, name)?;
    let mut follows = format!(
        "{name} is shut out of {}: no node speaks with it any more, and its pods start elsewhere.\n",
        standing.list.cluster
    );
    if !standing.list.closed {
        follows.push_str(
            "Whoever has it could come back under another name. So the cluster takes in only nodes that you invite or accept from now on.\n",
        );
    }
    if node.master {
        follows.push_str(
            "It is a master: whoever has it has all secrets of the cluster, and you need a new cluster. Take it out of cluster.masters on all nodes, too.\n",
        );
    }
    follows.push_str(
        "Whoever has the machine has the overlay key still. When this is done, give all others a new one: hepto-node keys rotate",
    );
    Ok(Decision {
        follows,
        name: name.to_string(),
        contents: order::revoke(&standing.facts, sequence, name)?,
        without: Some(name.to_string()),
        done: format!("{name} is shut out"),
        is_known_here: false,
    })
}

fn accept(standing: &Standing, sequence: u64, name: &NodeName) -> Result<Decision, Fault> {
    let contents = order::accept(&standing.facts, sequence, name)?;
    let is_it = |applicant: &&ApplyingNode| applicant.name == name.as_str();
    let mut follows = match standing.list.applicants.iter().find(is_it) {
        Some(ApplyingNode {
            identity, address, ..
        }) => format!(
            "The machine at {address} becomes {name}. Its identity is {identity}: its own hepto-node status shows the same, or it is another machine."
        ),
        None => format!("The machine that asks for it becomes {name}."),
    };
    let mut applicants = standing.list.applicants.iter();
    let identity = applicants.find(is_it).map(|applicant| &applicant.identity);
    let mut shut_out = standing.list.shut_out.iter();
    if shut_out.any(|node| Some(&node.identity) == identity) {
        follows.push_str("\nThat is the machine which was shut out.");
    }
    let mut nodes = standing.list.nodes.iter();
    if let Some(held) = nodes.find(|node| node.name == name.as_str()) {
        follows.push_str(&format!(
            "\nThe {name} of until now, with the identity {}, is no member any more.",
            held.identity
        ));
    }
    Ok(Decision {
        follows,
        name: name.to_string(),
        contents,
        without: Some(name.to_string()),
        done: format!("{name} is accepted"),
        is_known_here: true,
    })
}

fn forget(standing: &Standing, sequence: u64, name: &NodeName) -> Result<Decision, Fault> {
    let node = other(standing, name)?;
    let mut follows = format!(
        "{name} disappears from every list, in Kubernetes too, and its name is free. For a machine that was stolen: hepto-node node revoke {name}"
    );
    if node.is_reached() {
        follows.push_str(&format!(
            "\n{name} runs: it is cut off now, and is a new node when it next starts. To remove it from its machine: hepto-node uninstall, there."
        ));
    }
    Ok(Decision {
        follows,
        name: name.to_string(),
        contents: order::forget(&standing.facts, sequence, name)?,
        without: Some(name.to_string()),
        done: format!("{name} is forgotten"),
        is_known_here: false,
    })
}
