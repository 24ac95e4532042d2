//! Homes that cannot reach each other, while visitors and the provider are reachable from all.

use hepto_ddns::Provider;
use hepto_diagnostic::Code;

use super::{HOUR, MAX_OUTAGE, World, seeds, simulate, simulate_provider, simulate_with};

fn isolate_all(world: &mut World) {
    for one in 0..world.internet.homes.len() {
        (0..one).for_each(|other| world.internet.cut(one, other));
    }
}

fn assert_heals(world: &mut World) {
    let moves = world.moves();
    world.internet.cuts.clear();
    assert_eq!(world.run(300), 0);
    assert_eq!((world.moves(), world.active().len()), (moves, 1));
}

#[test]
fn partition_of_the_mesh_alone_does_not_move_the_name() {
    simulate("A B", |world| {
        world.internet.passes_http = true;
        isolate_all(world);
        assert_eq!((world.run(1500), world.moves()), (0, "".into()));
        assert_heals(world);
    });
}

#[test]
fn partition_of_two_homes_moves_the_name_once() {
    for provider in [Provider::Desec, Provider::Ovh] {
        simulate_provider(provider, "A B", |world| {
            isolate_all(world);
            assert_eq!(world.run(600), 0);
            // The hold-down survives restarts.
            (0..2).for_each(|node| world.start(node));
            assert_eq!((world.run(1000), world.moves()), (0, "B".into()));
            assert!(world.codes(0).contains(&Code::W_INGRESS_DNS));
            assert_heals(world);
            // Contact has ended the hold-down.
            world.stop(1);
            world.assert_recovers(MAX_OUTAGE);
        });
    }
}

#[test]
fn name_stays_with_the_only_home_that_serves_the_site() {
    simulate("A B c", |world| {
        world.internet.replicas = Some(vec![0, 2]);
        world.internet.rejects = world.random(2) == 0;
        isolate_all(world);
        assert_eq!((world.run(HOUR), world.moves()), (0, "".into()));
        assert!(world.codes(1).contains(&Code::W_INGRESS_DNS));
        assert_heals(world);
        assert_eq!(world.codes(1), []);
    });
}

#[test]
fn site_that_returns_with_the_active_node_does_not_move_the_name() {
    simulate("A B c", |world| {
        world.internet.replicas = Some(vec![0]);
        for duration in 60..70 {
            isolate_all(world);
            world.run(duration);
            world.internet.cuts.clear();
            assert_eq!((world.run(40), world.moves()), (0, "".into()));
        }
    });
}

#[test]
fn name_moves_to_the_only_home_that_serves_the_site_and_stays() {
    simulate("A B C", |world| {
        world.internet.replicas = Some(vec![2]);
        isolate_all(world);
        world.assert_recovers(MAX_OUTAGE);
        assert_eq!((world.run(HOUR), world.moves()), (0, "C".into()));
    });
}

#[test]
fn standby_takes_over_once_the_site_has_failed_over() {
    simulate("A B c", |world| {
        world.internet.replicas = Some(vec![0]);
        world.internet.homes[0].is_online = false;
        world.run(600);
        world.internet.replicas = Some(vec![2]);
        // One round, two updates and the TTL.
        world.assert_recovers(80);
        assert_eq!(world.moves(), "B");
    });
}

#[test]
fn name_moves_before_the_site_if_the_active_node_is_restored_without_ingress() {
    for home in [1, 2] {
        simulate("A B c", |world| {
            world.internet.replicas = Some(Vec::new());
            world.internet.homes[0].is_online = false;
            world.run(600);
            assert_eq!(world.moves(), "");
            world.restore_in(0, home);
            for _ in 0..110 {
                world.run(1);
                let has_warning = world.codes(1).contains(&Code::W_INGRESS_DNS);
                assert!(!(has_warning && world.active() == "B"));
            }
            world.internet.replicas = Some(vec![2]);
            assert_eq!((world.run(300), world.moves()), (0, "B".into()));
        });
    }
}

