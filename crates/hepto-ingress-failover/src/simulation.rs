//! A seeded simulation of homes, nodes, resolvers and a DNS provider, in steps of one second.
//!
//! The seed chooses the nodes' start times, the delays and losses of messages, and the age of each
//! resolver's cache. No router has hairpin NAT, and there is no master.

mod diagnosis;
mod dns;
mod network;
mod outages;
mod partitions;
mod providers;
mod rate_limits;
mod upgrades;
mod world;

use std::ops::Range;

use hepto_ddns::Provider;

use world::World;

const HOUR: u64 = 3600;
/// The time within which visitors must be back.
const MAX_OUTAGE: u64 = 150;

/// Returns twelve seeds, or only `HEPTO_SIM_SEED`.
fn seeds() -> Range<u64> {
    match std::env::var("HEPTO_SIM_SEED").map(|text| text.parse().unwrap()) {
        Ok(seed) => seed..seed + 1,
        Err(_) => 0..12,
    }
}

/// Runs a scenario for each seed. In `layout`, each word is a home, and each letter a node:
/// upper case for an ingress node. The scenario starts once `A` serves the names.
fn simulate(layout: &str, scenario: impl Fn(&mut World)) {
    simulate_provider(Provider::Desec, layout, scenario);
}

fn simulate_provider(provider: Provider, layout: &str, scenario: impl Fn(&mut World)) {
    simulate_with(provider, layout, |_| {}, scenario);
}

/// Like [`simulate`], but `configure` runs before the nodes start.
fn simulate_with(
    provider: Provider,
    layout: &str,
    configure: impl Fn(&mut World),
    scenario: impl Fn(&mut World),
) {
    for seed in seeds() {
        println!("{provider:?}, homes {layout}, seed {seed}");
        let mut world = World::new(provider, layout, seed);
        configure(&mut world);
        world.settle();
        scenario(&mut world);
    }
}
