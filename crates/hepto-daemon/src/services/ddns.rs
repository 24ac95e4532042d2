//! Drives the dynamic DNS client. Each update or lookup runs on a short-lived thread, so an idle
//! client has no thread, connection or token in memory.

mod store;

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use hepto_base::PersistentClock;
use hepto_config::secret_file::quote;
use hepto_ddns::store::Store;
use hepto_ddns::{Action, Client, Failure, OwnName, Record, Tasks, Update, Updater, Usage};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_net::Netns;
use hepto_portmap::PortMapper;
use hepto_portmap::{Outcome, State as MappingState, is_public};
use hepto_service::{Context, MeshReport, Service, View};
use hepto_status::DdnsStatus;

use super::public_addresses::{self, MeshView};
use super::rate_limits::RateLimits;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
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
    store: Store<store::Saved>,
    clock: PersistentClock,
    name: OwnName,
    /// At most one runs at a time.
    tasks: Tasks<Ddns>,
    mesh: MeshView,
    rate_limits: RateLimits,
    is_behind_cgnat: bool,
    is_ipv6_only: bool,
    is_provider_ipv4_only: bool,
    started: Instant,
}

impl Ddns {
    /// Returns `None` without `[ddns]`.
    pub fn new(context: &Context, rate_limits: &RateLimits) -> Option<Self> {
        let config = context.config;
        let ddns = config.ddns.clone()?;
        let mut store = store::open(&config.node_directory());
        let saved = |index| store::state(&store, &ddns.settings, index);
        Some(Ddns {
            name: OwnName::new(&ddns.settings, saved),
            config: ddns,
            netns: context.netns.clone(),
            clock: store.resume_clock(),
            store,
            tasks: Tasks::new("hepto-ddns"),
            mesh: MeshView::default(),
            rate_limits: rate_limits.clone(),
            is_behind_cgnat: false,
            is_ipv6_only: false,
            is_provider_ipv4_only: false,
            started: Instant::now(),
        })
    }

    /// Collects the result of the running action, and starts the next one that is due. `own` are
    /// the uplink's addresses, and `ingress` is the use of rate limits by the ingress names.
    fn poll(&mut self, own: &[IpAddr], mappings: &[Outcome], ingress: &[Usage]) {
        self.is_ipv6_only = public_addresses::is_ipv6_only(own);
        if let Some(finish) = self.tasks.pop_finished() {
            let before: Vec<_> = self
                .current_problems()
                .iter()
                .map(Diagnostic::code)
                .collect();
            finish(self);
            let mut new = self.current_problems();
            new.retain(|problem| !before.contains(&problem.code()));
            new.iter().for_each(Diagnostic::log);
        }
        // The router's response reveals CGNAT, whose address must not be published.
        let is_pending = |mapping: &Outcome| {
            mapping.route.own.is_ipv4() && mapping.state == MappingState::Pending
        };
        let is_waiting = mappings.iter().any(is_pending) && self.started.elapsed() < STARTUP_TIME;
        if self.tasks.is_empty() && !is_waiting {
            self.start_due_action(own, mappings, ingress);
        }
        let states = self.name.updaters.iter().map(Updater::state).cloned();
        store::save(&mut self.store, &self.config.settings, states.collect());
        self.store.retry(Instant::now());
    }

    fn start_due_action(&mut self, own: &[IpAddr], mappings: &[Outcome], ingress: &[Usage]) {
        let is_automatic = self.config.settings.families.is_none();
        self.is_behind_cgnat = is_automatic && public_addresses::is_behind_cgnat(own, mappings);
        let network = public_addresses::network(own, mappings, &self.mesh, self.is_behind_cgnat);
        let modified = self
            .config
            .token_file
            .metadata()
            .map(|file| (file.mtime(), file.mtime_nsec()));
        let (seconds, nanoseconds) = modified.unwrap_or_default();
        let token_version = ((seconds << 30) | nanoseconds).cast_unsigned();
        let now = self.clock.now();
        match self.name.poll(&network, ingress, token_version, now) {
            Some((index, Action::Update(update))) => self.start_update(index, update),
            Some((index, Action::Lookup)) => self.start_lookup(index),
            None => {}
        }
    }

