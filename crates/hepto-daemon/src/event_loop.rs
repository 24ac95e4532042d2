//! The event loop of a running node. It receives all events and dispatches them to the components,
//! through [`Core`] where a decision is needed. [`periodic_jobs`] lists the periodic jobs.

mod join_addresses;
mod kubernetes;
mod membership_state;
mod mesh;
mod pauses;
mod periodic_jobs;
mod problems;
mod requests;
mod server_settings;
mod service_view;
mod status_report;
mod uplink;
mod workload;

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;

use hepto_base::Timestamp;
use hepto_control::{LifecycleRequest, Rejection};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s::server_settings::SettingsDigest;
use hepto_mesh::core::Update;
use hepto_mesh::record::Datastore;
use hepto_mesh_io::driver::{Event as MeshEvent, Mesh, Report};
use hepto_net::arp::Conflicts;
use hepto_net::{Network, UplinkState};
use hepto_sandbox as sandbox;
use hepto_sandbox::async_fd;
use hepto_tunnel::Tunnel;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, oneshot};

use self::pauses::Pauses;
use self::periodic_jobs::{Job, Schedule};
use crate::control_socket::{PendingRequest, Request, RequestSender, Response};
use crate::core::{Action, Core};
use crate::dns_lookups::{Resolved, Resolver};
use crate::egress::EgressProbe;
use crate::failure::exit_without_teardown;
use crate::host::Host;
use crate::http_server::HttpServer;
use crate::limits::LimitMonitor;
use crate::mesh_view::MeshViewPublisher;
use crate::overlay_key_file::KeyFile;
use crate::path_metrics::PathMetricsWindow;
use crate::peer_rates::Rates;
use crate::pod_cidr::PodCidrWatch;
use crate::port_mapping::PortMapping;
use crate::reload::Reload;
use crate::service_manager::{Process, setup_error};
use crate::services::Services;
use crate::settings::{self, OVERLAY_LINK};
use crate::shaping::Shaping;
use crate::startup_inputs::Setup;
use crate::status_history::History;
use crate::tunnel_peers::Change;
use crate::watchdog::Watchdog;
use crate::workload::{Step, Workload};
use crate::{cluster_status, log};

/// A request with the mesh report that its response needs.
type RequestWithReport = (PendingRequest, Box<Report>);

/// An input of the event loop.
enum Event {
    Network(Result<(), hepto_net::Error>),
    Mesh(MeshEvent),
    /// A tunnel session has started or ended.
    SessionsChanged,
    /// These periodic jobs are due.
    Tick(Vec<Job>),
    /// A failed write of the key file is due for a retry.
    KeyFileRetry,
    /// The next delay probes are due.
    Shaping,
    /// The port mapping state has changed.
    Port,
    /// A background check has finished, and its component has stored the result.
    CheckFinished,
    Resolved(Resolved),
    Workload(Step),
    Request(PendingRequest),
    Report(RequestWithReport),
    Reload(Option<oneshot::Sender<Response>>),
    ReloadChecked(Result<String, Diagnostic>),
    Watchdog,
    /// The host's resolvers and mounts are due for a check.
    Host,
    Stop(&'static str),
    MeshEnded,
}

/// Components that the caller creates, and tears down after the loop.
pub(super) struct Parts<'a> {
    pub network: &'a mut Network,
    pub tunnel: &'a Tunnel,
    pub mesh: &'a mut Mesh,
    pub port: &'a mut PortMapping,
    pub workload: &'a mut Workload,
    pub requests: &'a Arc<hepto_rpc::Service>,
    pub cluster_status: Arc<cluster_status::Service>,
    /// Requests from the control socket.
    pub control: &'a mut mpsc::Receiver<PendingRequest>,
}

