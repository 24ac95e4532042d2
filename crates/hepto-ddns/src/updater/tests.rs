//! Runs the updater against a simulated provider, with simulated time.

mod families;
mod limits;
mod server;
mod verification;

use std::time::Duration;

use hepto_base::{Seconds, Timestamp};
use hepto_diagnostic::{Code, Diagnostic, diagnostic};

use super::verification::DRIFT_TIME;
use super::*;
use crate::request::exchange;
use crate::{OwnName, Usage};
use server::Server;

const DAY: u64 = 86_400;
const FIRST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const SECOND: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);

fn ipv6(prefix: u16, host: u16) -> Ipv6Addr {
    Ipv6Addr::new(0x2001, 0xdb8, prefix, 0, 0, 0, 0, host)
}

struct Simulation {
    settings: Settings,
    name: OwnName,
    network: Network,
    /// The source address that the provider sees.
    source: Ipv4Addr,
    server: Server,
    has_resolver: bool,
    /// For how long the resolver remembers that a family has no record.
    negative_ttl: Duration,
    /// When that expires for IPv4 and for IPv6.
    negative_expiry: [Timestamp; 2],
    ingress: Vec<Usage>,
    /// Seconds between polls.
    step: u64,
    failure: Option<Failure>,
    token_version: u64,
    now: Timestamp,
    updates: Vec<(Timestamp, Update)>,
}

impl Simulation {
    /// A dual-stack node behind NAT, with a peer that reports its address. It publishes one scope.
    fn new(provider: Provider) -> Self {
        let mut settings = Settings::example(provider);
        settings.families = Some(settings.scopes()[0]);
        Simulation::with_settings(settings)
    }

    fn with_settings(settings: Settings) -> Self {
        Simulation {
            name: OwnName::new(&settings, |_| State::default()),
            settings,
            network: Network {
                ipv4: Some(Ipv4::Source),
                ipv6: vec![ipv6(1, 1)],
                reported: [FIRST].into(),
                has_remote_peer: true,
            },
            source: FIRST,
            server: Server::default(),
            has_resolver: true,
            negative_ttl: Duration::ZERO,
            negative_expiry: [Timestamp::EPOCH; 2],
            ingress: Vec::new(),
            step: 5,
            failure: None,
            token_version: 1,
            now: Timestamp(1_000_000),
            updates: Vec::new(),
        }
    }

    /// Like [`Simulation::new`], after the first update.
    fn settled(provider: Provider) -> Self {
        let mut simulation = Simulation::new(provider);
        assert_eq!(simulation.run(3600), 1);
        assert!(simulation.is_current());
        simulation
    }

    /// Returns the number of updates.
    fn run(&mut self, seconds: u64) -> usize {
        let before = self.updates.len();
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            let now = self.now;
            while let Some((index, action)) =
                self.name
                    .poll(&self.network, &self.ingress, self.token_version, now)
            {
                if let Action::Update(update) = action {
                    self.updates.push((now, update));
                    let result = self.apply(update);
                    self.name.updaters[index].on_update(update, result, now);
                } else {
                    let record = self.has_resolver.then(|| self.resolve());
                    self.name.updaters[index].on_lookup(record, now);
                }
            }
            self.now += Duration::from_secs(self.step);
        }
        if self.settings.provider == Provider::Desec {
            let is_allowed =
                |three: &[(Timestamp, Update)]| three[2].0 > three[0].0 + Duration::from_secs(120);
            assert!(self.updates.windows(3).all(is_allowed), "deSEC's limit");
        }
        self.updates.len() - before
    }

    fn resolve(&mut self) -> Record {
        let mut record = self.server.record.clone();
        let is_missing = [record.ipv4.is_empty(), record.ipv6.is_empty()];
        for (expiry, is_missing) in self.negative_expiry.iter_mut().zip(is_missing) {
            if is_missing && self.now >= *expiry {
                *expiry = self.now + self.negative_ttl;
            }
        }
        if self.now < self.negative_expiry[0] {
            record.ipv4.clear();
        }
        if self.now < self.negative_expiry[1] {
            record.ipv6.clear();
        }
        record
    }

    fn apply(&mut self, update: Update) -> Result<Receipt, Failure> {
        self.failure.clone().map_or(Ok(()), Err)?;
        if self.settings.provider == Provider::Cloudflare {
            return Ok(self.server.replace(update.target, self.source));
        }
        exchange(&self.settings, "token", update, |request| {
            Ok(self
                .server
                .handle(self.settings.provider, &request.url, self.source))
        })
    }

    fn restart(&mut self) {
        self.name = OwnName::new(&self.settings, |index| {
            self.name.updaters[index].state().clone()
        });
    }

    fn is_current(&self) -> bool {
        self.name.is_current(self.now)
    }

    fn diagnostic(&self) -> Option<Diagnostic> {
        self.name
            .updaters
            .iter()
            .find_map(|updater| updater.problem("file", self.now))
    }

    fn problem(&self) -> Option<Code> {
        self.diagnostic().map(|problem| problem.code())
    }
}

