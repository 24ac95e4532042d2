//! Replicates the lists of masters, reloads the node when its list changes, and runs the controller.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use hepto_base::Backoff;
use hepto_base::name::NodeName;
use hepto_base::sync::lock;
use hepto_config::master_state::MasterList;
use hepto_control::Client;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_rpc::{SyncPolicy, SyncSchedule};
use hepto_service::{Context, MeshReport, Responder, Service, View};
use serde_json::Value;
use tokio::runtime::Handle;

use crate::commands::{self, SERVICE_NAME};
use crate::controller::Controller;
use crate::history::Outcome;
use crate::local::Local;
use crate::requests::{Deliver, Exchange, QueryRole};

const SYNC_POLICY: SyncPolicy = SyncPolicy {
    refresh: Duration::from_secs(6 * 3600),
    retry: Backoff::from_secs(3, 600),
};
/// Lists from agents wait, so that the masters' arrive first. A former master could otherwise
/// show a new node its promotion, withhold its demotion, and sign another list.
const AGENT_OFFER_DELAY: Duration = Duration::from_secs(10);
const RELOAD_BACKOFF: Backoff = Backoff::from_secs(15, 600);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(90);

/// A peer's lists. Their verification needs the mesh's report.
struct Offer {
    since: Instant,
    lists: Vec<MasterList>,
}

#[derive(Default)]
struct Replication {
    offers: BTreeMap<NodeName, Offer>,
    /// For each online peer, by the latest list that it was sent.
    schedules: BTreeMap<NodeName, SyncSchedule<Option<MasterList>, Instant>>,
}

impl Replication {
    fn receive(&mut self, peer: NodeName, lists: Vec<MasterList>) {
        if !lists.is_empty() {
            // A routine exchange must not displace a proposal, which is sent only once.
            let since = Instant::now();
            let offer = self.offers.entry(peer).or_insert(Offer {
                since,
                lists: Vec::new(),
            });
            if version(&lists) >= version(&offer.lists) {
                offer.lists = lists;
            }
        }
    }
}

fn version(lists: &[MasterList]) -> u64 {
    lists.last().map_or(0, |list| list.version)
}

/// The service of a running node.
pub struct MasterRoles {
    local: Arc<Local>,
    replication: Arc<Mutex<Replication>>,
    runtime: Handle,
    run_directory: PathBuf,
    /// `None` without k3s.
    controller: Option<Controller>,
    /// The result of each peer's last offer.
    outcomes: BTreeMap<NodeName, Outcome>,
    reload_attempts: u32,
    next_reload: Instant,
}

impl MasterRoles {
    /// Loads the state, and serves the other nodes.
    pub fn start(context: &Context) -> Result<MasterRoles, Diagnostic> {
        let local = Arc::new(Local::new(context)?);
        let runtime = context.runtime.handle().clone();
        let has_k3s = context.config.k3s.is_some();
        let service = MasterRoles {
            controller: has_k3s.then(|| Controller::new(local.clone(), runtime.clone())),
            local,
            replication: Arc::default(),
            runtime,
            run_directory: context.config.run_directory(),
            outcomes: BTreeMap::new(),
            reload_attempts: 0,
            next_reload: Instant::now(),
        };
        let local = service.local.clone();
        context
            .requests
            .handle(move |_, _: QueryRole| Ok(local.report()));
        let local = service.local.clone();
        context
            .requests
            .handle(move |_, request: Deliver| Ok(local.accept_grant(request.grant)));
        let local = service.local.clone();
        let replication = service.replication.clone();
        context.requests.handle(move |call, request: Exchange| {
            lock(&replication).receive(call.peer.clone(), request.lists);
            Ok(Exchange {
                lists: local.lists(),
            })
        });
        Ok(service)
    }

    /// Returns etcd's voters, if this node is a member.
    pub fn voters(&self) -> Option<Vec<String>> {
        let voters = lock(&self.local.etcd).as_ref()?.voters();
        let mut names: Vec<_> = voters.iter().map(ToString::to_string).collect();
        names.sort();
        Some(names)
    }

    fn replicate(&self, view: &View) {
        let current = self.local.current();
        let now = Instant::now();
        let mut replication = lock(&self.replication);
        for peer in &view.peers {
            // A node without a list has nothing to offer, but may have lost its file.
            let is_source = self.controller.is_some() && self.local.running.contains(&peer.name);
            if !peer.is_online || (current.is_none() && !is_source) {
                replication.schedules.remove(&peer.name);
                continue;
            }
            let schedule = replication.schedules.entry(peer.name.clone());
            let schedule = schedule.or_insert_with(|| SyncSchedule::new(SYNC_POLICY));
            if schedule.is_due(&current, now) {
                schedule.start(current.clone(), now);
                self.runtime.spawn(exchange(
                    self.local.clone(),
                    self.replication.clone(),
                    peer.name.clone(),
                ));
            }
        }
    }

