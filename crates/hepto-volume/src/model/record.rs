//! The controller's durable state: one record for each application, stored in a ConfigMap.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{ClaimTemplate, Resources};
use hepto_restic::Retention;
use serde::{Deserialize, Serialize};

use super::assignment::Assignment;
use super::export::ObjectRestore;
use super::image::Images;
use super::lineage::ForkPoint;
use super::replication::Replication;
use super::rewind::Rewind;
use super::safety_backup::SafetyBackup;
use super::volume::{Branch, Epoch, TaskId, VolumeId};

/// A controller leaves a record with a higher format alone. See `Record::lowest_format`.
pub const RECORD_FORMAT: u32 = 4;

/// How many Ready pods each workload must have.
pub type ExpectedPods = BTreeMap<String, usize>;
/// What each volume is restored from.
pub type RestorePoints = BTreeMap<VolumeId, RestorePoint>;

/// The volumes of one namespace, or the included directories of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// See [`RECORD_FORMAT`].
    pub format: u32,
    /// By id.
    pub volumes: BTreeMap<VolumeId, Entry>,
    /// The operation in progress.
    pub operation: Option<Operation>,
    /// The last few operations, oldest first, for the commands that wait for them.
    pub finished: Vec<Finished>,
    /// Those of the last few restores, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub safety_backups: Vec<SafetyBackup>,
    /// Set while the pods that an operation has stopped are not Ready again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unready: Option<UnreadyPods>,
    /// What stands in the way of an automatic failover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failover_problems: Vec<Diagnostic>,
    /// What the last failover has given up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failover: Option<LastFailover>,
    /// Why the leader cannot export the application's objects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export_error: Option<Diagnostic>,
    /// The images that its nodes keep.
    #[serde(default, skip_serializing_if = "Images::is_empty")]
    pub images: Images,
    /// How long its backups are kept.
    #[serde(default, skip_serializing_if = "Retention::is_unset")]
    pub retention: Retention,
    /// Set until the application has been notified of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewind: Option<Rewind>,
}

/// A failover that has switched the primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastFailover {
    /// The former primary.
    pub from: String,
    /// The new primary.
    pub to: String,
    /// The time of the switch.
    pub time: Timestamp,
    /// Later writes of the former primary are missing.
    pub data_time: Timestamp,
}

/// The pods that an operation has stopped waiting for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadyPods {
    /// The command's name.
    pub operation: String,
    /// What it waited for.
    pub expected: ExpectedPods,
    /// A pod that is not Ready, and why.
    pub cause: String,
}

impl Default for Record {
    fn default() -> Record {
        Record {
            format: 1,
            volumes: BTreeMap::new(),
            operation: None,
            finished: Vec::new(),
            safety_backups: Vec::new(),
            unready: None,
            failover_problems: Vec::new(),
            last_failover: None,
            export_error: None,
            images: Images::new(),
            retention: Retention::default(),
            rewind: None,
        }
    }
}

impl Record {
    /// Returns whether it can be deleted. A retention outlives the volumes and the namespace.
    pub fn is_unused(&self) -> bool {
        self.volumes.is_empty() && Retention::default().covers(&self.retention)
    }

    /// Returns the text to store.
    pub fn to_json(&self) -> String {
        let format = self.lowest_format();
        let record = Record {
            format,
            ..self.clone()
        };
        serde_json::to_string(&record).expect("a record has no value that JSON rejects")
    }

    /// Returns the problems for `status`. Most are out of date during an operation.
    pub(crate) fn problems(&self, application: &str) -> Vec<Diagnostic> {
        let unready = self.unready.iter().map(
            |UnreadyPods {
                 operation, cause, ..
             }| { diagnostic!(W_VOLUME_NOT_READY, application, operation, cause) },
        );
        let failover = self.failover_problems.iter().map(|problem| {
            let cause = problem.message();
            let fix = problem.fix_or_default();
            diagnostic!(W_VOLUME_FAILOVER::summary, application, cause, fix)
        });
        let rewind = self.rewind.iter();
        let mut all: Vec<_> = rewind.filter_map(|rewind| rewind.problem.clone()).collect();
        if self.operation.is_none() {
            all.extend(unready.chain(failover));
        }
        all
    }

    /// Returns the assignments of all volumes.
    pub fn assignments(&self) -> impl Iterator<Item = &Assignment> + Clone {
        self.volumes.values().map(|entry| &entry.assignment)
    }
}

/// One volume of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// What the nodes get.
    pub assignment: Assignment,
    /// The PersistentVolume as JSON. It is always saved, because a former leader may still delete
    /// the object after the operation has finished.
    pub manifest: Option<String>,
    /// Outlives the claim.
    #[serde(default)]
    pub template: ClaimTemplate,
    /// Where the assignment's lineage has started, unless that was adopted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<ForkPoint>,
    /// When a restored master found the volume without its claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub orphaned_at: Option<Timestamp>,
    /// The first epoch after an earlier claim's backup was restored into it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_epoch: Option<Epoch>,
    /// See [`super::VolumeFacts::has_unsaved_data`]. A failover needs it after the primary is lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unsaved_data: bool,
    /// It is a deleted claim of a database that has been restored since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_superseded: bool,
    /// Set for an instance of a database that has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
    /// What all the namespace's pods use on the primary.
    #[serde(default, skip_serializing_if = "Resources::is_zero")]
    pub usage: Resources,
    /// The nodes to which it can fail back, oldest first. Earlier releases do not record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub displaced_from: Option<Vec<String>>,
}

impl Entry {
    /// Returns an entry whose claim has not been read yet.
    pub fn new(assignment: Assignment, manifest: Option<String>) -> Entry {
        let template = ClaimTemplate::default();
        Entry {
            assignment,
            manifest,
            template,
            fork: None,
            orphaned_at: None,
            restored_epoch: None,
            has_unsaved_data: false,
            is_superseded: false,
            replication: None,
            usage: Resources::default(),
            displaced_from: None,
        }
    }
}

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
    pub waited_s: Option<u64>,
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
