//! A cluster of real [`Notifier`]s. A seed chooses their clocks, their order, how late each notices
//! an outage, and which pushes are lost.

mod scenarios;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_cluster_status::{Application, ClusterStatus, Inventory, Node, Problem, Site, Summary};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use crate::core::{Action, Failure, Inputs, Notifier, Reachability, Receipt};
use crate::settings::{HEARTBEAT, Settings, Target};

const STEP: Duration = Duration::from_secs(10);
/// Names and homes. The first is the master, and the last two share a home.
const NODES: [(&str, &str); 4] = [
    ("mars", "a"),
    ("pluto", "b"),
    ("venus", "c"),
    ("vesta", "c"),
];
const MARS: usize = 0;
const PLUTO: usize = 1;
const VENUS: usize = 2;
const VESTA: usize = 3;
/// Upper estimates of the bytes on the wire: TCP in the tunnel, and one HTTPS request.
const PUSH_OVERHEAD: usize = 2500;
const HTTPS_BYTES: usize = 10_000;
/// A rejection that stands for a target that accepts no connection.
const UNREACHABLE: u64 = 1;

#[derive(Default)]
struct Machine {
    notifier: Notifier,
    /// The saved state, and its change count.
    disk: (Vec<u8>, u64),
    clock_offset: Duration,
    is_off: bool,
    is_disconnected: bool,
    is_paused: bool,
    is_failing_over: bool,
    /// Its summary does not count the omitted problems.
    is_older_release: bool,
    /// Its release drops the details of every problem that it reports, receives or stores.
    lacks_subjects: bool,
    problems: Vec<Problem>,
    /// The `Retry-After` with which the target `ntfy` rejects this node.
    rejection: Option<u64>,
    /// With this, the monitor rejects the heartbeat, and messages arrive only in part.
    flaw: Option<&'static str>,
    /// When a change of each session will be noticed.
    notices_at: BTreeMap<usize, Timestamp>,
    traffic: usize,
}

struct Simulation {
    rng: ChaCha8Rng,
    now: Timestamp,
    machines: Vec<Machine>,
    /// Two nodes that reach the Internet, but not each other.
    partition: Option<[usize; 2]>,
    messages: Vec<String>,
    rejected: usize,
    heartbeats: usize,
}

fn notifier(index: usize, count: usize) -> Notifier {
    let name = NODES[index].0;
    let mut notifier = Notifier::new(name.into(), vec!["mars".into()], name.into());
    let node = |(name, home): &(&str, &str)| Node {
        name: name.to_string(),
        home: home.to_string(),
        master: *name == "mars",
        ..Node::default()
    };
    let inventory = Inventory {
        applications: vec![Application {
            namespace: "blog".into(),
            nodes: ["mars".into()].into(),
            ..Default::default()
        }],
        sites: vec![Site {
            host: "blog.example".into(),
            namespace: "blog".into(),
            nodes: ["mars".into()].into(),
            ..Default::default()
        }],
        ..Inventory::default()
    };
    let member =
        |(name, _): &(&str, &str)| (name.to_string(), (name.to_string(), Reachability::Offline));
    notifier.inputs = Inputs {
        status: ClusterStatus {
            cluster: "acides".into(),
            node: name.into(),
            nodes: NODES[..count].iter().map(node).collect(),
            inventory: Some(inventory),
            ..ClusterStatus::default()
        },
        members: NODES[..count].iter().map(member).collect(),
    };
    notifier
}

fn drop_details(problem: &mut Problem) {
    problem.details = Default::default();
    problem.cluster_wide = false;
}

fn target(name: &str) -> Target {
    Target {
        name: name.into(),
        url: "secret".into(),
        french: false,
    }
}

