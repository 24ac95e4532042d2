//! An operation on an application's volumes, as its record stores it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use hepto_base::{Seconds, Timestamp};
use hepto_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};

use super::export::ObjectRestore;
use super::volume::{Branch, TaskId, VolumeId};

/// How many Ready pods each workload must have.
pub type ExpectedPods = BTreeMap<String, usize>;
/// What each volume is restored from.
pub type RestorePoints = BTreeMap<VolumeId, RestorePoint>;

/// A snapshot, and the backup node that has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// The backup node.
    pub node: String,
    /// The snapshot's id.
    pub snapshot: String,
    /// The earlier claim whose repository has it, unless the volume's own has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<VolumeId>,
}

impl RestorePoint {
    /// Takes the backup node and the snapshot's id.
    pub fn new(node: &str, snapshot: &str) -> RestorePoint {
        RestorePoint {
            node: node.into(),
            snapshot: snapshot.into(),
            source: None,
        }
    }
}

/// What an operation does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    /// Backs up to every backup node now.
    Backup {
        /// Accepts a directory that was replaced as the volume's contents.
        force: bool,
    },
    /// Restores volumes in place.
    Restore {
        /// One of `points`. Format 1 has only this.
        point: RestorePoint,
        /// What to restore.
        #[serde(default)]
        points: RestorePoints,
        /// Only this path.
        #[serde(with = "super::any_path")]
        path: Option<PathBuf>,
        /// This restores the safety backup, after a cancelled or failed restore.
        is_rollback: bool,
    },
    /// Restores one volume into a new claim.
    RestoreInto {
        /// What to restore.
        point: RestorePoint,
        /// Only this path.
        #[serde(with = "super::any_path")]
        path: Option<PathBuf>,
        /// The new claim's name.
        claim: String,
        /// The node that gets the new volume.
        node: String,
    },
    /// Restores volumes into new claims with their old names.
    RestoreClaims {
        /// What to restore.
        points: RestorePoints,
        /// The application's own, or that of a copy.
        namespace: String,
        /// The node that gets each volume.
        nodes: BTreeMap<VolumeId, String>,
        /// The existing volumes, which are restored in place before the claims are created.
        in_place: RestorePoints,
    },
    /// Moves the application with nothing lost.
    Move {
        /// The new primary.
        to: String,
    },
    /// Starts the application from its newest backup.
    Failover {
        /// The new primary. The controller selects one if this is `None`.
        to: Option<String>,
        /// Proceeds although the primary is reachable or a backup node is not.
        force: bool,
        /// The controller started it, and waits out the lease.
        is_automatic: bool,
    },
    /// Deletes the lost replicas of databases, so that their operator copies them again.
    Replace {
        /// Proceeds although their node is reachable.
        force: bool,
    },
    /// Deletes diverged data, or the history of a deleted claim.
    Discard {
        /// The diverged data that the person has seen. If it is empty, the history is deleted.
        branches: BTreeSet<Branch>,
    },
    /// Restarts the application where its data is, after the record or a PersistentVolume was found
    /// to be out of date.
    Repair,
}

impl OperationKind {
    /// Returns a restore in place, or `None` without any points.
    pub fn restore(
        points: RestorePoints,
        path: Option<PathBuf>,
        is_rollback: bool,
    ) -> Option<OperationKind> {
        let point = points.values().next()?.clone();
        Some(OperationKind::Restore {
            point,
            points,
            path,
            is_rollback,
        })
    }

    /// Returns the nodes that it names.
    pub fn nodes(&self) -> Vec<&str> {
        match self {
            OperationKind::Restore { points, .. } => {
                points.values().map(|point| point.node.as_str()).collect()
            }
            OperationKind::RestoreClaims { points, nodes, .. } => {
                let sources = points.values().map(|point| &point.node);
                sources.chain(nodes.values()).map(String::as_str).collect()
            }
            OperationKind::RestoreInto { point, node, .. } => vec![&point.node, node],
            OperationKind::Move { to } | OperationKind::Failover { to: Some(to), .. } => vec![to],
            _ => Vec::new(),
        }
    }

    /// Returns the command's name.
    pub fn name(&self) -> &'static str {
        match self {
            OperationKind::Backup { .. } => "backup",
            OperationKind::Restore { .. }
            | OperationKind::RestoreInto { .. }
            | OperationKind::RestoreClaims { .. } => "restore",
            OperationKind::Move { .. } => "move",
            OperationKind::Failover { .. } | OperationKind::Replace { .. } => "failover",
            OperationKind::Discard { .. } => "discard",
            OperationKind::Repair => "repair",
        }
    }
}

/// A step of an operation. Each is idempotent, so the next leader repeats it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "`describe` documents them")]
pub enum Step {
    Start,
    Backup,
    Prefetch,
    Fence,
    Detach,
    StopPods,
    FinalBackup,
    Restore,
    CreateNamespace,
    CreateClaim,
    Objects,
    Install,
    Reopen,
    Attach,
}