#[test]
fn unchanged_addresses_cause_no_update_even_after_a_restart() {
    for provider in Provider::ALL {
        let mut sim = Simulation::settled(provider);
        assert_eq!(sim.name.updaters[0].addresses().next(), Some(FIRST.into()));
        assert_eq!(sim.run(DAY), 0);
        sim.restart();
        assert_eq!(sim.run(DAY), 0);
        assert_eq!(sim.problem(), None);
    }
}

#[test]
fn reported_change_causes_one_update() {
    for provider in Provider::ALL {
        let mut sim = Simulation::settled(provider);
        sim.source = SECOND;
        sim.network.reported = [SECOND].into();
        assert_eq!(sim.run(15), 1);
        assert_eq!(sim.server.record.ipv4, [SECOND]);
        assert_eq!(sim.run(DAY), 0);
    }
}

#[test]
fn first_report_of_the_published_address_causes_no_update() {
    let mut sim = Simulation::new(Provider::Desec);
    sim.network.reported.clear();
    assert_eq!(sim.run(15), 1);
    sim.network.reported.insert(FIRST);
    assert_eq!(sim.run(DAY), 0);
}

#[test]
fn false_reports_are_never_published_and_cause_few_updates() {
    let mut sim = Simulation::settled(Provider::Desec);
    for host in 10..=250 {
        sim.network.reported = [Ipv4Addr::new(198, 51, 100, host)].into();
        sim.run(30);
        assert_eq!(sim.server.record.ipv4, [FIRST]);
    }
    assert!(sim.updates.len() < 20, "{}", sim.updates.len());
}

#[test]
fn isolated_node_probes_with_backoff() {
    for (provider, max_per_day) in [(Provider::Desec, 150), (Provider::Dyndns2, 10)] {
        let mut sim = Simulation::settled(provider);
        sim.source = SECOND;
        sim.network.has_remote_peer = false;
        assert_eq!(sim.run(15), 1);
        assert_eq!(sim.server.record.ipv4, [SECOND]);
        assert!((4..max_per_day).contains(&sim.run(DAY)));
        sim.source = FIRST;
        sim.run(provider.probe_backoff().max.as_secs() + 10);
        assert_eq!(sim.server.record.ipv4, [FIRST]);
    }
}

#[test]
fn isolated_node_with_a_public_address_does_not_probe() {
    let mut sim = Simulation::new(Provider::Ovh);
    sim.network.ipv4 = Some(Ipv4::Address(SECOND));
    sim.network.has_remote_peer = false;
    assert_eq!(sim.run(DAY), 1);
    assert_eq!(sim.server.record.ipv4, [SECOND]);
}

#[test]
fn family_is_removed_only_after_a_delay() {
    for provider in [Provider::Desec, Provider::DuckDns] {
        let mut sim = Simulation::settled(provider);
        for _ in 0..10 {
            let addresses = std::mem::take(&mut sim.network.ipv6);
            assert_eq!(sim.run(200), 0);
            sim.network.ipv6 = addresses;
            assert_eq!(sim.run(10), 0);
        }
        // A probe keeps the address too.
        sim.network.ipv6.clear();
        sim.network.has_remote_peer = false;
        assert_eq!(sim.run(20), 1);
        assert_eq!(sim.server.record.ipv6, [ipv6(1, 1)]);
        sim.network.has_remote_peer = true;
        assert_eq!(sim.run(DAY), 1);
        assert_eq!(
            (sim.server.record.ipv4.len(), sim.server.record.ipv6.len()),
            (1, 0)
        );
    }
}

