//! Runs the state machine of an ingress node for one version of the cluster's setup.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use blake2::{Blake2s256, Digest};
use hepto_base::name::NodeName;
use hepto_base::{PersistentClock, Timestamp};
use hepto_ddns::{Client, Failure, Settings, Tasks, Update, send_update};
use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_ingress_failover::{Action, CheckResult, DnsRole, FamilyState, Ingress, Inputs, Message};
use hepto_kube::Enter;
use zeroize::Zeroizing;

use super::THREAD_NAME;
use super::files::{Files, Saved};
use super::lookup::lookup;
use crate::check_client::{check, serves_a_site};
use crate::model::setup::{Dns, Setup};

const PROVIDER_CONNECT_TIMEOUT: Duration = Duration::from_secs(6);

pub(super) struct OwnNode {
    pub setup: Arc<Setup>,
    pub ingress: Ingress,
    clock: PersistentClock,
    enter: Enter,
    tasks: Tasks<OwnNode>,
    was_failing: bool,
    is_ipv6_only: bool,
    /// The node has only IPv6, and the provider only IPv4.
    lacks_ipv4: bool,
    /// What was last logged.
    logged_role: Option<DnsRole>,
    logged_codes: Vec<Code>,
}

impl OwnNode {
    pub fn new(name: &NodeName, setup: Arc<Setup>, files: &Files, enter: Enter) -> Self {
        let Saved { state } = files.state.get().cloned().unwrap_or_default();
        OwnNode {
            ingress: Ingress::new(name, &convert(&setup), state, files.clock.now()),
            setup,
            clock: files.clock,
            enter,
            tasks: Tasks::new(THREAD_NAME),
            was_failing: false,
            is_ipv6_only: false,
            lacks_ipv4: false,
            logged_role: None,
            logged_codes: Vec::new(),
        }
    }

    /// Returns the messages to send. The controller and the sites' `hosts` are checked on the
    /// overlay address `local`.
    pub fn poll(
        &mut self,
        inputs: &Inputs,
        local: IpAddr,
        hosts: &[String],
        files: &mut Files,
    ) -> Vec<(NodeName, Message)> {
        self.is_ipv6_only = inputs.network.ipv4.is_none() && !inputs.network.ipv6.is_empty();
        while let Some(finish) = self.tasks.pop_finished() {
            finish(self);
        }
        let now = self.clock.now();
        let actions = self.ingress.poll(inputs, now);
        // Before an update starts, so that a crash cannot hide it from the rate limit.
        let state = self.ingress.state();
        files.state.set(Some(Saved { state }));
        self.log_changes(now);
        let start = |action| self.start(action, local, hosts);
        actions.into_iter().filter_map(start).collect()
    }

    /// Starts a thread for the action, or returns its message.
    fn start(
        &mut self,
        action: Action,
        local: IpAddr,
        hosts: &[String],
    ) -> Option<(NodeName, Message)> {
        let setup = self.setup.clone();
        let enter = self.enter.clone();
        match action {
            Action::Send(to, message) => return Some((to, message)),
            Action::CheckLocal => {
                let request = move |()| check(local, &setup.settings.check_id);
                let work = move || Some(enter().map_or(CheckResult::Inconclusive, request));
                self.start_check(work, Ingress::on_local_check);
            }
            Action::Check(address) => self.start_check(
                move || Some(check(address, &setup.settings.check_id)),
                move |ingress, result, _| ingress.on_check(address, result),
            ),
            Action::CheckProvider => self.start_check(
                move || Some(reaches_provider(&provider(&setup)?, &enter)),
                |ingress, is_reachable, _| ingress.on_provider_check(is_reachable),
            ),
            Action::CheckSites => {
                let hosts = hosts.to_vec();
                let work = move || enter().ok().and_then(|()| serves_a_site(local, &hosts));
                self.start_check(work, |ingress, serves, _| ingress.on_site_check(serves));
            }
            Action::Lookup => self.start_lookup(),
            Action::Update {
                slot,
                settings,
                update,
            } => self.start_update(slot, settings, update),
        }
        None
    }

