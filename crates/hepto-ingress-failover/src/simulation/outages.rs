//! Homes and nodes that fail, restart or change their addresses.

use std::time::Duration;

use hepto_ddns::Provider;

use super::network::Forward;
use super::{HOUR, MAX_OUTAGE, World, seeds, simulate, simulate_with};

#[test]
fn healthy_cluster_sends_no_update_and_has_no_problem() {
    simulate("A B c", |world| {
        assert_eq!(world.run(HOUR / 2), 0);
        assert_eq!(
            (world.active().as_str(), world.zone.requests.len()),
            ("A", 0)
        );
        assert_eq!([world.codes(0), world.codes(1)], [[], []]);
    });
}

#[test]
fn outage_of_another_home_affects_no_visitor() {
    for layout in ["A B", "A B c"] {
        simulate(layout, |world| {
            for is_online in [false, true, false, true] {
                world.internet.homes[1].is_online = is_online;
                let time = 20 + world.random(300);
                assert_eq!(world.run(time), 0);
            }
            assert_eq!(world.moves(), "");
        });
    }
}

#[test]
fn name_moves_when_the_active_home_goes_offline_and_does_not_move_back() {
    for layout in ["A B", "A B c", "A B C", "Ad Be C"] {
        simulate(layout, |world| {
            world.internet.homes[0].is_online = false;
            world.assert_recovers(MAX_OUTAGE);
            world.internet.homes[0].is_online = true;
            assert_eq!(world.run(600), 0);
            assert_eq!((world.moves(), world.active()), ("B".into(), "B".into()));
        });
    }
}

#[test]
fn name_survives_consecutive_outages() {
    simulate("A B", |world| {
        for node in [0, 1, 0, 1] {
            world.stop(node);
            world.assert_recovers(MAX_OUTAGE);
            world.start(node);
            assert_eq!(world.run(60), 0);
        }
        assert_eq!(world.moves(), "BABA");
    });
}

#[test]
fn third_node_takes_over_if_the_second_fails_right_after_its_takeover() {
    simulate("A B C", |world| {
        world.stop(0);
        world.run_until(MAX_OUTAGE, |world| !world.moves().is_empty());
        world.run(15);
        world.stop(1);
        // The resolver may reveal the first move only after the second node has failed.
        world.assert_recovers(MAX_OUTAGE + 60);
        assert_eq!(world.moves(), "BC");
    });
}

#[test]
fn only_one_of_two_controllers_that_start_together_publishes_the_name() {
    for seed in seeds() {
        let mut world = World::new(Provider::Desec, "A B c", seed);
        for node in 0..3 {
            world.start(node);
            world.internet.machines[node].has_controller = false;
        }
        world.run(60);
        (0..2).for_each(|node| world.internet.machines[node].has_controller = true);
        world.assert_recovers(MAX_OUTAGE);
        assert_eq!(world.zone.writers, [0], "seed {seed}");
    }
}

#[test]
fn standbys_that_wait_for_the_same_site_keep_their_order() {
    simulate("A B C", |world| {
        world.internet.replicas = Some(vec![0]);
        world.internet.homes[0].is_online = false;
        world.run(600);
        world.internet.replicas = Some(vec![2]);
        world.assert_recovers(MAX_OUTAGE);
        // The second standby writes too if it misses an announcement, but clearly later.
        let times: Vec<_> = world
            .zone
            .requests
            .iter()
            .map(|request| request.at)
            .collect();
        assert!(
            times
                .windows(2)
                .all(|pair| pair[1] > pair[0] + Duration::from_secs(5)),
            "{times:?}"
        );
        assert_eq!(world.zone.writers[0], 1);
    });
}

#[test]
fn name_moves_if_the_last_of_two_simultaneous_writers_fails() {
    simulate("A B C", |world| {
        // The standbys' timers start together, and neither knows that the other one exists.
        world.internet.homes[0].is_online = false;
        world.internet.cut(1, 2);
        (1..3).for_each(|node| world.start(node));
        world.run_until(MAX_OUTAGE, |world| world.zone.writers.len() == 2);
        world.internet.cuts.clear();
        world.run(30);
        world.stop(world.zone.writers[1]);
        // The other writer ignores the record for 90 s after its own update.
        world.assert_recovers(MAX_OUTAGE + 60);
    });
}

#[test]
fn standby_that_restarts_during_the_outage_takes_over_without_a_checker() {
    simulate("A B", |world| {
        world.internet.homes[0].is_online = false;
        world.start(1);
        world.assert_recovers(MAX_OUTAGE);
        assert_eq!(world.zone.records[0].addresses().count(), 2);
    });
}

#[test]
fn restarts_send_no_update() {
    simulate("A B", |world| {
        for node in [0, 1, 0] {
            world.start(node);
            assert_eq!(world.run(200), 0);
        }
        assert_eq!(
            (world.active().as_str(), world.zone.requests.len()),
            ("A", 0)
        );
    });
}

#[test]
fn name_follows_an_address_change() {
    for layout in ["A B", "A b", "A B c"] {
        for has_ipv6 in [true, false] {
            let configure = |world: &mut World| {
                world
                    .internet
                    .homes
                    .iter_mut()
                    .for_each(|home| home.has_ipv6 = has_ipv6);
            };
            simulate_with(Provider::Desec, layout, configure, |world| {
                world.internet.homes[0].lease += 1;
                world.assert_recovers(MAX_OUTAGE);
                assert_eq!((world.moves(), world.active()), ("".into(), "A".into()));
            });
        }
    }
}

#[test]
fn address_change_that_breaks_the_mesh_is_handled_like_an_outage() {
    simulate("A B", |world| {
        world.internet.homes[0].lease += 1;
        world.internet.cut(0, 1);
        world.assert_recovers(MAX_OUTAGE);
        world.internet.cuts.clear();
        assert_eq!((world.run(300), world.active().len()), (0, 1));
    });
}

#[test]
fn name_moves_when_the_controller_stops_or_the_router_closes_the_ports() {
    simulate("A B", |world| {
        world.internet.machines[0].has_controller = false;
        world.assert_recovers(MAX_OUTAGE);
        assert_eq!(world.active(), "B");
    });
    simulate("A B c", |world| {
        world.internet.homes[0].forward = Forward::Closed;
        world.assert_recovers(MAX_OUTAGE);
        assert_eq!(world.active(), "B");
    });
}

#[test]
fn unreachable_standby_does_not_take_over() {
    let configure = |world: &mut World| {
        let home = &mut world.internet.homes[1];
        home.forward = Forward::Closed;
        home.is_ipv6_open = false;
    };
    simulate_with(Provider::Desec, "A B", configure, |world| {
        world.internet.homes[0].is_online = false;
        world.run(900);
        assert_eq!(world.zone.requests.len(), 0);
    });
}

#[test]
fn two_ingress_nodes_share_a_home_without_hairpin_nat() {
    for layout in ["AB c", "AB"] {
        simulate(layout, |world| {
            assert_eq!(world.run(600), 0);
            assert_eq!((world.moves(), world.active()), ("".into(), "A".into()));
            world.stop(0);
            world.internet.homes[0].forward = Forward::To(1);
            world.assert_recovers(MAX_OUTAGE);
            assert_eq!(world.active(), "B");
            world.start(0);
            assert_eq!((world.run(300), world.active().len()), (0, 1));
        });
    }
}
