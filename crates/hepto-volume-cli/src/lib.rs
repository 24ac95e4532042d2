//! `hepto-node volume`.
//!
//! A command resolves its names, has `hepto_volume_operations` check the operation, prompts, and records
//! the operation. The leading master carries it out, so it continues without the command.

mod args;
mod batch;
mod browse;
mod confirm;
mod erase;
mod history;
mod import;
mod list;
mod live_copies;
mod names;
mod progress;
mod pull;
mod rehearse;
mod restore;
mod retention;
mod server_process;
mod session;
mod suggestions;
mod takeover;
mod time;
mod undo;
mod warnings;

use std::process::ExitCode;

use hepto_control::terminal::print_report;
use hepto_diagnostic::Exit;
use hepto_volume::command::batch::Action;
use hepto_volume::command::{Command, Plan};
use hepto_volume::model::OperationKind;
use hepto_volume_objects::Preview;
use hepto_volume_status::published_status;
use schemars::JsonSchema;
use serde::Serialize;

use self::args::{
    BackupArgs, CancelArgs, CommonArgs, DiscardArgs, FailoverArgs, HistoryArgs, ListArgs, MoveArgs,
    OperationArgs, RestoreArgs,
};
use self::session::{LocalNode, Session};
use self::undo::{Submitted, Undo};

pub use args::VolumeCommand;
pub use batch::{NodeMove, NodeReport};
pub use browse::FileEntry;
pub use browse::export;
pub use erase::ErasureReport;
pub use history::HistoryEntry;
pub use rehearse::RehearsalReport;
pub use retention::RetentionReport;
pub use takeover::recover_master;

/// The `--json` output of the `volume` commands that start an operation.
#[derive(Debug, Serialize, JsonSchema)]
pub struct OperationReport {
    /// The command, such as `move`.
    operation: &'static str,
    /// The namespace, or `node.NODE` for directories in `backup.include`.
    namespace: String,
    /// `done`, or `started` with `--no-wait`. An import may also be `planned` or `discarded`.
    state: &'static str,
    /// What the operation leaves undone, such as volumes that now differ in age.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    warnings: Vec<String>,
    /// After a backup: whether it is crash-consistent; `false` for a live copy.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    consistent: Option<bool>,
    /// After a restore or an import: the shell command that undoes it.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    undo: Option<String>,
}

/// What only a restore passes to [`start`].
#[derive(Clone, Copy)]
struct RestoreContext<'a> {
    args: &'a RestoreArgs,
    /// The volume that the arguments name, unless they name a namespace.
    volume: Option<&'a str>,
    /// Why its backup may not be the one that the person means.
    doubt: Option<&'a str>,
}

/// Runs the subcommand.
pub fn run(command: VolumeCommand) -> anyhow::Result<ExitCode> {
    match command {
        VolumeCommand::List(args) => list(&args),
        VolumeCommand::History(args) => history(&args),
        VolumeCommand::Files(args) => browse::files(&args),
        VolumeCommand::Export(args) => export(&args, None),
        VolumeCommand::Import(args) => import::run(&args),
        VolumeCommand::ServeImport(target) => import::serve(&target),
        VolumeCommand::Backup(args) => backup(&args),
        VolumeCommand::Restore(args) => restore::run(&args),
        VolumeCommand::Rehearse(args) => rehearse::run(&args),
        VolumeCommand::Move(args) => switchover(&args),
        VolumeCommand::Failover(args) => failover(&args),
        VolumeCommand::Failback(args) => batch::run(
            Action::Failback,
            &args.destination,
            &args.batch,
            &args.operation,
        ),
        VolumeCommand::Cancel(args) => cancel(&args),
        VolumeCommand::Discard(args) => discard(&args),
        VolumeCommand::Retention(args) => retention::run(&args),
        VolumeCommand::Erase(args) => erase::run(&args),
        VolumeCommand::Pull(args) => pull::run(&args),
        VolumeCommand::Verify(args) => pull::verify(&args),
        VolumeCommand::ServePull(target) => pull::serve(&target),
    }
}

fn open(args: &CommonArgs) -> anyhow::Result<Session> {
    Session::open(&LocalNode::find(&args.target)?)
}

fn output(args: &CommonArgs, value: &impl Serialize, text: String) -> anyhow::Result<ExitCode> {
    print_report(args.json, value, || text)?;
    Ok(ExitCode::SUCCESS)
}

fn list(args: &ListArgs) -> anyhow::Result<ExitCode> {
    let node = LocalNode::find(&args.common.target)?;
    let mut status = node.volumes.clone();
    // The node polls rarely, to save traffic, so a master's command queries the nodes itself.
    if node.is_master() {
        match Session::open(&node)
            .and_then(|session| Ok(session.run(session.admin.list_applications())?))
        {
            Ok(current) => {
                status = published_status(&current, status.store, hepto_volume::clock::now());
            }
            Err(error) => eprintln!("warning: this list may be outdated or incomplete: {error:#}"),
        }
    }
    if let Some(namespace) = &args.namespace {
        let prefix = format!("{namespace}/");
        status.uncovered.retain(|name| name.starts_with(&prefix));
        status
            .node_local
            .retain(|data| data.namespace == *namespace);
        if status.uncovered.is_empty() && status.node_local.is_empty() {
            names::namespace(&status, namespace)?;
        }
        status
            .volumes
            .retain(|volume| volume.namespace() == namespace);
        status
            .applications
            .retain(|application| application.namespace == *namespace);
        status
            .operations
            .retain(|operation| operation.namespace == *namespace);
    }
    output(&args.common, &status, list::text(&status))
}

