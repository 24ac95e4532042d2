//! The node's handle, the request handlers, and the job that replicates the list and serves
//! connections.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::net::SocketAddrV6;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_base::sync::lock;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_master_snapshot::restore::restored_at;
use hepto_rpc::access;
use hepto_rpc::{Call, Reason, Rejection};
use hepto_service::{Context, Job, MeshReport, Runtime, Service, View};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::JoinSet;

use crate::gateway::Gateway;
use crate::limits::Limits;
use crate::namespace;
use crate::requests::{Exchange, Forward, Merged};
use crate::server::{self, Forwarded};
use crate::shared::{POLL_INTERVAL, Settings, Shared};
use crate::{GATEWAY_PORT, authority};

/// A tunnel outlives its grant, so that the client learns that its connections are closed.
const TUNNEL_LINGER: Duration = Duration::from_secs(5);
const ENFORCE_INTERVAL: Duration = Duration::from_secs(30);
/// Fewer failures in a row are routine when an API server restarts.
const MAX_ENFORCE_FAILURES: u32 = 4;

/// The service of one node. Its job ends when the request service stops.
pub struct Administrators {
    shared: Arc<Shared>,
    runtime: Runtime,
    /// Moves to the job when that starts.
    connections: Option<Receiver<Forwarded>>,
    clients: BTreeMap<[u8; 32], (Ipv6Addr, Instant)>,
    job: Option<Job>,
}

impl Administrators {
    /// Loads the list and registers the handlers. Returns `None` if the node may not serve them.
    pub fn start(context: &Context) -> Option<Administrators> {
        let Context {
            config, requests, ..
        } = *context;
        if !requests.may_serve(access::ADMIN_FORWARD) {
            return None;
        }
        let settings = Settings {
            node: config.node.name.clone(),
            instance: config.instance(),
            masters: config.cluster.masters.iter().cloned().collect(),
            authority: authority::of_master(config),
            directory: config.node_directory(),
            is_restored: !matches!(restored_at(config), Ok(0)),
        };
        let shared = Arc::new(Shared::load(settings, requests.members().clone()));
        let (sender, connections) = mpsc::channel(1);
        let state = shared.clone();
        requests.handle(move |call, request: Exchange| on_exchange(&state, &call.peer, request));
        let state = shared.clone();
        requests.handle_stream(move |call, request| on_forward(&state, call, &request, &sender));
        Some(Administrators {
            shared,
            runtime: context.runtime.clone(),
            connections: Some(connections),
            clients: BTreeMap::new(),
            job: None,
        })
    }

    /// Returns the WireGuard key and address of each administrator who may use this gateway.
    fn clients(&mut self, overlay: Ipv6Addr) -> Vec<([u8; 32], Ipv6Addr)> {
        self.clients
            .retain(|_, (_, valid_at)| valid_at.elapsed() < TUNNEL_LINGER);
        for grant in lock(&self.shared.replica).clients(Timestamp::now()) {
            self.clients
                .insert(grant.public_key, (grant.address(overlay), Instant::now()));
        }
        self.clients
            .iter()
            .map(|(key, (address, _))| (*key, *address))
            .collect()
    }
}

impl Service for Administrators {
    fn name(&self) -> &'static str {
        "admin"
    }

    fn tick(&mut self, view: &View) {
        // The cluster has never had an administrator.
        if lock(&self.shared.replica).list.is_empty() {
            return;
        }
        let members = view
            .peers
            .iter()
            .map(|peer| (peer.name.clone(), peer.is_online));
        lock(&self.shared.replica).set_members(members.collect());
        self.shared
            .is_k3s_ready
            .store(view.is_k3s_ready, Ordering::Relaxed);
        if let Some(connections) = self.connections.take() {
            let shared = self.shared.clone();
            self.job = Some(self.runtime.start_job(|| run(shared, connections)));
        }
        let gateway = SocketAddrV6::new(view.overlay_ipv6, GATEWAY_PORT, 0, 0);
        view.tunnel
            .set_clients(&self.clients(view.overlay_ipv6), gateway);
    }

    fn problems(&self, _: &View, _: &MeshReport) -> Vec<Diagnostic> {
        let mut problems = Vec::new();
        problems.extend(lock(&self.shared.store_error).clone());
        problems.extend(lock(&self.shared.listen_error).clone());
        if self.shared.settings.authority.is_some() {
            problems.extend(lock(&self.shared.namespace_problems).clone());
            problems.extend(lock(&self.shared.replica).problems(Timestamp::now()));
        }
        problems
    }

    fn has_failed(&self) -> bool {
        self.job.as_ref().is_some_and(Job::is_finished)
    }
}

