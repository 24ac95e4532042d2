//! A seeded simulation of the real cores: four nodes, two masters and one application with two
//! volumes, or a database. Kubernetes, CloudNativePG, the disks, the guard and the network are models.
//!
//! A run is determined by its seed, which is printed on failure. `HEPTO_SIM_SEED=<seed>` repeats it,
//! and `HEPTO_SIM_VERBOSE=1` prints its events. `HEPTO_SIM_SEEDS=<count>` runs more seeds, and
//! `HEPTO_SIM_TIME=<duration>` runs random ones for that long, or forever if it is empty.

mod api;
mod chaos;
mod data;
mod database;
mod heap;
mod homes;
mod invariants;
mod jobs;
mod machine;
mod master;
mod scenarios;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_rpc::Error;

use self::api::Api;
use self::database::Database;
use self::invariants::Ledger;
use self::machine::Machine;
use self::machine::Served;
use self::master::{Master, Requests};
use crate::model::Now;

/// Each node is in a home of its own. The first two are masters.
pub const NAMES: [&str; 4] = ["mars", "venus", "ceres", "pluto"];
pub const SECOND: Duration = Duration::from_secs(1);
/// The models advance, and the application writes, at this interval.
pub const TICK: Duration = Duration::from_millis(500);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// No message is delayed for longer.
pub const MAX_DELAY: Duration = Duration::from_secs(20);

pub fn index(name: &str) -> usize {
    NAMES.iter().position(|other| *other == name).unwrap()
}

/// Returns the number of a file that is written at `time`. `writer` is below 10.
pub fn file_number(time: Duration, writer: usize) -> u64 {
    time.as_millis() as u64 * 10 + writer as u64
}

/// Returns when the file with this number was written.
pub fn time_of(file: u64) -> Duration {
    Duration::from_millis(file / 10)
}

type Event = Box<dyn FnOnce(&mut World)>;

/// SplitMix64.
pub struct Random(u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.next() % (range.end - range.start)
    }

    /// Returns whole milliseconds.
    pub fn duration(&mut self, range: Range<Duration>) -> Duration {
        Duration::from_millis(
            self.within(range.start.as_millis() as u64..range.end.as_millis() as u64),
        )
    }

    pub fn below(&mut self, count: usize) -> usize {
        self.within(0..count as u64) as usize
    }

    pub fn percent(&mut self, chance: u64) -> bool {
        self.within(0..100) < chance
    }
}

/// The chances of faults, in percent.
#[derive(Debug, Clone, Copy, Default)]
pub struct Faults {
    /// For each message: that it is lost, and likewise delayed or duplicated.
    pub network: u64,
    /// For each job and each request to the API server: that the process crashes in the middle.
    pub crash: u64,
    /// For each step of an operation: that a random fault follows at once.
    pub at_step: u64,
}

pub struct World {
    /// True time since the start, in whole milliseconds.
    pub time: Duration,
    pub random: Random,
    pub faults: Faults,
    pub machines: Vec<Machine>,
    pub masters: Vec<Master>,
    pub api: Api,
    pub database: Database,
    pub ledger: Ledger,
    /// Machines reach each other if they are on the same side. The API server is on side 0.
    pub sides: [u8; 4],
    /// A pair of machines that do not reach each other.
    pub broken_link: Option<[usize; 2]>,
    /// A machine that runs a release without the volume service.
    pub downgraded: Option<usize>,
    /// Called when an operation enters a step.
    pub on_step: fn(&mut World),
    pub messages: u64,
    pub requests: Requests,
    /// For hundreds of namespaces. What visits every volume runs at intervals, not after each event.
    pub is_large: bool,
    events: BTreeMap<(Duration, u64), Event>,
    sequence: u64,
    is_verbose: bool,
}

impl World {
    pub fn new(seed: u64) -> World {
        let mut random = Random(seed);
        let mut world = World {
            time: Duration::ZERO,
            machines: NAMES.map(|_| Machine::new(&mut random)).into(),
            masters: vec![Master::new(true), Master::new(false)],
            random,
            faults: Faults::default(),
            api: Api::new(),
            database: Database::default(),
            ledger: Ledger::default(),
            sides: [0; 4],
            broken_link: None,
            downgraded: None,
            on_step: |_| {},
            messages: 0,
            requests: Requests::default(),
            is_large: false,
            events: BTreeMap::new(),
            sequence: 0,
            is_verbose: std::env::var_os("HEPTO_SIM_VERBOSE").is_some(),
        };
        world.provision(index("ceres"));
        (0..NAMES.len()).for_each(|machine| world.boot(machine));
        world.tick();
        world
    }

