//! Exchanges summaries with the other nodes, and on a master scans the cache for the inventory.
//! `hepto-cluster-status` makes the decisions.
//!
//! It does not implement `hepto_service::Service`, because it is both the source and the consumer of
//! the services' data: their view contains its summaries, and it summarizes their sections and problems.

mod collections;
mod convert;
mod scales;

use std::io::{self};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use hepto_base::sync::lock;
use hepto_base::{StateFile, Timestamp};
use hepto_cluster_status::{ClusterStatus, Exchange, Scan, ScanState, SiteChecks, Store};
use hepto_config::Config;
use hepto_control::Rejection;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::Kube;
use hepto_kube::storage::Storage;
use hepto_mesh::core::Report;
use hepto_rpc::access;
use hepto_rpc::{Members, Reason};
use hepto_service::Context;
use hepto_status::Status;
use hepto_status::requests::{StatusRequest, StatusResponse};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use self::collections::Collections;
use crate::control_socket::{PendingRequest, Request, RequestSender, Response};

/// How often a node checks whether its summary has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
const CHECKS_PER_POLL: u64 = 4;
const MAX_FAILED_POLLS: u32 = 5;
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(20);
const OPTIONAL_READ_TIMEOUT: Duration = Duration::from_secs(5);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Anyone who can open the status page can cause a query.
const MIN_QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// The problems of sites and workloads outlast a restart of k3s, but not a long outage.
const MAX_PROBLEM_AGE: Duration = Duration::from_secs(900);

/// This node's view of the cluster.
pub struct Service {
    node: RequestSender,
    runtime: Handle,
    /// Without the firewall it receives no summaries, and must query them.
    is_serving: bool,
    members: Members,
    path: PathBuf,
    store: Mutex<Store>,
    kubernetes: Mutex<Kubernetes>,
    /// Empty except on a master.
    site_checks: Mutex<SiteChecks>,
    /// Locked during a poll.
    collections: tokio::sync::Mutex<Collections>,
    /// The end of the last query. Locked during a query, so that concurrent callers share it.
    last_query: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Default)]
struct Kubernetes {
    /// Set on a master that is ready.
    client: Option<Storage>,
    /// The result of the last poll, until the next summary takes it.
    inventory: Option<hepto_cluster_status::Inventory>,
    problems: Option<(Instant, Vec<Diagnostic>)>,
    scan_state: ScanState,
    /// Counts the periodic polls since the last complete scan. Queries do not count.
    failed_polls: u32,
    error: Option<String>,
}

impl Service {
    /// Starts on the services' runtime, and runs until the node stops.
    pub fn start(context: &Context, node: &RequestSender) -> Arc<Service> {
        let Context {
            config, requests, ..
        } = *context;
        let path = config.node_directory().join("cluster-status.json");
        let summaries = StateFile::new(&path).load_or_default();
        let store = Store::new(config.cluster.name.as_str(), &config.node.name, summaries);
        let service = Arc::new(Service {
            node: node.clone(),
            runtime: context.runtime.handle().clone(),
            is_serving: requests.may_serve(access::SUMMARY_EXCHANGE),
            members: requests.members().clone(),
            path,
            store: Mutex::new(store),
            kubernetes: Mutex::default(),
            site_checks: Mutex::default(),
            collections: Default::default(),
            last_query: Default::default(),
        });
        let server = service.clone();
        requests.handle(move |call, request: Exchange| {
            server
                .runtime
                .block_on(server.refresh())
                .ok_or(Reason::Failed.with("the node is stopping"))?;
            let mut store = lock(&server.store);
            if request
                .summary
                .is_some_and(|json| !store.receive(&call.peer, &json, Timestamp::now()))
            {
                return Err(Reason::Invalid.with("the summary is malformed or too large"));
            }
            let summary = store.response_for(&call.peer);
            Ok(if request.wants_summary { summary } else { None })
        });
        service.runtime.spawn(service.clone().run());
        service
    }

