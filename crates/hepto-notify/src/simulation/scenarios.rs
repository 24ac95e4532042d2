//! Events, and the messages that they cause.

mod delivery;
mod failed_disk;
mod mutes;
mod outages;
mod pod_start;
mod problems;
mod senders;
mod whole_node;

use hepto_diagnostic::Code;

use super::*;

const DAY: u64 = 24 * 60;

/// Returns one cluster per seed. `HEPTO_SIM_SEEDS` sets their number, and `HEPTO_SIM_SEED` selects one.
fn clusters(sizes: &[usize]) -> impl Iterator<Item = Simulation> {
    let number = |name| Some(std::env::var(name).ok()?.parse::<usize>().unwrap());
    let seeds = match number("HEPTO_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("HEPTO_SIM_SEEDS").unwrap_or(2),
    };
    seeds.map(|seed| Simulation::new(seed as u64, sizes[seed % sizes.len()]))
}

fn problem(code: Code, what: &str) -> Problem {
    Problem {
        code: code.to_string(),
        hint: code.is_hint(),
        what: what.into(),
        fix: Some("do this".into()),
        ..Problem::default()
    }
}

fn full_disk() -> Vec<Problem> {
    vec![problem(Code::W_LIMITS_DISK_HOST, "the disk is nearly full")]
}
