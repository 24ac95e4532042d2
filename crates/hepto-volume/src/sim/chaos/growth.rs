//! A cluster that starts as one home. Faults are rare, so that most predictions are checked.

use std::time::Duration;

use super::{MAX_FAULT_TIME, run_seeds};
use crate::sim::homes::MEGABYTE;
use crate::sim::{NAMES, SECOND, World};

const ROUNDS: usize = 10;

fn join_next_home(world: &mut World) {
    if let Some(machine) = (0..NAMES.len()).find(|machine| !world.has_joined(*machine)) {
        let offer = [0, 100, 250, 400, 1000][world.random.below(5)];
        world.join(machine, offer * MEGABYTE);
    }
}

fn run_command(world: &mut World) {
    for _ in 0..8 {
        if let Some(command) = world.random_command(false)
            && world.command(0, &command, Duration::ZERO).is_ok()
        {
            world.log(|| format!("{command:?}"));
            break;
        }
    }
    let delay = world.random.duration(Duration::ZERO..20 * SECOND);
    world.run(delay);
    match world.random.below(8) {
        0 => {
            world.inject_fault();
            world.run(MAX_FAULT_TIME);
        }
        1 => world.change_files(),
        _ => {}
    }
    world.await_operation();
}

fn run(seed: u64) -> World {
    let mut world = World::one_home(seed, 1 + seed as usize % 4, 150 * MEGABYTE);
    world.elect();
    world.check_backups_continue();
    for round in 0..ROUNDS {
        for _ in 0..3 {
            world.change_files();
        }
        world.run(5 * SECOND);
        if round == 1 || world.random.percent(15) {
            join_next_home(&mut world);
        } else if world.random.percent(25) {
            world.check_loss_of_home();
        } else {
            run_command(&mut world);
        }
        world.check_backups_continue();
        world.check_offers_suffice();
    }
    world
}

#[test]
fn invariants_hold_while_homes_join() {
    let expected = [
        "move done",
        "restore done",
        "predicted failover",
        "true prediction",
        "excluded files kept",
    ];
    run_seeds(run, 12, &expected);
}
