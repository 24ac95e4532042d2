//! The commands for a whole node: one ordinary operation for each of its applications.
//!
//! A batch is not stored. It follows from the records, so the same command continues it anywhere.

mod discard;
mod relocation;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{Scheduler, Workloads};

use super::Plan;
use crate::core::placement::World;
use crate::model::{Assignment, Lifecycle, Operation, OperationKind, Record, TaskId, UnreadyPods};

/// What to do with each application.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are the command's options")]
pub enum Action {
    /// Starts it elsewhere from its newest backup.
    Failover { to: Option<String>, force: bool },
    /// Moves it away until a failback.
    Move { to: Option<String> },
    /// Moves it back.
    Failback,
    /// Deletes the node's diverged copies.
    Discard,
}

impl Action {
    /// Returns the command's name.
    pub fn name(&self) -> &'static str {
        match self {
            Action::Failover { .. } => "failover",
            Action::Move { .. } => "move",
            Action::Failback => "failback",
            Action::Discard => "discard",
        }
    }
}

/// A command for a whole node.
#[derive(Debug, Clone)]
pub struct Request {
    /// What it does.
    pub action: Action,
    /// The node that it names.
    pub node: String,
    /// The namespaces to leave out.
    pub except: BTreeSet<String>,
}

/// The volumes of one operation. An application may have several items, which run in turn.
#[derive(Debug, Clone)]
pub struct Item {
    /// The namespace.
    pub application: String,
    /// The names of the volumes.
    pub volumes: Vec<String>,
    /// For a failback: those of them that were not on the node before.
    pub newcomers: Vec<String>,
    /// The node that gets them.
    pub target: Option<String>,
    /// For a failover: later writes are given up.
    pub data_time: Option<Timestamp>,
    /// From the start of the batch until its pods run.
    pub estimate: Option<Duration>,
    /// How far it is.
    pub state: State,
}

/// The state of an item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// Its operation has not been submitted.
    Planned(Box<Plan>),
    /// This operation is in progress, whoever has started it.
    Running(TaskId),
    /// It has succeeded.
    Done,
    /// It needs no operation.
    Skipped(Diagnostic),
    /// Its operation cannot start.
    Blocked(Diagnostic),
    /// Its operation has failed or was cancelled.
    Failed(Diagnostic),
}

impl State {
    /// Returns whether it can still change.
    pub fn is_pending(&self) -> bool {
        matches!(self, State::Planned(_) | State::Running(_))
    }

    fn from_plan(plan: Result<Plan, Diagnostic>) -> State {
        plan.map_or_else(State::Blocked, |plan| State::Planned(Box::new(plan)))
    }
}

impl Item {
    /// Returns an item without a target.
    pub fn new(application: &str, volumes: Vec<String>, state: State) -> Item {
        Item {
            application: application.into(),
            volumes,
            newcomers: Vec::new(),
            target: None,
            data_time: None,
            estimate: None,
            state,
        }
    }
}

impl Request {
    /// Returns the items in the order in which they start. `workloads` has those of the namespaces
    /// that it [concerns](Request::concerns).
    pub fn plan(
        &self,
        world: World,
        scheduler: &Scheduler,
        workloads: &BTreeMap<String, Workloads>,
    ) -> Vec<Item> {
        let mut items = match self.action {
            Action::Discard => discard::plan(world, self),
            _ => relocation::plan(world, self, scheduler, workloads),
        };
        for application in &world.view.unreadable {
            let mut volumes = world.view.found_in(application);
            let is_elsewhere =
                volumes.all(|found| found.node.as_ref().is_some_and(|node| *node != self.node));
            if is_elsewhere && matches!(self.action, Action::Failover { .. } | Action::Move { .. })
            {
                continue;
            }
            let error = diagnostic!(W_VOLUME_RECORD, application);
            items.push(Item::new(application, Vec::new(), State::Blocked(error)));
        }
        items.retain(|item| !self.except.contains(&item.application));
        items
    }

