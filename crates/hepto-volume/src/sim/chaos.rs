//! Random faults and commands.

mod databases;
mod growth;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use hepto_kube::storage::Readiness;

use super::api::{CLAIMS, Datastore, NAMESPACE, volume_ids};
use super::data::DIRECTORIES;
use super::{Faults, MAX_DELAY, NAMES, SECOND, World, index};
use crate::command::Command;
use crate::model::{RestorePoint, RestorePoints, SnapshotKind, Step};

const MAX_FAULT_TIME: Duration = Duration::from_secs(60);
const CHAOS_TIME: Duration = Duration::from_secs(200);

impl World {
    pub fn primary(&self) -> usize {
        let mut assignments = self.api.data.record.assignments();
        index(
            assignments
                .next()
                .map_or("ceres", |assignment| &assignment.primary),
        )
    }

    /// Prefers the primary, since its faults are the dangerous ones.
    fn victim(&mut self) -> usize {
        match self.random.percent(50) {
            true => self.primary(),
            false => self.random.below(NAMES.len()),
        }
    }

    fn boot_later(&mut self, machine: usize, delay: Duration) {
        self.after(delay, move |world| {
            match world.ledger.declared_off == Some(machine) {
                true => world.boot_later(machine, SECOND),
                false => world.boot(machine),
            }
        });
    }

    fn inject_fault(&mut self) {
        let victim = self.victim();
        let duration = self.random.duration(SECOND..MAX_FAULT_TIME);
        let other = self.random.below(NAMES.len());
        let kind = self.random.below(9);
        self.log(|| {
            format!(
                "fault {kind}: {}, {}, {duration:?}",
                NAMES[victim], NAMES[other]
            )
        });
        match kind {
            0..=2 => {
                let group = [victim, if kind == 0 { other } else { victim }];
                group.iter().for_each(|machine| self.sides[*machine] = 1);
                self.after(duration, move |world| {
                    group.iter().for_each(|machine| world.sides[*machine] = 0)
                });
            }
            3 if victim != other => {
                self.broken_link = Some([victim, other]);
                self.after(duration, |world| world.broken_link = None);
            }
            3 | 4 => {
                self.crash(victim);
                self.boot_later(victim, duration);
            }
            5 => {
                self.power_off(victim);
                self.boot_later(victim, duration);
            }
            6 => self.change_leader(duration),
            7 => {
                // Someone force-deletes the pod, which runs on for a while.
                self.machines[victim].kubelet_stalled_until = self.time + duration;
                self.api
                    .data
                    .pod
                    .take_if(|pod| pod.node.as_deref() == Some(NAMES[victim]));
            }
            _ => self.cancel(),
        }
    }

    /// The old leader notices it only after `overlap`, and sees stale objects until then.
    fn change_leader(&mut self, overlap: Duration) {
        let new = usize::from(self.masters[0].is_leader);
        self.masters[new].is_leader = true;
        self.masters[1 - new].stalled_until = self.time + overlap;
        self.after(overlap, move |world| {
            world.masters[1 - new].is_leader = !world.masters[new].is_leader;
        });
    }

    /// The election: a master that works takes over from one that does not.
    fn elect(&mut self) {
        let works =
            |machine: usize| self.reaches_api(machine) && self.machines[machine].node.is_some();
        let working: Vec<usize> = (0..2).filter(|index| works(*index)).collect();
        if let [only] = working[..]
            && !self.masters[only].is_leader
        {
            self.masters[only].is_leader = true;
            self.masters[1 - only].is_leader = false;
        }
        self.after(5 * SECOND, World::elect);
    }

    /// Restoring a master takes longer than any message is in flight.
    pub fn restore_datastore(&mut self, snapshot: Datastore) {
        self.log(|| "the datastore is lost".into());
        self.api.is_up = false;
        self.after(MAX_DELAY + 5 * SECOND, |world| {
            world.api.data = snapshot;
            world.api.is_up = true;
            world.ledger.was_restored = true;
            world.ledger.declared_off = None;
            world.log(|| "the datastore is restored".into());
        });
    }

