//! Runs the state machine of an ingress node for one version of the cluster's setup.

use std::net::IpAddr;
use std::sync::Arc;

use blake2::{Blake2s256, Digest};
use hepto_ddns::{Failure, Families, Provider, Receipt, Settings, Usage};
use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_ingress_failover::{
    Action, CheckResult, DnsRole, FamilyState, Ingress, Inputs, Lookup, Message,
};
use hepto_kube::ingress::Setup;
use hepto_net::Netns;
use zeroize::Zeroizing;

use super::store::Store;
use super::task::{self, Tasks};
use crate::status::IngressStatus;

/// The result of an [`Action`].
enum Output {
    Check(CheckResult),
    Provider(bool),
    Sites(Option<bool>),
    Lookup {
        lookups: Vec<Lookup>,
        lacks_ipv4: bool,
    },
    Update(Result<Receipt, Failure>),
}

pub(super) struct OwnNode {
    setup: Arc<Setup>,
    provider: Option<Settings>,
    netns: Netns,
    ingress: Ingress,
    tasks: Tasks<Action, Output>,
    was_failing: bool,
    is_ipv6_only: bool,
    /// The node has only IPv6, and the provider only IPv4.
    lacks_ipv4: bool,
    /// What was last logged.
    logged_role: Option<DnsRole>,
    logged_codes: Vec<Code>,
}

impl OwnNode {
    pub fn new(name: &str, setup: Arc<Setup>, store: &Store, netns: Netns) -> Self {
        let converted = convert(&setup);
        OwnNode {
            ingress: Ingress::new(name, &converted, store.state(), store.now()),
            provider: converted.provider,
            setup,
            netns,
            tasks: Tasks::default(),
            was_failing: false,
            is_ipv6_only: false,
            lacks_ipv4: false,
            logged_role: None,
            logged_codes: Vec::new(),
        }
    }

    pub fn setup(&self) -> &Setup {
        &self.setup
    }

    pub fn on_message(&mut self, from: &str, message: Message, now: u64) {
        self.ingress.on_message(from, message, now);
    }

    /// Returns the messages to send. The controller and the sites' `hosts` are checked on the
    /// overlay address `local`.
    pub fn poll(
        &mut self,
        inputs: &Inputs,
        local: IpAddr,
        hosts: &[String],
        store: &mut Store,
    ) -> Vec<(String, Message)> {
        let now = store.now();
        self.is_ipv6_only = inputs.network.ipv4.is_none() && !inputs.network.ipv6.is_empty();
        for (action, output) in self.tasks.take_finished() {
            self.finish(action, output, now);
        }
        let actions = self.ingress.poll(inputs, now);
        // Before an update starts, so that a crash cannot hide it from the rate limit.
        store.save_state(self.ingress.state());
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
    ) -> Option<(String, Message)> {
        let (setup, provider, netns) = (
            self.setup.clone(),
            self.provider.clone(),
            self.netns.clone(),
        );
        let is_ipv6_only = self.is_ipv6_only;
        let work: Box<dyn FnOnce() -> Output + Send> = match action.clone() {
            Action::Send(to, message) => return Some((to, message)),
            Action::CheckLocal => Box::new(move || {
                Output::Check(task::check_local(local, &setup.settings.check_id, &netns))
            }),
            Action::Check(address) => {
                Box::new(move || Output::Check(task::check(address, &setup.settings.check_id)))
            }
            Action::CheckProvider => Box::new(move || {
                Output::Provider(provider.is_some_and(|it| task::check_provider(&it, &netns)))
            }),
            Action::CheckSites => {
                let hosts = hosts.to_vec();
                Box::new(move || Output::Sites(task::serves_a_site(local, &hosts, &netns)))
            }
            Action::Lookup => Box::new(move || {
                let names = setup.settings.names.iter();
                let provider = provider.as_ref();
                Output::Lookup {
                    lookups: names.map(|name| task::lookup(name, provider)).collect(),
                    lacks_ipv4: is_ipv6_only && provider.is_some_and(task::is_ipv4_only),
                }
            }),
            Action::Update {
                settings, update, ..
            } => Box::new(move || {
                Output::Update(task::update(
                    &settings,
                    update,
                    setup.token.expose(),
                    &netns,
                ))
            }),
        };
        self.tasks.spawn(action, work);
        None
    }

