//! `hepto-node join`.

mod contacts;
mod keys;

use std::io::{self, BufRead, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use hepto_control::Client;
use hepto_control::terminal::{expect_root, print};
use hepto_daemon::cli::reload::{self, ReloadArgs};
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_membership::join_token::{JoinToken, TokenError};
use hepto_status::{Status, StatusClient};

use super::new_node::{NewNode, Request, SetupArgs, pods};
use crate::cli::wait::Goal;

/// Time for the started node to reach another one.
const MESH_TIMEOUT: Duration = Duration::from_secs(180);

/// Max bytes read from standard input; a token has a few hundred.
const MAX_TOKEN_INPUT: u64 = 1 << 16;

/// The arguments of `join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// The join token that you were sent. Without it, or with `-`, it is read from standard input, where `ps` does not show it
    #[arg(value_name = "TOKEN")]
    pub token: Vec<String>,
    /// A k3s on this machine, in place of the release that the others have
    #[arg(long, value_name = "PATH")]
    pub k3s: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) setup: SetupArgs,
}

/// Makes this machine a node of the cluster that invited it.
pub fn run(args: JoinArgs) -> anyhow::Result<ExitCode> {
    let token = obtain_token(&args.token.join(" "))?;
    expect_root(diagnostic!(E_JOIN_ROOT))?;
    let request = Request {
        cluster: token.cluster.clone(),
        node: token.node.clone(),
        is_master: false,
        taken_over: None,
        settings: contacts::settings_with_anchors(&token),
        anchors: Vec::new(),
        k3s_binary: args.k3s.map(std::path::absolute).transpose()?,
        snapshot_recipient: None,
        needs_ipv6: contacts::is_ipv6_only(&token),
    };
    let mut new = NewNode::new(request, args.setup)?;
    if new.is_running() {
        update_running_node(&token, &mut new)?;
    } else {
        keys::name_agent_key(&mut new);
        if !new.choose()? {
            print(b"nothing was changed\n")?;
            return Ok(Exit::Failed.into());
        }
        keys::prepare_identity(&token, &mut new)?;
        new.check(async |new, entry| keys::fetch(&token, new, entry).await)?;
        if !new.start()? {
            new.print_protection()?;
            return Ok(ExitCode::SUCCESS);
        }
    }
    new.wait(Goal::Mesh, MESH_TIMEOUT)?;
    let warning = new.wait_for_pods();
    print(conclusion(&new, warning.as_ref())?.as_bytes())?;
    pods::print_warning(warning);
    new.print_protection()?;
    Ok(ExitCode::SUCCESS)
}

fn update_running_node(token: &JoinToken, new: &mut NewNode) -> anyhow::Result<()> {
    new.warn_about_ignored_options();
    let is_connected = request_status(new).is_ok_and(|status| status.mesh.reachable > 1);
    if keys::fetch_while_running(token, new, is_connected)? && !is_connected {
        reload::run(ReloadArgs {
            target: new.target(),
            wait: false,
            timeout: None,
        })?;
    }
    Ok(())
}

/// Parses the token in the arguments. If a mail program has wrapped the command, they hold only
/// its first part or nothing, and the rest is read from the terminal.
fn obtain_token(argument: &str) -> anyhow::Result<JoinToken> {
    let is_terminal = io::stdin().is_terminal();
    match (argument, JoinToken::parse(argument)) {
        ("" | "-", _) => {
            if is_terminal {
                eprintln!("Paste the join token, then press Enter:");
            }
            read_token("", io::stdin().lock())
        }
        (_, Err(error @ TokenError::Truncated { .. })) if is_terminal => {
            eprintln!("{error}. Paste the rest, then press Enter:");
            read_token(argument, io::stdin().lock())
        }
        (_, parsed) => Ok(parsed.map_err(Diagnostic::from)?),
    }
}

/// Reads lines until they complete the token that `start` begins. It stops there: on a terminal,
/// the replies to the next prompts follow.
fn read_token(start: &str, input: impl BufRead) -> anyhow::Result<JoinToken> {
    let mut text = start.to_owned();
    for line in input.take(MAX_TOKEN_INPUT).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        if line.trim().is_empty() && !text.trim().is_empty() {
            break;
        }
        // The owner may paste the whole token again instead of its rest.
        if let Ok(token) = JoinToken::parse(&line) {
            return Ok(token);
        }
        text = format!("{text} {line}");
        if !matches!(
            JoinToken::parse(&text),
            Err(TokenError::Truncated { .. } | TokenError::NotAToken)
        ) {
            break;
        }
    }
    Ok(JoinToken::parse(&text).map_err(Diagnostic::from)?)
}

fn request_status(new: &NewNode) -> anyhow::Result<Status> {
    hepto_control::node_selection::request_with_retry(&new.target(), Client::status)
}

fn conclusion(new: &NewNode, warning: Option<&Diagnostic>) -> anyhow::Result<String> {
    let status = request_status(new)?;
    let mesh = &status.mesh;
    let end = pods::qualification(warning);
    let mut text = format!(
        "\n{} is a node of {}: {} of {} nodes reachable{end}\n",
        new.files.node, new.files.cluster, mesh.reachable, mesh.members
    );
    if status.k3s.is_none() && new.settings.is_k3s_enabled() {
        text += "Restart the node to start k3s.\n";
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;
    use hepto_membership::join_token::Format;

    use super::contacts::tests::token;
    use super::*;

    #[test]
    fn token_is_read_from_wrapped_lines_and_nothing_after_it() {
        let text = token("[]").encode(Format::V2).expect("valid settings");
        let expected = JoinToken::parse(&text).expect("a token");
        let (head, tail) = text.split_at(40);
        for (start, pasted) in [
            ("", format!("{text}\n")),
            ("", format!("\nhepto-node join\r\n{head}\r\n{tail}\r\n")),
            (head, format!("{tail}\n")),
            (head, format!("hepto-node join {text}\n")),
        ] {
            let mut input = io::Cursor::new(pasted + "yes\n");
            assert_eq!(read_token(start, &mut input).expect("a token"), expected);
            assert_eq!(io::read_to_string(input).expect("text"), "yes\n");
        }
        for (text, code) in [("", Code::E_JOIN_LINE), (head, Code::E_JOIN_LINE_CUT)] {
            let error = read_token("", text.as_bytes()).expect_err("no token");
            assert_eq!(
                error.downcast::<Diagnostic>().expect("a diagnostic").code(),
                code
            );
        }
    }
}
