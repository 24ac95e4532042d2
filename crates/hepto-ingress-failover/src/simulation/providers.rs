//! Providers' capabilities, limits and errors, and resolvers' caches.

use std::time::Duration;

use hepto_base::Seconds;
use hepto_ddns::{Failure, Families, Provider, Record};
use hepto_diagnostic::Code;

use super::{HOUR, MAX_OUTAGE, World, simulate, simulate_provider, simulate_with};

fn standby_lacks_ipv6(world: &mut World) {
    world.internet.homes[1].has_ipv6 = false;
}

#[test]
fn takeover_removes_a_family_that_the_new_home_lacks() {
    for provider in [Provider::Desec, Provider::DuckDns] {
        simulate_with(provider, "A B c", standby_lacks_ipv6, |world| {
            assert_eq!(world.zone.records[0].ipv6.len(), 1);
            world.stop(0);
            world.assert_recovers(MAX_OUTAGE);
            assert!(
                world
                    .zone
                    .records
                    .iter()
                    .all(|record| record.ipv6.is_empty())
            );
        });
    }
}

#[test]
fn family_that_cannot_be_removed_is_reported_and_causes_no_flapping() {
    simulate_with(Provider::Ovh, "A B c", standby_lacks_ipv6, |world| {
        world.stop(0);
        world.run(400);
        assert_eq!(world.zone.records[1].ipv4, [world.internet.ipv4(1)]);
        assert_eq!(world.codes(1), [Code::W_INGRESS_DNS]);
        world.start(0);
        world.run(900);
        assert_eq!((world.moves(), world.active()), ("B".into(), "B".into()));
    });
}

#[test]
fn rejection_is_not_retried_until_the_token_changes() {
    simulate("A B", |world| {
        world.zone.failure = Some(Failure::Rejected("badauth".into()));
        world.stop(0);
        world.run(600);
        world.start(1);
        world.run(HOUR + 100);
        assert_eq!(world.zone.requests.len(), 1);
        assert!(world.codes(1).contains(&Code::W_INGRESS_DNS_UPDATE));
        world.zone.failure = None;
        world.setup.token_version = 2;
        world.start(1);
        world.assert_recovers(MAX_OUTAGE);
    });
}

#[test]
fn demanded_delay_applies_to_all_names_and_survives_a_restart() {
    for (failure, delay) in [
        (Failure::RateLimited(Some(Seconds(400))), 400),
        (Failure::Unavailable, 1800),
    ] {
        simulate("A B", |world| {
            world.zone.failure = Some(failure.clone());
            world.stop(0);
            world.run(100);
            world.zone.failure = None;
            world.start(1);
            world.assert_recovers(delay + MAX_OUTAGE);
            let requests = &world.zone.requests;
            assert!(
                requests[1].at >= requests[0].at + Duration::from_secs(delay),
                "{requests:?}"
            );
        });
    }
}

#[test]
fn transient_error_is_retried_unless_the_active_node_returns() {
    for returns in [false, true] {
        simulate("A B", |world| {
            world.zone.failure = Some(Failure::unexpected(502, ""));
            world.internet.homes[0].is_online = false;
            world.run(100);
            assert!(!world.zone.requests.is_empty());
            world.internet.homes[0].is_online = returns;
            world.run(30);
            world.zone.failure = None;
            world.assert_recovers(300);
            assert_eq!(world.moves(), if returns { "" } else { "B" });
        });
    }
}

#[test]
fn unreachable_provider_is_reported_and_delays_the_takeover() {
    simulate("A B", |world| {
        world.zone.is_online = false;
        world.stop(0);
        world.run(300);
        assert!(world.codes(1).contains(&Code::W_INGRESS_DNS_UPDATE));
        world.zone.is_online = true;
        world.assert_recovers(MAX_OUTAGE);
    });
}

#[test]
fn long_ttl_delays_visitors_but_causes_no_further_moves() {
    simulate("A B C", |world| {
        world.zone.ttl = Duration::from_secs(900);
        world.run(100);
        world.stop(0);
        world.assert_recovers(900 + MAX_OUTAGE);
        assert_eq!((world.moves(), world.active()), ("B".into(), "B".into()));
        // The takeover and one repair, for each name.
        assert!(world.zone.requests.len() <= 6, "{:?}", world.zone.requests);
    });
}

#[test]
fn deleted_record_is_restored() {
    simulate("A B", |world| {
        world.zone.records.fill(Record::default());
        world.assert_recovers(600);
        assert_eq!(world.moves(), "");
    });
}

#[test]
fn active_node_refreshes_all_names_with_one_request_a_week() {
    let mut world = World::new(Provider::Desec, "A B", 0);
    world.settle();
    // One hour of each day.
    for _ in 0..8 {
        world.now += Duration::from_hours(23);
        (0..2).for_each(|node| world.start(node));
        assert_eq!(world.run(HOUR), 0);
    }
    let requests = world
        .zone
        .requests
        .iter()
        .map(|request| (request.node, request.names.as_str()));
    assert_eq!(
        requests.collect::<Vec<_>>(),
        [(0, "web.example.org,example.org")]
    );
}

#[test]
fn update_without_effect_is_reported_and_repeated() {
    for (layout, node) in [("A b", 0), ("A B c", 1)] {
        simulate_provider(Provider::Url, layout, |world| {
            world.run(600);
            world.zone.ignores = true;
            world.internet.homes[0].lease += 1;
            world.internet.homes[0].is_online = node == 0;
            world.run(600);
            assert!(world.codes(node).contains(&Code::W_INGRESS_DNS));
            assert!(
                world
                    .ingress(node)
                    .names(world.now)
                    .iter()
                    .all(|name| !name.points_here)
            );
            world.zone.ignores = false;
            world.assert_recovers(HOUR);
        });
    }
}

#[test]
fn erased_a_record_is_restored_and_reported() {
    let configure = |world: &mut World| world.zone.erases = true;
    simulate_with(Provider::Dyndns2, "A B", configure, |world| {
        world.run(HOUR / 2);
        assert_eq!(world.zone.records[0].ipv4, [world.internet.ipv4(0)]);
        assert_eq!(
            (world.codes(0), world.moves()),
            (vec![Code::W_INGRESS_DNS], "".into())
        );
    });
}

#[test]
fn combined_addresses_or_one_family_suit_a_provider_that_erases() {
    for (ipv4, ipv6) in [(true, true), (true, false), (false, true)] {
        let configure = |world: &mut World| {
            world.zone.erases = true;
            world.settings().families = Some(Families { ipv4, ipv6 });
            world.settings().combine_addresses = ipv4 && ipv6;
        };
        simulate_with(Provider::Dyndns2, "A B c", configure, |world| {
            world.internet.homes[0].is_online = false;
            world.assert_recovers(MAX_OUTAGE);
            assert_eq!((world.run(600), world.codes(1)), (0, vec![]));
            for record in &world.zone.records {
                assert_eq!(
                    [record.ipv4.len(), record.ipv6.len()],
                    [ipv4, ipv6].map(usize::from)
                );
            }
        });
    }
}
