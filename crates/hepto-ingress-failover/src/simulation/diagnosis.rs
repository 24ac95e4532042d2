//! The cause that is reported for each failure, and the families that are published despite it.

use hepto_ddns::Provider;
use hepto_diagnostic::Code;

use super::dns::NEGATIVE_TTL;
use super::network::Forward;
use super::{World, seeds, simulate, simulate_with};
use crate::FamilyState::{
    self, AnotherDeviceAnswers, Cgnat, ControllerDown, NoAddress, PortClosed, Reachable, Unchecked,
};

/// Asserts the states and problems of a single ingress node, and its published families.
#[track_caller]
fn assert_diagnosis(
    layout: &str,
    configure: fn(&mut World),
    states: [FamilyState; 2],
    codes: &[Code],
    published: [usize; 2],
) {
    simulate_with(Provider::Desec, layout, configure, |world| {
        assert_eq!((world.states(0), &world.codes(0)[..]), (states, codes));
        if states.contains(&PortClosed) || states.contains(&AnotherDeviceAnswers) {
            let message = world.ingress(0).problems(world.now)[0].message();
            assert!(message.contains("port 80"), "{message}");
        }
        let record = &world.zone.records[0];
        assert_eq!([record.ipv4.len(), record.ipv6.len()], published);
    });
}

#[test]
fn closed_port_is_named_and_its_family_is_not_published() {
    let ipv4 = |world: &mut World| world.internet.homes[0].forward = Forward::Closed;
    let states = [PortClosed, Reachable];
    assert_diagnosis("A b", ipv4, states, &[Code::W_INGRESS_CLOSED], [0, 1]);
    let ipv6 = |world: &mut World| world.internet.homes[0].is_ipv6_open = false;
    let states = [Reachable, PortClosed];
    assert_diagnosis("A b", ipv6, states, &[Code::W_INGRESS_CLOSED_IPV6], [1, 0]);
}

#[test]
fn another_device_is_named() {
    let configure = |world: &mut World| world.internet.homes[0].forward = Forward::AdminPage;
    let states = [AnotherDeviceAnswers, Reachable];
    assert_diagnosis("A b", configure, states, &[Code::W_INGRESS_DEVICE], [0, 1]);
}

#[test]
fn cgnat_is_named_unless_the_ports_are_forwarded_anyway() {
    let closed = |world: &mut World| {
        let home = &mut world.internet.homes[0];
        home.is_behind_cgnat = true;
        home.forward = Forward::Closed;
    };
    let states = [Cgnat, Reachable];
    assert_diagnosis("A b", closed, states, &[Code::W_INGRESS_CGNAT], [0, 1]);
    let forwarded = |world: &mut World| world.internet.homes[0].is_behind_cgnat = true;
    assert_diagnosis("A b", forwarded, [Reachable; 2], &[], [1, 1]);
}

#[test]
fn without_a_checker_only_ipv4_is_published() {
    let codes = [Code::W_INGRESS_UNCHECKED];
    assert_diagnosis("Ab", |_| {}, [Unchecked; 2], &codes, [1, 0]);
    let checker_lacks_ipv6 = |world: &mut World| world.internet.homes[1].has_ipv6 = false;
    let states = [Reachable, Unchecked];
    assert_diagnosis("A b", checker_lacks_ipv6, states, &codes, [1, 0]);
}

#[test]
fn missing_family_is_no_problem() {
    let configure = |world: &mut World| world.internet.homes[0].has_ipv6 = false;
    assert_diagnosis("A b", configure, [Reachable, NoAddress], &[], [1, 0]);
}

#[test]
fn stopped_controller_is_not_blamed_on_the_router() {
    simulate("A b", |world| {
        world.internet.machines[0].has_controller = false;
        world.run(120);
        assert_eq!(world.states(0), [ControllerDown; 2]);
        assert_eq!(world.codes(0), [Code::W_INGRESS_CONTROLLER]);
        world.stop(1);
        world.internet.machines[0].has_controller = true;
        world.run(15);
        assert_eq!(world.active(), "A");
    });
}

#[test]
fn record_that_points_elsewhere_is_reported_without_a_provider() {
    let configure = |world: &mut World| {
        world.setup.provider = None;
        let address = world.internet.ipv4(1);
        world
            .zone
            .records
            .iter_mut()
            .for_each(|record| record.ipv4 = vec![address]);
    };
    simulate_with(Provider::Desec, "A B", configure, |world| {
        assert_eq!([world.codes(0), world.codes(1)], [[], []]);
        world.internet.homes[1].lease += 1;
        world.run(300);
        assert_eq!([world.codes(0), world.codes(1)], [[Code::W_INGRESS_DNS]; 2]);
        assert_eq!(world.zone.requests.len(), 0);
    });
}

/// Starts an ingress node and its checker. The names have no record, and the controller starts late.
fn start_with_new_names(seed: u64, controller_delay: u64) -> World {
    let mut world = World::new(Provider::Desec, "A b", seed);
    world.start(0);
    world.start(1);
    world.internet.machines[0].has_controller = false;
    world.run(controller_delay);
    world.internet.machines[0].has_controller = true;
    world
}

#[test]
fn negative_ttl_causes_no_warning_for_a_new_name() {
    for seed in seeds() {
        // The update comes at any age of the resolver's cache.
        let mut world = start_with_new_names(seed, seed % 12 * 55);
        world.run_until(120, |world| world.active() == "A");
        for second in 0..2 * NEGATIVE_TTL.as_secs() {
            world.run(1);
            let names = world.ingress(0).names(world.now);
            let is_reported = world.codes(0).contains(&Code::W_INGRESS_DNS)
                || names.iter().any(|name| name.points_elsewhere);
            assert!(!is_reported, "seed {seed}, {second} s after the update");
        }
        let names = world.ingress(0).names(world.now);
        assert!(names.iter().all(|name| name.points_here), "seed {seed}");
    }
}

#[test]
fn name_that_stays_empty_is_reported_despite_further_updates() {
    for seed in seeds() {
        let mut world = start_with_new_names(seed, 0);
        world.zone.ignores = true;
        world.run_until(120, |world| world.active() == "A");
        // Without a peer to report its address, the node keeps sending probes.
        world.stop(1);
        world.run(NEGATIVE_TTL.as_secs() + 60);
        for _ in 0..1200 {
            world.run(1);
            assert!(world.codes(0).contains(&Code::W_INGRESS_DNS), "seed {seed}");
        }
        assert!(world.zone.requests.len() > 2, "seed {seed}");
    }
}