    pub fn log(&self, text: impl FnOnce() -> String) {
        if self.is_verbose {
            println!("{:7.2} {}", self.time.as_secs_f64(), text());
        }
    }

    pub fn after(&mut self, delay: Duration, event: impl FnOnce(&mut World) + 'static) {
        self.sequence += 1;
        let key = (self.time + delay, self.sequence);
        self.events.insert(key, Box::new(event));
    }

    pub fn run(&mut self, duration: Duration) {
        let end = self.time + duration;
        while let Some(next) = self
            .events
            .first_entry()
            .filter(|entry| entry.key().0 <= end)
        {
            self.time = next.key().0;
            next.remove()(self);
            if !self.is_large {
                self.check_for_deletions();
            }
        }
        self.time = end;
    }

    /// Returns whether `condition` came to hold within `timeout`.
    pub fn run_until(&mut self, timeout: Duration, condition: impl Fn(&mut World) -> bool) -> bool {
        (0..timeout.as_secs()).any(|_| {
            self.run(SECOND);
            condition(self)
        })
    }

    fn is_due(&self, interval: Duration) -> bool {
        self.time.as_millis().is_multiple_of(interval.as_millis())
    }

    fn tick(&mut self) {
        self.check_predictions();
        self.run_kubernetes();
        self.run_database();
        for machine in 0..NAMES.len() {
            self.flush_facts(machine);
            self.run_pod(machine);
            self.wake_service(machine);
        }
        if !self.is_large || self.is_due(2 * SECOND) {
            (0..self.masters.len()).for_each(|master| self.wake_master(master));
        }
        self.after(TICK, World::tick);
    }

    pub fn now(&self, machine: usize) -> Now {
        let machine = &self.machines[machine];
        let elapsed = (self.time - machine.booted_at).as_millis() as u64 * machine.clock_rate / 100;
        Now {
            boot: Duration::from_millis(elapsed),
            wall: Timestamp(1_800_000_000 + machine.clock_offset + self.time.as_secs()),
        }
    }

    pub fn reaches_api(&self, machine: usize) -> bool {
        self.api.is_up && self.sides[machine] == 0 && self.machines[machine].is_on
    }

    pub fn is_connected(&self, from: usize, to: usize) -> bool {
        let is_broken = [[from, to], [to, from]]
            .map(Some)
            .contains(&self.broken_link);
        let is_running = |machine: usize| self.machines[machine].node.is_some();
        is_running(from) && is_running(to) && self.sides[from] == self.sides[to] && !is_broken
    }

    pub fn latency(&mut self) -> Duration {
        if self.random.percent(self.faults.network) {
            self.random.duration(Duration::ZERO..MAX_DELAY)
        } else {
            Duration::from_millis(self.random.within(10..60))
        }
    }

    fn is_delivered(&mut self, from: usize, to: usize) -> bool {
        self.is_connected(from, to) && !self.random.percent(self.faults.network)
    }

    /// Sends a request. `on_result` runs exactly once, even if the sender has crashed since.
    pub fn call<R: Served>(
        &mut self,
        (from, to): (usize, usize),
        request: R,
        on_result: impl FnOnce(&mut World, Result<R::Response, Error>) + 'static,
    ) {
        self.messages += 1;
        if self.downgraded == Some(to) {
            return self.after(Duration::from_millis(40), move |world| {
                on_result(world, Err(Error::Refused))
            });
        }
        let is_sent = self.is_delivered(from, to);
        if is_sent && self.random.percent(self.faults.network) {
            let delay = self.random.duration(Duration::ZERO..MAX_DELAY);
            let copy = request.clone();
            self.after(delay, move |world| drop(world.serve(from, to, copy)));
        }
        let there = self.latency();
        let back = self.latency();
        let timeout = || Err(Error::Io(ErrorKind::TimedOut.into()));
        if !is_sent || there + back > CALL_TIMEOUT {
            self.after(CALL_TIMEOUT, move |world| on_result(world, timeout()));
            if is_sent {
                self.after(there, move |world| drop(world.serve(from, to, request)));
            }
            return;
        }
        self.after(there, move |world| match world.serve(from, to, request) {
            Some(response) if world.is_delivered(to, from) => {
                world.after(back, |world| on_result(world, Ok(response)))
            }
            _ => world.after(CALL_TIMEOUT - there, move |world| {
                on_result(world, timeout())
            }),
        });
    }
}