/// The loop's state. The fields are private: other modules get what they need as arguments.
pub(super) struct EventLoop<'a> {
    setup: &'a Setup<'a>,
    parts: Parts<'a>,
    services: &'a mut Services,
    core: Core,
    host: Host,
    process: &'a mut Process,
    reload: Reload,
    watchdog: Watchdog,
    pauses: Pauses,
    pod_cidr: PodCidrWatch,
    rates: Rates,
    limits: LimitMonitor,
    shaping: Shaping,
    history: History,
    http_server: HttpServer,
    resolver: Resolver,
    egress: EgressProbe,
    conflicts: Conflicts,
    key_file: KeyFile,
    mesh_view: MeshViewPublisher,
    path_metrics: PathMetricsWindow,
    /// Contents of the node's `/etc/hosts`.
    hosts: String,
    /// The datastore state and reset time last sent to the mesh.
    datastore: Option<(Datastore, Timestamp)>,
    /// This master's k3s server settings.
    server_settings: Option<SettingsDigest>,
    started: Instant,
    /// Mesh reports, each with the request that is waiting for it.
    reports: (
        mpsc::Sender<RequestWithReport>,
        mpsc::Receiver<RequestWithReport>,
    ),
    /// Readable when a tunnel session starts or ends.
    changed: AsyncFd<OwnedFd>,
    schedule: Schedule,
}

impl<'a> EventLoop<'a> {
    /// Creates the loop around existing components.
    ///
    /// # Errors
    /// If the files in the run directory cannot be written.
    pub fn new(
        setup: &'a Setup<'a>,
        parts: Parts<'a>,
        services: &'a mut Services,
        host: Host,
        process: &'a mut Process,
        control: &RequestSender,
        uplink: UplinkState,
    ) -> Result<Self, Diagnostic> {
        let Setup { config, state, .. } = setup;
        let directory = state.run_directory();
        let changed = parts.tunnel.changed();
        let core = Core::new(
            &config.node.name,
            config.cluster.masters.clone(),
            config.cluster.pod_cidrs.clone(),
            setup.attempt,
        );
        let mut node = EventLoop {
            mesh_view: MeshViewPublisher::new(core.master_endpoints()),
            core,
            host,
            reload: Reload::new(setup.successor.clone()),
            watchdog: Watchdog::new(),
            pauses: Pauses::default(),
            pod_cidr: PodCidrWatch::new(directory),
            rates: Rates::default(),
            limits: LimitMonitor::new(config, directory),
            shaping: Shaping::new(config, parts.tunnel),
            history: History::read(&config.node_directory()),
            http_server: HttpServer::serve(directory, config.metrics.listen, control),
            resolver: Resolver::default(),
            egress: EgressProbe::new(parts.network.netns()),
            conflicts: Conflicts::new(&settings::network(config, setup.attempt).uplink),
            key_file: KeyFile::default(),
            path_metrics: PathMetricsWindow::new(Instant::now()),
            hosts: String::new(),
            datastore: None,
            server_settings: crate::server_settings::digest(config),
            started: Instant::now(),
            reports: mpsc::channel(4),
            changed: changed
                .and_then(|event| async_fd::watch(event, Interest::READABLE))
                .map_err(setup_error)?,
            schedule: Schedule::new(Instant::now().into()),
            services,
            process,
            setup,
            parts,
        };
        node.set_uplink(uplink);
        let own = settings::overlay_addresses(config, setup.attempt).to_vec();
        node.set_hosts(&[(config.node.name.clone(), own)]);
        // These files must exist before anything runs in the node's network.
        let written = sandbox::write_network(directory, &node.hosts, node.host.resolvers.text());
        match written.map_err(Diagnostic::from) {
            Err(error) if setup.has_run => error.log(),
            written => written?,
        }
        Ok(node)
    }

