//! Drives the controller's core on a master: watches Kubernetes, polls the nodes, and applies plans.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hepto_diagnostic::{Diagnostic, diagnostic, log};
use hepto_kube::Error;
use hepto_kube::storage::{Cluster, Storage};
use hepto_rpc::Members;
use hepto_volume::client;
use hepto_volume::cloudnative_pg::requests;
use hepto_volume::core::checks::Pods;
use hepto_volume::core::controller::{Controller, Effect, ObjectTask, Plan, Poll};
use hepto_volume::core::view::View;
use hepto_volume::keys::Keys;
use hepto_volume::leader::Leader;
use hepto_volume::object_rules::Rules;
use hepto_volume::requests::SyncResponse;
use hepto_volume::status::recovery::Assessment;
use hepto_volume::status::{self, Status};
use hepto_volume::system::{now, random};
use hepto_volume_objects::apply::Restore;
use hepto_volume_objects::exporter;
use hepto_volume_objects::remote::Remote;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use zeroize::Zeroizing;

/// The delay before an application is reconciled again after a failed request.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Without it, every node's response would cause another list of the pods that a step waits for.
const POD_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A failure is logged when it has occurred this often in a row. Fewer are routine.
const LOGGED_FAILURES: u32 = 30;
/// A step fails if a request is rejected this often. An API server that is starting rejects some.
const MAX_REJECTIONS: u32 = 10;

/// What the controller needs from the master.
#[derive(Clone)]
pub struct Settings {
    /// For requests to the nodes.
    pub members: Members,
    /// The cluster key, as text.
    pub cluster_key: Zeroizing<String>,
    /// The age recipient of the masters' snapshots.
    pub recipient: Option<String>,
}

type Clusters = watch::Receiver<Option<Arc<Cluster>>>;

/// Runs the controller until the future is dropped. On the leader it reconciles; on every master it
/// keeps `status` current, which is `None` while Kubernetes is unavailable.
pub async fn run(
    settings: Settings,
    storage: Storage,
    status: watch::Sender<Option<Status>>,
) -> Infallible {
    let mut clusters = storage.watch();
    loop {
        let cluster = clusters.borrow_and_update().clone();
        let Some(cluster) = cluster else {
            status.send_replace(None);
            changed(&mut clusters).await;
            continue;
        };
        let keys = Keys::new(settings.cluster_key.clone());
        let core = Controller::new(keys.clone(), settings.recipient.clone(), random());
        let driver = Driver {
            storage: &storage,
            members: &settings.members,
            keys: &keys,
            core: RefCell::new(core),
            view: RefCell::new(Arc::new(View::new(cluster))),
            applications: RefCell::default(),
            changed: Notify::new(),
        };
        // Polls grant leases, so a slow request of a reconciliation must not delay them.
        tokio::select! {
            () = driver.poll_nodes(&mut clusters, &status) => {}
            () = driver.reconcile_repeatedly() => {}
            () = driver.run_leader_tasks() => {}
            () = status::recovery::watch(driver.handle(), |new| drop(driver.applications.replace(new))) => {}
        }
    }
}

async fn changed(clusters: &mut Clusters) {
    if clusters.changed().await.is_err() {
        // The Kubernetes client has stopped, and the caller is about to drop this future.
        pending::<()>().await;
    }
}

async fn sleep_for(duration: Option<Duration>) {
    match duration {
        Some(duration) => sleep(duration).await,
        None => pending().await,
    }
}

/// One term as the leader, or as another master.
struct Driver<'a> {
    storage: &'a Storage,
    members: &'a Members,
    keys: &'a Keys,
    core: RefCell<Controller>,
    view: RefCell<Arc<View>>,
    applications: RefCell<Assessment>,
    /// The view or a report may have changed.
    changed: Notify,
}

