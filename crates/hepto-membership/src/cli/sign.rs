//! `hepto-node keys sign`: signs a node's signing request, on the computer with the operator key.

use std::io::{self, Read};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use hepto_control::terminal::{confirm_by_typing, print};
use hepto_diagnostic::Exit;
use hepto_mesh::identity::Identity;
use hepto_mesh::statement::Statement;

use super::decision::no_terminal;
use crate::operator::offline_signing::{SignedStatements, SigningRequest};
use crate::operator::{describe, identity_from_key_file};

/// Arguments of `sign`.
#[derive(Debug, Args)]
pub struct SignArgs {
    /// The signing request printed by a node; `-` reads standard input
    pub text: String,
    /// The operator key file
    #[arg(long, value_name = "FILE")]
    pub key: PathBuf,
    /// Do not prompt for confirmation
    #[arg(long)]
    pub yes: bool,
}

/// Shows the request, prompts for confirmation, and prints the signed statements.
pub fn run(args: SignArgs) -> anyhow::Result<ExitCode> {
    let request = SigningRequest::decode(&argument_or_stdin(args.text)?)?;
    let signer = identity_from_key_file(&args.key, &request.operator)?;
    let Some(signed) = confirm_and_sign(request, &signer, args.yes)? else {
        return Ok(Exit::Failed.into());
    };
    eprintln!("On any node of the cluster, as root:");
    print(format!("hepto-node node apply {}\n", signed.encode()).as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Shows the statements, prompts for confirmation, and signs them. Returns `None` if the user
/// declines.
pub(super) fn confirm_and_sign(
    request: SigningRequest,
    signer: &Identity,
    yes: bool,
) -> anyhow::Result<Option<SignedStatements>> {
    eprintln!("In the cluster {}, with your signature:", request.cluster);
    for content in &request.contents {
        eprintln!("  {}", describe::statement(content));
    }
    let cluster = request.cluster.to_string();
    let prompt = format!("Type {cluster} to sign it: ");
    if !yes && !confirm_by_typing(&cluster, &prompt, no_terminal())? {
        eprintln!("nothing was signed");
        return Ok(None);
    }
    let contents = request.contents.into_iter();
    let signed = contents.map(|content| Statement::sign(content, &request.cluster, signer));
    Ok(Some(SignedStatements {
        statements: signed.map(|statement| statement.raw().to_vec()).collect(),
        cluster: request.cluster,
    }))
}

/// Returns the argument, or reads stdin if it is `-`.
pub(super) fn argument_or_stdin(text: String) -> anyhow::Result<String> {
    if text != "-" {
        return Ok(text);
    }
    let mut text = String::new();
    io::stdin().lock().take(1 << 20).read_to_string(&mut text)?;
    // Skip the command name, if it was pasted too.
    let last = text
        .split_whitespace()
        .skip_while(|word| !word.contains('.'));
    Ok(last.collect())
}
