//! The simulated world: nodes, virtual time, and a network with loss, outages and NATs, all
//! determined by one seed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use blake2::{Blake2s256, Digest};
use hepto_base::name::{ClusterName, NodeName};
use hepto_mesh::address::Prefixes;
use hepto_mesh::core::{Anchor, Core, Input, Saved, Settings, Update};
use hepto_mesh::identity::Identity;
use hepto_mesh::key_derivation::OverlayKey;
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

use crate::node::Node;
use crate::router::Router;
use crate::tunnel::{Key, Tunnel};

mod event;
mod home;
mod output;
mod permission;
mod reach;
mod wire;

use event::Event;
pub use wire::{DIAL_PORT, Payload};

pub const PORT: u16 = 51820;
pub const KEY: &str = "abcdefghijklmnopqrstuvwxyz012345";

pub const fn seconds(number: u64) -> Duration {
    Duration::from_secs(number)
}

pub const fn millis(number: u64) -> Duration {
    Duration::from_millis(number)
}

pub fn cluster() -> ClusterName {
    "acides".parse().expect("valid name")
}

pub fn name(text: &str) -> NodeName {
    text.parse().expect("valid name")
}

pub struct World {
    pub nodes: Vec<Node>,
    /// Home routers and CGNATs.
    pub routers: Vec<Router>,
    pub rng: ChaCha20Rng,
    pub start: Instant,
    pub now: Instant,
    /// Internet paths that drop all packets, as source and destination.
    pub blackholed: BTreeSet<(IpAddr, IpAddr)>,
    /// Packet loss per mille.
    pub loss: u32,
    /// Messages of exactly this size are dropped.
    pub drop_length: Option<usize>,
    pub latency: (u64, u64),
    /// DNS records.
    pub names: BTreeMap<String, Vec<SocketAddr>>,
    /// All sent messages, while this is `Some`.
    pub capture: Option<Vec<(SocketAddr, SocketAddr, Vec<u8>)>>,
    /// Messages sent to addresses without a node.
    pub undelivered: Vec<(SocketAddr, SocketAddr, Vec<u8>)>,
    /// Relay requests, as relay, requester and target.
    relay_requests: BTreeSet<(usize, Key, Key)>,
    events: BTreeMap<(Instant, u64), Event>,
    count: u64,
    /// Whether all events are hashed into `trace`.
    pub traced: bool,
    trace: Blake2s256,
    /// Whether to print all events (`HEPTO_SIM_VERBOSE`).
    verbose: bool,
}

impl World {
    pub fn new(seed: u64) -> Self {
        let start = Instant::now();
        Self {
            nodes: Vec::new(),
            routers: Vec::new(),
            rng: ChaCha20Rng::seed_from_u64(seed),
            start,
            now: start,
            blackholed: BTreeSet::new(),
            loss: 0,
            drop_length: None,
            latency: (5, 40),
            names: BTreeMap::new(),
            capture: None,
            undelivered: Vec::new(),
            relay_requests: BTreeSet::new(),
            events: BTreeMap::new(),
            count: 0,
            traced: false,
            trace: Blake2s256::new(),
            verbose: std::env::var_os("HEPTO_SIM_VERBOSE").is_some(),
        }
    }

    pub fn random_below(&mut self, limit: u32) -> u32 {
        self.rng.next_u32() % limit
    }

    pub fn settings(&self, node: &str, anchors: &[SocketAddr]) -> Settings {
        let key: OverlayKey = KEY.parse().expect("valid key");
        let ipv4 = "10.44.0.0/16".parse().expect("valid prefix");
        let anchor = |address: &SocketAddr| Anchor {
            host: address.ip().to_string(),
            port: address.port(),
        };
        Settings {
            cluster: cluster(),
            node: name(node),
            masters: vec![name("n0")],
            operator: None,
            keys: key.derive(&cluster()),
            prefixes: Prefixes::new(&cluster(), None, ipv4).expect("valid address plan"),
            port: PORT,
            mtu: 1320,
            anchors: anchors.iter().map(anchor).collect(),
            endpoints: Vec::new(),
            restored: 0,
            relay: None,
        }
    }

    /// The public address of the node number `node`.
    pub fn address(node: usize) -> SocketAddr {
        let number = u32::try_from(node).expect("node index fits");
        SocketAddr::new(Ipv4Addr::from(0x1400_0001 + number).into(), PORT)
    }

