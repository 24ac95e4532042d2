//! A cluster in simulated time, whose invariants are checked at every tick.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use hepto_diagnostic::Code;
use serde_json::{Value, json};

use crate::health::Health;
use crate::node::{Node, Report, Response, minor};
use crate::{Phase, Rollout, Timers, Version, follower};

pub const OLD: &str = "v1.36.9+k3s1";
pub const PATCH: &str = "v1.36.10+k3s1";
pub const MINOR: &str = "v1.37.1+k3s1";
const TICK: Duration = Duration::from_secs(10);

pub fn version(text: &str) -> Version {
    text.parse().expect("a version")
}

/// Returns a pod of `NAMESPACE/NAME`.
pub fn pod(workload: &str, node: &str, is_ready: bool) -> Value {
    let (namespace, name) = workload.split_once('/').expect("a namespace");
    let status = if is_ready { "True" } else { "False" };
    json!({
        "metadata": { "namespace": namespace, "name": name },
        "spec": { "nodeName": node },
        "status": { "conditions": [{ "type": "Ready", "status": status }] },
    })
}

/// What goes wrong with any release but [`OLD`].
#[derive(Clone, Copy, PartialEq)]
pub enum Fault {
    None,
    Download,
    Start,
    Application,
}

pub struct Machine {
    pub report: Report,
    pub is_online: bool,
    pub is_opted_in: bool,
    pub fault: Fault,
    /// The last release that was ready.
    good: Version,
    /// Ticks since the last request.
    age: u32,
}

impl Machine {
    fn tick(&mut self) {
        let report = &mut self.report;
        let has = |fault| self.fault == fault && report.desired != version(OLD);
        if !report.is_installing || has(Fault::Download) {
            return;
        }
        self.age += 1;
        match self.age {
            3 => report.running = report.desired.clone(),
            6 if has(Fault::Start) => {
                report.running = self.good.clone();
                report.failure = Some("exit 3".into());
            }
            6 => {
                self.good = report.running.clone();
                report.is_ready = true;
            }
            _ => {}
        }
        report.is_installing = self.age < 6;
    }
}

pub struct World {
    /// The masters come first.
    pub machines: Vec<Machine>,
    pub rollout: Rollout,
    masters: usize,
    pub timers: Timers,
    /// Workloads that are unhealthy regardless of the upgrade.
    pub unhealthy: BTreeSet<String>,
    tick_count: u64,
    /// Enables random outages, lost writes and requests, and changes of leader.
    seed: Option<u64>,
}

impl World {
    pub fn new(masters: usize, size: usize, target: &str) -> World {
        let machine = |_| Machine {
            report: Report {
                configured: version(OLD),
                desired: version(OLD),
                running: version(OLD),
                is_ready: true,
                is_installing: false,
                failure: None,
            },
            is_online: true,
            is_opted_in: true,
            fault: Fault::None,
            good: version(OLD),
            age: 0,
        };
        World {
            machines: (0..size).map(machine).collect(),
            rollout: Rollout::new(&version(target), &[], None, 6 * TICK, 30 * TICK),
            masters,
            timers: Timers::default(),
            unhealthy: BTreeSet::from(["always/broken".to_owned()]),
            tick_count: 0,
            seed: None,
        }
    }

    /// Runs the command again.
    pub fn command(&mut self, target: &str) {
        let nodes = self.nodes();
        let current = Some(self.rollout.clone());
        self.rollout = Rollout::new(&version(target), &nodes, current, 6 * TICK, 30 * TICK);
    }

    pub fn nodes(&self) -> Vec<Node> {
        let node = |(index, machine): (usize, &Machine)| Node {
            has_etcd: false,
            // Agents come first by name.
            name: format!("{}{index}", if index < self.masters { 'm' } else { 'a' }),
            is_master: index < self.masters,
            is_ready: true,
            kubelet: machine.good.to_string(),
            response: match (machine.is_online, machine.is_opted_in) {
                (false, _) => Response::Offline,
                (true, false) => Response::OptedOut,
                (true, true) => Response::OptedIn(machine.report.clone()),
            },
        };
        self.machines.iter().enumerate().map(node).collect()
    }

    pub fn problem(&self) -> Option<Code> {
        Some(self.rollout.problem(&self.timers)?.code())
    }