    /// Takes the node's state from the event loop, in response to [`StatusRequest::Summarize`].
    pub fn observe(&self, config: &Config, status: &Status, mesh: &Report, kube: Option<&Kube>) {
        let mut kubernetes = lock(&self.kubernetes);
        let mut store = lock(&self.store);
        kubernetes.client = if config.is_master() && status.ready {
            kube.map(Kube::storage)
        } else {
            None
        };
        store.set_members(convert::members(config, mesh), Instant::now());
        let summary = convert::summary(status, mesh, kubernetes.inventory.take());
        store.set_own(summary, Timestamp::now());
    }

    /// On a master, returns the sites that are down and the workloads that do not run.
    pub fn problems(&self) -> Vec<Diagnostic> {
        let kubernetes = lock(&self.kubernetes);
        let is_ready = kubernetes.client.is_some();
        let mut problems = match &kubernetes.problems {
            Some((time, known)) if is_ready || time.elapsed() < MAX_PROBLEM_AGE => known.clone(),
            _ => Vec::new(),
        };
        if is_ready && kubernetes.failed_polls > MAX_FAILED_POLLS {
            let error = kubernetes.error.as_deref().unwrap_or("timeout");
            problems.push(diagnostic!(W_CLUSTER_INVENTORY::all, error));
        }
        problems
    }

    /// Sends a change at once. After a pause, the machine may be switched off within seconds.
    pub fn announce(self: Arc<Self>) {
        self.runtime.clone().spawn(async move {
            self.refresh().await;
            self.push().await;
        });
    }

    /// Returns the summaries, for the services' view.
    pub fn store(&self) -> &Mutex<Store> {
        &self.store
    }

    /// Queries all nodes, and responds with the status.
    pub fn respond(self: Arc<Self>, pending: PendingRequest) {
        self.runtime.clone().spawn(async move {
            let status = self.query().await.map(Box::new);
            pending.respond(Ok(status
                .map_or(Response::Rejected(Rejection::Stopping), |status| {
                    Response::Status(StatusResponse::ClusterStatus(status))
                })));
        });
    }

    /// Returns `None` if the node is stopping.
    async fn query(self: &Arc<Self>) -> Option<ClusterStatus> {
        let mut last_query = self.last_query.lock().await;
        if last_query.is_none_or(|time| time.elapsed() >= MIN_QUERY_INTERVAL) {
            let status = self.refresh().await?;
            let requests = lock(&self.store).queries();
            // A slow poll continues, and the next query has its result.
            let service = self.clone();
            let poll = async move { service.poll_kubernetes(&status).await };
            let poll = timeout(QUERY_TIMEOUT, self.runtime.spawn(poll));
            let _ = tokio::join!(self.send(requests, QUERY_TIMEOUT), poll);
            *last_query = Some(Instant::now());
        }
        lock(&self.store).status(Timestamp::now())
    }

    async fn run(self: Arc<Self>) {
        let mut saving: Option<JoinHandle<()>> = None;
        for round in 0.. {
            sleep(CHECK_INTERVAL).await;
            let Some(status) = self.refresh().await else {
                return;
            };
            // Before the poll, so that Traefik has had time to apply what the last one found.
            self.check_sites();
            if round % CHECKS_PER_POLL == 0 {
                self.count_poll();
                self.poll_kubernetes(&status).await;
                if !self.is_serving {
                    let requests = lock(&self.store).queries();
                    self.send(requests, BACKGROUND_TIMEOUT).await;
                }
            }
            self.push().await;
            // A hung disk must not stop the reports.
            if lock(&self.store).is_dirty && saving.iter().all(JoinHandle::is_finished) {
                let service = self.clone();
                saving = Some(spawn_blocking(move || service.save()));
            }
        }
    }