    /// Returns the oldest backups of the first `count` volumes on a random machine.
    pub fn restore_points(&mut self, count: usize) -> Option<RestorePoints> {
        let machine = self.random.below(NAMES.len());
        let point = |id| {
            let mut repository = self.machines[machine].disks[&id].repository.iter();
            let (snapshot, _) =
                repository.find(|(snapshot, _)| snapshot.kind == SnapshotKind::Regular)?;
            Some((id, RestorePoint::new(NAMES[machine], &snapshot.id)))
        };
        volume_ids().into_iter().take(count).map(point).collect()
    }

    fn random_command(&mut self, may_force: bool) -> Option<Command> {
        let name = NAMESPACE.to_owned();
        let volume = format!("{NAMESPACE}/{}", CLAIMS[0]);
        let to = NAMES[self.random.below(NAMES.len())].to_owned();
        let is_off = !self.machines[self.primary()].is_on;
        Some(match self.random.below(8) {
            0..=3 if is_off || (may_force && self.random.percent(30)) => Command::Failover {
                name,
                to: None,
                force: may_force,
            },
            0..=3 => Command::Move { name, to },
            4 => Command::Backup { name, force: false },
            5 => Command::Discard { volume },
            6 => Command::Restore {
                name,
                points: self.restore_points(2)?,
                path: None,
                into: None,
            },
            _ => Command::Restore {
                name: volume,
                points: self.restore_points(1)?,
                path: None,
                into: self.random.percent(20).then_some(to),
            },
        })
    }

    /// One or two administrators each run a command.
    fn administrate(&mut self, may_force: bool) {
        for master in 0..=self.random.below(2) {
            if let Some(command) = self.random_command(may_force) {
                let delay = self.random.duration(Duration::ZERO..2 * SECOND);
                let result = self.command(master, &command, delay);
                self.log(|| format!("{command:?}: {:?}", result.map_err(|error| error.message())));
            }
        }
    }

    /// Toggles the annotation, or takes a machine's room for a while.
    fn disturb_standby(&mut self) {
        if self.random.percent(50) {
            let is_wanted = self.random.percent(70);
            return self.api.annotate("standby", &is_wanted.to_string());
        }
        let machine = self.random.below(NAMES.len());
        for (delay, used) in [
            (Duration::ZERO, 1000 << 20),
            (
                self.random.duration(Duration::from_millis(1)..40 * SECOND),
                0,
            ),
        ] {
            self.after(delay, move |world| {
                world.machines[machine].used = used;
                world.refresh(machine);
            });
        }
    }

    /// Adds a file, or changes what the backups leave out.
    fn change_files(&mut self) {
        let directory = DIRECTORIES[self.random.below(DIRECTORIES.len())];
        let (name, value) = match self.random.below(14) {
            0 | 1 => ("backup-exclude", directory),
            2 => ("backup-exclude", ""),
            3 | 4 => ("backup-caches", "false"),
            5 => ("backup-caches", "true"),
            6 | 7 => return self.toggle_tag(directory),
            _ => {
                self.add_file(directory);
                return;
            }
        };
        self.log(|| format!("{name} is now {value:?}"));
        self.api.annotate(name, value);
    }

    fn change_policy(&mut self) {
        let (name, values) = match self.random.percent(50) {
            true => ("failover", ["manual", "automatic"]),
            false => ("failover-delay", ["10s", "40s"]),
        };
        self.api.annotate(name, values[self.random.below(2)]);
    }
}