    fn one_in(&self, odds: u64, event: &str) -> bool {
        let random = BuildHasherDefault::<DefaultHasher>::new().hash_one((
            self.seed,
            self.tick_count,
            event,
        ));
        self.seed.is_some() && random.is_multiple_of(odds)
    }

    pub fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.tick_count += 1;
            for index in 0..self.machines.len() {
                let odds = if self.machines[index].is_online {
                    80
                } else {
                    15
                };
                self.machines[index].is_online ^= self.one_in(odds, &index.to_string());
                self.machines[index].tick();
            }
            if self.one_in(40, "new leader") {
                let stored = serde_json::to_vec(&self.rollout).expect("JSON");
                self.rollout = serde_json::from_slice(&stored).expect("a rollout");
                self.timers = Timers::default();
            }
            if self.one_in(800, "cancel") {
                self.rollout.phase = Phase::Cancelled;
            }
            self.lead();
            self.check_invariants();
        }
    }

    fn lead(&mut self) {
        let mut unhealthy = self.unhealthy.clone();
        let crashes =
            |machine: &Machine| machine.fault == Fault::Application && machine.good != version(OLD);
        if self.machines.iter().any(crashes) && !self.tick_count.is_multiple_of(3) {
            unhealthy.insert("blog/wordpress".into());
        }
        let nodes = self.nodes();
        let mut next = self.rollout.clone();
        let mut health = Health::default();
        for workload in unhealthy
            .iter()
            .map(String::as_str)
            .chain(["blog/wordpress"])
        {
            for node in nodes.iter().filter(|node| !node.is_offline()) {
                health.add(
                    &pod(workload, &node.name, !unhealthy.contains(workload)),
                    &nodes,
                );
            }
        }
        let request = next.advance(&mut self.timers, &nodes, &health, TICK);
        if self.one_in(8, "lost write") {
            return;
        }
        self.rollout = next;
        if let Some((name, desired)) = request
            && !self.one_in(3, "lost request")
        {
            assert!(!self.rollout.is_aborted() || desired == version(OLD));
            let index: usize = name[1..].parse().expect("an index");
            let machine = &mut self.machines[index];
            let accepted = follower::accept(&machine.report, desired, index < self.masters);
            machine.report = accepted.expect("a safe request");
            machine.age = 0;
        }
    }

    fn check_invariants(&self) {
        let is_affected = |machine: &&Machine| {
            !machine.report.is_ready || machine.fault != Fault::None && machine.good != version(OLD)
        };
        assert!(
            self.machines.iter().filter(is_affected).count() <= 1,
            "two nodes are affected"
        );
        let (masters, agents) = self.machines.split_at(self.masters);
        let running = |machine: &Machine| minor(&machine.report.running);
        assert!(
            agents.iter().map(running).max() <= masters.iter().map(running).min(),
            "version skew"
        );
    }

    fn settle(&mut self) -> Vec<String> {
        self.run(150);
        assert!(self.rollout.step.is_none(), "{}", self.rollout.message);
        assert!(self.machines.iter().all(|machine| machine.report.is_ready));
        self.nodes().iter().map(Node::running).collect()
    }

    #[track_caller]
    pub fn expect(&mut self, phase: Phase, versions: &[&str]) {
        assert_eq!(self.settle(), versions);
        assert_eq!(self.rollout.phase, phase);
    }
}

#[test]
fn random_faults_keep_the_invariants_and_converge() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..240 {
        println!("seed {seed}");
        let target = [PATCH, MINOR][seed / 2 % 2];
        let fault = [Fault::None, Fault::Start, Fault::Application][seed % 3];
        let mut world = World::new([1, 3][seed % 2], 5, target);
        world.machines[seed % 5].fault = fault;
        world.seed = Some(seed as u64);
        world.run(120);
        world.seed = None;
        for machine in &mut world.machines {
            machine.is_online = true;
        }
        let versions = world.settle();
        assert!(world.rollout.is_aborted() || fault == Fault::None && versions == [target; 5]);
        outcomes.insert(format!("{:?}", world.rollout.phase));
    }
    assert_eq!(
        outcomes.into_iter().collect::<Vec<_>>(),
        ["Cancelled", "Complete", "Stopped"]
    );
}
