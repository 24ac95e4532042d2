//! Drives the controller's core on a master: watches Kubernetes, polls the nodes, and applies plans.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hepto_diagnostic::{diagnostic, log};
use hepto_kube::Error;
use hepto_kube::storage::{Cluster, Storage};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use zeroize::Zeroizing;

use crate::core::checks::Pods;
use crate::core::controller::{Controller, Effect, Plan, Poll};
use crate::core::view::View;
use crate::keys::Keys;
use crate::message::{CallError, Request, Response, Transport};
use crate::status::{self, Status};
use crate::system::{now, random};

/// The delay before an application is reconciled again after a failed request.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Without it, every node's response would cause another list of the pods that a step waits for.
const POD_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A failure is logged when it has occurred this often in a row. Fewer are routine.
const LOGGED_FAILURES: u32 = 30;
/// A step fails if a request is rejected this often. An API server that is starting rejects some.
const MAX_REJECTIONS: u32 = 10;

/// What the controller needs from the master's config.
pub struct Settings {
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
    transport: impl Transport,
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
        let core = Controller::new(keys, settings.recipient.clone(), random());
        let driver = Driver {
            storage: &storage,
            transport: &transport,
            core: RefCell::new(core),
            view: RefCell::new(Arc::new(View::new(cluster))),
            changed: Notify::new(),
        };
        // Polls grant leases, so a slow request of a reconciliation must not delay them.
        tokio::select! {
            () = driver.poll_nodes(&mut clusters, &status) => {}
            () = driver.reconcile_repeatedly() => {}
        }
    }
}

async fn changed(clusters: &mut Clusters) {
    if clusters.changed().await.is_err() {
        // The Kubernetes thread has stopped, and the caller is about to drop this future.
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
struct Driver<'a, T> {
    storage: &'a Storage,
    transport: &'a T,
    core: RefCell<Controller>,
    view: RefCell<Arc<View>>,
    /// The view or a report may have changed.
    changed: Notify,
}

impl<T: Transport> Driver<'_, T> {
    fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    /// Returns when the leadership has changed, or Kubernetes is unavailable.
    async fn poll_nodes(&self, clusters: &mut Clusters, output: &watch::Sender<Option<Status>>) {
        let mut calls = FuturesUnordered::new();
        loop {
            let (view, time) = (self.view(), now());
            let (polls, next) = self.core.borrow_mut().polls(&view, time);
            let new_calls = polls.into_iter();
            calls.extend(new_calls.map(|(node, poll)| self.call(view.clone(), node, poll)));
            // Until the first responses, the status would claim that no volume has a backup.
            let is_complete = output.borrow().is_some() || self.has_polled(&view);
            if is_complete {
                let status = status::cluster(&view, &self.core.borrow().peers, time.wall);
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
        let mut nodes = view.assignments().flat_map(|it| it.participants());
        nodes.all(|node| core.peers.is_polled_since(node, Duration::ZERO))
    }

    async fn call(
        &self,
        view: Arc<View>,
        node: String,
        poll: Poll,
    ) -> (String, Result<Response, CallError>) {
        let mut request = poll.request;
        for (application, grants) in poll.grants {
            if self.is_current(&view, &application).await == Ok(true) {
                request.grants.extend(grants);
            }
        }
        let result = self.transport.call(&node, &Request::Sync(request)).await;
        match &result {
            Ok(Response::Error(error)) => {
                tracing::debug!(node, error, "a node has rejected a poll")
            }
            Err(error) => tracing::debug!(node, %error, "cannot poll a node for its volumes"),
            Ok(_) => {}
        }
        (node, result)
    }

    async fn is_current(&self, view: &View, application: &str) -> Result<bool, Error> {
        let stored = self.storage.record(application).await?;
        Ok(stored.as_ref().map(|it| it.version.as_str()) == view.version(application))
    }

    async fn reconcile_repeatedly(&self) {
        // By application: the failures in a row, and the earliest time of the next attempt.
        let mut failures = BTreeMap::<String, (u32, Duration)>::new();
        loop {
            self.changed.notified().await;
            if !self.view().cluster.is_leader {
                continue;
            }
            let applications = self.core.borrow().applications(&self.view());
            for application in applications {
                let (count, retry_at) = failures.remove(&application).unwrap_or_default();
                if now().boot < retry_at {
                    failures.insert(application, (count, retry_at));
                } else if let Err(error) = self.reconcile(&application).await {
                    tracing::debug!(application, %error, "cannot reconcile the volumes");
                    if count + 1 == LOGGED_FAILURES {
                        log!(WARN, diagnostic!(E_VOLUME_API, error), application);
                    }
                    if count >= MAX_REJECTIONS && matches!(error.status(), Some(400 | 403 | 422)) {
                        self.core.borrow_mut().rejected(&application, error);
                    }
                    failures.insert(application, (count + 1, now().boot + RETRY_DELAY));
                }
            }
        }
    }

    async fn reconcile(&self, application: &str) -> Result<(), Error> {
        // Both decisions must see the same timers expired, or the second may lack an input.
        let (view, time) = (self.view(), now());
        let decide = |pods| {
            self.core
                .borrow_mut()
                .reconcile(&view, application, pods, time)
        };
        let (mut plan, pods) = (decide(None), &mut Pods::default());
        let is_polling = plan.needs_pods;
        if is_polling {
            pods.workloads = self.storage.workloads(application).await?;
            if plan.needs_scheduler {
                pods.scheduler = self.storage.scheduler().await?;
            }
            plan = decide(Some(pods));
        }
        if is_polling && plan.record.is_none() && plan.effects.is_empty() {
            sleep(POD_POLL_INTERVAL).await;
        }
        self.apply(&view, application, plan).await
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
            }
        }
        if let Some(record) = plan.record {
            let version = view.version(application).map(str::to_owned);
            let json = (!record.volumes.is_empty()).then(|| record.to_json());
            if !storage.write_record(application, version, json).await? {
                return Ok(());
            }
            if let Some(operation) = &record.operation {
                let (kind, step) = (operation.kind.name(), operation.describe());
                tracing::info!(application, operation = kind, id = %operation.id, "{step}");
            } else if let Some(old) = view.records.get(application)
                && let Some(old) = &old.operation
            {
                let (operation, id) = (old.kind.name(), old.id);
                let error = record.finished.last().and_then(|it| it.error.as_ref());
                let error = error.map(|it| it.message());
                tracing::info!(application, operation, %id, error, "finished an operation");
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
