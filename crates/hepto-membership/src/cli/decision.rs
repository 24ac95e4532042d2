//! The steps that all membership commands share: print the consequences, prompt for confirmation,
//! sign, and report which nodes enforce the decision.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use hepto_control::Client;
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::{confirm_by_typing, print};
use hepto_diagnostic::{Code, Diagnostic, Exit, diagnostic};
use hepto_mesh::statement::Content;

use crate::operator::{self, ANY_MASTER, Signer, enforcement};
use crate::requests::MembershipState;

/// Arguments shared by all membership commands.
#[derive(Debug, Args)]
pub struct DecisionArgs {
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
    /// The operator key file, if the config sets `cluster.operator`; `-` reads standard input
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// A membership decision that is ready to be confirmed and signed.
pub struct Decision {
    /// The consequences to show before the prompt, as complete lines.
    pub consequences: String,
    /// The node or cluster name that the user must type to confirm.
    pub name: String,
    /// The statements to sign.
    pub contents: Vec<Content>,
    /// The affected node, which is left out of the enforcement report.
    pub affected_node: Option<String>,
    /// The success message.
    pub success_message: String,
    /// Whether the decision depends on state that only this node has. If this node cannot sign, it
    /// then prints a request for a master instead of failing.
    pub needs_local_state: bool,
}

/// Builds, confirms, signs and submits a decision. `decide` receives the current membership and the
/// sequence number for the new statements.
pub fn run_decision(
    args: &DecisionArgs,
    decide: impl FnOnce(&MembershipState, u64) -> Result<Decision, Diagnostic>,
) -> anyhow::Result<ExitCode> {
    let node = node_selection::resolve_master(&args.target)?;
    let mut client = node_selection::connect(&node)?;
    let membership = operator::query_membership(&mut client)?;
    let signer = operator::signer(&membership, &node, args.key.as_deref());
    let any_master = || Signer::Offline(ANY_MASTER);
    let sequence = match &signer {
        Ok(signer) => signer.next_sequence(&membership.facts),
        Err(_) => any_master().next_sequence(&membership.facts),
    };
    let (decision, signer) = match signer {
        Ok(signer) => (decide(&membership, sequence)?, signer),
        Err(error) if error.code() == Code::E_OPERATOR_NOT => {
            let decision = decide(&membership, sequence)?;
            match decision.needs_local_state {
                true if !membership.is_revoked => (decision, any_master()),
                _ => return Err(error.into()),
            }
        }
        Err(error) => return Err(error.into()),
    };
    if decision.contents.is_empty() {
        // The decisions already in force may not be on disk yet.
        operator::submit(&mut client, &[])?;
        eprintln!("{}: there was nothing to sign", decision.success_message);
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("{}", decision.consequences);
    let prompt = format!("Type {} to continue: ", decision.name);
    // With offline signing, `hepto-node keys sign` prompts instead.
    let signs_locally = matches!(signer, Signer::Local(_));
    if signs_locally && !args.yes && !confirm_by_typing(&decision.name, &prompt, no_terminal())? {
        eprintln!("nothing was changed");
        return Ok(Exit::Failed.into());
    }
    // Reconnect: the connection may have timed out during the prompt.
    let mut client = node_selection::connect(&node)?;
    match operator::sign_and_submit(&mut client, &signer, &membership.facts, decision.contents)? {
        None => report_enforcement(
            &mut client,
            &decision.success_message,
            decision.affected_node.as_deref(),
        )?,
        Some(text) if signer.digest() == ANY_MASTER => {
            eprintln!(
                "Nothing is changed yet: a master has to approve it. On {}, as root:",
                operator::masters(&membership)
            );
            print(format!("hepto-node node apply {text}\n").as_bytes())?;
        }
        Some(text) => print_signing_request(&text)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the command that signs `text` on the computer with the operator key.
pub fn print_signing_request(text: &str) -> anyhow::Result<()> {
    eprintln!(
        "Nothing is changed yet: it needs the operator's signature. On the computer with the key, and then here with what that prints:"
    );
    print(format!("hepto-node keys sign --key operator.key {text}\n").as_bytes())?;
    Ok(())
}

/// Prints the success message, and which nodes enforce the decision.
pub fn report_enforcement(
    client: &mut Client,
    success_message: &str,
    affected_node: Option<&str>,
) -> anyhow::Result<()> {
    eprintln!("{success_message}");
    eprint!("{}", enforcement::report(client, affected_node)?);
    Ok(())
}

pub(super) fn no_terminal() -> Diagnostic {
    diagnostic!(E_OPERATOR_ASK)
}