    fn start_update(&mut self, index: usize, update: Update) {
        let config = self.config.clone();
        let netns = self.netns.clone();
        let work = move || {
            let token = config.read_token();
            let (token, _) = token.map_err(|error| Failure::Io(error.message()))?;
            hepto_ddns::send_update(&config.settings, update, &token, || netns.enter())
        };
        self.tasks.spawn(work, move |ddns, result| {
            let result = result.unwrap_or_else(|| Err(Failure::io("the update thread failed")));
            if result.is_ok() {
                tracing::info!(name = %ddns.config.settings.name, "sent an update of the DNS name");
            }
            ddns.name.updaters[index].on_update(update, result, ddns.clock.now());
        });
    }

    fn start_lookup(&mut self, index: usize) {
        let settings = self.config.settings.clone();
        let work = move || {
            let client = Client::resolve(&settings);
            let record = lookup(&settings.name, client.is_ok());
            (record, client.is_ok_and(|client| client.is_ipv4_only()))
        };
        self.tasks.spawn(work, move |ddns, result| {
            let (record, is_ipv4_only) = result.unwrap_or((None, ddns.is_provider_ipv4_only));
            ddns.is_provider_ipv4_only = is_ipv4_only;
            ddns.name.updaters[index].on_lookup(record, ddns.clock.now());
        });
    }

    /// The section of `status`.
    pub fn status(&self) -> DdnsStatus {
        let now = self.clock.now();
        let updaters = &self.name.updaters;
        let updated_at = updaters.iter().filter_map(Updater::updated_at).max();
        DdnsStatus {
            name: self.config.settings.name.clone(),
            provider: self.config.settings.provider.name().to_owned(),
            up_to_date: self.name.is_current(now),
            addresses: updaters.iter().flat_map(Updater::addresses).collect(),
            update_age_s: updated_at.map(|at| now.duration_since(at).into()),
        }
    }

    fn current_problems(&self) -> Vec<Diagnostic> {
        let now = self.clock.now();
        let name = &self.config.settings.name;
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

impl Service for Ddns {
    fn name(&self) -> &'static str {
        "ddns"
    }

    fn interval(&self) -> Duration {
        POLL_INTERVAL
    }

    fn tick(&mut self, view: &View) {
        let mappings = view.port_mapper.map_or_else(Vec::new, PortMapper::outcomes);
        let sites = self.rate_limits.sites.borrow().clone();
        self.poll(view.uplink_addresses, &mappings, &sites);
        let usage = self.name.usage(self.clock.now());
        self.rate_limits.node_name.replace(Some(usage));
    }

    fn report_interval(&self) -> Option<Duration> {
        Some(REPORT_INTERVAL)
    }

    fn on_report(&mut self, view: &View, mesh: &MeshReport) {
        self.mesh = MeshView::new(mesh, view.uplink_addresses);
    }

    fn problems(&self, _: &View, _: &MeshReport) -> Vec<Diagnostic> {
        self.current_problems()
    }
}

/// Resolves the name. Returns `None` if the result says nothing about the public record.
fn lookup(name: &str, has_resolver: bool) -> Option<Record> {
    let Some(addresses) = hepto_ddns::lookup(name) else {
        return has_resolver.then(Record::default);
    };
    let addresses: Vec<IpAddr> = addresses.into_iter().collect();
    // A private address comes from `/etc/hosts` or split-horizon DNS.
    let is_override = |address: &IpAddr| address.is_ipv4() && !is_public(*address);
    (!addresses.iter().any(is_override)).then(|| public_addresses::public(&addresses))
}
