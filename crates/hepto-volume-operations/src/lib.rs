//! What the `volume` commands do on a master.
//!
//! A command only adds an operation to a record, and follows it. The leader's controller runs it,
//! so it continues if the command is interrupted.

mod application;
mod batch;
pub mod browse;
mod choice;
mod claim_history;
mod command_line;
mod database_history;
mod databases;
pub mod erasure;
mod fast_target;
pub mod import;
mod instants;
mod restore_check;
mod restored_workloads;
pub mod retention;
mod safety_backups;
mod selection;
mod takeover;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_kube::storage::Storage;
use hepto_rpc::Members;
use hepto_volume::client;
use hepto_volume::command::{self, Command, Plan, cancel_in, plan, submit_to};
use hepto_volume::core::checks::Pods;
use hepto_volume::core::peers::Peers;
use hepto_volume::core::placement::World;
use hepto_volume::core::readiness::{Shortfall, shortfalls};
use hepto_volume::core::view::{View, parse_record};
use hepto_volume::keys::Keys;
use hepto_volume::model::{Operation, Progress, Record, Step, TaskId, VolumeId};
use hepto_volume::requests::SyncRequest;
use hepto_volume::status::{self, Status};
use hepto_volume::system::{now, random};

pub use self::batch::Batch;
pub use self::choice::Choice;
pub use self::claim_history::History;
pub use self::command_line::CommandLine;
pub use self::selection::{ApplicationBackup, BackupRequest, ObjectMode};
pub use self::takeover::Takeover;

/// A command's access to the cluster.
pub struct Admin {
    /// The Kubernetes client.
    pub storage: Storage,
    /// For requests to the nodes.
    pub members: Members,
    keys: Result<Keys, Diagnostic>,
}

/// Identifies an operation to follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ticket {
    /// The namespace, or `node.NODE`.
    pub application: String,
    /// The operation.
    pub id: TaskId,
    is_cancellation: bool,
}

/// The state of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum State {
    /// It is in progress.
    Running {
        /// As it is recorded.
        operation: Box<Operation>,
        /// Of the step's transfer.
        progress: Option<Progress>,
    },
    /// It has succeeded.
    Done,
    /// It was refused, has failed or was cancelled.
    Failed(Diagnostic),
}

/// Converts the error of a request to Kubernetes.
pub fn api_error(error: hepto_kube::Error) -> Diagnostic {
    diagnostic!(E_VOLUME_API, error)
}

impl Admin {
    /// Every method fails with `E-VOLUME-API` if Kubernetes is unavailable.
    /// Only those that read a backup need the cluster key.
    pub fn new(storage: Storage, members: Members, keys: Result<Keys, Diagnostic>) -> Admin {
        Admin {
            storage,
            members,
            keys,
        }
    }

    /// Fails if the command could not read the cluster key.
    pub fn keys(&self) -> Result<&Keys, Diagnostic> {
        self.keys.as_ref().map_err(Clone::clone)
    }

    /// Returns the status of all volumes, from fresh reports.
    pub async fn list(&self) -> Result<Status, Diagnostic> {
        let view = self.view().await?;
        let peers = self.reports(all_nodes(&view)).await;
        Ok(status::cluster(&view, &peers, now()))
    }

    /// Like [`Admin::list`], and assesses the applications.
    pub async fn list_applications(&self) -> Result<Status, Diagnostic> {
        let view = &self.view().await?;
        let peers = &self.reports(all_nodes(view)).await;
        let now = now();
        let pods = status::recovery::ClusterPods::read(&self.storage, view).await;
        let assessment = pods.map_err(api_error)?.assess(World { view, peers, now });
        Ok(status::cluster(view, peers, now).with_applications(assessment))
    }

    /// Checks a command, and returns what it would do. Changes nothing.
    pub async fn prepare(&self, command: Command) -> Result<Plan, Diagnostic> {
        self.plan(command, true).await
    }

    /// `checks_files` has the primaries compare their files with the snapshots of a restore.
    async fn plan(&self, command: Command, checks_files: bool) -> Result<Plan, Diagnostic> {
        let view = self.view().await?;
        let application = command::find_application(&view, command.subject())?;
        let peers = self.reports(all_nodes(&view)).await;
        let mut pods = Pods::default();
        let needs_pods = command.stops_pods() || matches!(command, Command::Backup { .. });
        if needs_pods && view.cluster.namespaces.contains_key(&application) {
            pods.workloads = self
                .storage
                .workloads(&application)
                .await
                .map_err(api_error)?;
            pods.scheduler = self.storage.scheduler().await.map_err(api_error)?;
        }
        let world = World {
            view: &view,
            peers: &peers,
            now: now(),
        };
        let mut plan = plan(world, &command, &pods)?;
        databases::expect_instances(&self.storage, world, &mut plan).await?;
        if checks_files {
            plan.is_unchanged = restore_check::run(self, world, &command, false).await?;
        }
        Ok(plan)
    }

    /// Has the primaries read and download what [`Plan::restore_in_place`] needs, while the pods run.
    pub async fn prefetch(&self, restore: &Command) -> Result<(), Diagnostic> {
        let view = &self.view().await?;
        let own = view
            .assignments()
            .filter(|volume| volume.volume.application() == restore.subject());
        let peers = &self
            .reports(own.map(|volume| &*volume.primary).collect())
            .await;
        let now = now();
        restore_check::run(self, World { view, peers, now }, restore, true)
            .await
            .map(drop)
    }

