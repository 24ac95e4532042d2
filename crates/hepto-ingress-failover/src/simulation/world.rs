//! Runs the nodes, and plays the mesh, the driver and a visitor.

mod mesh;
mod node_name;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_base::name::NodeName;
use hepto_ddns::{Failure, OwnName, Provider, Record, Settings, Usage};
use hepto_diagnostic::Code;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use super::dns::{Request, Resolver, Zone};
use super::network::{Forward, Home, Internet, Machine};
use crate::{Action, Admission, CheckResult, Checker, DnsRole, FamilyState, Ingress};
use crate::{Lookup, Message, Setup};

const LOSS_PERCENT: u64 = 2;

/// Something that happens to a node later, unless it restarts first.
type Event = Box<dyn FnOnce(&mut World)>;

#[derive(Default)]
struct Node {
    name: String,
    is_running: bool,
    ingress: Option<Ingress>,
    own_name: Option<(String, OwnName)>,
    announced_zone: Option<Usage>,
    /// The state file.
    saved: Option<String>,
    checker: Checker,
    resolver: Resolver,
    events: Vec<(Timestamp, Event)>,
    /// The IPv4 address that it knows from its router or its peers, and when that was confirmed.
    reported: Option<(Ipv4Addr, Timestamp)>,
    /// For each other node: when they were last connected, and its addresses at that time.
    contacts: BTreeMap<usize, (Timestamp, Vec<IpAddr>)>,
}

impl Node {
    fn mesh_name(&self) -> NodeName {
        self.name.to_lowercase().parse().unwrap()
    }
}

pub struct World {
    pub now: Timestamp,
    pub internet: Internet,
    pub zone: Zone,
    pub setup: Setup,
    /// Announcements lack the zone's usage, as between nodes of different releases.
    pub omits_usage: bool,
    nodes: Vec<Node>,
    rng: ChaCha8Rng,
    /// The addresses that a visitor's resolver may return, and when each was last in the zone.
    cached: BTreeMap<IpAddr, Timestamp>,
    last_failure: Timestamp,
}

impl World {
    pub fn new(provider: Provider, layout: &str, seed: u64) -> World {
        let mut internet = Internet::default();
        let mut nodes = Vec::new();
        for (home, names) in layout.split(' ').enumerate() {
            internet.homes.push(Home {
                is_online: true,
                lease: 1,
                has_ipv6: true,
                is_ipv6_open: true,
                is_behind_cgnat: false,
                forward: Forward::To(nodes.len()),
                has_upnp: seed.is_multiple_of(2),
            });
            for name in names.chars().map(String::from) {
                internet.machines.push(Machine {
                    home,
                    has_controller: false,
                });
                nodes.push(Node {
                    name,
                    ..Node::default()
                });
            }
        }
        let settings = Settings::new("", provider, "https://dns.example/");
        let mut world = World {
            omits_usage: false,
            now: Timestamp(1_000_000),
            internet,
            zone: Zone::new(provider),
            setup: Setup {
                check_id: "0".repeat(32),
                names: Vec::new(),
                provider: Some(settings),
                token_version: 1,
            },
            nodes,
            rng: ChaCha8Rng::seed_from_u64(seed),
            cached: BTreeMap::new(),
            last_failure: Timestamp::EPOCH,
        };
        world.set_names(&["web.example.org", "example.org"]);
        world
    }

    pub fn set_names(&mut self, names: &[&str]) {
        self.setup.names = names.iter().map(ToString::to_string).collect();
        self.zone.names = self.setup.names.clone();
        self.zone.records = vec![Record::default(); names.len()];
    }

    pub fn settings(&mut self) -> &mut Settings {
        self.setup.provider.as_mut().unwrap()
    }

    pub fn random(&mut self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }

    /// Starts the nodes, runs until nothing changes, and forgets the updates so far.
    pub fn settle(&mut self) {
        for node in 0..self.nodes.len() {
            self.start(node);
            // The other controllers start later, so that the first node becomes active.
            self.internet.machines[node].has_controller = node == 0;
            let delay = self.random(8);
            self.run(delay);
        }
        self.run(90);
        for (machine, node) in self.internet.machines.iter_mut().zip(&self.nodes) {
            machine.has_controller = node.ingress.is_some();
        }
        let time = 240 + self.random(60);
        self.run(time);
        self.zone.requests.clear();
        self.zone.writers.clear();
        self.zone.throttled.clear();
    }

    pub fn set_state_file(&mut self, node: usize, json: String) {
        self.nodes[node].saved = Some(json);
    }

