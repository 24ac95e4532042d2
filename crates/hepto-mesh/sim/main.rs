//! Simulated clusters: real cores on a simulated network in virtual time.
//!
//! A run is determined by its seed, which is printed on failure. `HEPTO_SIM_SEED=<seed>` repeats
//! that run. `HEPTO_SIM_SEEDS=<number>` sets the number of seeds. `HEPTO_SIM_TIME=<time>` tries new
//! seeds for that long, or forever if it is empty.

#![allow(clippy::disallowed_methods)]

extern crate hepto_mesh_sim as hepto_mesh;

use std::panic::{AssertUnwindSafe, RefUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

mod address;
mod anchor;
mod attack;
mod attacker;
mod chaos;
mod churn;
mod conflict;
mod contact;
mod copy;
mod forged_statements;
mod homes;
mod idle;
mod key_history;
mod lifecycle;
mod model;
mod node;
mod outage;
mod path;
mod probe;
mod relay;
mod rotation;
mod router;
mod takeover;
mod topology;
mod trust;
mod tunnel;
mod world;

/// Reads an environment variable, treating an empty one as unset.
fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// Runs `test` with each seed, and prints the one that fails.
fn seeds(default_count: u64, test: impl Fn(u64) + Sync + RefUnwindSafe) {
    let number = |name| env_var(name).map(|text| text.parse::<u64>().expect("valid number"));
    let range = match number("HEPTO_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None if std::env::var_os("HEPTO_SIM_TIME").is_some() => return fresh_seeds(test),
        None => 0..number("HEPTO_SIM_SEEDS").unwrap_or(default_count),
    };
    range.for_each(|seed| run(seed, &test));
}

fn run(seed: u64, test: &(impl Fn(u64) + RefUnwindSafe)) {
    if let Err(panic) = catch_unwind(|| test(seed)) {
        eprintln!("seed {seed} fails; run it again with: make sim SEED={seed}");
        resume_unwind(panic);
    }
}

/// Set when a seed fails, so that other open-ended tests stop too.
static FAILED: AtomicBool = AtomicBool::new(false);

/// Runs `test` with new seeds on all CPUs, until one fails or the time is up.
fn fresh_seeds(test: impl Fn(u64) + Sync + RefUnwindSafe) {
    let end = env_var("HEPTO_SIM_TIME").map(|text| Instant::now() + parse_duration(&text));
    let since_epoch = SystemTime::UNIX_EPOCH
        .elapsed()
        .expect("clock is after the epoch");
    let next = AtomicU64::new(since_epoch.as_millis() as u64);
    let failed = AtomicBool::new(false);
    let work = || {
        while !FAILED.load(Relaxed) && end.is_none_or(|end| Instant::now() < end) {
            let seed = next.fetch_add(1, Relaxed);
            let result = catch_unwind(AssertUnwindSafe(|| run(seed, &test)));
            failed.fetch_or(result.is_err(), Relaxed);
            FAILED.fetch_or(result.is_err(), Relaxed);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    assert!(!failed.into_inner(), "a seed fails");
}

/// Parses `90`, `10m` or `2h`.
fn parse_duration(text: &str) -> Duration {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit = match &text[digits.len()..] {
        "" | "s" => 1,
        "m" => 60,
        "h" => 3600,
        _ => panic!("{text} is not a duration; write it as 90, 10m or 2h"),
    };
    Duration::from_secs(unit * digits.parse::<u64>().expect("valid number"))
}