    /// A check without a result times out.
    fn start_check<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> Option<T> + Send + 'static,
        on_result: impl FnOnce(&mut Ingress, T, Timestamp) + 'static,
    ) {
        self.tasks.spawn(work, |own, result| {
            if let Some(result) = result.flatten() {
                on_result(&mut own.ingress, result, own.clock.now());
            }
        });
    }

    fn start_lookup(&mut self) {
        let names = self.setup.settings.names.clone();
        let provider = provider(&self.setup);
        let is_ipv6_only = self.is_ipv6_only;
        let work = move || {
            let lookups = names.iter().map(|name| lookup(name, provider.as_ref()));
            let mut clients = provider.iter().flat_map(Client::resolve);
            let lacks_ipv4 = is_ipv6_only && clients.any(|client| client.is_ipv4_only());
            (lookups.collect::<Vec<_>>(), lacks_ipv4)
        };
        self.tasks.spawn(work, |own, result| {
            let (lookups, lacks_ipv4) = result.unwrap_or((Vec::new(), own.lacks_ipv4));
            own.lacks_ipv4 = lacks_ipv4;
            own.ingress.on_lookup(lookups, own.clock.now());
        });
    }

    fn start_update(&mut self, slot: usize, settings: Settings, update: Update) {
        let setup = self.setup.clone();
        let enter = self.enter.clone();
        let name = settings.name.clone();
        let work = move || send_update(&settings, update, setup.token.expose(), &*enter);
        self.tasks.spawn(work, move |own, result| {
            let result = result.unwrap_or_else(|| Err(Failure::io("the update thread failed")));
            if result.is_ok() {
                tracing::info!(%name, "pointed the DNS name to this node");
            }
            own.ingress.on_update(slot, update, result, own.clock.now());
        });
    }

    fn log_changes(&mut self, now: Timestamp) {
        let role = self.ingress.dns_role();
        if let Some(role) = role.filter(|role| Some(*role) != self.logged_role) {
            tracing::info!(
                role = role.to_string(),
                "the ingress node's DNS role has changed"
            );
        }
        let problems = self.problems(now);
        let is_new = |problem: &&Diagnostic| !self.logged_codes.contains(&problem.code());
        problems.iter().filter(is_new).for_each(Diagnostic::log);
        self.logged_role = role;
        self.logged_codes = problems.iter().map(Diagnostic::code).collect();
    }

    /// Returns true once each time that a reachable address starts to fail.
    pub fn has_started_to_fail(&mut self) -> bool {
        let is_failing = self.ingress.is_failing();
        !std::mem::replace(&mut self.was_failing, is_failing) && is_failing
    }

    /// Whether visitors reach this node in the family of `address`.
    pub fn is_reachable(&self, address: IpAddr, now: Timestamp) -> bool {
        self.ingress.families(now)[usize::from(address.is_ipv6())].state == FamilyState::Reachable
    }

    pub fn problems(&self, now: Timestamp) -> Vec<Diagnostic> {
        let mut problems = self.ingress.problems(now);
        if let Some(name) = self.setup.settings.names.first()
            && self.lacks_ipv4
        {
            problems.insert(0, diagnostic!(W_DDNS_IPV6_ONLY, name));
        }
        problems
    }
}

/// A provider that only a later release knows disables this node's updates.
fn provider(setup: &Setup) -> Option<Settings> {
    setup.settings.dns.as_ref().and_then(Dns::settings)
}

/// Takes the same path as an update: the host's resolver, and then the node's uplink.
fn reaches_provider(provider: &Settings, enter: &Enter) -> bool {
    let client = Client::resolve(provider);
    client.is_ok_and(|client| enter().is_ok() && client.can_connect(PROVIDER_CONNECT_TIMEOUT))
}

fn convert(setup: &Setup) -> hepto_ingress_failover::Setup {
    let json = Zeroizing::new(serde_json::to_vec(setup).expect("the setup has only string keys"));
    let digest = Blake2s256::digest(&*json);
    hepto_ingress_failover::Setup {
        check_id: setup.settings.check_id.clone(),
        names: setup.settings.names.clone(),
        provider: provider(setup),
        token_version: u64::from_be_bytes(std::array::from_fn(|index| digest[index])),
    }
}