    /// `output` is `None` if the thread failed.
    fn finish(&mut self, action: Action, output: Option<Output>, now: u64) {
        let ingress = &mut self.ingress;
        match (action, output) {
            (Action::CheckLocal, Some(Output::Check(result))) => {
                ingress.on_local_check(result, now)
            }
            (Action::Check(address), Some(Output::Check(result))) => {
                ingress.on_check(address, result)
            }
            (_, Some(Output::Provider(is_reachable))) => ingress.on_provider_check(is_reachable),
            (_, Some(Output::Sites(Some(is_served)))) => ingress.on_site_check(is_served),
            (
                _,
                Some(Output::Lookup {
                    lookups,
                    lacks_ipv4,
                }),
            ) => {
                self.lacks_ipv4 = lacks_ipv4;
                ingress.on_lookup(lookups, now);
            }
            (Action::Lookup, _) => ingress.on_lookup(Vec::new(), now),
            (
                Action::Update {
                    slot,
                    settings,
                    update,
                },
                output,
            ) => {
                let result = match output {
                    Some(Output::Update(result)) => result,
                    _ => Err(task::failure("the update thread failed")),
                };
                if result.is_ok() {
                    tracing::info!(name = %settings.name, "pointed the DNS name to this node");
                }
                ingress.on_update(slot, update, result, now);
            }
            // A check without a result times out.
            _ => {}
        }
    }

    fn log_changes(&mut self, now: u64) {
        let role = self.ingress.dns_role();
        if let Some(role) = role.filter(|it| Some(*it) != self.logged_role) {
            tracing::info!(
                role = role.name(),
                "the ingress node's DNS role has changed"
            );
        }
        let problems = self.problems(now);
        let new = problems
            .iter()
            .filter(|it| !self.logged_codes.contains(&it.code()));
        new.for_each(Diagnostic::log);
        self.logged_role = role;
        self.logged_codes = problems.iter().map(Diagnostic::code).collect();
    }

    /// Returns true once each time that a reachable address starts to fail.
    pub fn has_started_to_fail(&mut self) -> bool {
        let is_failing = self.ingress.is_failing();
        !std::mem::replace(&mut self.was_failing, is_failing) && is_failing
    }

    /// Whether visitors reach this node in the family of `address`.
    pub fn is_reachable(&self, address: IpAddr, now: u64) -> bool {
        self.ingress.families(now)[usize::from(address.is_ipv6())].state == FamilyState::Reachable
    }

    pub fn status(&self, now: u64) -> IngressStatus {
        let [ipv4, ipv6] = self.ingress.families(now).map(|it| Some(it.into()));
        IngressStatus {
            ipv4,
            ipv6,
            dns: self.ingress.dns_role().map(|it| it.name().to_owned()),
            names: self
                .ingress
                .names(now)
                .into_iter()
                .map(Into::into)
                .collect(),
            ..IngressStatus::default()
        }
    }

    pub fn problems(&self, now: u64) -> Vec<Diagnostic> {
        let name = self
            .setup
            .settings
            .names
            .first()
            .filter(|_| self.lacks_ipv4);
        let unreachable = name.map(|name| diagnostic!(W_DDNS_IPV6_ONLY, name));
        unreachable
            .into_iter()
            .chain(self.ingress.problems(now))
            .collect()
    }

    pub fn usage(&self, now: u64) -> Vec<Usage> {
        self.ingress.usage(now)
    }
}

/// A provider that only a later release knows disables this node's updates.
fn convert(setup: &Setup) -> hepto_ingress_failover::Setup {
    let provider = setup.settings.dns.as_ref().and_then(|dns| {
        Some(Settings {
            name: String::new(),
            provider: Provider::ALL
                .into_iter()
                .find(|it| it.name() == dns.provider)?,
            url: dns.url.clone(),
            username: dns.username.clone(),
            families: (!dns.families.is_empty()).then(|| Families::from_names(&dns.families)),
            combine_addresses: dns.combine_addresses,
        })
    });
    let json = Zeroizing::new(serde_json::to_vec(setup).expect("the setup has only string keys"));
    let digest = Blake2s256::digest(&*json);
    hepto_ingress_failover::Setup {
        check_id: setup.settings.check_id.clone(),
        names: setup.settings.names.clone(),
        provider,
        token_version: digest[..8]
            .iter()
            .fold(0, |all, it| all << 8 | u64::from(*it)),
    }
}
