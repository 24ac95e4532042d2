//! Startup and shutdown of a node: the order in which its components are created.
//!
//! [`Components::run`] creates them, [`Components::tear_down`] removes them, and in between [`run`]
//! decides whether a failure tears the node down at all. All of this runs on the main thread, in
//! the host's namespaces, and the components exchange plain data.

use std::os::unix::net::UnixStream;
use std::sync::Arc;

use hepto_config::{Config, FirewallMode};
use hepto_control::state::{self, State, probation};
use hepto_diagnostic::{Code, Diagnostic, diagnostic, log};
use hepto_mesh_io::driver::{self, Inbox, InboxReceiver, Mesh};
use hepto_net::{Netns, Network};
use hepto_sandbox as sandbox;
use hepto_service::{Context, Runtime, RuntimeThread};
use hepto_tunnel::{Datagram, Socket, Tun, Tunnel};
use tokio::sync::mpsc;

use crate::cluster_status;
use crate::control_socket::PendingRequest;
use crate::event_loop::{EventLoop, Parts};
use crate::failure::{exit_without_teardown, log_leftovers};
use crate::features::Features;
use crate::host::Host;
use crate::missing_on_host::MissingOnHost;
use crate::port_mapping::PortMapping;
use crate::reload;
use crate::resolvers::Resolvers;
use crate::service_manager::{Process, ServiceManager, Signals, setup_error};
use crate::services::Services;
use crate::settings::{self, OVERLAY_LINK};
use crate::startup_inputs::Setup;
use crate::successor::Successor;
use crate::uapi::Uapi;
use crate::workload::Workload;

/// State passed in from the process image that this one replaced.
#[derive(Debug, Default)]
pub struct Inherited {
    /// File descriptor of the node's lock.
    pub lock: Option<i32>,
    /// Socket to the reload guard.
    pub guard: Option<UnixStream>,
    /// Set if this binary runs because a reload was rolled back.
    pub rollback_reason: Option<String>,
    /// Config requirements that the host does not meet now. The node starts without them.
    pub missing: Vec<Diagnostic>,
}

/// The components that exist so far, in order of creation.
#[derive(Default)]
struct Components {
    /// The network namespace and its contents.
    network: Option<Network>,
    /// TUN device and UDP socket in the namespace, and the threads between them.
    tunnel: Option<Tunnel>,
    uapi: Option<Uapi>,
    /// The mesh thread.
    mesh: Option<Mesh>,
    port: Option<PortMapping>,
    control: Option<mpsc::Receiver<PendingRequest>>,
    /// The request service between nodes.
    requests: Option<Arc<hepto_rpc::Service>>,
    runtime: Option<RuntimeThread>,
    services: Services,
    workload: Option<Workload>,
}

/// Errors that always require a teardown: the node has moved to another machine, its init has an
/// incompatible version, or its pod CIDR has changed.
const TEARDOWN_CODES: [Code; 3] = [
    Code::E_MESH_MOVED,
    Code::E_SANDBOX_VERSION,
    Code::W_K3S_POD_CIDR,
];

