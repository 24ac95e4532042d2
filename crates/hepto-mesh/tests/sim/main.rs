//! Simulated clusters: real cores on a made-up network in virtual time.
//!
//! Everything follows from one seed. A failing run prints it. `HEPTO_SIM_SEED=<seed>` runs that one again,
//! `HEPTO_SIM_SEEDS=<number>` so many instead of a few, and `HEPTO_SIM_TIME=<time>` ever new ones, for ever if it is empty.

#![allow(clippy::disallowed_methods)]

use std::panic::{AssertUnwindSafe, RefUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

mod address;
mod anchor;
mod at_rest;
mod attack;
mod chaos;
mod conflict;
mod contact;
mod copy;
mod homes;
mod key_history;
mod liar;
mod lies;
mod life;
mod many;
mod model;
mod node;
mod outage;
mod path;
mod probe;
mod relay;
mod rotation;
mod router;
mod trust;
mod tunnel;
mod ways;
mod world;

/// What a variable says; one that is empty says nothing.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

/// Runs `test` with each seed, and says which one failed.
fn seeds(few: u64, test: impl Fn(u64) + Sync + RefUnwindSafe) {
    let number = |name| variable(name).map(|text| text.parse::<u64>().expect("a number"));
    let range = match number("HEPTO_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None if std::env::var_os("HEPTO_SIM_TIME").is_some() => return fresh_seeds(test),
        None => 0..number("HEPTO_SIM_SEEDS").unwrap_or(few),
    };
    range.for_each(|seed| run(seed, &test));
}

fn run(seed: u64, test: &(impl Fn(u64) + RefUnwindSafe)) {
    if let Err(panic) = catch_unwind(|| test(seed)) {
        eprintln!("seed {seed} fails; run it again with: make sim SEED={seed}");
        resume_unwind(panic);
    }
}

/// A seed has failed: other tests that try seeds for ever end too.
static FAILED: AtomicBool = AtomicBool::new(false);

/// Runs `test` with seeds that nobody has tried, on all processors, until one fails or the time is over.
fn fresh_seeds(test: impl Fn(u64) + Sync + RefUnwindSafe) {
    let end = variable("HEPTO_SIM_TIME").map(|text| Instant::now() + time(&text));
    let since_1970 = SystemTime::UNIX_EPOCH.elapsed().expect("a clock");
    let next = AtomicU64::new(since_1970.as_millis() as u64);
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

/// `90`, `10m` or `2h`.
fn time(text: &str) -> Duration {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit = match &text[digits.len()..] {
        "" | "s" => 1,
        "m" => 60,
        "h" => 3600,
        _ => panic!("{text} is no time; write it as 90, 10m or 2h"),
    };
    Duration::from_secs(unit * digits.parse::<u64>().expect("a number"))
}
