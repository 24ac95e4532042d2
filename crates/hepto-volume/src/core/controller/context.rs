//! The input and the output of one reconciliation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use hepto_diagnostic::Diagnostic;
use hepto_kube::storage::{NewClaim, Pod, Readiness};

use super::outage_plan::OutagePlan;
use crate::cloudnative_pg::requests::Change;
use crate::core::checks::Pods;
use crate::core::placement::World;
use crate::model::{ObjectRestore, Record, Step, TaskId, Version, VolumeId};

/// What the driver must do, in this order. It stops at the first failure.
#[derive(Debug, Default)]
pub struct Plan {
    /// Nothing could be decided without the pods.
    pub needs_pods: bool,
    /// They must include [`Pods::scheduler`].
    pub needs_scheduler: bool,
    /// If the pods came from a cache, discard this plan, and decide again after a linearizable list.
    pub needs_current_pods: bool,
    /// Run them only after a linearizable read has shown that the record is unchanged.
    pub effects: Vec<Effect>,
    /// Then run it, and report the result to the controller.
    pub objects: Option<ObjectTask>,
    /// Publish this ID of a rewind, and report the result to the controller.
    pub rewind: Option<TaskId>,
    /// Write it with compare-and-swap, or delete the record if [`Record::is_unused`].
    pub record: Option<Record>,
    /// Have their directories deleted once the record is written.
    pub released: Vec<NewClaim>,
    /// Publish them once the record is written.
    pub events: Vec<Event>,
}

/// Restores objects from an export.
#[derive(Debug)]
pub struct ObjectTask {
    /// The export, and what to take from it.
    pub restore: ObjectRestore,
    /// Creates only the Namespace.
    pub is_namespace_only: bool,
}

/// An idempotent change to Kubernetes objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Pins a PersistentVolume to a node, or detaches it.
    Place {
        /// The PersistentVolume, as JSON.
        manifest: String,
        /// `None` detaches it.
        node: Option<String>,
    },
    /// Deletes a pod.
    DeletePod {
        /// The pod.
        pod: Pod,
        /// Does not wait for its kubelet.
        force: bool,
    },
    /// Creates a PersistentVolume and its claim.
    CreateClaim(NewClaim),
    /// Changes a database of CloudNativePG.
    Database {
        /// The name of its `Cluster`.
        name: String,
        /// What changes.
        change: Change,
    },
}

/// An Event on a volume's claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub volume: VolumeId,
    pub is_warning: bool,
    pub reason: &'static str,
    pub note: String,
}

/// Generates ids, from a random start.
pub struct Ids(pub u64);

impl Ids {
    pub fn next(&mut self) -> TaskId {
        self.0 = self.0.wrapping_add(1);
        TaskId(self.0)
    }
}

/// What this controller has observed of one application, by its `CLOCK_BOOTTIME`. A new leader
/// starts every wait again.
#[derive(Debug, Default)]
pub struct Timers {
    /// The current step, and when it was first seen.
    pub step: Option<((TaskId, Step), Duration)>,
    /// When a precondition of the current step was first refused.
    pub refused: Option<Duration>,
    /// A failover, and when every backup node was first seen to refuse the epoch.
    pub revoked: Option<(TaskId, Duration)>,
    /// A requested backup, and when it was first seen complete.
    pub backed_up: Option<(TaskId, Duration)>,
    /// Since when a PersistentVolume has differed from the record.
    pub misplaced: Option<Duration>,
    /// The assignments whose backup nodes needed no change, and when to check them again.
    pub backup_nodes_checked: Option<(Vec<Version>, Duration)>,
    /// The messages about invalid annotations that were published.
    pub published: BTreeSet<String>,
    /// The API server's response to a request of the current step.
    pub rejection: Option<hepto_kube::Error>,
    /// The last result of the current step's [`ObjectTask`].
    pub objects: Option<Result<(), Diagnostic>>,
    /// The UIDs of the pods that existed when that task had reverted the objects.
    pub outdated_pods: Option<BTreeSet<String>>,
    pub rewind: RewindProgress,
    /// The last result of exporting the objects.
    pub export: Option<Result<(), Diagnostic>>,
    /// The overall state of the pods that the current step waits for, and since when.
    pub readiness: Option<(Readiness, Duration)>,
    /// How long earlier leaders have waited for those pods.
    pub inherited_wait: Option<Duration>,
    /// When to check [`Record::unready`] again.
    pub next_readiness_check: Duration,
    /// When the pods of the replicas were last checked.
    pub replicas_checked_at: Option<Duration>,
    /// Since when the pods have used less than the record says.
    pub lower_usage_since: Option<Duration>,
    /// By primary: the last time at which it is known to have run the application.
    pub alive_at: BTreeMap<String, Duration>,
    /// By primary.
    pub target_checks: BTreeMap<String, TargetCheck>,
}

/// How far this controller has got with [`Record::rewind`].
#[derive(Debug, Default)]
pub struct RewindProgress {
    pub id: Option<TaskId>,
    /// Of the last attempt to publish the ID. An error is removed once it is counted.
    pub result: Option<Result<(), String>>,
    pub failures: u32,
    pub retry_at: Duration,
    /// The UIDs of the pods that may have read an earlier ID.
    pub outdated_pods: Option<BTreeSet<String>>,
    /// When those were selected.
    pub stopping_since: Option<Duration>,
}

/// Whether another node could run a primary's pods. It is cached, because it reads all pods.
#[derive(Debug)]
pub struct TargetCheck {
    /// The assignments and the number of other volumes for which it holds.
    pub inputs: (Vec<Version>, usize),
    pub expires_at: Duration,
    pub result: Result<(), Diagnostic>,
    /// A pod also uses a claim that cannot leave the primary.
    pub is_tied_to_primary: bool,
}

pub struct Context<'a> {
    pub world: World<'a>,
    pub application: &'a str,
    /// The stored record.
    pub old: &'a Record,
    /// The record to store. The caller raises the revisions.
    pub record: Record,
    pub pods: Option<&'a Pods>,
    pub timers: &'a mut Timers,
    pub ids: &'a mut Ids,
    pub outage_plan: &'a mut OutagePlan,
    pub plan: Plan,
}

impl<'a> Context<'a> {
    /// Returns the pods, or requests them.
    pub fn pods(&mut self) -> Option<&'a Pods> {
        static NONE: LazyLock<Pods> = LazyLock::new(Pods::default);
        if !self
            .old
            .assignments()
            .any(|assignment| assignment.volume.claim().is_some())
        {
            return Some(&NONE);
        }
        self.plan.needs_pods = self.pods.is_none();
        self.pods
    }

    /// Like [`Context::pods`], for a check of where they can run.
    pub fn pods_with_scheduler(&mut self) -> Option<&'a Pods> {
        self.plan.needs_scheduler = true;
        self.pods()
    }

    /// Marks a decision that an outdated cache of the pods could make wrong. If it stores anything
    /// about them in the timers, call this before [`Context::pods`].
    pub fn require_current_pods(&mut self) {
        self.plan.needs_current_pods = true;
    }

    pub fn publish(
        &mut self,
        volume: VolumeId,
        is_warning: bool,
        reason: &'static str,
        note: &str,
    ) {
        self.plan.events.push(Event {
            volume,
            is_warning,
            reason,
            note: note.into(),
        });
    }
}