fn history(args: &HistoryArgs) -> anyhow::Result<ExitCode> {
    let session = open(&args.common)?;
    let status = session.volumes()?;
    let volume = names::volume(&status, &args.volume)?;
    let history = session.history(volume, &args.volume)?;
    let entries: Vec<_> = history
        .snapshots
        .iter()
        .map(|(node, snapshot)| HistoryEntry {
            earlier_claim: history.earlier_claim(snapshot).map(|id| id.to_string()),
            ..HistoryEntry::new(node.clone(), snapshot.clone())
        })
        .collect();
    let text = if entries.is_empty() {
        format!("no backups of {}\n", volume.name)
    } else {
        history::text(&entries)
    };
    output(&args.common, &entries, text)
}

fn backup(args: &BackupArgs) -> anyhow::Result<ExitCode> {
    let session = open(&args.operation.common)?;
    let name = names::group(&session.volumes()?, &args.namespace)?;
    let force = args.force;
    let mut plan = session.prepare(Command::Backup { name, force })?;
    if let Some(name) = &args.name {
        session.run(session.admin.name_backup(&mut plan, name))?;
    }
    let description = force.then(|| {
        let volumes = plan.volumes.join(", ");
        format!("The current contents of {volumes} become the newest backup, even if a directory was replaced or is empty.")
    });
    start(
        &session,
        plan,
        description,
        &Preview::default(),
        &args.operation,
        None,
    )
}

fn switchover(args: &MoveArgs) -> anyhow::Result<ExitCode> {
    if let Some(node) = &args.all_from {
        let to = args.to.clone();
        return batch::run(Action::Move { to }, node, &args.batch, &args.operation);
    }
    let namespace = args.namespace.as_ref().expect("clap requires it");
    let to = args.destination.as_ref().expect("clap requires it");
    let session = open(&args.operation.common)?;
    let name = names::group(&session.volumes()?, namespace)?;
    names::node(&session.nodes, to)?;
    let command = Command::Move {
        name,
        to: to.clone(),
    };
    execute(&session, command, &args.operation, |plan| {
        Some(confirm::switchover(plan, to))
    })
}

fn failover(args: &FailoverArgs) -> anyhow::Result<ExitCode> {
    let to = args.to.clone();
    let force = args.force;
    if let Some(node) = &args.all_from {
        return batch::run(
            Action::Failover { to, force },
            node,
            &args.batch,
            &args.operation,
        );
    }
    let namespace = args.namespace.as_ref().expect("clap requires it");
    let session = open(&args.operation.common)?;
    let name = names::group(&session.volumes()?, namespace)?;
    if let Some(to) = &args.to {
        names::node(&session.nodes, to)?;
    }
    let command = Command::Failover { name, to, force };
    execute(&session, command, &args.operation, |plan| {
        if matches!(plan.kind, OperationKind::Replace { .. }) {
            return Some(confirm::replacement(plan));
        }
        let time = plan.backup_times.map(|(oldest, _)| oldest);
        let to = plan.target.as_deref();
        Some(confirm::failover(&plan.volumes, &plan.primary, to, time) + &confirm::replicas(plan))
    })
}

fn discard(args: &DiscardArgs) -> anyhow::Result<ExitCode> {
    if let Some(node) = &args.all_from {
        return batch::run(Action::Discard, node, &args.batch, &args.operation);
    }
    let name = args.volume.as_ref().expect("clap requires it");
    let session = open(&args.operation.common)?;
    let status = session.volumes()?;
    let volume = names::volume(&status, name)?;
    let options = suggestions::environment(&args.operation);
    names::check_discard(&status, volume, name, &options)?;
    let command = Command::Discard {
        volume: names::selector(volume),
    };
    execute(&session, command, &args.operation, |plan| {
        Some(confirm::discard(volume, plan.excluded.as_deref()))
    })
}

fn cancel(args: &CancelArgs) -> anyhow::Result<ExitCode> {
    let session = open(&args.operation.common)?;
    let status = session.volumes()?;
    let namespace = names::application(&status, &args.namespace)?;
    // Without an operation there is nothing to confirm, and the request reports that.
    if let Some(running) = status
        .operations
        .iter()
        .find(|operation| operation.namespace == namespace)
    {
        let description = format!(
            "{}.\nIt is cancelled, and the application starts where its data is.",
            running.text()
        );
        if !confirm::confirm(&description, args.operation.yes)? {
            return Ok(Exit::Failed.into());
        }
    }
    let ticket = session.run(session.admin.cancel(&namespace))?;
    if !args.operation.no_wait {
        session.wait(&ticket)?;
    }
    report("cancel", namespace, Vec::new(), None, None, &args.operation)
}

