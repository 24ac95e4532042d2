//! Follows a cluster's life, with Gitea and a client that keeps writing to it.
//!
//! Each event also works on a new cluster, and ends with three running nodes and one master.

mod client;
mod handover;
mod import;
mod lan;
mod masters;
mod site;
mod storage;
mod theft;
pub mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Result, anyhow, ensure};

use self::world::World;
use crate::check::{seconds, seconds_since};
use crate::report::Report;

/// Selects names from [`EVENTS`], separated by commas.
const EVENTS_ENV: &str = "HEPTO_LIFE_EVENTS";
/// The directory for the logs of a failure, and for the files `keep` and `resume`.
const OUTPUT_ENV: &str = "HEPTO_LIFE_OUTPUT";
/// Timeout for all events together.
pub const TIMEOUT: Duration = Duration::from_secs(2 * 3600);

struct Event {
    name: &'static str,
    /// A planned event must not lose a confirmed write.
    is_planned: bool,
    run: fn(&mut World) -> Result<()>,
}

impl Event {
    const fn planned(name: &'static str, run: fn(&mut World) -> Result<()>) -> Event {
        Event {
            name,
            is_planned: true,
            run,
        }
    }

    const fn unplanned(name: &'static str, run: fn(&mut World) -> Result<()>) -> Event {
        Event {
            name,
            is_planned: false,
            run,
        }
    }
}

const EVENTS: &[Event] = &[
    Event::planned("lan", lan::run),
    Event::planned("import", import::run),
    Event::planned("promote", masters::promote),
    Event::planned("demote", masters::demote),
    Event::planned("handover", handover::run),
    Event::planned("disk", storage::replace_disk),
    Event::planned("reinstall", storage::reinstall),
    Event::unplanned("theft", theft::run),
];

/// Runs the selected events, until one fails.
pub fn check(report: &mut Report) {
    let default = Path::new(env!("CARGO_TARGET_TMPDIR")).join("life");
    let output = env::var_os(OUTPUT_ENV).map_or(default, PathBuf::from);
    let names = env::var(EVENTS_ENV).unwrap_or_default();
    let mut events = select(&names).expect(EVENTS_ENV);
    if events.is_empty() {
        events.extend(EVENTS);
    }
    let start = Instant::now();
    let mut world = World::new();
    if let Err(error) = catch_panic(|| world.set_up()) {
        report.check("setup", || Err(format!("{error:#}")));
        world.gitea.cluster.save_logs(&output.join("setup"));
        events = wait_for_resume(&output, &events);
    } else {
        report.record("three homes with Gitea", &seconds_since(start));
    }
    while let Some(event) = events.first().copied() {
        println!("==== {} (at {})", event.name, seconds_since(start));
        match catch_panic(|| run(&mut world, event)) {
            Ok(observed) => {
                report.record(event.name, &observed);
                events.remove(0);
            }
            Err(error) => {
                report.check(event.name, || Err(format!("{error:#}")));
                world.gitea.cluster.save_logs(&output.join(event.name));
                events = wait_for_resume(&output, &events);
            }
        }
    }
    report.step("all nodes stop", || world.shut_down());
}

fn select(names: &str) -> Result<Vec<&'static Event>> {
    let known: Vec<_> = EVENTS.iter().map(|event| event.name).collect();
    let find = |name: &str| {
        let event = EVENTS.iter().find(|event| event.name == name);
        event.ok_or_else(|| anyhow!("{name:?} is not one of {}", known.join(",")))
    };
    names.trim().split_terminator(',').map(find).collect()
}

fn catch_panic<T>(body: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|_| Err(anyhow!("panicked")))
}

/// Returns the event's row of the report.
fn run(world: &mut World, event: &Event) -> Result<String> {
    world.begin_event();
    (event.run)(world)?;
    world.wait_until_healthy()?;
    let period = world.client.period();
    let lost = world.client.take_lost_writes()?;
    ensure!(
        lost.is_empty() || !event.is_planned,
        "confirmed writes are lost: {lost:?}"
    );
    Ok(format!(
        "{} commands, {}; Gitea was down for {}; {} writes confirmed, {} lost",
        world.command_count(),
        seconds(period.duration),
        seconds(period.downtime),
        period.confirmed,
        lost.len()
    ))
}

/// Keeps the cluster while the file `keep` exists. Returns the events to continue with: those named
/// in the file `resume`, or `remaining` if it is empty.
fn wait_for_resume(output: &Path, remaining: &[&'static Event]) -> Vec<&'static Event> {
    let keep = output.join("keep");
    let resume = output.join("resume");
    if keep.exists() {
        println!(
            "the cluster is still running; remove {} to stop it, or create {} to continue",
            keep.display(),
            resume.display()
        );
    }
    while keep.exists() {
        thread::sleep(Duration::from_secs(1));
        let Ok(names) = fs::read_to_string(&resume) else {
            continue;
        };
        fs::remove_file(&resume).expect("remove the file");
        match select(&names) {
            Ok(events) if events.is_empty() => return remaining.to_vec(),
            Ok(events) => return events,
            Err(error) => println!("{}: {error}", resume.display()),
        }
    }
    Vec::new()
}