impl Step {
    /// Returns what the step does, for a progress message.
    pub fn describe(self) -> &'static str {
        match self {
            Step::Start => "checking the nodes",
            Step::Backup => "backing up",
            Step::Prefetch => "copying the data while the application runs",
            Step::Fence => "fencing the old primary",
            Step::Detach => "detaching the volumes",
            Step::StopPods => "stopping the pods",
            Step::FinalBackup => "backing up the last changes",
            Step::Restore => "restoring",
            Step::CreateNamespace => "creating the namespace",
            Step::CreateClaim => "creating the claim",
            Step::Objects => "restoring the objects",
            Step::Install => "switching to the new primary",
            Step::Reopen => "reopening the volumes",
            Step::Attach => "attaching the volumes",
        }
    }
}

/// A person's request to cancel an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cancel {
    /// None was made.
    No,
    /// Restarts the application as soon as that is safe.
    Requested,
    /// Requested again: does not wait for unreachable nodes or for a rollback.
    Forced,
}

/// An operation in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Lets a command find the result.
    pub id: TaskId,
    /// What it does.
    pub kind: OperationKind,
    /// The volumes that it affects.
    pub volumes: BTreeSet<VolumeId>,
    /// The current step.
    pub step: Step,
    /// One of `safety_points`. Format 1 has only this.
    pub safety: Option<RestorePoint>,
    /// The safety backups of a restore in place.
    #[serde(default)]
    pub safety_points: RestorePoints,
    /// How often a move has repeated `Backup` and `Prefetch`.
    #[serde(default)]
    pub repetitions: u8,
    /// The last `Backup` of a move took so long that the application has written much since.
    #[serde(default)]
    pub is_backup_slow: bool,
    /// Set by `volume cancel`.
    pub cancel: Cancel,
    /// The operation has failed, and its remaining steps only restart the application.
    pub error: Option<Diagnostic>,
    /// The nodes that the step is waiting for although they are unreachable.
    pub waiting_for: BTreeSet<String>,
    /// The pods that must be Ready in the end.
    #[serde(default)]
    pub expected: ExpectedPods,
    /// Set once `Attach` only waits for those pods: which of them is not Ready and why, if any.
    pub waiting_for_pods: Option<String>,
    /// The seconds of that wait so far, from which the next leader continues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waited_s: Option<Seconds>,
    /// The Ready instances that each restored database must have in the end.
    #[serde(default, skip_serializing_if = "ExpectedPods::is_empty")]
    pub instances: ExpectedPods,
    /// The node that a move has left.
    pub moved_from: Option<String>,
    /// Set while the operation is being undone: which pod did not become Ready, and why.
    pub undo_cause: Option<String>,
    /// An automatic failover restores no backup from before this time.
    pub oldest_backup: Option<Timestamp>,
    /// The node on which an automatic failover has its room while it fences the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planned_target: Option<String>,
    /// The objects that a restore brings back after the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objects: Option<ObjectRestore>,
    /// The restore of deleted claims that continues after this restore of the existing ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Box<Operation>>,
    /// From `volume backup --name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_name: Option<String>,
    /// For a move: `volume failback` reverses it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_temporary: bool,
    /// Of the application's pods when it started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
}

impl Operation {
    /// Returns an operation at its first step.
    pub fn new(id: TaskId, kind: OperationKind, volumes: BTreeSet<VolumeId>) -> Operation {
        Operation {
            id,
            kind,
            volumes,
            step: Step::Start,
            safety: None,
            repetitions: 0,
            is_backup_slow: false,
            cancel: Cancel::No,
            error: None,
            waiting_for: BTreeSet::new(),
            safety_points: RestorePoints::new(),
            expected: ExpectedPods::new(),
            waiting_for_pods: None,
            waited_s: None,
            instances: ExpectedPods::new(),
            moved_from: None,
            undo_cause: None,
            oldest_backup: None,
            planned_target: None,
            objects: None,
            parent: None,
            backup_name: None,
            is_temporary: false,
            priority: None,
        }
    }

    /// Returns [`Operation::expected`], and the pods of the workloads and databases that it has restored.
    pub(crate) fn awaited_pods(&self) -> ExpectedPods {
        let restored = self
            .objects
            .iter()
            .flat_map(|objects| objects.expected.clone());
        let pods = self.expected.clone().into_iter().chain(restored);
        pods.chain(self.instances.clone()).collect()
    }

    /// Fills in the points of a restore that was recorded with only the fields of format 1.
    pub(crate) fn migrate(&mut self) {
        if let OperationKind::Restore { point, points, .. } = &mut self.kind
            && points.is_empty()
        {
            let ids = self.volumes.iter().copied();
            *points = ids.clone().zip([point.clone()]).collect();
            self.safety_points = ids.zip(self.safety.clone()).collect();
        }
    }

    /// Returns what it is doing, for a progress message.
    pub fn describe(&self) -> &'static str {
        match self.waiting_for_pods {
            Some(_) => "waiting for the pods to be Ready",
            None => self.step.describe(),
        }
    }
}

/// The result of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    /// The operation.
    pub id: TaskId,
    /// `None` if it succeeded.
    pub error: Option<Diagnostic>,
}