/// Runs the node until SIGTERM, SIGINT or `hepto-node stop`, then tears down everything that it
/// created. A failure during startup also tears it down.
///
/// This does not return in three cases. A reload executes the installed binary, as described by
/// `successor`, and so does a change of the pod CIDR, after the teardown. And a failure while an
/// earlier run's namespace or sandbox exists exits the process, which leaves them running for the
/// next start.
///
/// # Errors
/// The startup or runtime error if there is one, otherwise the first teardown error.
pub async fn run(
    config: Config,
    successor: Successor,
    inherited: Inherited,
    features: Features,
) -> anyhow::Result<()> {
    // From here on a signal causes a graceful shutdown, even during startup.
    let mut process = Process {
        signals: Signals::watch()?,
        manager: ServiceManager::new(inherited.guard)?,
    };
    let state =
        State::acquire(&config, inherited.lock, features.prepare_storage).inspect_err(|error| {
            if process.manager.is_on_probation() {
                probation::record_failure(&config.run_directory(), error);
            }
        })?;
    crate::log::copy::open(state.run_directory());
    let has_earlier_run = earlier_run_exists(&config, &state);
    let mut components = Components::default();
    let result = match Setup::new(&config, &state, successor.clone(), &process.manager) {
        Ok(mut setup) => {
            setup.rollback_reason = inherited.rollback_reason;
            let missing = MissingOnHost::new(config.text_path.clone(), inherited.missing);
            components
                .run(&setup, missing, &mut process, features)
                .await
        }
        Err(error) => Err(error),
    };
    // The only place that decides what happens to the node after a failure.
    if let Err(error) = &result {
        exit_unless_teardown_is_needed(
            error,
            &config,
            process.manager.is_on_probation(),
            has_earlier_run,
        );
    }
    let mut failures = components.tear_down().await;
    // Written only after the teardown, because a start that finds the marker removes nothing.
    let has_moved = matches!(&result, Err(error) if error.code() == Code::E_MESH_MOVED);
    if failures.is_empty() && has_moved {
        let marked = state::mark_moved(&config);
        failures.extend(marked.err().map(|error| error.to_string()));
    }
    crate::log::copy::close();
    // Leftovers are found through the run directory, so it is removed last.
    if failures.is_empty() {
        failures.extend(state.release().err().map(|error| error.to_string()));
    }
    log_leftovers(&failures);
    match (result, failures.first()) {
        (Err(reason), None) if reason.code() == Code::W_K3S_POD_CIDR => {
            if process.signals.is_stop_pending().await {
                return Ok(());
            }
            let Err(error) = successor.restart();
            Err(anyhow::Error::from(error).context("cannot restart the node"))
        }
        (Err(error), _) => Err(error.into()),
        (Ok(()), None) => Ok(()),
        (Ok(()), Some(error)) => {
            let count = failures.len();
            Err(diagnostic!(E_STOP_LEFTOVERS::teardown_summary, count, error).into())
        }
    }
}

impl Components {
    /// Creates all components in order and runs the event loop.
    async fn run(
        &mut self,
        setup: &Setup<'_>,
        missing: MissingOnHost,
        process: &mut Process,
        features: Features,
    ) -> Result<(), Diagnostic> {
        let Setup { config, state, .. } = *setup;
        let directory = state.run_directory();
        let resolvers = Resolvers::new(config, setup.has_run)?;
        let mut desired = settings::network(config, setup.attempt);
        if let Some(filter) = &mut desired.lan_filter {
            crate::services::lan_access::restore(filter, directory, resolvers.text());
        }
        let network = self.network.insert(match setup.has_run {
            true => Network::resume(desired).await?,
            false => Network::open(desired).await?,
        });
        let (inbox, receiver) = driver::inbox();
        let tunnel = &*self
            .tunnel
            .insert(start_tunnel(setup, network, inbox).await?);
        reload::relay_routes::restore(config, directory, tunnel);
        self.uapi = Some(Uapi::serve(directory, tunnel.observer()));
        // The overlay addresses must exist before the first peer: gossip binds to them.
        let uplink = match network.converge().await {
            Ok(converged) => converged.uplink,
            Err(error) if setup.tolerates(network.diagnostics()) => {
                error.diagnostic().log();
                network.uplink()
            }
            Err(error) => return Err(error.into()),
        };
        let mesh = self
            .mesh
            .insert(start_mesh(setup, network, tunnel, receiver)?);
        let (control_sender, control) = crate::control_socket::serve(directory)?;
        let entry = network.netns();
        let port = PortMapping::start(config, &setup.identity, directory, entry.clone());
        let requests = &*self.requests.insert(start_requests(config, entry.clone())?);
        let (runtime, thread) = start_runtime(entry.clone())?;
        self.runtime = Some(thread);
        let context = Context {
            config,
            identity: &setup.identity,
            netns: entry.clone(),
            requests,
            runtime: &runtime,
        };
        (features.start_services)(&context, &mut self.services)?;
        let cluster_status = cluster_status::Service::start(&context, &control_sender);
        let parts = Parts {
            requests,
            cluster_status,
            control: self.control.insert(control),
            workload: self.workload.insert(Workload::new(
                config,
                directory,
                entry,
                runtime.handle().clone(),
                mesh.replacement(),
                features.before_k3s,
            )),
            network,
            tunnel,
            mesh,
            port: self.port.insert(port),
        };
        let host = Host::new(resolvers, missing);
        EventLoop::new(
            setup,
            parts,
            &mut self.services,
            host,
            process,
            &control_sender,
            uplink,
        )?
        .run()
        .await
    }