impl Driver<'_> {
    fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    fn handle(&self) -> Leader<'_> {
        Leader {
            storage: self.storage,
            members: self.members,
            keys: self.keys,
            core: &self.core,
            view: &self.view,
        }
    }

    async fn run_leader_tasks(&self) {
        let leader = self.handle();
        if self.view().cluster.is_leader {
            tokio::join!(
                hepto_volume_images::run(leader),
                hepto_volume_rehearsal::run(leader),
                exporter::run(leader)
            );
        }
        pending().await
    }

    /// Returns when the leadership has changed, or Kubernetes is unavailable.
    async fn poll_nodes(&self, clusters: &mut Clusters, output: &watch::Sender<Option<Status>>) {
        let mut calls = FuturesUnordered::new();
        loop {
            let view = self.view();
            let time = now();
            let (polls, next) = self.core.borrow_mut().polls(&view, time);
            let new_calls = polls.into_iter();
            calls.extend(new_calls.map(|(node, poll)| self.call(view.clone(), node, poll)));
            // Until the first responses, the status would claim that no volume has a backup.
            let is_complete = output.borrow().is_some() || self.has_polled(&view);
            if is_complete {
                let status = status::cluster(&view, &self.core.borrow().peers, time);
                let status = status.with_applications(self.applications.borrow().clone());
                output.send_replace(Some(status));
            }
            self.changed.notify_one();
            let next = next.map(|next| next.saturating_sub(time.boot));
            tokio::select! {
                Some((node, result)) = calls.next() => {
                    self.core.borrow_mut().polled(&node, result, now());
                }
                () = changed(clusters) => match clusters.borrow_and_update().clone() {
                    Some(cluster) if cluster.is_leader == view.cluster.is_leader => {
                        self.view.replace(Arc::new(View::new(cluster)));
                    }
                    _ => return drop(output.send_replace(None)),
                },
                () = sleep_for(next.into_iter().chain(Controller::tick(&view)).min()) => {}
            }
        }
    }

    fn has_polled(&self, view: &View) -> bool {
        let core = self.core.borrow();
        let mut nodes = view.assignments().flat_map(|volume| volume.participants());
        nodes.all(|node| core.peers.is_polled_since(node, Duration::ZERO))
    }

    async fn call(
        &self,
        view: Arc<View>,
        node: String,
        poll: Poll,
    ) -> (String, Result<SyncResponse, hepto_rpc::Error>) {
        let mut request = poll.request;
        for (application, grants) in poll.grants {
            if self.is_current(&view, &application).await == Ok(true) {
                request.grants.extend(grants);
            }
        }
        let result = client::sync(self.members, &node, request).await;
        if let Err(error) = &result {
            tracing::debug!(node, %error, "cannot poll a node for its volumes");
        }
        (node, result)
    }

    async fn is_current(&self, view: &View, application: &str) -> Result<bool, Error> {
        let stored = self.storage.record(application).await?;
        Ok(stored.as_ref().map(|record| record.version.as_str()) == view.version(application))
    }

    async fn reconcile_repeatedly(&self) {
        // By application: the failures in a row, and the earliest time of the next attempt.
        let mut attempts = BTreeMap::<String, (u32, Duration)>::new();
        // When the first application is due that the last round has skipped.
        let mut next = None::<Duration>;
        loop {
            tokio::select! {
                () = self.changed.notified() => {}
                () = sleep_for(next.take().map(|next| next.saturating_sub(now().boot))) => {}
            }
            if !self.view().cluster.is_leader {
                continue;
            }
            let applications = self.core.borrow().applications(&self.view());
            attempts.retain(|application, _| applications.contains(application));
            for application in applications {
                let (failures, due) = attempts.entry(application.clone()).or_default();
                if now().boot < *due {
                    next = next.into_iter().chain([*due]).min();
                    continue;
                }
                (*failures, *due) = match self.reconcile(&application).await {
                    Ok(delay) => (0, now().boot + delay),
                    Err(error) => {
                        self.report_failure(&application, error, *failures + 1);
                        (*failures + 1, now().boot + RETRY_DELAY)
                    }
                };
            }
        }
    }

    fn report_failure(&self, application: &str, error: Error, count: u32) {
        tracing::debug!(application, %error, "cannot reconcile the volumes");
        if count == LOGGED_FAILURES {
            log!(WARN, diagnostic!(E_VOLUME_API, error), application);
        }
        if count > MAX_REJECTIONS && matches!(error.status(), Some(400 | 403 | 422)) {
            self.core.borrow_mut().rejected(application, error);
        }
    }

    /// Returns the minimum delay before the application is reconciled again.
    async fn reconcile(&self, application: &str) -> Result<Duration, Error> {
        // Both decisions must see the same timers expired, or the second may lack an input.
        let view = self.view();
        let time = now();
        let decide = |pods| {
            self.core
                .borrow_mut()
                .reconcile(&view, application, pods, time)
        };
        let mut plan = decide(None);
        let pods = &mut Pods::default();
        let is_polling = plan.needs_pods;
        if is_polling {
            pods.workloads = self.storage.workloads(application).await?;
            if plan.needs_scheduler {
                pods.scheduler = self.storage.scheduler().await?;
            }
            plan = decide(Some(pods));
        }
        let is_waiting = (is_polling || plan.objects.is_some())
            && plan.record.is_none()
            && plan.effects.is_empty();
        self.apply(&view, application, plan).await?;
        Ok(if is_waiting {
            POD_POLL_INTERVAL
        } else {
            Duration::ZERO
        })
    }

    async fn restore_objects(&self, application: &str, task: ObjectTask) -> Result<(), Diagnostic> {
        let remote = Remote {
            members: self.members,
            keys: self.keys,
            application,
        };
        let export = remote.read(&task.restore.export).await?;
        let restore = Restore::new(self.storage, &export, Rules::of(&task.restore)).await?;
        if task.is_namespace_only {
            restore.create_namespace().await
        } else {
            restore.apply(&task.restore.skipped_kinds).await
        }
    }

    /// A conflict is no error: the watch delivers the newer record, which triggers another run.
    async fn apply(&self, view: &View, application: &str, plan: Plan) -> Result<(), Error> {
        let storage = self.storage;
        for effect in plan.effects {
            if !self.is_current(view, application).await? {
                return Ok(());
            }
            match effect {
                Effect::Place { manifest, node } => {
                    storage.place_volume(&manifest, node.as_deref()).await?;
                }
                Effect::DeletePod { pod, force } => {
                    storage.delete_pod(application, &pod, force).await?;
                }
                Effect::CreateClaim(claim) => storage.create_claim(claim).await?,
                Effect::Database { name, change } => {
                    Box::pin(requests::apply(storage, application, &name, &change)).await?;
                }
            }
        }
        if let Some(task) = plan.objects
            && self.is_current(view, application).await?
        {
            let result = Box::pin(self.restore_objects(application, task)).await;
            self.core.borrow_mut().restored_objects(application, result);
        }
        if let Some(id) = plan.rewind
            && self.is_current(view, application).await?
        {
            let result = storage.write_rewind_id(application, &id.to_string()).await;
            let result = result.map_err(|error| error.to_string());
            self.core.borrow_mut().published_rewind(application, result);
            self.changed.notify_one();
        }
        if let Some(record) = plan.record {
            let version = view.version(application).map(str::to_owned);
            let json = (!record.is_unused()).then(|| record.to_json());
            if !storage.write_record(application, version, json).await? {
                return Ok(());
            }
            if let Some(operation) = &record.operation {
                let kind = operation.kind.name();
                let step = operation.describe();
                tracing::info!(application, operation = kind, id = %operation.id, "{step}");
            } else if let Some(old) = view.records.get(application)
                && let Some(old) = &old.operation
            {
                let operation = old.kind.name();
                let id = old.id;
                let error = record.finished.last().and_then(|last| last.error.as_ref());
                let error = error.map(|error| error.message());
                tracing::info!(application, operation, %id, error, "finished an operation");
            }
        }
        for claim in plan.released {
            let path = claim.path.display().to_string();
            if let Err(error) = storage.release_directory(claim).await {
                log!(WARN, diagnostic!(E_VOLUME_API, error), application, path);
            }
        }
        for event in plan.events {
            match view.claims.get(&event.volume) {
                Some(claim) => storage.publish(claim, event.is_warning, event.reason, event.note),
                None => tracing::info!(application, volume = %event.volume, "{}", event.note),
            }
        }
        Ok(())
    }
}