    /// Requests a reload through the control socket, which reports the reason for a refusal.
    fn reload(&mut self) {
        self.next_reload = Instant::now() + RELOAD_BACKOFF.delay(self.reload_attempts);
        self.reload_attempts += 1;
        tracing::info!(
            masters = self.local.listed().join(", "),
            "the masters have changed"
        );
        let local = self.local.clone();
        let directory = self.run_directory.clone();
        let request = move || {
            let client = Client::connect(&directory).map_err(anyhow::Error::from);
            if let Err(error) = client.and_then(|client| client.reload(RELOAD_TIMEOUT)) {
                *lock(&local.error) = Some(diagnostic!(W_MASTERS_LIST::reload, error));
            }
        };
        if let Err(error) = thread::Builder::new()
            .name("hepto-reload".into())
            .spawn(request)
        {
            *lock(&self.local.error) = Some(diagnostic!(W_MASTERS_LIST::reload, error));
        }
    }
}

async fn exchange(local: Arc<Local>, replication: Arc<Mutex<Replication>>, peer: NodeName) {
    let request = Exchange {
        lists: local.lists(),
    };
    let response = local.call(&peer, &request).await;
    let mut replication = lock(&replication);
    if let Some(schedule) = replication.schedules.get_mut(&peer) {
        match &response {
            Ok(stored) if version(&stored.lists) >= version(&request.lists) => {
                schedule.on_success(Instant::now())
            }
            _ => schedule.on_failure(Instant::now()),
        }
    }
    if let Ok(response) = response {
        replication.receive(peer, response.lists);
    }
}

impl Service for MasterRoles {
    fn name(&self) -> &'static str {
        SERVICE_NAME
    }

    fn tick(&mut self, view: &View) {
        self.local.observe(view);
        self.replicate(view);
        if let Some(controller) = &mut self.controller {
            controller.tick(view);
        }
        if let Err(error) = self.local.discard_unused_grant() {
            *lock(&self.local.error) = Some(error);
        }
        if self.local.needs_reload() && self.next_reload <= Instant::now() {
            self.reload();
        }
    }

    fn report_interval(&self) -> Option<Duration> {
        let has_offers = !lock(&self.replication).offers.is_empty();
        has_offers.then_some(Duration::from_secs(1))
    }

    fn on_report(&mut self, _: &View, mesh: &MeshReport) {
        let local = &self.local;
        let masters = local.listed();
        let is_due = |peer: &NodeName, offer: &mut Offer| {
            masters.contains(peer) || offer.since.elapsed() >= AGENT_OFFER_DELAY
        };
        let due: Vec<_> = lock(&self.replication)
            .offers
            .extract_if(.., is_due)
            .collect();
        for (peer, offer) in due {
            let trust = local.trust(mesh);
            let merged = local.update(|state| {
                let outcome = trust.merge(state, &offer.lists);
                trust.countersign(state, &local.identity);
                outcome
            });
            match merged {
                Ok(outcome) => {
                    self.outcomes.insert(peer, outcome);
                    if !local.needs_reload() {
                        *lock(&local.error) = None;
                    }
                }
                Err(error) => *lock(&local.error) = Some(error),
            }
        }
    }

    fn on_command(&mut self, view: &View, mesh: &MeshReport, command: Value, responder: Responder) {
        self.local.observe(view);
        match serde_json::from_value(command) {
            Ok(command) => commands::run(
                self.local.clone(),
                &self.runtime,
                view,
                mesh,
                command,
                responder,
            ),
            Err(error) => responder.reject(error),
        }
    }

    fn problems(&self, view: &View, _: &MeshReport) -> Vec<Diagnostic> {
        let local = &self.local;
        let mut problems: Vec<Diagnostic> = lock(&local.error).iter().cloned().collect();
        problems.extend(lock(&local.leave_error).clone());
        problems.extend(local.migration_error());
        problems.extend(lock(&local.reconciler).problems(Instant::now()));
        let online = view.peers.iter().filter(|peer| peer.is_online);
        problems.extend(online.map(|peer| &peer.name).find_map(|peer| {
            match self.outcomes.get(peer)? {
                Outcome::UpToDate => None,
                Outcome::Unverified => Some(diagnostic!(W_MASTERS_LIST::unverified, peer)),
                Outcome::Conflict => Some(diagnostic!(W_MASTERS_LIST::conflict, peer)),
            }
        }));
        let listed = local.listed();
        if listed.contains(&local.name) && !local.is_master() && !local.needs_reload() {
            problems.push(diagnostic!(W_MASTERS_LIST::no_key));
        }
        if listed.first() == Some(&local.name) && listed.len().is_multiple_of(2) {
            problems.push(diagnostic!(W_MASTERS_EVEN, count = listed.len()));
        }
        problems
    }
}