    /// Starts the calls to ingress nodes that are due. The next scan has their results.
    fn check_sites(self: &Arc<Self>) {
        if lock(&self.kubernetes).client.is_none() {
            return;
        }
        for (node, request) in lock(&self.site_checks).requests(Instant::now()) {
            let service = self.clone();
            self.runtime.spawn(async move {
                let call = async { service.members.route(&node)?.call(&request).await };
                let response = call.await;
                if let Err(error) = &response {
                    tracing::debug!(node, %error, "an ingress node cannot check the sites");
                }
                let now = Instant::now();
                lock(&service.site_checks).on_response(&node, &request, response.ok(), now);
            });
        }
    }

    async fn push(&self) {
        let requests = lock(&self.store).pushes(Instant::now());
        self.send(requests, BACKGROUND_TIMEOUT).await;
    }

    /// Has the event loop call [`Service::observe`].
    async fn refresh(&self) -> Option<Box<Status>> {
        match self
            .node
            .request(Request::Status(StatusRequest::Summarize))
            .await?
        {
            Response::Status(StatusResponse::Status(status)) => Some(status),
            _ => None,
        }
    }

    fn count_poll(&self) {
        let mut kubernetes = lock(&self.kubernetes);
        if kubernetes.client.is_some() {
            kubernetes.failed_polls += 1;
        }
    }

    /// Scans the cluster, or waits for the scan that is in progress.
    async fn poll_kubernetes(&self, status: &Status) {
        if let Ok(mut collections) = self.collections.try_lock() {
            let _ = timeout(BACKGROUND_TIMEOUT, self.scan(status, &mut collections)).await;
        } else {
            drop(self.collections.lock().await);
        }
    }

    async fn scan(&self, status: &Status, collections: &mut Collections) -> Option<()> {
        let client = lock(&self.kubernetes).client.clone()?;
        let volumes = status.inventory_volumes();
        let now = Timestamp::now();
        let mut scan = Scan::new(volumes, &lock(&self.kubernetes).scan_state, now);
        for operation in status
            .volumes
            .iter()
            .flat_map(|volumes| &volumes.operations)
        {
            scan.add_operation(&operation.namespace);
        }
        let warnings = match collections.read(&client.cache, &mut scan).await {
            Ok(warnings) => warnings,
            Err(error) => {
                lock(&self.kubernetes).error = Some(error.to_string());
                return None;
            }
        };
        scales::read(&client, &mut scan).await;
        // They only explain, so the problems are reported without them too.
        if let Some(path) = scan.events() {
            let mut visitor = |event| scan.add_event(&event);
            let _ = timeout(
                OPTIONAL_READ_TIMEOUT,
                client.json.visit_cached(path, &mut visitor),
            )
            .await;
        }
        scan.add_checks(&mut lock(&self.site_checks), Instant::now());
        let previous = lock(&self.store).own_inventory(Timestamp::now());
        let (inventory, mut problems, scan_state) = scan.finish(&previous.unwrap_or_default());
        problems.extend(warnings);
        *lock(&self.kubernetes) = Kubernetes {
            client: Some(client),
            inventory: Some(inventory),
            problems: Some((Instant::now(), problems)),
            scan_state,
            ..Kubernetes::default()
        };
        self.refresh().await.map(drop)
    }

    /// Sends the requests concurrently.
    async fn send(&self, requests: Vec<(String, Exchange)>, limit: Duration) {
        let exchange = |(name, request): (String, Exchange)| async move {
            let call = async {
                let route = self.members.route(&name)?;
                timeout(limit, route.call(&request))
                    .await
                    .map_err(io::Error::from)?
            };
            let result = call.await;
            lock(&self.store).on_response(&name, result, Timestamp::now());
        };
        join_all(requests.into_iter().map(exchange)).await;
    }

    /// The file is only a cache, so a failure is retried and not reported.
    fn save(&self) {
        lock(&self.store).is_dirty = false;
        let summaries = lock(&self.store).summaries().clone();
        if let Err(error) = StateFile::new(&self.path).save(&summaries) {
            tracing::debug!(%error, "cannot save the cluster status");
            lock(&self.store).is_dirty = true;
        }
    }
}