    /// Runs until a stop is requested.
    ///
    /// # Errors
    /// If the node cannot continue.
    pub async fn run(&mut self) -> Result<(), Diagnostic> {
        self.process.manager.ready();
        let config = self.setup.config;
        if Workload::has_run(config) {
            self.parts.mesh.update(Update::K3sStarted);
        }
        tracing::info!(
            node = %config.node.name,
            cluster = %config.cluster.name,
            addresses = ?settings::overlay_addresses(config, self.core.attempt()),
            "up: namespace, tunnel and control socket are ready"
        );
        loop {
            match self.next().await {
                Event::Network(Ok(())) => self.check_network().await,
                Event::Network(Err(error)) => exit_without_teardown(&error.into()),
                Event::Mesh(event) => self.on_mesh(event).await?,
                Event::SessionsChanged => self.sync_sessions().await,
                Event::Tick(jobs) => {
                    for job in jobs {
                        self.run_job(job).await;
                    }
                    self.check_pod_cidr().await?;
                }
                Event::KeyFileRetry => self.key_file.retry(config),
                Event::Shaping => self.shape().await,
                Event::Port => {
                    let Parts { port, mesh, .. } = &mut self.parts;
                    port.log();
                    mesh.update(Update::PortMappings(port.endpoints()));
                }
                Event::CheckFinished => {}
                Event::Resolved(anchors) => self.parts.mesh.update(Update::Anchors(anchors)),
                Event::Workload(step) => self.on_workload(step).await?,
                Event::Request(pending)
                    if pending.request == Request::Lifecycle(LifecycleRequest::Stop) =>
                {
                    let _ = pending
                        .responder
                        .send(Response::Rejected(Rejection::Stopping));
                    self.process.manager.stopping("hepto-node stop");
                    return Ok(());
                }
                Event::Request(pending) => self.on_request(pending),
                Event::Report((pending, report)) => self.respond(pending, &report).await,
                Event::Reload(responder) => {
                    let directory = self.setup.state.run_directory();
                    let manager = &mut self.process.manager;
                    self.reload.start(directory, manager, responder);
                }
                Event::ReloadChecked(checked) => {
                    if checked.is_ok() {
                        self.save_mesh().await;
                        let directory = self.setup.state.run_directory();
                        crate::reload::relay_routes::save(config, directory, self.parts.tunnel);
                    }
                    let problems = self.parts.network.diagnostics();
                    let tolerated_codes = problems.iter().map(Diagnostic::code);
                    let state = self.setup.state;
                    let manager = &mut self.process.manager;
                    self.reload
                        .hand_over(checked, state, tolerated_codes, manager);
                }
                Event::Host => self
                    .host
                    .reconcile(config, self.setup.state.run_directory()),
                Event::Watchdog => self.check_threads(),
                Event::Stop(reason) => {
                    self.process.manager.stopping(reason);
                    return Ok(());
                }
                Event::MeshEnded => {
                    exit_without_teardown(&diagnostic!(E_MESH_THREAD::exited_in_node));
                }
            }
            let Parts { port, network, .. } = &mut self.parts;
            port.update_uplink(self.core.usable(), network);
            self.publish_datastore();
            self.notify_status();
        }
    }

    /// Waits for the next input. Any branch cancels all others, so each must keep its progress.
    async fn next(&mut self) -> Event {
        let Parts {
            network,
            mesh,
            port,
            workload,
            control,
            ..
        } = &mut self.parts;
        let signals = &mut self.process.signals;
        tokio::select! {
            result = network.changed() => Event::Network(result),
            event = mesh.next_event() => match event {
                Some(event) => Event::Mesh(event),
                None => Event::MeshEnded,
            },
            jobs = self.schedule.tick() => Event::Tick(jobs),
            () = self.key_file.retry_due() => Event::KeyFileRetry,
            () = self.shaping.due() => Event::Shaping,
            () = port.changed() => Event::Port,
            Ok(mut guard) = self.changed.readable() => {
                drain(guard.get_inner());
                guard.clear_ready();
                Event::SessionsChanged
            }
            () = self.egress.finished() => Event::CheckFinished,
            () = self.mesh_view.receive_report() => Event::CheckFinished,
            Some(anchors) = self.resolver.next() => Event::Resolved(anchors),
            step = workload.step() => Event::Workload(step),
            Some(pending) = control.recv() => match pending.request {
                Request::Lifecycle(LifecycleRequest::Reload) => Event::Reload(Some(pending.responder)),
                _ => Event::Request(pending),
            },
            Some(report) = self.reports.1.recv() => Event::Report(report),
            checked = self.reload.checked() => Event::ReloadChecked(checked),
            () = self.watchdog.due() => Event::Watchdog,
            () = self.host.resolvers.due() => Event::Host,
            () = self.host.missing.recheck() => Event::CheckFinished,
            _ = signals.hangup.recv() => Event::Reload(None),
            _ = signals.terminate.recv() => Event::Stop("SIGTERM"),
            _ = signals.interrupt.recv() => Event::Stop("SIGINT"),
        }
    }

