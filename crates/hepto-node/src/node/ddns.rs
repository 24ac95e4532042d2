//! Drives the dynamic DNS client. Each update or lookup runs on a short-lived thread, so an idle
//! client has no thread, connection or token in memory.

pub(super) mod network;
mod store;
mod task;

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use hepto_config::Config;
use hepto_config::secret::quote;
use hepto_ddns::{Action, Failure, NodeName, Updater, Usage};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_mesh_io::driver::{Command, Mesh, Report};
use hepto_net::Netns;
use hepto_portmap::{Outcome, State as MappingState};
use tokio::sync::oneshot;

use crate::status::DdnsStatus;
use network::MeshView;
use store::Store;
use task::TaskResult;

/// Max time after the start that the client waits for the router to respond.
const STARTUP_TIME: Duration = Duration::from_secs(30);
/// Time after the start from which the lack of a public address is a problem.
const NO_ADDRESS_DELAY: Duration = Duration::from_secs(60);
/// Interval between mesh reports while the number of connected peers is unchanged.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// The dynamic DNS client of a running node.
pub struct Ddns {
    config: hepto_config::Ddns,
    netns: Netns,
    store: Store,
    name: NodeName,
    /// The running action and the index of its updater.
    task: Option<(usize, Action, JoinHandle<TaskResult>)>,
    mesh_view: MeshView,
    pending_report: Option<oneshot::Receiver<Report>>,
    /// When the last report was requested, and the number of connected peers at that time.
    last_report: Option<(Instant, usize)>,
    is_behind_cgnat: bool,
    is_ipv6_only: bool,
    is_provider_ipv4_only: bool,
    started: Instant,
}

impl Ddns {
    /// Returns `None` without `[ddns]`.
    pub fn new(config: &Config, netns: Netns) -> Option<Self> {
        let ddns = config.ddns.clone()?;
        let store = Store::open(&config.node_directory(), &ddns.settings);
        Some(Ddns {
            name: NodeName::new(&ddns.settings, |index| store.state(index)),
            config: ddns,
            netns,
            store,
            task: None,
            mesh_view: MeshView::default(),
            pending_report: None,
            last_report: None,
            is_behind_cgnat: false,
            is_ipv6_only: false,
            is_provider_ipv4_only: false,
            started: Instant::now(),
        })
    }

    /// Collects the result of the running action, and starts the next one that is due. `own` are
    /// the uplink's addresses, `connected` is the number of connected peers, and `ingress` is the
    /// use of rate limits by the ingress names.
    pub fn poll(
        &mut self,
        own: &[IpAddr],
        mappings: &[Outcome],
        mesh: &Mesh,
        connected: usize,
        ingress: &[Usage],
    ) {
        self.is_ipv6_only = network::is_ipv6_only(own);
        self.refresh_mesh_view(own, mesh, connected);
        if let Some((index, action, thread)) = self.task.take_if(|task| task.2.is_finished()) {
            let result = thread.join().ok();
            self.finish(index, action, result);
        }
        // The router's response reveals CGNAT, whose address must not be published.
        let is_pending = |it: &Outcome| it.route.own.is_ipv4() && it.state == MappingState::Pending;
        let is_waiting = mappings.iter().any(is_pending) && self.started.elapsed() < STARTUP_TIME;
        if self.task.is_none() && !is_waiting {
            self.start_due_action(own, mappings, ingress);
        }
        self.store
            .save(self.name.updaters.iter().map(Updater::state));
    }

    fn refresh_mesh_view(&mut self, own: &[IpAddr], mesh: &Mesh, connected: usize) {
        if let Some(Ok(report)) = self.pending_report.as_mut().map(|it| it.try_recv()) {
            self.mesh_view = MeshView::new(&report.core, own);
            self.pending_report = None;
        }
        let is_fresh =
            |(at, before): (Instant, usize)| before == connected && at.elapsed() < REPORT_INTERVAL;
        if !self.last_report.is_some_and(is_fresh) {
            let (sender, receiver) = oneshot::channel();
            mesh.command(Command::Report(sender));
            self.pending_report = Some(receiver);
            self.last_report = Some((Instant::now(), connected));
        }
    }