#[test]
fn offline_node_leaves_the_name_alone() {
    let mut sim = Simulation::settled(Provider::Desec);
    sim.network = Network::default();
    assert_eq!(sim.run(DAY), 0);
    assert!(!sim.is_current());
}

#[test]
fn record_that_cannot_be_removed_is_reported() {
    let mut sim = Simulation::settled(Provider::Ovh);
    sim.network.ipv4 = None;
    assert_eq!(sim.run(DAY), 0);
    assert_eq!(sim.problem(), Some(Code::W_DDNS_STALE));
}

#[test]
fn disabled_family_is_removed_from_an_existing_record() {
    let mut sim = Simulation::new(Provider::DuckDns);
    sim.server.record.ipv4 = vec![SECOND];
    sim.settings.families = Some(Families::IPV6);
    sim.restart();
    assert_eq!(sim.run(DAY), 1);
    assert_eq!(
        (sim.server.record.ipv4.len(), sim.server.record.ipv6.len()),
        (0, 1)
    );
}

#[test]
fn ipv6_address_changes_only_with_the_prefix() {
    let mut sim = Simulation::settled(Provider::Desec);
    sim.network.ipv6.insert(0, ipv6(1, 2));
    assert_eq!(sim.run(3600), 0);
    sim.network.ipv6.push(ipv6(2, 1));
    assert_eq!(sim.run(3600), 1);
    sim.restart();
    assert_eq!(sim.run(3600), 0);
    assert_eq!(sim.server.record.ipv6, [ipv6(2, 1)]);
}

#[test]
fn drift_is_repaired_with_backoff() {
    let mut sim = Simulation::settled(Provider::Desec);
    sim.server.record = Record::default();
    assert_eq!(sim.run((LOOKUP_INTERVAL + DRIFT_TIME).as_secs() + 600), 1);
    assert_eq!(sim.server.record.ipv4, [FIRST]);
    // Another client keeps overwriting the record.
    let mut repairs = 0;
    for _ in 0..DAY / 200 {
        sim.server.record.ipv6 = vec![ipv6(9, 9)];
        repairs += sim.run(200);
    }
    assert!((2..=5).contains(&repairs), "{repairs}");
    sim.run(600);
    let name = &sim.settings.name;
    assert_eq!(
        sim.diagnostic(),
        Some(diagnostic!(W_DDNS_DRIFT::overwritten, name))
    );
}

#[test]
fn rejection_stops_updates_until_the_token_changes() {
    let mut sim = Simulation::new(Provider::Ovh);
    sim.failure = Some(Failure::Rejected("badauth".into()));
    assert_eq!(sim.run(DAY), 1);
    sim.failure = None;
    sim.restart();
    assert_eq!(sim.run(DAY), 0);
    assert_eq!(sim.problem(), Some(Code::E_DDNS_REJECTED));
    sim.token_version += 1;
    assert_eq!(sim.run(15), 1);
    assert_eq!(sim.problem(), None);
}

#[test]
fn provider_delays_survive_a_restart_and_a_new_token() {
    for (failure, delay) in [
        (Failure::RateLimited(Some(Seconds(5000))), 5000),
        (Failure::RateLimited(Some(Seconds(u64::MAX))), DAY),
        (Failure::Unavailable, 1800),
    ] {
        let mut sim = Simulation::new(Provider::Desec);
        sim.failure = Some(failure);
        assert_eq!(sim.run(10), 1);
        sim.failure = None;
        sim.token_version += 1;
        sim.restart();
        assert_eq!(sim.run(delay - 10), 0);
        assert_eq!(sim.problem(), Some(Code::W_DDNS_UPDATE));
        assert_eq!(sim.run(20), 1);
    }
}

#[test]
fn transient_failures_are_retried_with_backoff() {
    let mut sim = Simulation::new(Provider::Desec);
    sim.failure = Some(Failure::Timeout);
    assert!((12..=16).contains(&sim.run(3600)));
    sim.failure = None;
    assert_eq!(sim.run(305), 1);
    assert!(sim.is_current());
}
