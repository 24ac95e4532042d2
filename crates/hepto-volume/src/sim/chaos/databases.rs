//! Outages of a database's instances, and commands on it.

use std::time::Duration;

use super::run_seeds;
use crate::command::Command;
use crate::model::RestorePoint;
use crate::sim::api::NAMESPACE;
use crate::sim::database::{INSTANCES, Instance};
use crate::sim::{NAMES, SECOND, World};

const ROUNDS: usize = 8;

/// Starts or ends an outage. The leading master stays online.
fn toggle_outage(world: &mut World, machine: usize) {
    world.log(|| format!("an outage of {} starts or ends", NAMES[machine]));
    if machine == 0 || !world.reaches_api(machine) {
        world.sides[machine] = 0;
        world.boot(machine);
    } else if world.random.percent(50) {
        world.sides[machine] = 1;
    } else {
        world.power_off(machine);
    }
}

fn random_command(world: &mut World, instance: &Instance) -> Option<Command> {
    let name = format!("{NAMESPACE}/{}", instance.name);
    if !world.reaches_api(world.machine_of(instance)?) {
        let force = world.random.percent(50);
        return Some(Command::Failover {
            name,
            to: None,
            force,
        });
    }
    let machine = world.random.below(NAMES.len());
    if world.random.percent(30) {
        let to = NAMES[machine].into();
        return Some(Command::Move { name, to });
    }
    let (snapshot, _) = world.machines[machine]
        .disk(instance.volume)
        .repository
        .first()?;
    Some(Command::Restore {
        name,
        points: [(
            instance.volume,
            RestorePoint::new(NAMES[machine], &snapshot.id),
        )]
        .into(),
        path: None,
        into: None,
    })
}

fn run(seed: u64) -> World {
    let mut world = World::with_database(seed, ["manual", "automatic"][seed as usize % 2]);
    for _ in 0..ROUNDS {
        let instances = world.database.instances.clone();
        assert!(!instances.is_empty(), "all instances were deleted");
        for instance in &instances {
            if world.random.percent(40)
                && let Some(machine) = world.machine_of(instance)
            {
                toggle_outage(&mut world, machine);
            }
        }
        world.run(15 * SECOND);
        let instance = &instances[world.random.below(instances.len())];
        if world.random.percent(60)
            && let Some(command) = random_command(&mut world, instance)
        {
            let result = world.command(0, &command, Duration::ZERO);
            world.log(|| format!("{command:?}: {:?}", result.map_err(|error| error.message())));
        }
        let duration = [2, 30, 90][world.random.below(3)];
        world.run(SECOND * duration);
    }
    world.sides = [0; 4];
    for machine in 0..NAMES.len() {
        world.boot(machine);
    }
    world.await_operation();
    let is_healthy = |world: &mut World| {
        let instances = world.database.instances.iter();
        instances
            .filter_map(|instance| world.host_of(instance))
            .count()
            == INSTANCES.len()
    };
    assert!(
        world.run_until(300 * SECOND, is_healthy),
        "the database stays down"
    );
    world.check_backups_continue();
    world
}

#[test]
fn invariants_hold_for_a_database() {
    let expected = [
        "failover done",
        "restore done",
        "instance Delete",
        "instance SetAside",
        "true prediction",
    ];
    run_seeds(run, 12, &expected);
}