impl Simulation {
    /// Returns a settled cluster whose senders are mars and pluto.
    fn new(seed: u64, count: usize) -> Simulation {
        println!("seed {seed}, {count} nodes");
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let machine = |index| Machine {
            notifier: notifier(index, count),
            clock_offset: Duration::from_secs(1_000_000 + u64::from(rng.next_u32())),
            ..Machine::default()
        };
        let machines = (0..count).map(machine).collect();
        let mut simulation = Simulation {
            rng,
            now: Timestamp::EPOCH,
            machines,
            partition: None,
            messages: Vec::new(),
            rejected: 0,
            heartbeats: 0,
        };
        simulation.configure(MARS, |settings| {
            settings.targets = vec![target("ntfy"), target(HEARTBEAT)];
            settings.agents.insert("pluto".into(), "pluto".into());
        });
        simulation.expect(15, &[]);
        simulation
    }

    fn configure(&mut self, index: usize, change: impl FnOnce(&mut Settings)) {
        let now = self.clock(index);
        let notifier = &mut self.machines[index].notifier;
        let mut settings = notifier.state.settings.clone();
        change(&mut settings);
        settings.revise(&notifier.state.settings, &notifier.key, now);
        notifier.set_settings(settings);
    }

    fn random(&mut self, limit: u64) -> u64 {
        self.rng.next_u64() % limit
    }

    fn clock(&self, index: usize) -> Timestamp {
        self.now + self.machines[index].clock_offset
    }

    fn restart(&mut self, index: usize) {
        let now = self.clock(index);
        let count = self.machines.len();
        let machine = &mut self.machines[index];
        machine.notifier = notifier(index, count);
        machine.is_off = false;
        machine.disk.1 = 0;
        machine.notifier.restore(
            serde_json::from_slice(&machine.disk.0).unwrap_or_default(),
            now,
        );
    }

    /// Returns the messages of the next minutes.
    fn run(&mut self, minutes: u64) -> Vec<String> {
        self.run_for(Duration::from_mins(minutes))
    }

    fn run_for(&mut self, duration: Duration) -> Vec<String> {
        for _ in 0..duration.as_secs() / STEP.as_secs() {
            self.now += STEP;
            let count = self.machines.len();
            let first = self.random(4) as usize;
            for index in (first..first + count).map(|index| index % count) {
                if !self.machines[index].is_off && self.machines[index].notifier.is_configured() {
                    self.observe(index);
                    self.poll(index);
                }
                let Machine { notifier, disk, .. } = &mut self.machines[index];
                if disk.1 != notifier.change_count() {
                    *disk = (
                        serde_json::to_vec(&notifier.state).unwrap(),
                        notifier.change_count(),
                    );
                }
            }
        }
        std::mem::take(&mut self.messages)
    }

    /// Expects one message that contains all `parts`, or none if there are no parts.
    #[track_caller]
    fn expect(&mut self, minutes: u64, parts: &[&str]) {
        let messages = self.run(minutes);
        assert_eq!(messages.len(), parts.len().min(1), "{messages:#?}");
        assert!(
            parts.iter().all(|part| messages[0].contains(part)),
            "{messages:#?}"
        );
    }

    fn is_connected(&self, from: usize, to: usize) -> bool {
        let has_internet = |index: usize| !self.machines[index].is_disconnected;
        !self.machines[to].is_off
            && self.partition != Some([from.min(to), from.max(to)])
            && (NODES[from].1 == NODES[to].1 || (has_internet(from) && has_internet(to)))
    }