/// Checks, confirms and starts an operation. `describe` returns `None` if it needs no confirmation.
fn execute(
    session: &Session,
    command: Command,
    args: &OperationArgs,
    describe: impl FnOnce(&Plan) -> Option<String>,
) -> anyhow::Result<ExitCode> {
    let plan = session.prepare(command)?;
    let description = describe(&plan);
    start(session, plan, description, &Preview::default(), args, None)
}

fn start(
    session: &Session,
    mut plan: Plan,
    description: Option<String>,
    objects: &Preview,
    args: &OperationArgs,
    restore: Option<RestoreContext>,
) -> anyhow::Result<ExitCode> {
    let operation = plan.kind.name();
    let mut warnings = warnings::of(&plan);
    warnings.extend(warnings::about_objects(objects));
    if let Some(doubt) = restore.and_then(|restore| restore.doubt) {
        // Unlike the other warnings, it precedes the change even without a prompt.
        if args.yes {
            eprintln!("warning: {doubt}");
        }
        warnings.push(doubt.into());
    }
    if args.yes || description.is_none() {
        // These precede the change too, since its harm is silent.
        for warning in &plan.architecture_warnings {
            eprintln!("warning: {warning}");
        }
    }
    if let Some(description) = description {
        let mut lines = vec![description + &confirm::ephemeral(&plan) + &confirm::rewind(&plan)];
        if !args.yes {
            lines.extend(warnings.iter().cloned());
        }
        if !confirm::confirm(&lines.join("\n"), args.yes)? {
            return Ok(Exit::Failed.into());
        }
    }
    if let Some(restore) = plan.restore_in_place() {
        let mut display = progress::Progress::default();
        display.update("reading the data while the application runs", None);
        session.run(session.admin.prefetch(&restore))?;
    }
    if matches!(
        plan.kind,
        OperationKind::Backup { .. }
            | OperationKind::Restore { .. }
            | OperationKind::RestoreClaims { .. }
    ) {
        let error = session.run(session.admin.export_before(&mut plan))?;
        warnings.extend(error.map(|error| {
            format!(
                "The current objects are not fully backed up: {}; {}.",
                error.message(),
                error.fix_or_default()
            )
        }));
    }
    let ticket = session.run(session.admin.submit(&plan))?;
    let mut result = Ok(());
    if !args.no_wait {
        result = session
            .wait(&ticket)
            .and_then(|()| session.wait_for_recovery(&plan))
            .map(|cause| {
                warnings.extend(cause.map(|cause| format!("As before the {operation}, {cause}.")));
            })
            .and_then(|()| session.run(session.admin.verify_rollback(&plan, objects)));
    }
    if result.is_ok() && !args.no_wait {
        match session.run(session.admin.lost_addresses(&plan, objects)) {
            Ok(losses) => warnings.extend(losses.iter().map(|loss| warnings::not_restored(loss))),
            Err(error) => warnings.push(format!(
                "Cannot check the addresses of the Services: {}.",
                error.message()
            )),
        }
    }
    if !args.no_wait {
        result = retention::confirm_name(session, &plan, result, &mut warnings);
    }
    let mut consistent = None;
    if result.is_ok() && !args.no_wait && matches!(plan.kind, OperationKind::Backup { .. }) {
        consistent = live_copies::check(session, &plan, &mut warnings);
    }
    // A failover is not undone, and a mismatch of the volumes may be why its pods fail. So may an
    // object that a restore has left out.
    let is_restore = matches!(
        plan.kind,
        OperationKind::Restore { .. } | OperationKind::RestoreClaims { .. }
    );
    if result.is_ok() || plan.backup_times.is_some() || is_restore {
        warnings
            .iter()
            .for_each(|warning| eprintln!("warning: {warning}"));
    }
    let undo = restore.map_or_else(Undo::default, |RestoreContext { args, volume, .. }| {
        let submitted = Submitted {
            session,
            args,
            volume,
            plan: &plan,
            objects,
            id: ticket.id,
        };
        submitted.undo(result.as_ref().err())
    });
    let exit = match result {
        Ok(()) => report(
            operation,
            plan.application,
            warnings,
            consistent,
            undo.command(),
            args,
        ),
        Err(error) => Err(error.into()),
    };
    undo.print();
    exit
}

/// Prints the result.
fn report(
    operation: &'static str,
    namespace: String,
    warnings: Vec<String>,
    consistent: Option<bool>,
    undo: Option<String>,
    args: &OperationArgs,
) -> anyhow::Result<ExitCode> {
    let state = if args.no_wait { "started" } else { "done" };
    let note = match consistent {
        Some(false) => " (live copy)",
        _ => "",
    };
    let text = format!("{namespace}: {operation} {state}{note}\n");
    let report = OperationReport {
        operation,
        namespace,
        state,
        warnings,
        consistent,
        undo,
    };
    output(&args.common, &report, text)
}
