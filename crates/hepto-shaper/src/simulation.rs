//! A seeded fluid simulation of a home's connection, its peers' connections and competing flows.

mod link;
mod tests;

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use self::link::{Flow, Link, STEP};
use crate::{Controller, DOWN, PROBE_INTERVAL, Peer, Sample, Traffic, UP};

/// One-way delay of every path without queues, in seconds.
const PROPAGATION: f64 = 0.01;

/// Another home. Its links are indexed by the direction as seen from the simulated home.
struct Remote {
    links: [Link; 2],
    /// Flows of its household.
    household: [Option<Flow>; 2],
    /// In milliseconds.
    clock_offset: f64,
    is_online: bool,
}

struct Node {
    controller: Controller,
    flows: [Option<Flow>; 2],
    /// Whether the flows are exchanged with the first peer, or else with a server.
    is_peer_traffic: bool,
    bits: [f64; 2],
    next_tick: Duration,
    /// Replies in flight, each with its arrival time.
    replies: Vec<(Duration, [u8; 32], Sample)>,
}

/// What happened in one direction during [`World::run`].
#[derive(Debug, Default)]
struct Outcome {
    /// Mean rate of each node, in Mbit/s.
    nodes: Vec<f64>,
    /// Mean rate of the household, in Mbit/s.
    household: f64,
    /// The 95th percentile of the router's queue, in milliseconds.
    delay_p95: f64,
    /// Share of the time in which the first node had a limit.
    limited: f64,
    probes: usize,
}

struct World {
    random: ChaCha8Rng,
    now: Duration,
    links: [Link; 2],
    household: [Option<Flow>; 2],
    nodes: Vec<Node>,
    remotes: Vec<Remote>,
    /// Each probe is delayed by up to this many seconds per direction.
    jitter: f64,
    /// Added to the outbound delay of all paths, in seconds.
    detour: f64,
    /// Drift of the peers' clocks, in seconds per second.
    drift: f64,
}

impl World {
    /// A home with one idle node and the same rate in both directions.
    fn new(seed: u64, mbits: f64, queue_ms: f64, peers: usize) -> World {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let remote = |_| Remote {
            links: [Link::new(10_000.0, 10.0); 2],
            household: [None; 2],
            clock_offset: f64::from(random.next_u32() % 20_000) - 10_000.0,
            is_online: true,
        };
        let mut world = World {
            remotes: (0..peers).map(remote).collect(),
            random,
            now: Duration::ZERO,
            links: [Link::new(mbits, queue_ms); 2],
            household: [None; 2],
            nodes: Vec::new(),
            jitter: 0.002,
            detour: 0.0,
            drift: 0.0,
        };
        world.add_node([None; 2]);
        world
    }

    fn add_node(&mut self, caps: [Option<u64>; 2]) {
        let peer = |index: u8| Peer {
            key: [index; 32],
            endpoint: ([192, 0, 2, index], 51820).into(),
            round_trip: Some(Duration::from_secs_f64(2.0 * PROPAGATION + self.jitter)),
        };
        let mut controller = Controller::new(caps);
        controller.set_peers(&(0..self.remotes.len() as u8).map(peer).collect::<Vec<_>>());
        self.nodes.push(Node {
            controller,
            flows: [None; 2],
            is_peer_traffic: true,
            bits: [0.0; 2],
            next_tick: self.now + STEP * (self.random.next_u32() % 200),
            replies: Vec::new(),
        });
    }

    fn run(&mut self, seconds: u64, direction: usize) -> Outcome {
        let steps = (seconds as f64 / STEP.as_secs_f64()) as usize;
        let mut outcome = Outcome {
            nodes: vec![0.0; self.nodes.len()],
            ..Outcome::default()
        };
        let mut delays = Vec::new();
        for _ in 0..steps {
            self.now += STEP;
            let (nodes, household) = self.transfer(direction);
            self.transfer(1 - direction);
            for (sum, rate) in outcome.nodes.iter_mut().zip(nodes) {
                *sum += rate / 1e6 / steps as f64;
            }
            outcome.household += household / 1e6 / steps as f64;
            if self.nodes[0].controller.estimates()[direction]
                .limit
                .is_some()
            {
                outcome.limited += 1.0 / steps as f64;
            }
            delays.push(self.links[direction].delay() * 1e3);
            for index in 0..self.nodes.len() {
                outcome.probes += self.control(index);
            }
        }
        delays.sort_by(f64::total_cmp);
        outcome.delay_p95 = delays[steps * 95 / 100];
        outcome
    }