    /// Adds a stopped node and returns its index.
    pub fn add(&mut self, settings: Settings) -> usize {
        let identity = Identity::generate(&mut self.rng);
        let node = Node {
            tunnel: Tunnel::new(identity.wireguard_public()),
            settings,
            identity,
            addresses: vec![Self::address(self.nodes.len()).ip()],
            port: PORT,
            port_since: self.now,
            router: None,
            core: None,
            disk: Vec::new(),
            clock: seconds(1_700_000_000),
            offline_until: self.now,
            hosts: BTreeMap::new(),
            attempt: 0,
            attempts: 0,
            notices: Vec::new(),
            handshakes: 0,
            egress_probes: Vec::new(),
            rotated_key: None,
            run: 0,
            timeout: None,
            ready: BTreeSet::new(),
        };
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// `number` nodes `n0`, `n1`, …, whose anchors are the first `anchors` of them.
    pub fn cluster(seed: u64, number: usize, anchors: usize) -> Self {
        let mut world = Self::new(seed);
        let anchors: Vec<SocketAddr> = (0..anchors).map(Self::address).collect();
        for node in 0..number {
            world.add(world.settings(&format!("n{node}"), &anchors));
        }
        world
    }

    pub fn boot(&mut self, node: usize) {
        let mut boot = [0; 8];
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut boot);
        self.rng.fill_bytes(&mut seed);
        let now = self.now;
        let machine = &mut self.nodes[node];
        assert!(machine.core.is_none(), "node is already running");
        let saved = if machine.disk.is_empty() {
            Saved::default()
        } else {
            Saved::decode(&machine.disk, &cluster()).expect("valid peer store")
        };
        machine.core = Some(Core::new(
            machine.settings.clone(),
            machine.identity.clone(),
            saved,
            boot,
            seed,
            now,
        ));
        machine.rotated_key = machine.core.as_ref().and_then(Core::rotated_key).cloned();
        machine.tunnel = Tunnel::new(machine.identity.wireguard_public());
        machine.run += 1;
        machine.timeout = None;
        machine.port = machine.settings.port;
        machine.port_since = now;
        machine.ready.clear();
        let run = machine.run;
        self.relay_requests.retain(|(relay, ..)| *relay != node);
        self.at(millis(1), Event::Addresses { node, run });
        self.at(millis(1000), Event::Second { node, run });
        self.drain(node);
    }

    pub fn kill(&mut self, node: usize) {
        self.nodes[node].core = None;
        self.nodes[node].run += 1;
    }

    /// Kills a node and boots it at once.
    pub fn restart(&mut self, node: usize) {
        self.kill(node);
        self.boot(node);
    }

    /// Stops a node gracefully, so that its tunnel notifies the peers.
    pub fn stop(&mut self, node: usize) {
        let now = self.now;
        let disconnects = self.nodes[node].tunnel.disconnects(now);
        self.send_all(node, disconnects);
        self.kill(node);
    }

    /// Gives a running or stopped node other addresses.
    pub fn readdress(&mut self, node: usize, addresses: Vec<IpAddr>) {
        self.nodes[node].addresses = addresses;
        let run = self.nodes[node].run;
        self.at(millis(1), Event::Addresses { node, run });
    }

    pub fn input(&mut self, node: usize, input: Input<'_>) {
        let now = self.now;
        if let Some(core) = &mut self.nodes[node].core {
            core.handle(input, now);
            self.drain(node);
        }
    }

    fn at(&mut self, after: Duration, event: Event) {
        self.count += 1;
        self.events.insert((self.now + after, self.count), event);
    }

    fn schedule(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let Some(at) = machine.core.as_ref().and_then(Core::next_timeout) else {
            return;
        };
        if machine.timeout != Some(at) {
            machine.timeout = Some(at);
            let run = machine.run;
            self.at(
                at.saturating_duration_since(self.now),
                Event::Timeout { node, run, at },
            );
        }
    }

    fn runs(&self, node: usize, run: u64) -> bool {
        self.nodes[node].core.is_some() && self.nodes[node].run == run
    }

    fn sessions(&mut self, node: usize) {
        let now = self.now;
        let sessions = self.nodes[node].tunnel.sessions(now);
        self.input(node, Input::Update(Update::Sessions(sessions)));
    }

    /// Advances virtual time by `time`.
    pub fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        self.advance_until(end, |_| false);
        self.now = end;
    }

    /// Advances virtual time by a random number of seconds below `limit`.
    pub fn advance_randomly(&mut self, limit: u32) {
        let time = seconds(self.random_below(limit).into());
        self.advance(time);
    }

    /// Advances time until `done` or `end`. Returns whether `done` became true.
    pub fn advance_until(&mut self, end: Instant, done: impl Fn(&Self) -> bool) -> bool {
        let mut steps = 0u64;
        while let Some(entry) = self.events.first_entry() {
            let (at, _) = *entry.key();
            if at > end {
                break;
            }
            let event = entry.remove();
            steps = if at > self.now { 0 } else { steps + 1 };
            assert!(steps < 200_000, "virtual time does not advance");
            self.now = at;
            if self.traced {
                self.trace
                    .update((at - self.start).as_nanos().to_be_bytes());
                self.trace.update(event.summary());
            }
            if self.verbose {
                eprintln!("{:?} {}", at - self.start, event.summary());
            }
            self.dispatch(event);
            if done(self) {
                return true;
            }
        }
        done(self)
    }

    /// Advances time until `done`, and panics after `limit`. Returns the elapsed time.
    pub fn wait_until(
        &mut self,
        limit: Duration,
        what: &str,
        done: impl Fn(&Self) -> bool,
    ) -> Duration {
        let from = self.now;
        assert!(
            self.advance_until(from + limit, done),
            "not within {limit:?}: {what}\n{}",
            self.describe()
        );
        self.now - from
    }

    /// Like [`World::wait_until`], until all of `nodes` reach one another.
    pub fn wait_connected(&mut self, limit: Duration, what: &str, nodes: &[usize]) -> Duration {
        self.wait_until(limit, what, |world| world.all_connected(nodes))
    }

    /// Returns the hash of all events.
    pub fn trace(&self) -> [u8; 32] {
        self.trace.clone().finalize().into()
    }
}
