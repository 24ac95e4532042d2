//! Refreshes, and rate limits that several clients share.

use std::time::Duration;

use hepto_base::Seconds;

use super::*;

#[test]
fn fixed_address_is_refreshed_within_the_rules_of_each_provider() {
    let dy_fi = Settings {
        url: "https://www.dy.fi/nic/update".into(),
        ..Settings::example(Provider::Dyndns2)
    };
    for (settings, days) in [
        (Settings::example(Provider::Desec), 7..8),
        (Settings::example(Provider::DuckDns), 7..8),
        (Settings::example(Provider::Ovh), 7..8),
        (Settings::example(Provider::Dyndns2), 28..29),
        (Settings::example(Provider::Url), 28..29),
        (dy_fi, 5..6),
    ] {
        let mut sim = Simulation::with_settings(settings);
        sim.step = 1800;
        sim.network.ipv6 = Vec::new();
        // deSEC would have deleted the name by then.
        for _ in 0..183 + 28 {
            sim.restart();
            sim.run(DAY);
        }
        assert!(
            sim.updates.len() as u64 >= 211 / days.end,
            "{:?}",
            sim.settings
        );
        for pair in sim.updates.windows(2) {
            assert!(
                days.contains(&(pair[1].0.duration_since(pair[0].0).as_secs() / DAY)),
                "{pair:?}"
            );
            assert_eq!(pair[0].1, pair[1].1);
        }
    }
}

#[test]
fn failed_refresh_is_reported_and_retried() {
    let mut sim = Simulation::settled(Provider::Desec);
    sim.now += Duration::from_secs(7 * DAY);
    sim.failure = Some(Failure::Timeout);
    assert!(sim.run(600) > 1);
    assert_eq!(sim.problem(), Some(Code::W_DDNS_UPDATE));
    sim.failure = None;
    assert_eq!((sim.run(3600), sim.is_current()), (1, true));
}

#[test]
fn overdue_refresh_waits_for_a_family_that_comes_up_late() {
    let mut sim = Simulation::settled(Provider::Desec);
    sim.now += Duration::from_secs(100 * DAY);
    sim.network.ipv4 = None;
    sim.restart();
    assert_eq!(sim.run(60), 0);
    sim.network.ipv4 = Some(Ipv4::Source);
    assert_eq!(sim.run(600), 1);
}

#[test]
fn retry_after_applies_to_both_families_and_repeated_ones_back_off() {
    let mut sim = Simulation::with_settings(Settings::example(Provider::Ovh));
    sim.failure = Some(Failure::RateLimited(Some(Seconds(500))));
    assert_eq!(sim.run(505), 1);
    sim.failure = Some(Failure::RateLimited(Some(Seconds(0))));
    assert!((10..20).contains(&sim.run(3600)));
}

#[test]
fn only_ingress_names_of_the_same_zone_delay_a_probe() {
    for (name, bucket, is_shared) in [
        ("mars.club.dedyn.io", "club.dedyn.io", true),
        ("club.dedyn.io", "club.dedyn.io", true),
        ("myclub.dedyn.io", "club.dedyn.io", false),
        ("a.b.example.org", "example.org", true),
    ] {
        let mut sim = Simulation::settled(Provider::Desec);
        sim.settings.name = name.into();
        sim.restart();
        assert_eq!(
            sim.name.usage(sim.now).bucket == bucket,
            is_shared,
            "{name}"
        );
        sim.ingress.push(Usage {
            bucket: bucket.into(),
            ..Usage::default()
        });
        sim.network.has_remote_peer = false;
        assert_eq!(sim.run(70), usize::from(!is_shared), "{name}");
        assert_eq!(sim.run(20), usize::from(is_shared), "{name}");
    }
}