#[test]
fn witness_in_a_third_home_prevents_the_move() {
    simulate("A B c", |world| {
        world.internet.cut(0, 1);
        assert_eq!((world.run(900), world.moves()), (0, "".into()));
    });
    // The active node's process is gone, so there is no announcement, but its controller runs.
    simulate("A B c", |world| {
        world.internet.cut(0, 1);
        world.stop(0);
        world.internet.machines[0].has_controller = true;
        assert_eq!((world.run(900), world.moves()), (0, "".into()));
    });
}

#[test]
fn nodes_that_take_over_at_once_do_not_fight() {
    for has_ipv6 in [true, false] {
        let configure = |world: &mut World| {
            world
                .internet
                .homes
                .iter_mut()
                .for_each(|home| home.has_ipv6 = has_ipv6);
        };
        simulate_with(Provider::Desec, "A B C", configure, |world| {
            isolate_all(world);
            assert_eq!(world.run(100), 0);
            let moves = world.moves();
            assert!(moves.len() <= 2, "{moves}");
            assert_eq!((world.run(1500), world.moves()), (0, moves));
            assert_eq!(world.active().len(), 1);
            assert_heals(world);
        });
    }
}

#[test]
fn minority_that_takes_over_keeps_the_name() {
    simulate("A B C", |world| {
        world.internet.cut(2, 0);
        world.internet.cut(2, 1);
        assert_eq!((world.run(1500), world.moves()), (0, "C".into()));
        assert_heals(world);
    });
}

#[test]
fn hold_down_ends_so_that_an_outage_during_a_partition_is_repaired() {
    simulate("A B", |world| {
        isolate_all(world);
        world.run(300);
        world.internet.homes[1].is_online = false;
        world.assert_recovers(HOUR / 2);
        assert_eq!(world.moves(), "BA");
    });
}

#[test]
fn moves_in_a_long_partition_become_rare() {
    let mut world = World::new(Provider::Desec, "A B", 0);
    world.settle();
    isolate_all(&mut world);
    assert_eq!(world.run(8 * HOUR), 0);
    // Each node's hold-downs last 0.5, 1, 2 and 4 hours, which permits seven moves. Two more follow
    // if a probe undoes a takeover that the resolver has not revealed yet.
    assert!(world.moves().len() <= 9, "{}", world.moves());
}

#[test]
fn intermittent_partition_causes_a_bounded_number_of_moves() {
    simulate("A B", |world| {
        for _ in 0..15 {
            isolate_all(world);
            assert_eq!(world.run(150), 0);
            world.internet.cuts.clear();
            assert_eq!(world.run(60), 0);
        }
        assert!(world.moves().len() <= 6, "{}", world.moves());
    });
}

#[test]
fn cluster_converges_after_random_failures() {
    simulate("A B C", |world| {
        for _ in 0..20 {
            let home = world.random(3) as usize;
            match world.random(6) {
                0 => world.internet.homes[home].is_online ^= true,
                1 => world.internet.homes[home].lease += 1,
                2 => world.internet.cut(home, (home + 1) % 3),
                3 => world.internet.cuts.clear(),
                4 => world.internet.machines[home].has_controller ^= true,
                _ => world.start(home),
            }
            let time = world.random(120);
            world.run(time);
        }
        world.internet.cuts.clear();
        world
            .internet
            .homes
            .iter_mut()
            .for_each(|home| home.is_online = true);
        world
            .internet
            .machines
            .iter_mut()
            .for_each(|machine| machine.has_controller = true);
        world.assert_recovers(600);
        assert_eq!(world.active().len(), 1);
    });
}

#[test]
fn cached_empty_record_does_not_shorten_the_takeover_delay() {
    for seed in seeds() {
        let mut world = World::new(Provider::Desec, "A B c", seed);
        (0..3).for_each(|node| world.start(node));
        world.internet.machines[1].has_controller = false;
        world.run_until(60, |world| world.active() == "A");
        world.internet.machines[1].has_controller = true;
        // The rate limit permits an update again.
        world.run(140);
        isolate_all(&mut world);
        world.run(20);
        world.internet.cuts.clear();
        world.run(30);
        assert_eq!(world.moves(), "", "seed {seed}");

        // B's resolver still denies that the name exists.
        world.internet.homes[0].is_online = false;
        world.run_until(90, |world| world.moves() == "B");
    }
}