fn on_exchange(shared: &Shared, peer: &NodeName, request: Exchange) -> Result<Merged, Rejection> {
    let settings = &shared.settings;
    if settings.authority.is_none() && !settings.masters.contains(peer) {
        return Err(Reason::Denied.with(format!("{peer} is not a master in the node's config")));
    }
    let mut replica = lock(&shared.replica);
    replica.merge(request.entries, settings.authority.as_ref());
    if let (Some(issued), Some(id)) = (&mut replica.recovery, request.issued)
        && *peer == settings.node
    {
        issued.push(id);
        replica.needs_save = true;
    }
    let entries = replica.list.entries();
    drop(replica);
    let is_stored = shared.save();
    Ok(Merged { entries, is_stored })
}

/// Passes the socket to the service's job, which frees the request's thread and slot.
fn on_forward(
    shared: &Shared,
    call: &mut Call,
    request: &Forward,
    connections: &Sender<Forwarded>,
) -> Result<(), hepto_rpc::Error> {
    let gateway = call.peer.clone();
    let grant = lock(&shared.replica)
        .admit(request.0, Timestamp::now())
        .cloned();
    let grant = grant
        .filter(|grant| shared.settings.authority.is_some() && grant.gateways.contains(&gateway));
    let grant = grant.ok_or_else(|| Reason::Denied.with("the administrator is not admitted"))?;
    call.connection
        .respond::<Forward>(&shared.is_k3s_ready.load(Ordering::Relaxed))?;
    let socket = call.connection.socket().try_clone()?;
    // This fails only if the job has ended, and then closes the socket.
    let _ = connections.blocking_send(Forwarded {
        socket,
        grant,
        gateway,
    });
    Ok(())
}

async fn run(shared: Arc<Shared>, connections: Receiver<Forwarded>) {
    tokio::select! {
        () = replicate(shared.clone()) => {}
        () = Gateway::default().run(shared.clone()) => {}
        () = enforce_namespaces(shared.clone()), if shared.settings.authority.is_some() => {}
        () = serve_connections(&shared, connections) => {}
    }
}

/// Dropping the future closes them.
async fn serve_connections(shared: &Arc<Shared>, mut connections: Receiver<Forwarded>) {
    let mut limits = Limits::default();
    let mut tasks = JoinSet::new();
    loop {
        tokio::select! {
            connection = connections.recv() => {
                let Some(connection) = connection else { return };
                if let Some(slot) = limits.acquire(&connection.grant, connection.gateway.clone()) {
                    tasks.spawn(server::serve(shared.clone(), connection, slot));
                }
            }
            Some(_) = tasks.join_next() => {}
        }
    }
}

/// Every master does this, so that it needs no election. They apply the same objects.
async fn enforce_namespaces(shared: Arc<Shared>) {
    let mut failures = 0;
    loop {
        let target = if shared.is_k3s_ready.load(Ordering::Relaxed) {
            hepto_k3s::api_target::last_started(&shared.settings.directory)
        } else {
            None
        };
        let Some(target) = target else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        match namespace::enforce(&target).await {
            Ok(problems) => {
                failures = 0;
                *lock(&shared.namespace_problems) = problems;
            }
            Err(error) if failures >= MAX_ENFORCE_FAILURES => {
                let problem = diagnostic!(W_ADMIN_NAMESPACE::unchecked, error);
                *lock(&shared.namespace_problems) = vec![problem];
            }
            Err(_) => failures += 1,
        }
        tokio::time::sleep(ENFORCE_INTERVAL).await;
    }
}

async fn replicate(shared: Arc<Shared>) {
    loop {
        let now = Instant::now();
        for node in lock(&shared.replica).poll(now) {
            tokio::spawn(exchange(shared.clone(), node, now));
        }
        if lock(&shared.replica).needs_save {
            let shared = shared.clone();
            let _ = tokio::task::spawn_blocking(move || shared.save()).await;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn exchange(shared: Arc<Shared>, node: NodeName, started: Instant) {
    let entries = lock(&shared.replica).list.entries();
    let issued = None;
    let request = Exchange { entries, issued };
    let result = async { shared.members.route(&node)?.call(&request).await }.await;
    let mut replica = lock(&shared.replica);
    match result {
        Ok(response) => {
            replica.merge(response.entries, shared.settings.authority.as_ref());
            replica.on_response(&node, started);
        }
        Err(error) if error.is_unsupported() => replica.on_unsupported(&node, started),
        Err(error) => tracing::debug!(%node, %error, "cannot exchange the administrator list"),
    }
}