    /// Executes the actions of [`Core`] in order.
    async fn execute(&mut self, actions: Vec<Action>) {
        for action in actions {
            let tunnel = self.parts.tunnel;
            let workload = &mut self.parts.workload;
            match action {
                Action::Peer(Change::Set(config)) => tunnel.set_peer(config),
                Action::Peer(Change::Remove(public_key)) => tunnel.remove_peer(&public_key),
                Action::Announce => tunnel.notify_address_change(),
                Action::Mesh(update) => self.parts.mesh.update(update),
                Action::Converge => self.converge().await,
                Action::Workload {
                    master_live,
                    has_peers,
                    cluster,
                    reset_at,
                } => {
                    workload.set_mesh_state(master_live, has_peers);
                    workload.set_served_reset_time(reset_at);
                    if let Some(cluster) = cluster {
                        let cluster = self.gate_by_server_settings(cluster);
                        self.parts.workload.set_cluster_state(cluster);
                    }
                }
                Action::OverlayGone => {
                    exit_without_teardown(&diagnostic!(E_NET_OVERLAY, interface = OVERLAY_LINK));
                }
            }
        }
    }

    /// Passes the state of the tunnel's sessions to the traffic statistics, the workload and the
    /// mesh.
    async fn sync_sessions(&mut self) {
        let peers = self.parts.tunnel.peers();
        self.rates.update(&peers, Instant::now());
        if self.parts.workload.is_ready() {
            self.path_metrics.record(&peers, &self.rates);
        }
        let own = self.parts.workload.own_datastore();
        let actions = self.core.on_sessions(&peers, own);
        self.mesh_view.set_masters(self.core.master_endpoints());
        self.execute(actions).await;
    }

    /// Runs a periodic job that is due.
    async fn run_job(&mut self, job: Job) {
        match job {
            Job::Sessions => self.sync_sessions().await,
            Job::EndProbation => self.process.manager.release(),
            Job::ServerSettings => self.release_server_settings(),
            Job::Maintenance => {
                let workload = &mut self.parts.workload;
                workload.finish_demotion(self.setup.config);
                workload.maintain(self.core.masters_online());
            }
            Job::Kubernetes => self.sync_kubernetes(),
            Job::Members => self.refresh_members(),
            Job::Limits => self.limits.poll(),
            Job::Cpu => self.limits.sample_cpu(),
            Job::Shaping if self.shaping.is_probing() => {}
            Job::Shaping => self.shape().await,
            Job::AddressConflicts => self.poll_address_conflicts(),
            Job::Services => self.tick_services(),
            Job::LanFilter => self.update_lan_filter().await,
            Job::History => self.record_history(),
            Job::SuppressedLogs => log::log_suppressed_counts(),
        }
    }

    /// Feeds the service manager's watchdog if all threads work.
    fn check_threads(&mut self) {
        let parts = &self.parts;
        let manager = &self.process.manager;
        let mut failures = vec![
            ("hepto-kube", parts.workload.has_kube_failed()),
            ("hepto-rpc", parts.requests.has_failed()),
        ];
        let services = self.services.iter();
        failures.extend(services.map(|service| (service.name(), service.has_failed())));
        self.watchdog
            .check(parts.tunnel, parts.mesh, &failures, manager);
    }

    /// Updates the status line of `systemctl status`.
    fn notify_status(&mut self) {
        let state = self.parts.workload.state();
        let (reachable, others) = self.core.reachable();
        self.process.manager.status(reachable, others, state);
    }
}

/// Resets an eventfd(2), so that it becomes readable again at the next change.
fn drain(event: &OwnedFd) {
    let _ = rustix::io::read(event, &mut [0; 8]);
}
