//! deSEC's limit of two requests in 120 s, which all names and nodes of a zone share. In every
//! simulation, the provider panics if a node sends a request before its `Retry-After`.

use std::time::Duration;

use hepto_ddns::Provider;
use hepto_diagnostic::Code;

use super::{HOUR, MAX_OUTAGE, World, simulate, simulate_with};

/// Gives these nodes their own names in the zone of the ingress names.
fn add_node_names(world: &mut World, nodes: &[usize]) {
    for node in nodes {
        world.add_node_name(*node, &format!("node{node}.example.org"));
    }
    world.run(900);
    assert!(nodes.iter().all(|node| world.is_node_name_current(*node)));
    world.zone.throttled.clear();
    world.zone.requests.clear();
}

#[test]
fn node_names_in_the_zone_do_not_delay_a_takeover() {
    for (layout, nodes, omits_usage) in [
        ("A B", &[1][..], false),
        ("A B", &[0, 1], true),
        ("A Bcd", &[0, 1, 2, 3], false),
        ("A B C", &[0, 1, 2], false),
    ] {
        let configure = |world: &mut World| world.omits_usage = omits_usage;
        simulate_with(Provider::Desec, layout, configure, |world| {
            add_node_names(world, nodes);
            world.internet.homes[0].is_online = false;
            world.assert_recovers(MAX_OUTAGE);
            assert_eq!(world.zone.requests[0].names, "web.example.org,example.org");
            assert_eq!(world.run(HOUR / 2), 0);
            // Other nodes than ingress nodes do not report their requests.
            assert!(layout == "A Bcd" || world.zone.throttled.is_empty());
            assert!(world.is_node_name_current(1));
        });
    }
}

#[test]
fn address_changes_of_the_standby_leave_a_request_for_the_takeover() {
    simulate("A B c", |world| {
        add_node_names(world, &[1]);
        for time in [30, 1] {
            world.internet.homes[1].lease += 1;
            world.run(time);
        }
        world.internet.homes[0].is_online = false;
        world.assert_recovers(MAX_OUTAGE);
        assert!(world.is_node_name_current(1));
    });
}

#[test]
fn address_change_of_the_active_node_updates_both_kinds_of_names() {
    simulate("A B", |world| {
        add_node_names(world, &[0, 1]);
        world.internet.homes[0].lease += 1;
        world.assert_recovers(MAX_OUTAGE);
        assert!(world.is_node_name_current(0));
        assert_eq!((world.moves(), world.zone.throttled.len()), ("".into(), 0));
    });
}

#[test]
fn takeover_follows_retry_after_if_another_client_has_used_the_limit() {
    for layout in ["A B", "A B C"] {
        for free_in in [55, 85, 120] {
            simulate(layout, |world| {
                add_node_names(world, &[1]);
                let free_at = world.now + Duration::from_secs(free_in);
                world
                    .zone
                    .history
                    .insert("example.org", vec![free_at - Duration::from_secs(120); 2]);
                world.internet.homes[0].is_online = false;
                world.assert_recovers(free_in + world.zone.ttl.as_secs() + 5);
                assert_eq!((world.moves(), world.zone.throttled.len()), ("B".into(), 1));
            });
        }
    }
}

#[test]
fn each_zone_gets_its_own_request() {
    for domains in [
        ["a.dedyn.io", "b.dedyn.io"],
        ["a.co.uk", "b.co.uk"],
        ["a.org", "b.org"],
    ] {
        let names =
            ["", "www.", "blog."].map(|host| domains.map(|domain| format!("{host}{domain}")));
        let configure = |world: &mut World| {
            world.zone.domains = domains.into();
            world.set_names(
                &names
                    .iter()
                    .flatten()
                    .map(String::as_str)
                    .collect::<Vec<_>>(),
            );
        };
        simulate_with(Provider::Desec, "A B c", configure, |world| {
            world.stop(0);
            world.assert_recovers(MAX_OUTAGE);
            let wrong_guesses = usize::from(domains[0] == "a.co.uk");
            assert_eq!(
                (world.zone.requests.len(), world.codes(1)),
                (2 + wrong_guesses, vec![])
            );
        });
    }
}

#[test]
fn unknown_name_does_not_stop_the_others() {
    let configure = |world: &mut World| world.zone.domains = vec!["web.example.org"];
    simulate_with(Provider::Desec, "A B", configure, |world| {
        world.stop(0);
        world.run(MAX_OUTAGE - world.zone.ttl.as_secs());
        assert_eq!(world.zone.records[0].ipv4, [world.internet.ipv4(1)]);
        assert!(world.codes(1).contains(&Code::W_INGRESS_DNS_UPDATE));
    });
}