    fn start_due_action(&mut self, own: &[IpAddr], mappings: &[Outcome], ingress: &[Usage]) {
        let is_automatic = self.config.settings.families.is_none();
        self.is_behind_cgnat = is_automatic && network::is_behind_cgnat(own, mappings);
        let network = network::network(own, mappings, &self.mesh_view, self.is_behind_cgnat);
        let modified = (self.config.token_file.metadata()).map(|it| (it.mtime(), it.mtime_nsec()));
        let (seconds, nanoseconds) = modified.unwrap_or_default();
        let token_version = ((seconds << 30) | nanoseconds).cast_unsigned();
        let now = self.store.now();
        let Some((index, action)) = self.name.poll(&network, ingress, token_version, now) else {
            return;
        };
        let (config, netns) = (self.config.clone(), self.netns.clone());
        let builder = thread::Builder::new().name("hepto-ddns".into());
        match builder.spawn(move || task::run(action, &config, &netns)) {
            Ok(thread) => self.task = Some((index, action, thread)),
            Err(_) => self.finish(index, action, None),
        }
    }

    /// `result` is `None` if the thread did not start, or panicked.
    fn finish(&mut self, index: usize, action: Action, result: Option<TaskResult>) {
        let (now, name) = (self.store.now(), &self.config.settings.name);
        let before: Vec<_> = self.problems().iter().map(Diagnostic::code).collect();
        let updater = &mut self.name.updaters[index];
        match (action, result) {
            (Action::Update(update), Some(TaskResult::Update(result))) => {
                if result.is_ok() {
                    tracing::info!(%name, "sent an update of the DNS name");
                }
                updater.on_update(update, result, now);
            }
            (Action::Update(update), _) => {
                let failure = Failure::Io("the update thread failed".to_owned());
                updater.on_update(update, Err(failure), now);
            }
            (
                Action::Lookup,
                Some(TaskResult::Lookup {
                    record,
                    is_provider_ipv4_only,
                }),
            ) => {
                self.is_provider_ipv4_only = is_provider_ipv4_only;
                updater.on_lookup(record, now);
            }
            (Action::Lookup, _) => updater.on_lookup(None, now),
        }
        let problems = self.problems();
        let new = problems
            .iter()
            .filter(|problem| !before.contains(&problem.code()));
        new.for_each(Diagnostic::log);
    }

    /// This name's use of the provider's rate limit.
    pub fn usage(&self) -> Usage {
        self.name.usage(self.store.now())
    }

    /// The section of `status`.
    pub fn status(&self) -> DdnsStatus {
        let (now, updaters) = (self.store.now(), &self.name.updaters);
        let updated_at = updaters.iter().filter_map(Updater::updated_at).max();
        DdnsStatus {
            name: self.config.settings.name.clone(),
            provider: self.config.settings.provider.name().to_owned(),
            up_to_date: self.name.is_current(now),
            addresses: updaters.iter().flat_map(Updater::addresses).collect(),
            update_age_s: updated_at.map(|at| now.saturating_sub(at)),
        }
    }

    /// The current problems.
    pub fn problems(&self) -> Vec<Diagnostic> {
        let (now, name) = (self.store.now(), &self.config.settings.name);
        if self.is_ipv6_only && self.is_provider_ipv4_only {
            return vec![diagnostic!(W_DDNS_IPV6_ONLY, name)];
        }
        let file = quote(&self.config.token_file);
        let problem = |updater: &Updater| updater.problem(&file, now);
        let mut problems: Vec<Diagnostic> = self.name.updaters.iter().filter_map(problem).collect();
        problems.dedup();
        if self.is_behind_cgnat {
            problems.push(diagnostic!(W_DDNS_CGNAT, name));
        }
        let has_address = self.name.updaters.iter().any(Updater::has_address);
        if !has_address && self.started.elapsed() > NO_ADDRESS_DELAY {
            problems.push(diagnostic!(W_DDNS_NO_ADDRESS, name));
        }
        problems
    }
}
