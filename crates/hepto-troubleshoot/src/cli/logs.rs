//! `hepto-node logs`.

use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use anyhow::ensure;
use clap::Args;
use hepto_base::name::NodeName;
use hepto_base::plain_text;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target};
use hepto_daemon::services::logs::ReadLog;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_rpc::{Error, Members, Reason, Route};
use hepto_status::format::join;

use crate::report::{self, Lines};

/// Arguments of `logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// The node whose log to read
    #[arg(value_name = "NODE")]
    pub name: NodeName,
    #[command(flatten)]
    pub(crate) request: ReadLog,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// Prints a log of this node or, on a master, of any node.
pub fn run(args: LogsArgs) -> anyhow::Result<ExitCode> {
    let LogsArgs {
        name: node,
        request,
        target,
    } = args;
    let run = select_local_node(&target, &node)?;
    let is_local = run.node == node.as_str();
    let is_k3s = request.k3s;
    let result = if is_local {
        report::read_log(&run, &request, print_line).map_err(|error| match error.kind() {
            ErrorKind::BrokenPipe => Error::Io(error),
            ErrorKind::NotFound => Reason::NotFound.with(error).into(),
            _ => Reason::Failed.with(error).into(),
        })
    } else {
        let route = route(&run, &node)?;
        node_selection::network_entry(&run)?.run(move || read_remote(route, &request))?
    };
    let cause = match result {
        Ok(()) => return Ok(ExitCode::SUCCESS),
        // As with `| head`.
        Err(Error::Io(error)) if error.kind() == ErrorKind::BrokenPipe => {
            return Ok(ExitCode::SUCCESS);
        }
        Err(cause) => cause,
    };
    let error = plain_text(&cause.to_string());
    // On another node, this same command has failed and has already named the node.
    let error = error
        .split_once(&format!(" {node}: "))
        .map_or(&*error, |(_, cause)| cause);
    Err(match cause {
        _ if cause.is_unsupported() => diagnostic!(E_LOGS_READ::unsupported, node),
        _ if is_k3s && cause.is(Reason::NotFound) => {
            diagnostic!(E_LOGS_READ::no_k3s, node).with_exit(Exit::NotReady)
        }
        Error::Io(cause) if cause.kind() == ErrorKind::UnexpectedEof => {
            diagnostic!(
                E_LOGS_READ::unreachable,
                node,
                error = "it stopped or reloaded"
            )
        }
        Error::Io(_) => diagnostic!(E_LOGS_READ::unreachable, node, error),
        _ => diagnostic!(E_LOGS_READ::failed, node, error),
    }
    .into())
}

/// Prefers the named node itself, whose network may be the problem.
fn select_local_node(target: &Target, node: &NodeName) -> Result<RunDirectory, Diagnostic> {
    let named = Target {
        config: target.config.clone(),
        node: target.node.clone().or(Some(node.to_string())),
    };
    node_selection::resolve(&named).or_else(|_| node_selection::resolve_master(target))
}

fn route(run: &RunDirectory, node: &NodeName) -> anyhow::Result<Route> {
    let entries = hepto_status::query_members(run)?;
    let members = Members::default();
    members.set(&entries);
    let route = members.route(node.as_str()).map_err(|_| {
        let nodes = join(entries.iter().map(|(name, _)| name));
        diagnostic!(E_LOGS_NODE, node, nodes).with_exit(Exit::Usage)
    })?;
    ensure!(
        node_selection::is_master(run),
        diagnostic!(E_LOGS_DENIED, local = run.node, node).with_exit(Exit::NoPermission)
    );
    Ok(route)
}

fn read_remote(route: Route, request: &ReadLog) -> Result<(), Error> {
    let ((), mut connection) = route.open(request)?;
    let mut output = print_line;
    let mut lines = Lines::new(&mut output);
    loop {
        let mut frame = connection.receive_data()?;
        if frame.limit() == 0 {
            return Ok(());
        }
        io::copy(&mut frame, &mut lines)?;
    }
}

fn print_line(line: &str) -> io::Result<()> {
    writeln!(io::stdout(), "{}", plain_text(line))
}