    /// Starts or restarts a node from its state file.
    pub fn start(&mut self, index: usize) {
        self.stop(index);
        let node = &mut self.nodes[index];
        node.is_running = true;
        if node.name.chars().all(char::is_uppercase) {
            let state = node
                .saved
                .as_deref()
                .map(|json| serde_json::from_str(json).unwrap());
            let ingress = Ingress::new(
                &node.mesh_name(),
                &self.setup,
                state.unwrap_or_default(),
                self.now,
            );
            node.ingress = Some(ingress);
            self.internet.machines[index].has_controller = true;
        }
    }

    /// Starts a node in another home, without ingress.
    pub fn restore_in(&mut self, index: usize, home: usize) {
        self.nodes[index].name.make_ascii_lowercase();
        self.internet.machines[index].home = home;
        self.start(index);
    }

    pub fn stop(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        if let Some(ingress) = node.ingress.take() {
            node.saved = Some(serde_json::to_string(&ingress.state()).unwrap());
        }
        node.is_running = false;
        node.reported = None;
        node.checker = Checker::default();
        node.events.clear();
        self.internet.machines[index].has_controller = false;
    }

    /// Runs for a time. Returns how many seconds after its start a visitor's request last failed.
    pub fn run(&mut self, seconds: u64) -> u64 {
        let start = self.now;
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            for node in 0..self.nodes.len() {
                if self.nodes[node].is_running {
                    self.step(node);
                }
            }
            self.visit();
        }
        self.last_failure.duration_since(start).as_secs()
    }

    /// Runs until the condition holds. Panics if that takes more than `timeout` seconds.
    #[track_caller]
    pub fn run_until(&mut self, timeout: u64, condition: impl Fn(&World) -> bool) {
        let is_met = (0..timeout).any(|_| {
            self.run(1);
            condition(self)
        });
        assert!(is_met, "timeout after {timeout} s: {:?}", self.zone);
    }

    /// The worst visitor: one whose resolver has the oldest permitted record of either name.
    fn visit(&mut self) {
        let addresses = self
            .zone
            .records
            .iter()
            .flat_map(|record| record.addresses());
        self.cached
            .extend(addresses.map(|address| (address, self.now)));
        self.cached.retain(|_, at| self.now < *at + self.zone.ttl);
        let fails =
            |address: &IpAddr| self.internet.request(None, *address) != CheckResult::Reachable;
        if self.zone.records.iter().any(|record| record.is_empty()) || self.cached.keys().any(fails)
        {
            self.last_failure = self.now;
        }
    }

    fn step(&mut self, index: usize) {
        self.update_mesh(index);
        let now = self.now;
        let due = self.nodes[index]
            .events
            .extract_if(.., |(at, _)| now >= *at);
        for (_, event) in due.collect::<Vec<_>>() {
            event(self);
        }
        self.poll_node_name(index);
        let Some(mut ingress) = self.nodes[index].ingress.take() else {
            return;
        };
        let actions = ingress.poll(&self.inputs(index), now);
        self.nodes[index].ingress = Some(ingress);
        for action in actions {
            self.perform(index, action);
        }
    }

    fn home(&self, node: usize) -> usize {
        self.internet.machines[node].home
    }

    fn is_connected(&self, one: usize, other: usize) -> bool {
        self.nodes[other].is_running && self.internet.is_connected(self.home(one), self.home(other))
    }

    fn later(&mut self, node: usize, delay: u64, event: impl FnOnce(&mut World) + 'static) {
        self.nodes[node]
            .events
            .push((self.now + Duration::from_secs(delay), Box::new(event)));
    }

    fn complete(
        &mut self,
        node: usize,
        delay: u64,
        call: impl FnOnce(&mut Ingress, Timestamp) + 'static,
    ) {
        self.later(node, delay, move |world| {
            call(world.nodes[node].ingress.as_mut().unwrap(), world.now);
        });
    }

    /// Returns the result and the time that the check takes.
    fn check(&self, node: usize, address: IpAddr) -> (CheckResult, u64) {
        let result = self.internet.request(Some(self.home(node)), address);
        let times_out = matches!(result, CheckResult::Closed(_)) && !self.internet.rejects;
        (result, if times_out { 6 } else { 1 })
    }

    fn perform(&mut self, node: usize, action: Action) {
        let home = self.home(node);
        let at = self.now;
        let is_online = self.internet.homes[home].is_online;
        let has_provider = is_online && self.zone.is_online;
        match action {
            Action::Send(to, message) => self.send(node, &to, message),
            Action::CheckLocal => {
                let is_up = self.internet.machines[node].has_controller;
                let result = if is_up {
                    CheckResult::Reachable
                } else {
                    CheckResult::Closed(80)
                };
                self.complete(node, 1, move |ingress, now| {
                    ingress.on_local_check(result, now)
                });
            }
            Action::Check(address) => {
                let (result, delay) = self.check(node, address);
                self.complete(node, delay, move |ingress, _| {
                    ingress.on_check(address, result)
                });
            }
            Action::CheckProvider => {
                let delay = if has_provider { 1 } else { 7 };
                self.complete(node, delay, move |ingress, _| {
                    ingress.on_provider_check(has_provider)
                });
            }
            // The controller retries, so the end of the request decides.
            Action::CheckSites => self.later(node, 2, move |world| {
                let ingress = world.nodes[node].ingress.as_mut().unwrap();
                ingress.on_site_check(world.internet.serves_site(home));
            }),
            Action::Lookup => {
                let records = self.nodes[node].resolver.resolve(&self.zone, is_online, at);
                let lookups = match records {
                    Some(records) => records.into_iter().map(Lookup::Found).collect(),
                    None => vec![Lookup::Failed; self.setup.names.len()],
                };
                self.complete(node, 1, move |ingress, now| ingress.on_lookup(lookups, now));
            }
            Action::Update {
                slot,
                settings,
                update,
            } => {
                let names = settings.name;
                let request = Request { at, node, names };
                let source = self.internet.ipv4(home);
                let (result, delay) = if has_provider {
                    (self.zone.update(request, update, source), 1)
                } else {
                    (Err(Failure::Timeout), 30)
                };
                self.complete(node, delay, move |ingress, now| {
                    ingress.on_update(slot, update, result, now)
                });
            }
        }
    }

    fn send(&mut self, from: usize, to: &str, message: Message) {
        let is_receiver = |node: &Node| node.name.eq_ignore_ascii_case(to);
        let to = self.nodes.iter().position(is_receiver).unwrap();
        if !self.is_connected(from, to) || self.random(100) < LOSS_PERCENT {
            return;
        }
        let length = serde_json::to_vec(&message).unwrap().len();
        assert!(message.is_valid() && length <= hepto_rpc::access::MAX_DATAGRAM_BYTES);
        let from = self.nodes[from].mesh_name();
        let delay = self.random(2);
        self.later(to, delay, move |world| world.receive(to, &from, message));
    }

    fn receive(&mut self, node: usize, from: &NodeName, mut message: Message) {
        if let Message::Announce(announcement) = &mut message {
            if self.omits_usage {
                announcement.zone = None;
            }
            self.nodes[node].announced_zone =
                announcement.zone.clone().map(|Usage { bucket, .. }| Usage {
                    bucket,
                    ..Usage::default()
                });
        }
        let Message::Request(request) = message else {
            if let Some(ingress) = &mut self.nodes[node].ingress {
                ingress.on_message(from, message, self.now);
            }
            return;
        };
        let members = self.inputs(node).members;
        let now = self.now;
        match self.nodes[node]
            .checker
            .on_request(from, &request, &members, now)
        {
            Admission::Start => {
                let (result, delay) = self.check(node, request.address);
                self.later(node, delay, move |world| {
                    for to in world.nodes[node].checker.finish(&request) {
                        world.send(node, &to, request.response(result));
                    }
                });
            }
            Admission::Joined => {}
            Admission::Declined => {
                self.send(node, from, request.response(CheckResult::Inconclusive))
            }
        }
    }

    pub fn ingress(&self, node: usize) -> &Ingress {
        self.nodes[node].ingress.as_ref().unwrap()
    }

    /// The names of the running nodes that are active.
    pub fn active(&self) -> String {
        let is_active = |ingress: &Ingress| ingress.dns_role() == Some(DnsRole::Active);
        let nodes = self
            .nodes
            .iter()
            .filter(|node| node.ingress.as_ref().is_some_and(is_active));
        nodes.map(|node| node.name.as_str()).collect()
    }

    /// The nodes that the first name has moved to since [`World::settle`], after `A`.
    pub fn moves(&self) -> String {
        let mut writers: Vec<usize> = [0].into_iter().chain(self.zone.writers.clone()).collect();
        writers.dedup();
        writers[1..]
            .iter()
            .map(|node| self.nodes[*node].name.as_str())
            .collect()
    }

    pub fn states(&self, node: usize) -> [FamilyState; 2] {
        self.ingress(node)
            .families(self.now)
            .map(|family| family.state)
    }

    pub fn codes(&self, node: usize) -> Vec<Code> {
        let problems = self.ingress(node).problems(self.now);
        let mut codes: Vec<Code> = problems.iter().map(|problem| problem.code()).collect();
        codes.dedup();
        codes
    }

    /// Asserts that visitors are back within `max_outage` seconds, and stay.
    #[track_caller]
    pub fn assert_recovers(&mut self, max_outage: u64) {
        let outage = self.run(max_outage + 150);
        println!("outage: {outage} s");
        assert!(
            outage <= max_outage,
            "visitors fail for {outage} s: {:?}",
            self.zone
        );
    }
}
