//! The commands for a whole node: one plan, one prompt, and one summary.

mod report;
mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::Target;
use hepto_control::terminal::print_report;
use hepto_diagnostic::{Diagnostic, Exit, diagnostic};
use hepto_volume::clock;
use hepto_volume::command::batch::{Action, Request, State};
use hepto_volume_operations::{Admin, Batch};

pub use self::report::NodeReport;
use crate::args::{BatchArgs, OperationArgs};
use crate::progress::Progress;
use crate::session::{self, API_OUTAGE_TIMEOUT, LocalNode, Session};
use crate::{confirm, names, suggestions};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The nodes' reports are large, and only long transfers need a progress bar.
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_secs(15);

pub fn run(
    action: Action,
    node: &str,
    options: &BatchArgs,
    args: &OperationArgs,
) -> anyhow::Result<ExitCode> {
    let session = Session::open(&LocalNode::find(&args.common.target)?)?;
    let request = Request {
        action,
        node: node.into(),
        except: options.except.iter().cloned().collect(),
    };
    let mut batch = prepare(&session, request)?;
    let mut report = NodeReport::new(&batch, options.dry_run);
    let plan = text::plan(&batch.request.action, &report, clock::now());
    if options.dry_run || !batch.items.iter().any(|item| item.state.is_pending()) {
        print_report(args.common.json, &report, || plan)?;
        return Ok(report.exit_code());
    }
    // Following the operations of an earlier run changes nothing.
    if !confirm::confirm(plan.trim_end(), args.yes || is_submitted(&batch))? {
        return Ok(Exit::Failed.into());
    }
    let result = session.run(async {
        tokio::select! {
            result = follow(&session.admin, &mut batch, &mut report, args.no_wait) => result,
            Ok(()) = tokio::signal::ctrl_c() => {
                Err(diagnostic!(E_VOLUME_COMMAND::batch_interrupted).with_exit(Exit::Interrupted))
            }
        }
    });
    report.update(&batch, None);
    let target = suggestions::target(&args.common.target);
    print_report(args.common.json, &report, || {
        text::summary(&batch.request.action, &report, &target)
    })?;
    result?;
    Ok(report.exit_code())
}

/// `volume move --all-from` for this master, as a part of `drain`.
pub struct NodeMove {
    session: Session,
    batch: Batch,
}

impl NodeMove {
    /// Returns whether the node is the primary of a volume with a backup on another node.
    pub fn has_candidates(run: &RunDirectory) -> bool {
        LocalNode::query(run.clone()).is_ok_and(|node| {
            let mut volumes = node.volumes.volumes.iter();
            volumes.any(|volume| volume.primary == run.node && volume.has_remote_backup())
        })
    }

    /// Plans the move. Call it inside that node's network namespace.
    pub fn prepare(run: &RunDirectory) -> anyhow::Result<NodeMove> {
        let request = Request {
            action: Action::Move { to: None },
            node: run.node.clone(),
            except: BTreeSet::new(),
        };
        let session = Session::open_inside(&LocalNode::query(run.clone())?)?;
        let batch = prepare(&session, request)?;
        Ok(NodeMove { session, batch })
    }

    /// Returns the plan as a table.
    pub fn plan(&self) -> String {
        let report = NodeReport::new(&self.batch, true);
        text::details(&self.batch.request.action, &report, clock::now())
    }

    /// Moves the applications and prints the summary. Returns whether all of them have moved.
    pub fn run(mut self, target: &Target) -> Result<bool, Diagnostic> {
        let mut report = NodeReport::new(&self.batch, false);
        // Without a handler, which would outlast the move, Ctrl-C can still stop the drain.
        self.session.run(follow(
            &self.session.admin,
            &mut self.batch,
            &mut report,
            false,
        ))?;
        let target = suggestions::target(target);
        eprint!(
            "{}",
            text::summary(&self.batch.request.action, &report, &target)
        );
        Ok(report.is_success())
    }
}

fn prepare(session: &Session, request: Request) -> Result<Batch, Diagnostic> {
    let view = session.run(session.admin.view())?;
    // A revoked node is no longer a member, but may still be the primary of volumes.
    let mut nodes = session.nodes.clone();
    nodes.extend(view.known_nodes().into_iter().map(str::to_owned));
    nodes.extend(view.cluster.removed.iter().cloned());
    names::node(&nodes, &request.node)?;
    if let Action::Failover { to: Some(to), .. } | Action::Move { to: Some(to) } = &request.action {
        names::node(&session.nodes, to)?;
    }
    for name in &request.except {
        if !view.cluster.namespaces.contains_key(name) && !view.cluster.records.contains_key(name) {
            return Err(diagnostic!(E_VOLUME_UNKNOWN::namespace, name));
        }
    }
    session.run(Batch::prepare(&session.admin, &view, request))
}

fn is_submitted(batch: &Batch) -> bool {
    !batch
        .items
        .iter()
        .any(|item| matches!(item.state, State::Planned(_)))
}

async fn follow(
    admin: &Admin,
    batch: &mut Batch,
    report: &mut NodeReport,
    no_wait: bool,
) -> Result<(), Diagnostic> {
    let mut display = Progress::default();
    let start = Instant::now();
    let mut last_response = start;
    let mut last_change = start;
    let mut last_transfer_poll = start;
    let mut shown = String::new();
    loop {
        match batch.advance(admin).await {
            Ok(()) => {
                last_response = Instant::now();
                report.update(batch, Some(start.elapsed()));
                if (no_wait && is_submitted(batch))
                    || !batch.items.iter().any(|item| item.state.is_pending())
                {
                    return Ok(());
                }
                let steps = describe_steps(batch);
                if steps != shown {
                    shown = steps;
                    last_change = last_response;
                }
                let mut bytes = None;
                if last_change.max(last_transfer_poll).elapsed() > TRANSFER_POLL_INTERVAL {
                    last_transfer_poll = last_response;
                    bytes = batch.progress(admin).await.map(|sum| (sum.done, sum.total));
                }
                display.update(&shown, bytes);
                display.set_obstacle(batch.items.iter().find_map(|item| {
                    let obstacle =
                        session::obstacle(batch.operation(item)?, last_change.elapsed())?;
                    Some(format!("{}: {obstacle}", item.application))
                }));
            }
            Err(error) if last_response.elapsed() > API_OUTAGE_TIMEOUT => return Err(error),
            Err(_) => display.update("waiting for the API server", None),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns a line such as `done: blog and 11 more; restoring: photos`.
fn describe_steps(batch: &Batch) -> String {
    let mut steps = BTreeMap::<String, Vec<&str>>::new();
    for item in &batch.items {
        let step = match (&item.state, batch.operation(item)) {
            (State::Skipped(_) | State::Blocked(_), _) => continue,
            (State::Done, _) => "done".into(),
            (State::Failed(_), _) => "FAILED".into(),
            (_, Some(operation)) => session::describe(operation),
            (_, None) => "starting".into(),
        };
        steps.entry(step).or_default().push(&item.application);
    }
    let parts = steps.iter().map(|(step, names)| match names.len() {
        ..=2 => format!("{step}: {}", names.join(", ")),
        count => format!("{step}: {} and {} more", names[0], count - 1),
    });
    parts.collect::<Vec<_>>().join("; ")
}