    /// Returns whether the volume still needs the action.
    pub fn concerns(&self, record: &Record, volume: &Assignment) -> bool {
        match self.action {
            Action::Failover { .. } | Action::Move { .. } => {
                volume.primary == self.node
                    && volume.lifecycle == Lifecycle::Bound
                    && volume.volume.claim().is_some()
            }
            Action::Failback => record.is_displaced_from(volume.id(), &self.node),
            Action::Discard => volume
                .diverged
                .iter()
                .any(|branch| branch.node == self.node),
        }
    }

    /// Returns the record's operation if it carries out this request.
    fn running<'a>(&self, record: &'a Record) -> Option<&'a Operation> {
        let operation = record.operation.as_ref()?;
        let is_from_node = match &operation.moved_from {
            Some(from) => *from == self.node,
            None => volumes_of(record, operation).any(|volume| volume.primary == self.node),
        };
        let is_own = match (&self.action, &operation.kind) {
            (Action::Failover { .. }, OperationKind::Failover { .. }) => is_from_node,
            (Action::Move { .. } | Action::Failback, OperationKind::Move { to }) => {
                // Undoing a move is a move in the other direction.
                let is_outbound =
                    (self.action == Action::Failback) == operation.undo_cause.is_some();
                if is_outbound {
                    is_from_node
                } else {
                    *to == self.node
                }
            }
            (Action::Discard, OperationKind::Discard { branches }) => {
                branches.iter().any(|branch| branch.node == self.node)
            }
            _ => false,
        };
        is_own.then_some(operation)
    }

    /// Updates an item from its record. Another administrator or an automatic failover may have
    /// started, or even finished, what it has planned.
    pub fn refresh(&self, item: &mut Item, record: &Record) {
        let application = &item.application;
        let is_listed = |volume: &Assignment| item.volumes.contains(&volume.volume.name());
        let mut own = record.assignments().filter(|volume| is_listed(volume));
        item.state = match &item.state {
            State::Planned(_) => match self.running(record) {
                Some(operation) if volumes_of(record, operation).any(is_listed) => {
                    State::Running(operation.id)
                }
                _ if own.clone().any(|volume| self.concerns(record, volume)) => return,
                _ if self.action == Action::Discard => State::Done,
                _ if self.action == Action::Failback
                    && !own.clone().any(|volume| volume.primary == self.node) =>
                {
                    State::Blocked(diagnostic!(E_VOLUME_BUSY, application, operation = "move"))
                }
                _ => unready(record, application).map_or(State::Done, State::Failed),
            },
            State::Running(id)
                if record
                    .operation
                    .as_ref()
                    .is_none_or(|current| current.id != *id) =>
            {
                match record.finished.iter().find(|finished| finished.id == *id) {
                    Some(finished) => finished.error.clone().map_or(State::Done, State::Failed),
                    None => State::Failed(diagnostic!(E_VOLUME_FAILED::unknown, application)),
                }
            }
            _ => return,
        };
        if item.state != State::Done || self.action == Action::Discard {
            return;
        }
        // The controller may have used another target, or an older backup.
        if let (Action::Failover { .. }, Some(last)) = (&self.action, &record.last_failover) {
            item.target = Some(last.to.clone());
            item.data_time = Some(last.data_time);
        } else if let Some(volume) = own.find(|volume| volume.lifecycle == Lifecycle::Bound) {
            item.target = Some(volume.primary.clone());
        }
    }
}

fn volumes_of<'a>(
    record: &'a Record,
    operation: &'a Operation,
) -> impl Iterator<Item = &'a Assignment> {
    record
        .assignments()
        .filter(|volume| operation.volumes.contains(&volume.id()))
}

/// Reports the pods that have not become Ready since the last operation.
fn unready(record: &Record, application: &str) -> Option<Diagnostic> {
    let UnreadyPods {
        operation, cause, ..
    } = record.unready.as_ref()?;
    Some(diagnostic!(
        W_VOLUME_NOT_READY,
        application,
        operation,
        cause
    ))
}
