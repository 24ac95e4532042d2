//! What all commands have in common by which an administrator decides who belongs to the cluster: they say what follows, ask, sign,
//! and say who knows of it.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use hepto_mesh::statement::Content;

use super::{Target, confirmed, print};
use crate::control::{Client, Standing};
use crate::fault::{Exit, Fault};
use crate::operator::{self, ANY_MASTER, Signer, enforcement};
use crate::target;

/// What all of them take.
#[derive(Debug, Args)]
pub struct OrderArgs {
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
    /// The file with the operator's key, where the config has `cluster.operator`; `-` reads it from standard input
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    #[command(flatten)]
    pub target: Target,
}

/// What was decided.
pub struct Decision {
    /// What follows from it, in whole lines.
    pub follows: String,
    /// What the person at the terminal has to type: the name that it is about.
    pub name: String,
    /// What is to be signed.
    pub contents: Vec<Content>,
    /// The node that it is about: whether it hears of it is no news.
    pub without: Option<String>,
    /// What was done, in the past tense.
    pub done: String,
    /// Whether this node alone knows what it takes: where it does not speak for the operator, a master is told by a line.
    pub is_known_here: bool,
}

/// Has the cluster do as `decide` says, which is given how the cluster stands and the sequence of the statements.
pub fn carry_out(
    args: &OrderArgs,
    decide: impl FnOnce(&Standing, u64) -> Result<Decision, Fault>,
) -> anyhow::Result<ExitCode> {
    let node = target::resolve(&args.target)?;
    let mut client = node.connect()?;
    let standing = operator::standing(&mut client)?;
    let signer = operator::signer(&standing, &node, args.key.as_deref());
    let any_master = || Signer::Elsewhere(ANY_MASTER);
    let sequence = match &signer {
        Ok(signer) => signer.next(&standing.facts),
        Err(_) => any_master().next(&standing.facts),
    };
    let (decision, signer) = match signer {
        Ok(signer) => (decide(&standing, sequence)?, signer),
        Err(fault) if fault.code == "E-OPERATOR-NOT" => {
            let decision = decide(&standing, sequence)?;
            match decision.is_known_here {
                true if !standing.is_revoked => (decision, any_master()),
                _ => return Err(fault.into()),
            }
        }
        Err(fault) => return Err(fault.into()),
    };
    if decision.contents.is_empty() {
        // What holds may still be only in memory.
        operator::hand_over(&mut client, &[])?;
        eprintln!("{}: there was nothing to sign", decision.done);
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("{}", decision.follows);
    let question = format!("Type {} to go on: ", decision.name);
    // Elsewhere it is asked when it is signed.
    let is_here = matches!(signer, Signer::Here(_));
    if is_here && !args.yes && !confirmed(&decision.name, &question, unasked)? {
        eprintln!("nothing was changed");
        return Ok(Exit::Failed.into());
    }
    // A person may have thought for longer than a connection lives.
    let mut client = node.connect()?;
    match operator::decide(&mut client, &signer, &standing.facts, decision.contents)? {
        None => report(&mut client, &decision.done, decision.without.as_deref())?,
        Some(text) if signer.digest() == ANY_MASTER => {
            eprintln!(
                "Nothing is changed yet: a master has to agree. On {}, as root:",
                operator::masters(&standing)
            );
            print(format!("hepto-node node apply {text}\n").as_bytes())?;
        }
        Some(text) => to_sign(&text)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints what has to be signed on another computer.
pub fn to_sign(text: &str) -> anyhow::Result<()> {
    eprintln!(
        "Nothing is changed yet: it needs the operator's signature. On the computer with the key, and then here with what that prints:"
    );
    print(format!("hepto-node sign --key operator.key {text}\n").as_bytes())?;
    Ok(())
}

/// Prints what was done, and which nodes enforce it.
pub fn report(client: &mut Client, done: &str, without: Option<&str>) -> anyhow::Result<()> {
    eprintln!("{done}");
    eprint!("{}", enforcement::report(client, without)?);
    Ok(())
}

pub(super) fn unasked() -> Fault {
    Fault::new("E-OPERATOR-ASK", "there is no terminal on which to ask")
        .fix("if that is what you want, say --yes")
        .exit(Exit::Usage)
}
