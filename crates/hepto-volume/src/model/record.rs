//! The controller's durable state: one record for each application, stored in a ConfigMap.

use std::collections::BTreeMap;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{ClaimTemplate, Resources};
use hepto_restic::Retention;
use serde::{Deserialize, Serialize};

use super::assignment::Assignment;
use super::image::Images;
use super::lineage::ForkPoint;
use super::operation::{ExpectedPods, Finished, Operation};
use super::replication::Replication;
use super::rewind::Rewind;
use super::safety_backup::SafetyBackup;
use super::volume::{Epoch, VolumeId};

/// A controller leaves a record with a higher format alone. See `Record::lowest_format`.
pub const RECORD_FORMAT: u32 = 4;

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
            diagnostic!(W_VOLUME_FAILOVER::summary, application, cause, fix).with_cause(problem)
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
    /// Set if it has PostgreSQL's files: the CPU architecture of the last primary that reported them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgresql_architecture: Option<String>,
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
            postgresql_architecture: None,
        }
    }
}
