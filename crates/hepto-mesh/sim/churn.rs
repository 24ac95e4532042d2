//! Many varied homes under random churn. These invariants are checked every second:
//!
//! - a pair that has a path is connected from [`CONNECT_TIMEOUT`] after the last change, and
//!   directly, if possible, from [`DIRECT_TIMEOUT`];
//! - so packet loss alone never makes a peer count as lost;
//! - a stopped node is reported as offline until it returns.
//!
//! `world/permission.rs` checks for each packet that a relay forwards only on request.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use crate::seeds;
use crate::topology::Topology;
use crate::tunnel::Key;
use crate::world::{World, millis, seconds};

const CONNECT_TIMEOUT: Duration = seconds(60);
const DIRECT_TIMEOUT: Duration = seconds(700);
/// Time for peers to detect that a node has stopped.
const DETECTION_TIMEOUT: Duration = seconds(25);
/// Loss per mille up to which a relayed path, with twice as many links, is as good as a direct one.
const LOW_LOSS: u32 = 20;

struct Churn {
    world: World,
    topology: Topology,
    /// Time of the last change that affected each node.
    changed_at: Vec<Instant>,
    /// Pairs that were relayed at the last check.
    relayed: BTreeSet<(usize, usize)>,
}

impl Churn {
    /// Creates a cluster of random size and link quality. All nodes start within seconds.
    fn new(seed: u64) -> Self {
        let mut world = World::new(seed);
        // A hundred homes take a minute, so the weights give each size about the same time. Most
        // bugs show in small clusters.
        let max = world.choose(&[(150, 10), (40, 25), (1, 100)]);
        let number = 4 + world.random_below(max - 3) as usize;
        world.populate(number);
        world.loss = world.choose(&[(4, 0), (3, 10), (2, 20), (3, 50)]);
        for node in 0..number {
            world.boot(node);
            let delay = world.random_below(100);
            world.advance(millis(delay.into()));
        }
        Self {
            topology: Topology::of(&mut world),
            changed_at: vec![world.now; number],
            relayed: BTreeSet::new(),
            world,
        }
    }

    /// Records a change that affects these nodes.
    fn mark_changed(&mut self, nodes: impl IntoIterator<Item = usize>) {
        for node in nodes {
            self.changed_at[node] = self.changed_at[node].max(self.world.now);
            self.topology.update(&mut self.world, node);
        }
    }

    /// Whether no change has affected the node for `time`.
    fn is_stable_for(&self, node: usize, time: Duration) -> bool {
        let since = self.changed_at[node].max(self.world.nodes[node].port_since);
        self.world.now.saturating_duration_since(since) >= time
    }

    /// Whether two nodes have a path and have had time to find it.
    fn must_be_connected(&self, one: usize, other: usize) -> bool {
        let is_stable = [one, other]
            .iter()
            .all(|node| self.is_stable_for(*node, CONNECT_TIMEOUT));
        if !is_stable {
            return false;
        }
        if self.topology.is_direct(one, other)
            && !self.relayed.contains(&(one.min(other), one.max(other)))
        {
            return true;
        }
        let relays: Vec<usize> = self.topology.relays(one, other).collect();
        let runs = |relay: &usize| self.world.nodes[*relay].core.is_some();
        let is_stable = relays
            .iter()
            .all(|relay| self.is_stable_for(*relay, CONNECT_TIMEOUT));
        self.world.loss <= LOW_LOSS && is_stable && relays.iter().any(runs)
    }

    /// Advances time, and checks the nodes' reported peers every second.
    fn advance(&mut self, time: Duration) {
        for second in 0..time.as_secs() {
            self.world.advance(seconds(1));
            let keys = self.world.nodes.iter().enumerate();
            let keys: BTreeMap<Key, usize> =
                keys.map(|(at, node)| (*node.tunnel.own(), at)).collect();
            for one in self.world.running() {
                let core = self.world.nodes[one].core();
                let live = core.live_peers().into_iter();
                let live: BTreeSet<usize> = live.map(|peer| keys[&peer.public_key]).collect();
                for other in (0..keys.len()).filter(|other| *other != one) {
                    let runs = self.world.nodes[other].core.is_some();
                    let is_reported_live = live.contains(&other);
                    if is_reported_live && !runs && self.is_stable_for(other, DETECTION_TIMEOUT) {
                        self.fail(one, other, "is reported live, but has stopped");
                    }
                    if !is_reported_live && runs && self.must_be_connected(one, other) {
                        self.fail(one, other, "is wrongly reported lost");
                    }
                }
            }
            if second % 10 == 9 {
                self.check_paths();
            }
        }
    }

