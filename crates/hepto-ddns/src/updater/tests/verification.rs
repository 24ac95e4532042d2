//! "Up to date" means that DNS has the node's addresses.

use super::*;

/// A provider that responds with HTTP 200 and `body`, and keeps another address in the record.
fn ignoring(provider: Provider, body: &'static str) -> Simulation {
    let mut sim = Simulation::new(provider);
    sim.server.ignores = true;
    sim.server.body = Some(body);
    sim.server.record.ipv4 = vec![SECOND];
    sim.network.ipv6.clear();
    sim
}

#[track_caller]
fn assert_never_current(sim: &mut Simulation, seconds: u64) {
    for _ in 0..seconds / sim.step {
        sim.run(sim.step);
        assert!(!sim.is_current(), "{:?}", sim.name);
    }
}

#[test]
fn update_without_effect_is_never_up_to_date_and_a_new_token_retries_it() {
    for (provider, body, code) in [
        (Provider::Url, "ERROR: invalid token", Code::W_DDNS_UPDATE),
        (Provider::Url, "Jeton inconnu", Code::W_DDNS_DRIFT),
        (Provider::Url, "OK", Code::W_DDNS_DRIFT),
        (Provider::Ovh, "good 192.0.2.1", Code::W_DDNS_DRIFT),
        (Provider::Desec, "good", Code::W_DDNS_DRIFT),
    ] {
        for (ipv4, has_peer) in [
            (Ipv4::Source, true),
            (Ipv4::Source, false),
            (Ipv4::Address(FIRST), true),
        ] {
            let mut sim = ignoring(provider, body);
            sim.network.ipv4 = Some(ipv4);
            sim.network.has_remote_peer = has_peer;
            assert_never_current(&mut sim, 600);
            assert_eq!(sim.problem(), Some(code), "{body} {ipv4:?} {has_peer}");
            sim.restart();
            assert_never_current(&mut sim, 5000);
            assert_eq!(sim.problem(), Some(code), "{body} {ipv4:?} {has_peer}");
            assert!(
                sim.name.updaters[0]
                    .addresses()
                    .all(|address| address != SECOND)
            );
            sim.server.ignores = false;
            sim.server.body = None;
            sim.token_version = 2;
            sim.run(150);
            assert_eq!((sim.is_current(), sim.problem()), (true, None), "{body}");
        }
    }
}

#[test]
fn unknown_response_without_a_reported_address_is_unverified() {
    let mut sim = ignoring(Provider::Url, "Jeton inconnu");
    sim.network.reported.clear();
    assert_never_current(&mut sim, 590);
    assert_eq!(sim.problem(), Some(Code::W_DDNS_UNVERIFIED));
    sim.server.record = Record::default();
    assert_never_current(&mut sim, 900);
    let name = &sim.settings.name;
    assert_eq!(
        sim.diagnostic(),
        Some(diagnostic!(W_DDNS_DRIFT::not_applied, name))
    );
}

#[test]
fn unknown_response_is_verified_by_a_report_or_by_a_change_of_the_record() {
    for (before, reported) in [(FIRST, Some(FIRST)), (SECOND, None)] {
        let mut sim = Simulation::new(Provider::Url);
        sim.server.body = Some("Merci");
        sim.server.record.ipv4 = vec![before];
        sim.network.reported = reported.into_iter().collect();
        assert_eq!((sim.run(20), sim.is_current()), (1, true));
    }
}

#[test]
fn probes_do_not_interrupt_up_to_date() {
    for provider in Provider::ALL {
        let mut sim = Simulation::settled(provider);
        sim.network.reported.clear();
        for _ in 0..720 {
            sim.run(5);
            assert_eq!((sim.is_current(), sim.problem()), (true, None));
        }
        assert!(sim.updates.len() > 2);
    }
}

#[test]
fn reported_change_ends_up_to_date_while_the_probe_waits() {
    let mut sim = Simulation::new(Provider::Dyndns2);
    assert_eq!((sim.run(20), sim.is_current()), (1, true));
    sim.source = SECOND;
    sim.network.reported = [SECOND].into();
    assert_never_current(&mut sim, 500);
}

#[test]
fn failing_resolver_ends_up_to_date_and_causes_no_update() {
    let mut sim = Simulation::settled(Provider::Desec);
    sim.has_resolver = false;
    assert_eq!((sim.run(700), sim.is_current()), (0, false));
    assert_eq!(sim.problem(), Some(Code::W_DDNS_UNVERIFIED));
    sim.has_resolver = true;
    assert_eq!((sim.run(70), sim.is_current()), (0, true));
}

/// Runs until a lookup confirms the addresses. Returns the number of updates.
#[track_caller]
fn run_without_problem_until_current(sim: &mut Simulation) -> usize {
    let mut updates = 0;
    for _ in 0..1200 / sim.step {
        updates += sim.run(sim.step);
        assert_eq!(sim.problem(), None, "{:?}", sim.name);
        if updates > 0 && sim.is_current() {
            return updates;
        }
    }
    panic!("never up to date: {:?}", sim.name);
}

#[test]
fn negative_ttl_causes_no_warning_for_a_new_or_repaired_record() {
    let deletions: [fn(&mut Record); 2] = [
        |record| *record = Record::default(),
        |record| record.ipv6.clear(),
    ];
    for delete in deletions {
        let mut sim = Simulation::new(Provider::Desec);
        sim.negative_ttl = Duration::from_secs(300);
        assert_eq!(run_without_problem_until_current(&mut sim), 1);
        sim.run(3600);
        delete(&mut sim.server.record);
        assert_eq!(run_without_problem_until_current(&mut sim), 1);
    }
}