    /// Tears down the components in reverse order. Continues after errors and returns all of them.
    async fn tear_down(self) -> Vec<String> {
        let mut failures = Vec::new();
        if let Some(control) = self.control {
            tokio::spawn(crate::control_socket::reject_requests(control));
        }
        if let Some(requests) = self.requests {
            requests.stop();
        }
        self.services.stop().await;
        if let Some(workload) = self.workload {
            failures.extend(workload.stop().await);
        }
        drop(self.runtime);
        if let Some(port) = self.port {
            port.stop().await;
        }
        if let Some(mesh) = self.mesh {
            mesh.stop().await;
        }
        if let Some(uapi) = self.uapi {
            failures.extend(uapi.close());
        }
        if let Some(tunnel) = self.tunnel {
            tunnel.send_farewell();
            tunnel.stop();
        }
        if let Some(network) = self.network {
            let errors = network.close().await;
            failures.extend(errors.iter().map(ToString::to_string));
        }
        failures
    }
}

/// Whether the namespace or the sandbox of an earlier run still exists.
fn earlier_run_exists(config: &Config, state: &State) -> bool {
    let marker =
        hepto_net::stable_address::marker(config.cluster.name.as_str(), config.node.name.as_str());
    let network = hepto_net::namespace::find(&config.namespace(), &marker);
    network.is_ok_and(|entry| entry.is_some()) || sandbox::is_running(state.run_directory())
}

/// Exits the process if it must not tear the node down. A binary that fails on probation leaves the
/// node to the previous binary, and a failed start leaves it to the next start: an error such as a
/// port in use is no reason to stop pods.
fn exit_unless_teardown_is_needed(
    error: &Diagnostic,
    config: &Config,
    guarded: bool,
    has_earlier_run: bool,
) {
    if guarded {
        probation::record_failure(&config.run_directory(), error);
        exit_without_teardown(error);
    }
    if has_earlier_run && !TEARDOWN_CODES.contains(&error.code()) {
        log!(WARN, diagnostic!(W_RUN_LEFT));
        exit_without_teardown(error);
    }
}

/// Starts the tunnel in the node's namespace. Datagrams that are not WireGuard go to `inbox`.
async fn start_tunnel(
    setup: &Setup<'_>,
    network: &Network,
    inbox: Inbox,
) -> Result<Tunnel, Diagnostic> {
    let port = setup.config.mesh.port;
    let open =
        move || Ok::<_, hepto_tunnel::Error>((Tun::open(OVERLAY_LINK)?, Socket::open(port)?));
    let opened = network.netns().spawn(open).await;
    let (tun, socket) = opened.map_err(|error| diagnostic!(E_NET_ENTER::tunnel, error))??;
    let sink = Box::new(move |datagram: Datagram<'_>| {
        let from = datagram.from;
        let to = datagram.to;
        inbox.offer(datagram.bytes, from, to, datagram.from_peer);
    });
    let private_key = setup.identity.wireguard_private();
    let options = settings::tunnel(setup.config, setup.attempt, private_key);
    Ok(Tunnel::start(options, tun, socket, sink)?)
}

/// Starts the mesh, which sends through the tunnel's socket.
fn start_mesh(
    setup: &Setup<'_>,
    network: &Network,
    tunnel: &Tunnel,
    receiver: InboxReceiver,
) -> Result<Mesh, Diagnostic> {
    let sender = tunnel.datagram_sender();
    let send = Box::new(move |bytes: &[u8], to, from| sender.send(bytes, to, from));
    let entry = network.netns();
    let enter = Box::new(move || entry.enter());
    let identity = setup.identity.clone();
    let settings = settings::mesh(setup.config)?;
    Ok(driver::spawn(settings, identity, receiver, send, enter)?)
}

/// Starts the request service, with which the features then register their handlers.
fn start_requests(config: &Config, entry: Netns) -> Result<Arc<hepto_rpc::Service>, Diagnostic> {
    let masters = config.cluster.masters.iter().cloned().collect();
    let has_firewall = config.network.firewall == FirewallMode::On;
    hepto_rpc::Service::start(masters, has_firewall, OVERLAY_LINK, move || entry.enter())
        .map_err(setup_error)
}

fn start_runtime(entry: Netns) -> Result<(Runtime, RuntimeThread), Diagnostic> {
    Runtime::start(move || entry.enter()).map_err(|error| diagnostic!(E_RUN_THREAD::kube, error))
}