    /// Moves one step of traffic. Returns the delivered rates of the nodes and of the household.
    fn transfer(&mut self, direction: usize) -> (Vec<f64>, f64) {
        let rate = |flow: &Option<Flow>, queued: f64| {
            flow.map_or(0.0, |flow| flow.rate(2.0 * PROPAGATION + queued))
        };
        let own = self.links[direction].delay();
        let far = self.remotes[0].links[direction].delay();
        let offered = |node: &Node| {
            let limit = node.controller.estimates()[direction].limit;
            let queued = own + if node.is_peer_traffic { far } else { 0.0 };
            let wanted = rate(&node.flows[direction], queued);
            let allowed = limit.map_or(wanted, |limit| wanted.min(limit as f64));
            // A flow that the shaper restricts overflows the shaper's queue of 50 ms.
            (
                allowed,
                rate(&node.flows[direction], queued + 0.05) > allowed,
            )
        };
        let offered: Vec<(f64, bool)> = self.nodes.iter().map(offered).collect();
        let household = rate(&self.household[direction], own);
        let total = household + offered.iter().map(|flow| flow.0).sum::<f64>();
        let (share, is_full) = self.links[direction].carry(total);
        let to_peer = self
            .nodes
            .iter()
            .zip(&offered)
            .filter(|(node, _)| node.is_peer_traffic);
        let mut to_peer = to_peer.map(|(_, offered)| offered.0 * share).sum::<f64>();
        let mut is_far_full = None;
        for remote in &mut self.remotes {
            let link = &mut remote.links[direction];
            let total =
                std::mem::take(&mut to_peer) + rate(&remote.household[direction], link.delay());
            let (_, is_full) = link.carry(total);
            is_far_full.get_or_insert(is_full);
            Flow::advance(&mut remote.household[direction], is_full, link.delay());
        }
        Flow::advance(&mut self.household[direction], is_full, own);
        for (node, (rate, overflows)) in self.nodes.iter_mut().zip(&offered) {
            let is_lost =
                is_full || *overflows || (node.is_peer_traffic && is_far_full == Some(true));
            Flow::advance(&mut node.flows[direction], is_lost, own + far);
            // The node counts an upload before the router's queue, and a download after it.
            node.bits[direction] +=
                rate * STEP.as_secs_f64() * if direction == UP { 1.0 } else { share };
        }
        (
            offered.iter().map(|flow| flow.0 * share).collect(),
            household * share,
        )
    }

    /// Runs a node's controller if it is due. Returns the number of probes that it sent.
    fn control(&mut self, index: usize) -> usize {
        let now = self.now;
        let node = &mut self.nodes[index];
        if now < node.next_tick {
            return 0;
        }
        for (_, key, sample) in node.replies.extract_if(.., |(arrival, ..)| *arrival <= now) {
            node.controller.on_sample(now, &key, sample);
        }
        let traffic = std::mem::take(&mut node.bits).map(|bits| Traffic {
            total: (bits / 8.0) as u64,
            peers: if node.is_peer_traffic {
                (bits / 8.0) as u64
            } else {
                0
            },
        });
        let probes = node.controller.tick(now, traffic);
        node.next_tick = now + PROBE_INTERVAL * if probes.is_empty() { 10 } else { 1 };
        for key in &probes {
            let remote = &self.remotes[usize::from(key[0])];
            let [up, down] = [(UP, self.detour), (DOWN, 0.0)].map(|(direction, detour)| {
                let jitter = self.jitter * f64::from(self.random.next_u32()) / f64::from(u32::MAX);
                PROPAGATION
                    + detour
                    + jitter
                    + self.links[direction].delay()
                    + remote.links[direction].delay()
            });
            let offset = remote.clock_offset + self.drift * now.as_secs_f64() * 1e3;
            let sample = Sample {
                sent: now,
                outbound_ms: (up * 1e3 + offset).round(),
                round_trip_ms: ((up + down) * 1e3).round(),
            };
            if remote.is_online {
                node.replies
                    .push((now + Duration::from_secs_f64(up + down), *key, sample));
            }
        }
        probes.len()
    }
}
