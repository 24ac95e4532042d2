//! The plan or the result of a command for a whole node, as data.

use std::process::ExitCode;
use std::time::Duration;

use hepto_base::{Seconds, Timestamp};
use hepto_diagnostic::{Diagnostic, Exit};
use hepto_status::format::rfc3339;
use hepto_volume::command::batch::{Action, Item, State};
use hepto_volume_operations::Batch;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{confirm, warnings};

/// The `--json` output of `volume failback`, and of the commands with `--all-from`.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct NodeReport {
    /// `failover`, `move`, `failback` or `discard`.
    pub(super) operation: &'static str,
    /// The node that the command names.
    pub(super) node: String,
    /// The command has only shown its plan.
    pub(super) dry_run: bool,
    /// The longest of the applications' estimates.
    pub(super) estimate_s: Option<Seconds>,
    /// What the command leaves undone, besides the applications' warnings.
    pub(super) warnings: Vec<String>,
    /// In the order in which they start. A namespace may have several entries.
    pub(super) applications: Vec<ApplicationReport>,
}

/// The volumes of one operation.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct ApplicationReport {
    /// The namespace.
    pub namespace: String,
    /// Each is `NAMESPACE/CLAIM`.
    pub volumes: Vec<String>,
    /// How far it is.
    pub state: ApplicationState,
    /// The node that gets the volumes.
    pub target: Option<String>,
    /// For a failover: the time after which writes are given up, in RFC 3339.
    pub data_time: Option<String>,
    #[serde(skip)]
    pub backup_time: Option<Timestamp>,
    /// The predicted seconds from the confirmation until its pods are Ready.
    pub estimate_s: Option<Seconds>,
    /// The seconds from the confirmation until its operation ended.
    pub elapsed_s: Option<Seconds>,
    /// What the operation gives up or leaves undone.
    pub warnings: Vec<String>,
    /// Why it is skipped or blocked, or has failed.
    pub error: Option<Diagnostic>,
}

/// How far an application is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum ApplicationState {
    /// Its operation has succeeded.
    Done,
    /// Its operation is in progress.
    Started,
    /// Its operation has not started.
    #[default]
    Planned,
    /// It needs no operation.
    Skipped,
    /// Its operation cannot start.
    Blocked,
    /// Its operation has failed or was cancelled.
    Failed,
}

impl NodeReport {
    pub(super) fn new(batch: &Batch, dry_run: bool) -> NodeReport {
        let applications = batch.items.iter().map(|item| ApplicationReport {
            namespace: item.application.clone(),
            volumes: item.volumes.clone(),
            estimate_s: item.estimate.map(|time| time.into()),
            warnings: item_warnings(batch, item),
            ..ApplicationReport::default()
        });
        let applications: Vec<_> = applications.collect();
        let mut report = NodeReport {
            operation: batch.request.action.name(),
            node: batch.request.node.clone(),
            dry_run,
            estimate_s: applications
                .iter()
                .filter_map(|entry| entry.estimate_s)
                .max(),
            warnings: confirm::lists(&[(
                "This data is in NO backup, and stays on the node",
                &batch.uncovered,
            )]),
            applications,
        };
        report.update(batch, None);
        report
    }

    /// Copies the items' states. Those that have just ended have taken `elapsed`.
    pub(super) fn update(&mut self, batch: &Batch, elapsed: Option<Duration>) {
        for (entry, item) in self.applications.iter_mut().zip(&batch.items) {
            let (state, error) = match &item.state {
                State::Planned(_) => (ApplicationState::Planned, None),
                State::Running(_) => (ApplicationState::Started, None),
                State::Done => (ApplicationState::Done, None),
                State::Skipped(error) => (ApplicationState::Skipped, Some(error)),
                State::Blocked(error) => (ApplicationState::Blocked, Some(error)),
                State::Failed(error) => (ApplicationState::Failed, Some(error)),
            };
            if state != entry.state && !item.state.is_pending() {
                entry.elapsed_s = elapsed.map(|time| time.into());
                let is_move = matches!(batch.request.action, Action::Move { .. });
                // The leader runs an earlier release, or the move was another command's.
                if is_move && state == ApplicationState::Done && !batch.can_fail_back(item) {
                    entry.warnings.push("This move is not recorded for `volume failback`: reverse it with `volume move`.".into());
                }
            }
            entry.state = state;
            entry.error = error.cloned();
            entry.target.clone_from(&item.target);
            entry.backup_time = item.data_time;
            entry.data_time = item.data_time.map(rfc3339);
        }
    }

    pub(super) fn is_success(&self) -> bool {
        let mut entries = self.applications.iter();
        !entries.any(|entry| {
            matches!(
                entry.state,
                ApplicationState::Blocked | ApplicationState::Failed
            )
        })
    }

    pub(super) fn exit_code(&self) -> ExitCode {
        if self.is_success() {
            ExitCode::SUCCESS
        } else {
            Exit::Failed.into()
        }
    }
}

/// Includes everything that the command for this one application would point out.
fn item_warnings(batch: &Batch, item: &Item) -> Vec<String> {
    let State::Planned(plan) = &item.state else {
        return Vec::new();
    };
    let notes = confirm::replicas(plan) + &confirm::ephemeral(plan) + &confirm::rewind(plan);
    let mut warnings: Vec<_> = notes.trim_start().lines().map(str::to_owned).collect();
    warnings.extend(warnings::of(plan));
    warnings.extend(confirm::lists(&[(
        "These volumes were not there before, and move with the others",
        &item.newcomers,
    )]));
    match batch.request.action {
        Action::Discard => {
            if let Some(paths) = &plan.excluded {
                warnings.push(format!("Any files that have not returned to the volume from these excluded paths are DELETED: {paths}."));
            }
            if batch.can_fail_back(item) {
                warnings.push(
                    "A later failback cannot start from this copy, and may take longer.".into(),
                );
            }
        }
        Action::Move { .. } | Action::Failback if !plan.unready.is_empty() => {
            warnings.push(
                "Some pods were not Ready before, and the move does not wait for them.".into(),
            );
        }
        _ => {}
    }
    warnings
}