    /// Checks the paths that packets take.
    fn check_paths(&mut self) {
        let nodes = self.world.running();
        for (at, one) in nodes.iter().enumerate() {
            for other in &nodes[at + 1..] {
                if !self.world.connected(*one, *other) {
                    if self.must_be_connected(*one, *other) {
                        self.fail(*one, *other, "is not reached");
                    }
                    continue;
                }
                let relayed =
                    self.world.is_relayed(*one, *other) || self.world.is_relayed(*other, *one);
                if !relayed {
                    self.relayed.remove(&(*one, *other));
                    continue;
                }
                self.relayed.insert((*one, *other));
                // With high loss, the single attempt in ten minutes may be lost too.
                let is_stable = [one, other]
                    .iter()
                    .all(|node| self.is_stable_for(**node, DIRECT_TIMEOUT));
                if is_stable && self.world.loss <= LOW_LOSS && self.topology.is_direct(*one, *other)
                {
                    self.fail(*one, *other, "is relayed despite a direct path");
                }
            }
        }
    }

    /// Fails the test, and prints the state of both nodes and their routers.
    fn fail(&self, one: usize, other: usize, what: &str) -> ! {
        let world = &self.world;
        for (node, peer) in [(one, other), (other, one)] {
            let machine = &world.nodes[node];
            let peer = &world.nodes[peer].settings.node;
            let ago = world.now.saturating_duration_since(self.changed_at[node]);
            eprintln!("n{node} at {:?}, changed {ago:?} ago", machine.addresses);
            if let Some(router) = machine.router {
                eprintln!("  behind {}", world.routers[router]);
            }
            if machine.core.is_some() {
                let mut members = machine.report(world.now).members.into_iter();
                let known = members.find(|member| member.name == *peer);
                eprintln!("  knows {known:?}");
            }
        }
        panic!(
            "{:?}: on n{one}, n{other} {what}; direct path: {}; relays: {:?}; loss: {} per mille",
            world.now - world.start,
            self.topology.is_direct(one, other),
            self.topology.relays(one, other).collect::<Vec<_>>(),
            world.loss,
        );
    }

    /// Applies a random change to a node or its home. The first anchor is never chosen.
    fn change(&mut self) {
        let count = u32::try_from(self.world.nodes.len()).expect("node index fits");
        let node = 1 + self.world.random_below(count - 1) as usize;
        let is_at_home = self.world.nodes[node].router.is_some() && !self.world.relays(node);
        let action = self.world.random_below(8);
        match action {
            _ if self.world.nodes[node].core.is_none() => {
                self.world.boot(node);
                self.mark_changed([node]);
            }
            0 => {
                self.world.kill(node);
                self.mark_changed([node]);
            }
            1 => {
                self.world.stop(node);
                self.mark_changed([node]);
            }
            2 => {
                let time = seconds(self.world.random_below(300).into());
                self.world.nodes[node].offline_until = self.world.now + time;
                self.mark_changed([node]);
                self.changed_at[node] += time;
            }
            3 | 4 if is_at_home => {
                let router = self.world.router(node);
                router.restart();
                if action == 4 {
                    let public = self.world.random_below(1 << 16);
                    self.world
                        .router(node)
                        .change_public_ip(Ipv4Addr::from(0x3200_0000 + public));
                }
                let home = self.world.nodes[node].router;
                self.mark_changed_where(|world, other| world.nodes[other].router == home);
            }
            5 if is_at_home => {
                self.world.move_to_new_home(node);
                self.mark_changed([node]);
            }
            6 => {
                let other = self.world.random_below(count) as usize;
                let ipv4 = self.world.random_below(2) == 0;
                let ends = [node, other].map(|end| self.world.outer_address(end, ipv4));
                if let [Some(from), Some(to)] = ends
                    && from != to
                {
                    self.world.blackholed.insert((from, to));
                    self.mark_changed_where(|world, node| world.is_behind(node, &[from, to]));
                }
            }
            _ => {
                let healed = std::mem::take(&mut self.world.blackholed).into_iter();
                let healed: Vec<IpAddr> = healed.flat_map(|(from, to)| [from, to]).collect();
                self.mark_changed_where(|world, node| world.is_behind(node, &healed));
            }
        }
    }

    fn mark_changed_where(&mut self, concerns: impl Fn(&World, usize) -> bool) {
        let nodes = (0..self.world.nodes.len()).filter(|node| concerns(&self.world, *node));
        let nodes: Vec<usize> = nodes.collect();
        self.mark_changed(nodes);
    }
}

#[test]
fn reachable_pairs_connect_under_churn() {
    seeds(8, |seed| {
        let mut churn = Churn::new(seed);
        for _ in 0..churn.world.random_below(40) {
            let delay = churn.world.random_below(60);
            churn.advance(seconds(delay.into()));
            churn.change();
        }
        churn.advance(DIRECT_TIMEOUT + CONNECT_TIMEOUT);
        let time = (churn.world.now - churn.world.start).as_secs() / 60;
        eprintln!(
            "seed {seed}: {} nodes, {time} minutes",
            churn.world.nodes.len()
        );
    });
}
