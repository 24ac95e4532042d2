//! How requests and memory grow with the number of namespaces.

use super::{CERES, MINUTE, runs_elsewhere};
use crate::core::view::View;
use crate::model::Assignment;
use crate::sim::master::Requests;
use crate::sim::{SECOND, World, heap};

/// Timing changes the number of polls, and with it the bytes, by some percent.
const TOLERANCE_PERCENT: usize = 25;

/// Runs until no operation is left, and `condition` holds for every volume.
fn run_until_all(world: &mut World, condition: fn(&Assignment) -> bool) -> Requests {
    let is_done = |view: &View| {
        view.records
            .values()
            .all(|record| record.operation.is_none())
            && view
                .assignments()
                .filter(|volume| condition(volume))
                .count()
                == view.claims.len()
    };
    world.run(5 * SECOND);
    assert!(world.run_until(3 * MINUTE, |world| is_done(&world.masters[0].view)));
    std::mem::take(&mut world.requests)
}

/// Returns the requests of the first backups, of an idle period, and of the failover of all
/// namespaces.
fn simulate(namespaces: usize) -> [Requests; 3] {
    let mut world = World::new(1);
    world.is_large = true;
    world.api.annotate("failover", "automatic");
    world.api.annotate("failover-delay", "1m");
    world.api.annotate("backup-interval", "15m");
    world.add_namespaces(CERES, namespaces - 1, 1000);
    let start = run_until_all(&mut world, |volume| {
        volume.is_replicated && volume.is_lease_confirmed
    });
    assert_eq!(world.api.data.cluster.records.len(), namespaces);

    world.run(30 * SECOND);
    let idle = std::mem::take(&mut world.requests);

    world.power_off(CERES);
    let failover = run_until_all(&mut world, |volume| volume.primary != "ceres");
    assert!(runs_elsewhere(&mut world));
    let disks = world
        .machines
        .iter()
        .filter(|machine| machine.is_on)
        .flat_map(|machine| machine.disks.values());
    let restored = disks.filter(|disk| disk.live.is_some()).count();
    assert_eq!(restored, world.api.data.cluster.claims.len());
    world.check_last_copies();
    [start, idle, failover]
}

fn assert_growth(what: &str, small: usize, large: usize, factor: usize) {
    assert!(
        100 * large <= (100 + TOLERANCE_PERCENT) * factor * small,
        "{what}: {large} is more than {factor} times {small}"
    );
}

#[test]
fn requests_and_memory_grow_linearly_at_most() {
    let (small, small_heap) = heap::measure(|| simulate(40));
    println!("40 namespaces: {small:?}, {small_heap} bytes of heap");
    let (large, large_heap) = heap::measure(|| simulate(400));
    println!("400 namespaces: {large:?}, {large_heap} bytes of heap");
    assert!(small_heap > 0);
    assert_growth("the heap", small_heap, large_heap, 10);
    for (small, large) in small.iter().zip(&large) {
        assert!(small.api > 0 && small.poll_bytes > 0);
        assert_growth("API requests", small.api, large.api, 10);
        assert_growth("polls", small.polls, large.polls, 1);
        assert_growth("bytes of polls", small.poll_bytes, large.poll_bytes, 10);
    }
    assert_growth("idle API requests", small[1].api, large[1].api, 1);
}
