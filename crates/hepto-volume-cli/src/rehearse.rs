//! `hepto-node volume rehearse`.

use std::collections::BTreeSet;
use std::process::ExitCode;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use hepto_base::Seconds;
use hepto_control::node_selection::Target;
use hepto_control::terminal::print_report;
use hepto_diagnostic::{Diagnostic, Exit};
use hepto_status::format::{duration, join, rfc3339};
use hepto_volume::clock;
use hepto_volume_rehearsal::{Options, Outcome, Rehearsal};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use crate::progress::Progress;
use crate::session::{LocalNode, Session};
use crate::{confirm, names};

/// Arguments of `volume rehearse`.
#[derive(Debug, Args)]
pub struct RehearseArgs {
    /// The namespace
    namespace: String,
    /// Fail unless the copy's site contains this text; use one that an empty site lacks
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    expect: Option<String>,
    /// The page for --expect, such as /explore/repos; by default the home page
    #[arg(long, requires = "expect", value_parser = url_path)]
    path: Option<String>,
    /// Leave the copy running, also after a failure, until you delete its namespace
    #[arg(long)]
    keep: bool,
    /// The node to run the copy on; by default a backup node
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: Target,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The `--json` output of `volume rehearse`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RehearsalReport {
    /// The original's namespace.
    namespace: String,
    /// The copy's namespace.
    copy: String,
    /// The node that ran the copy.
    node: String,
    /// The time of the backup, in RFC 3339 format.
    backup_time: String,
    /// The pods became Ready, and the site had the expected text, if any.
    passed: bool,
    /// It ran with `--expect`.
    checked: bool,
    /// From the start of the restore until the pods were Ready, or until either failed.
    seconds: Seconds,
    /// The part of that time that the volumes took.
    restore_seconds: Seconds,
    /// The copy is still running.
    kept: bool,
    /// The kinds of objects that were not copied.
    omitted_kinds: BTreeSet<String>,
    /// The volumes without a backup, which were empty in the copy.
    empty_volumes: BTreeSet<String>,
    /// The message code of the failure.
    code: Option<&'static str>,
    /// Why it has not passed.
    error: Option<String>,
    /// What is left undone, and what prevents a real failover.
    warnings: Vec<String>,
}

fn url_path(path: &str) -> Result<String, &'static str> {
    let is_valid = path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic());
    if !is_valid {
        return Err("write the percent-encoded path of a URL, starting with \"/\"");
    }
    Ok(path.into())
}

/// Runs the command.
pub fn run(args: &RehearseArgs) -> anyhow::Result<ExitCode> {
    let session = Session::open(&LocalNode::find(&args.target)?)?;
    names::namespace(&session.volumes()?, &args.namespace)?;
    if let Some(to) = &args.to {
        names::node(&session.nodes, to)?;
    }
    let options = Options {
        application: &args.namespace,
        to: args.to.as_deref(),
        expect: args.expect.as_deref(),
        path: args.path.as_deref(),
        keep: args.keep,
    };
    let rehearsal = session.run(Rehearsal::prepare(&session.admin, options))?;
    if !confirm::confirm(&describe(&args.namespace, &rehearsal), args.yes)? {
        return Ok(Exit::Failed.into());
    }
    let mut outcome = session.run(follow(&rehearsal))?;
    for obstacle in &rehearsal.obstacles {
        outcome.warnings.push(format!(
            "A real failover is not possible now: {}.",
            obstacle.message()
        ));
    }
    for warning in &outcome.warnings {
        eprintln!("warning: {warning}");
    }
    let report = RehearsalReport {
        namespace: args.namespace.clone(),
        copy: rehearsal.copy,
        node: rehearsal.node,
        backup_time: rfc3339(rehearsal.backup_time),
        passed: outcome.error.is_none(),
        checked: args.expect.is_some(),
        seconds: outcome.total_time.into(),
        restore_seconds: outcome.restore_time.into(),
        kept: outcome.is_kept,
        omitted_kinds: rehearsal.manifests.omitted_kinds,
        empty_volumes: rehearsal.manifests.empty_volumes,
        code: outcome.error.as_ref().map(|error| error.code().as_str()),
        error: outcome.error.as_ref().map(Diagnostic::message),
        warnings: outcome.warnings,
    };
    print_report(args.json, &report, || report.text())?;
    outcome
        .error
        .map_or(Ok(ExitCode::SUCCESS), |error| Err(error.into()))
}

async fn follow(rehearsal: &Rehearsal<'_>) -> anyhow::Result<Outcome> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let next_signal = async || {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    let mut display = Progress::default();
    Ok(rehearsal
        .run(&mut |step, bytes| display.update(step, bytes), next_signal)
        .await?)
}

fn describe(application: &str, rehearsal: &Rehearsal) -> String {
    let Rehearsal {
        copy,
        node,
        backup_time,
        manifests,
        ..
    } = rehearsal;
    let time = rfc3339(*backup_time);
    let age = duration(clock::now().duration_since(*backup_time));
    let mut text = format!(
        "An isolated copy of {application} starts in the namespace {copy}, from the backup of {time} ({age} ago).\n\
         It runs on {node}, whose owner can then read its data and its SECRETS. The original keeps running."
    );
    if !rehearsal.is_node_listed {
        text += &format!("\nhepto-node/backup-nodes of {application} does not name {node}.");
    }
    for obstacle in &rehearsal.obstacles {
        let cause = obstacle.message();
        text += &format!("\nEven if it passes, a real failover would be refused: {cause}.");
    }
    for (label, names) in [
        ("Not copied", &manifests.omitted_kinds),
        (
            "Volumes without a backup start empty",
            &manifests.empty_volumes,
        ),
    ] {
        if !names.is_empty() {
            text += &format!("\n{label}: {}.", join(names.iter()));
        }
    }
    text
}

impl RehearsalReport {
    fn text(&self) -> String {
        let RehearsalReport {
            namespace,
            copy,
            node,
            seconds,
            restore_seconds,
            ..
        } = self;
        let mut text = String::new();
        if self.passed {
            text += &format!(
                "{namespace}: rehearsal passed on {node}: Ready after {seconds}s, of which the restore took {restore_seconds}s\n"
            );
            text += match self.checked {
                true => "The site contains the expected text.\n",
                false => {
                    "An empty application is Ready too. To check the content, add --expect TEXT.\n"
                }
            };
        }
        if self.kept {
            text += &format!(
                "The copy is kept. To list its pods and Services: kubectl get pods,services -n {copy}\n\
                 To delete it: kubectl delete namespace {copy}\n"
            );
        }
        text
    }
}