/// Each run has only some kinds of faults, which reaches states that all of them together rarely do.
fn run(seed: u64) -> World {
    let mut world = World::new(seed);
    let [
        is_automatic,
        has_commands,
        may_force,
        has_restore,
        has_policy,
    ] = [70, 70, 15, 40, 30].map(|chance| world.random.percent(chance));
    world.api.annotate(
        "failover",
        if is_automatic { "automatic" } else { "manual" },
    );
    // With a long lease, the old primary would still write when the new one starts.
    let delay = ["20s", "60s"][world.random.below(2)];
    world.api.annotate("failover-delay", delay);
    let has_standby = !seed.is_multiple_of(3);
    world.api.annotate("standby", &has_standby.to_string());
    let mut snapshots = vec![world.api.data.clone()];
    assert!(world.run_until(60 * SECOND, World::is_converged));
    world.elect();
    if seed % 4 == 3 {
        // Moves to this machine are undone.
        world.api.annotate("ready-timeout", "10s");
        world.api.probe = |_, machine| {
            if machine == 1 {
                Readiness::Crashing
            } else {
                Readiness::Ready
            }
        };
    }
    world.faults = Faults {
        network: [0, 2, 10][world.random.below(3)],
        crash: [0, 2, 8][world.random.below(3)],
        at_step: [0, 10, 30][world.random.below(3)],
    };
    world.on_step = |world| {
        if world.random.percent(world.faults.at_step) {
            world.inject_fault();
        }
        // Few random faults fall into the seconds in which the directories are closed.
        let operation = world.api.data.record.operation.as_ref();
        let is_closing = operation.is_some_and(|operation| operation.step == Step::FinalBackup);
        if is_closing && world.random.percent(2 * world.faults.at_step) {
            world.cancel();
        }
    };
    if is_automatic && seed % 4 == 2 {
        // Most other faults end before a lease has expired.
        let primary = world.primary();
        world.sides[primary] = 1;
        world.after(2 * MAX_FAULT_TIME, move |world| world.sides[primary] = 0);
    }
    for _ in 0..CHAOS_TIME.as_secs() {
        match world.random.below(200) {
            0..=5 => world.inject_fault(),
            6..=21 if has_commands => world.administrate(may_force),
            22..=25 if has_policy => world.change_policy(),
            26..=45 if has_restore => snapshots.push(world.api.data.clone()),
            46..=47 if has_restore && world.api.is_up && !world.ledger.was_restored => {
                let snapshot = snapshots[world.random.below(snapshots.len())].clone();
                world.restore_datastore(snapshot);
            }
            48..=51 if has_standby => world.disturb_standby(),
            52..=91 if seed % 5 < 3 => world.change_files(),
            _ => {}
        }
        world.run(SECOND);
    }
    // Every fault ends by itself. A person who has switched a machine off has to wait for it.
    world.faults = Faults::default();
    world.api.probe = |_, _| Readiness::Ready;
    world.run(60 * SECOND);
    world.check_recovery();
    world
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Together, the default seeds must reach everything in `required`.
fn run_seeds(run: fn(u64) -> World, default_seeds: u64, required: &[&str]) {
    let number = |name| variable(name).map(|value| value.parse::<u64>().unwrap());
    let time = std::env::var("HEPTO_SIM_TIME")
        .ok()
        .map(|text| match text.as_str() {
            "" => Duration::MAX,
            _ if text.ends_with(|c: char| c.is_ascii_digit()) => {
                Duration::from_secs(text.parse().unwrap())
            }
            _ => humantime::parse_duration(&text).unwrap(),
        });
    let (first, count, time) = match (number("HEPTO_SIM_SEED"), time) {
        (Some(seed), _) => (seed, 1, None),
        (None, Some(time)) => (crate::system::random() >> 16, u64::MAX >> 1, Some(time)),
        (None, None) => (0, number("HEPTO_SIM_SEEDS").unwrap_or(default_seeds), None),
    };
    let start = Instant::now();
    let mut coverage = BTreeSet::new();
    for seed in
        (first..first + count).take_while(|_| time.is_none_or(|limit| start.elapsed() < limit))
    {
        match std::panic::catch_unwind(|| run(seed).ledger.coverage) {
            Ok(reached) => coverage.extend(reached),
            Err(_) => panic!("seed {seed} fails; run it again with: make sim SEED={seed}"),
        }
    }
    println!("{coverage:?}");
    for expected in required {
        let is_complete = time.is_none() && count >= default_seeds;
        assert!(
            !is_complete || coverage.contains(*expected),
            "no run has reached {expected}"
        );
    }
}

#[test]
fn invariants_hold_under_random_faults() {
    let expected = [
        "automatic failover done",
        "move done",
        "restore done",
        "move Reopen",
        "move to a standby copy",
        "failover to a standby copy",
    ];
    run_seeds(run, 24, &expected);
}