    fn observe(&mut self, index: usize) {
        let count = self.machines.len();
        for (other, (name, _)) in NODES[..count].iter().enumerate() {
            let actual = if self.is_connected(index, other) {
                Reachability::Online
            } else if (0..count)
                .any(|via| self.is_connected(index, via) && self.is_connected(via, other))
            {
                Reachability::Unknown
            } else {
                Reachability::Offline
            };
            let source = &self.machines[other];
            let mut problems = source.problems.clone();
            problems.extend(source.notifier.problems().iter().map(Problem::from));
            if source.lacks_subjects || self.machines[index].lacks_subjects {
                problems.iter_mut().for_each(drop_details);
            }
            let summary = Summary {
                has_subjects: !source.lacks_subjects,
                ready: !source.is_paused,
                paused: source.is_paused,
                problems,
                omitted_problems: (!source.is_older_release).then_some(0),
                failing_over: source.is_failing_over,
                ..Summary::default()
            };
            let lag = Duration::from_secs(if other == index { 0 } else { self.random(50) });
            let Machine {
                notifier,
                notices_at,
                ..
            } = &mut self.machines[index];
            let known = &mut notifier.inputs.members.get_mut(*name).unwrap().1;
            if *known == actual || self.now >= *notices_at.entry(other).or_insert(self.now + lag) {
                *known = actual;
                notices_at.remove(&other);
            }
            let node = &mut notifier.inputs.status.nodes[other];
            node.offline_s = Some(
                node.offline_s
                    .unwrap_or_default()
                    .saturating_add(STEP.into()),
            );
            if actual == Reachability::Online {
                node.summary = Some(summary);
                node.offline_s = None;
            }
        }
    }

    fn poll(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        if machine.lacks_subjects {
            let alerts = machine.notifier.state.alerts.0.values_mut();
            alerts
                .flat_map(|alert| &mut alert.problem)
                .for_each(drop_details);
        }
        let now = self.clock(index);
        let mut actions = VecDeque::from(self.machines[index].notifier.poll(now));
        while let Some(action) = actions.pop_front() {
            let machine = &mut self.machines[index];
            match action {
                Action::Probe(_) => machine
                    .notifier
                    .on_probed(!machine.is_disconnected && machine.rejection != Some(UNREACHABLE)),
                Action::Push(to, push) => {
                    let result = self.push(index, &to, &serde_json::to_vec(&push).unwrap());
                    self.machines[index].notifier.on_pushed(&to, result, now);
                }
                Action::Deliver(delivery) => {
                    let rejection = match machine.rejection {
                        Some(retry_after) if delivery.target.name == "ntfy" => Some(retry_after),
                        _ if machine.is_disconnected => Some(0),
                        _ => None,
                    };
                    match rejection {
                        Some(_) => self.rejected += 1,
                        None if delivery.target.name == HEARTBEAT => self.heartbeats += 1,
                        None => self.messages.push(delivery.message.body.clone()),
                    }
                    let failure = rejection.map(|retry_after| Failure {
                        retry_after: Duration::from_secs(retry_after),
                        ..Failure::new("HTTP 429")
                    });
                    machine.traffic += HTTPS_BYTES;
                    let result = match (&*delivery.target.name, machine.flaw) {
                        (HEARTBEAT, Some(error)) => Err(Failure::rejection(error)),
                        (_, Some(flaw)) => Ok(Receipt::Flawed(flaw.into())),
                        _ => failure.map_or(Ok(Receipt::Complete), Err),
                    };
                    machine.notifier.on_delivered(delivery, result, now);
                    actions.extend(machine.notifier.poll(now));
                }
            }
        }
    }

    fn push(&mut self, from: usize, to: &str, json: &[u8]) -> Result<(), hepto_rpc::Error> {
        let to = NODES.iter().position(|(name, _)| *name == to).unwrap();
        if !self.is_connected(from, to) || self.random(20) == 0 {
            return Err(hepto_rpc::Error::Io(std::io::ErrorKind::TimedOut.into()));
        }
        assert!(json.len() < 4 << 20);
        assert!(to <= PLUTO || !String::from_utf8_lossy(json).contains("secret"));
        for index in [from, to] {
            self.machines[index].traffic += PUSH_OVERHEAD + json.len();
        }
        let now = self.clock(to);
        let push = serde_json::from_slice(json).unwrap();
        let receiver = &mut self.machines[to].notifier;
        Ok(receiver.on_push(NODES[from].0, push, now)?)
    }
}