    /// Returns which of the pods in [`Plan::unready`] is still not Ready, and why.
    pub async fn unready_pod(&self, plan: &Plan) -> Result<Option<String>, Diagnostic> {
        let workloads = self
            .storage
            .workloads(&plan.application)
            .await
            .map_err(api_error)?;
        Ok(shortfalls(&plan.unready, &workloads)
            .first()
            .map(Shortfall::describe))
    }

    /// Starts the operation, unless another one is in progress.
    pub async fn submit(&self, plan: &Plan) -> Result<Ticket, Diagnostic> {
        self.submit_as(plan, TaskId(random())).await
    }

    async fn submit_as(&self, plan: &Plan, id: TaskId) -> Result<Ticket, Diagnostic> {
        let edit = |record: &mut Record| submit_to(record, plan, id);
        self.update(&plan.application, edit).await?;
        Ok(Ticket {
            application: plan.application.clone(),
            id,
            is_cancellation: false,
        })
    }

    /// Cancels the operation in a namespace. A second call stops waiting for unreachable nodes.
    pub async fn cancel(&self, name: &str) -> Result<Ticket, Diagnostic> {
        let application = command::find_application(&self.view().await?, name)?;
        let edit = |record: &mut Record| cancel_in(record, &application);
        let id = self.update(&application, edit).await?;
        Ok(Ticket {
            application,
            id,
            is_cancellation: true,
        })
    }

    /// Returns the state of an operation. An error is transient.
    pub async fn poll(&self, ticket: &Ticket) -> Result<State, Diagnostic> {
        let application = &ticket.application;
        let (record, version) = self.read(application).await?;
        if let Some(operation) = record
            .operation
            .as_ref()
            .filter(|running| running.id == ticket.id)
        {
            return Ok(State::Running {
                operation: Box::new(operation.clone()),
                progress: self.progress(&[&record]).await,
            });
        }
        let finished = record.finished.into_iter().find(|old| old.id == ticket.id);
        let is_expected =
            |error: &Diagnostic| ticket.is_cancellation && error.code() == Code::E_VOLUME_CANCELLED;
        Ok(match finished.map(|finished| finished.error) {
            Some(Some(error)) if !is_expected(&error) => State::Failed(error),
            // Discarding the last volume's history deletes the record.
            None if version.is_some() => {
                State::Failed(diagnostic!(E_VOLUME_FAILED::unknown, application))
            }
            _ => State::Done,
        })
    }

    /// Returns the sum of the transfers of these records' operations.
    async fn progress(&self, records: &[&Record]) -> Option<Progress> {
        let jobs: Vec<_> = records
            .iter()
            .flat_map(|record| transfers(record))
            .collect();
        let nodes = jobs.iter().map(|(node, _)| *node).collect();
        let peers = self.reports(nodes).await;
        let reports = jobs.into_iter().map(|(node, id)| peers.volume(node, id));
        let parts = reports.filter_map(|report| report?.facts.progress);
        parts.reduce(|sum, part| Progress {
            done: sum.done.saturating_add(part.done),
            total: sum.total.saturating_add(part.total),
        })
    }

    /// Reads the cluster once.
    pub async fn view(&self) -> Result<View, Diagnostic> {
        let cluster = self.storage.cluster().await.map_err(api_error)?;
        Ok(View::new(Arc::new(cluster)))
    }

    /// Polls these nodes, all at once.
    pub async fn reports(&self, nodes: BTreeSet<&str>) -> Peers {
        let sent = now().boot;
        let poll = |node| client::sync(&self.members, node, SyncRequest::default());
        let results = join_all(nodes.iter().copied().map(poll)).await;
        let mut peers = Peers::default();
        for (node, result) in nodes.into_iter().zip(results) {
            peers.update(node, sent, result);
        }
        peers.correct_times(now().wall);
        peers
    }

    /// Returns a record and its resource version.
    async fn read(&self, application: &str) -> Result<(Record, Option<String>), Diagnostic> {
        let Some(stored) = self.storage.record(application).await.map_err(api_error)? else {
            return Ok((Record::default(), None));
        };
        let record = parse_record(&stored.json);
        let record = record.ok_or_else(|| diagnostic!(W_VOLUME_RECORD, application))?;
        Ok((record, Some(stored.version)))
    }

    async fn update<R>(
        &self,
        application: &str,
        edit: impl Fn(&mut Record) -> Result<R, Diagnostic>,
    ) -> Result<R, Diagnostic> {
        // A conflict means that another writer has made progress, so this ends.
        loop {
            let (mut record, version) = self.read(application).await?;
            let result = edit(&mut record)?;
            let write = self
                .storage
                .write_record(application, version, Some(record.to_json()));
            if write.await.map_err(api_error)? {
                return Ok(result);
            }
        }
    }
}

/// Returns the reachable nodes that transfer a volume for the record's operation.
fn transfers(record: &Record) -> Vec<(&str, VolumeId)> {
    let Some(operation) = &record.operation else {
        return Vec::new();
    };
    record
        .assignments()
        .filter(|volume| operation.volumes.contains(&volume.id()))
        .filter_map(|volume| match operation.step {
            Step::Backup | Step::FinalBackup => Some((&*volume.primary, volume.id())),
            Step::Prefetch | Step::Restore => Some((&*volume.restore.as_ref()?.node, volume.id())),
            _ => None,
        })
        .filter(|(node, _)| !operation.waiting_for.contains(*node))
        .collect()
}

/// Returns [`View::nodes`] without those that were removed from the cluster.
pub fn all_nodes(view: &View) -> BTreeSet<&str> {
    without_removed(view, view.nodes())
}

fn without_removed<'a>(view: &View, mut nodes: BTreeSet<&'a str>) -> BTreeSet<&'a str> {
    nodes.retain(|node| !view.cluster.removed.contains(*node));
    nodes
}
