//! Overlay addresses: collisions, and mismatched addressing schemes.

use hepto_base::name::NodeName;
use hepto_diagnostic::Code;
use hepto_mesh::address::{Addressing, Prefixes};
use hepto_mesh::core::{Input, Notice, Saved, Settings, Update};

use crate::seeds;
use crate::world::{World, name, seconds};

/// Two names that compute one IPv4 address at attempt 0.
fn colliding(world: &World) -> (NodeName, NodeName) {
    let prefixes = world.settings("x", &[]).prefixes;
    let mut seen = std::collections::BTreeMap::new();
    for number in 0.. {
        let name = name(&format!("c{number}"));
        if let Some(other) = seen.insert(prefixes.overlay_v4(&name, 0), name.clone()) {
            return (other, name);
        }
    }
    unreachable!("the names do not end")
}

#[test]
fn a_collision_is_resolved_by_the_joiner_and_stays_resolved() {
    for swap in [false, true] {
        let mut world = World::cluster(3, 2, 1);
        let (mut first, mut second) = colliding(&world);
        if swap {
            std::mem::swap(&mut first, &mut second);
        }
        let anchors = [World::address(0)];
        let resident = world.add(world.settings(first.as_str(), &anchors));
        let joiner = world.add(world.settings(second.as_str(), &anchors));
        (0..3).for_each(|node| world.boot(node));
        world.wait_connected(seconds(5), "start", &[0, 1, 2]);
        world.input(resident, Input::Update(Update::K3sStarted));
        world.advance(seconds(20));
        world.boot(joiner);
        let moved =
            |world: &World| world.nodes[joiner].attempt > 0 && world.all_connected(&[0, 1, 2, 3]);
        world.wait_until(seconds(2), "moved", moved);
        assert_eq!(world.nodes[resident].attempt, 0);
        assert_eq!(
            world.nodes[joiner].attempts, 2,
            "reported at startup and after the change"
        );
        world.input(joiner, Input::Update(Update::K3sStarted));
        world.advance(seconds(60));
        let attempt = world.nodes[joiner].attempt;
        for node in 0..4 {
            let hosts = &world.nodes[node].hosts;
            assert_eq!(
                (hosts.len(), hosts[&first].len(), hosts[&second].len()),
                (4, 2, 2)
            );
            assert_ne!(hosts[&first][0], hosts[&second][0]);
        }
        world.restart(joiner);
        world.wait_connected(seconds(3), "return", &[0, 1, 2, 3]);
        assert_eq!(world.nodes[joiner].attempt, attempt);
        assert!(world.nodes[resident].notices.is_empty());
    }
}

/// A node that has never run k3s waits this long after its first session with the master.
#[test]
fn joiner_resolves_collision_within_half_a_second() {
    seeds(20, |seed| {
        let mut world = World::cluster(seed, 2, 1);
        world.loss = 30;
        let (first, second) = colliding(&world);
        let anchors = [World::address(0)];
        for name in [&first, &second] {
            world.add(world.settings(name.as_str(), &anchors));
        }
        (0..3).for_each(|node| world.boot(node));
        world.wait_connected(seconds(20), "start", &[0, 1, 2]);
        world.input(2, Input::Update(Update::K3sStarted));
        world.advance(seconds(20));
        world.boot(3);
        world.wait_until(seconds(20), "contact", |world| world.reaches(3, 0));
        world.advance(seconds(1) / 2);
        assert!(world.nodes[3].attempt > 0);
    });
}

#[test]
fn settled_nodes_keep_colliding_addresses_and_one_loses_ipv4() {
    let mut world = World::cluster(4, 2, 1);
    let (first, second) = colliding(&world);
    let anchors = [World::address(0)];
    for name in [&first, &second] {
        let node = world.add(world.settings(name.as_str(), &anchors));
        world.boot(node);
        world.input(node, Input::Update(Update::K3sStarted));
    }
    world.boot(0);
    world.boot(1);
    world.wait_connected(seconds(10), "start", &[0, 1, 2, 3]);
    world.advance(seconds(60));
    assert!((2..4).all(|node| {
        world.nodes[node]
            .notices
            .iter()
            .any(|notice| notice.code() == Code::E_MESH_ADDRESS)
    }));
    let lengths = |node: usize| {
        (
            world.nodes[node].hosts[&first].len(),
            world.nodes[node].hosts[&second].len(),
        )
    };
    assert_eq!(
        lengths(0).0 + lengths(0).1,
        3,
        "one of them is reached over IPv6 alone"
    );
}

/// At attempt 251, 0a572 has the address that grumpy has at attempt 0, and it is the lower name.
#[test]
fn address_hijack_fails_after_restart_and_on_new_nodes() {
    for master in ["n0", "grumpy"] {
        let mut world = World::cluster(8, 2, 1);
        let anchors = [World::address(0)];
        for node_name in ["grumpy", "0a572", "new"] {
            world.add(world.settings(node_name, &anchors));
        }
        for node in &mut world.nodes {
            node.settings.masters = vec![name(master)];
        }
        world.nodes[3].disk = Saved {
            attempt: 251,
            settled: true,
            ..Saved::default()
        }
        .encode();
        (0..3).for_each(|node| world.boot(node));
        world.wait_connected(seconds(5), "start", &[0, 1, 2]);
        world.input(2, Input::Update(Update::K3sStarted));
        world.advance(seconds(20));
        world.boot(3);
        world.wait_connected(seconds(5), "the attacker connects", &[0, 1, 2, 3]);
        world.advance(seconds(20));
        let families = |world: &World, node: usize| {
            let hosts = &world.nodes[node].hosts;
            (hosts[&name("grumpy")].len(), hosts[&name("0a572")].len())
        };
        assert_eq!(families(&world, 1), (2, 1));
        world.restart(1);
        world.advance(seconds(20));
        assert_eq!(families(&world, 1), (2, 1), "after a restart");
        // A node that learns of both at once can resolve the conflict correctly only for the
        // master.
        if master == "grumpy" {
            world.boot(4);
            world.advance(seconds(20));
            assert_eq!(families(&world, 4), (2, 1), "a newcomer");
            let notices = world.nodes[3].notices.iter().map(Notice::to_string);
            let conflict = "0a572 and grumpy both derive the address 10.44.168.142; 0a572 is reachable over IPv6 only";
            assert_eq!(
                notices.collect::<Vec<_>>(),
                [conflict],
                "the master keeps its address"
            );
        }
    }
}

#[test]
fn addressing_mismatch_is_reported_until_fixed() {
    let mut world = World::cluster(6, 3, 1);
    let wesher = |settings: &mut Settings| {
        let prefixes = settings.prefixes.clone();
        settings.prefixes = prefixes
            .with_addressing(Addressing::Wesher)
            .expect("prefix is byte-aligned");
    };
    wesher(&mut world.nodes[0].settings);
    wesher(&mut world.nodes[1].settings);
    (0..3).for_each(|node| world.boot(node));
    world.wait_connected(seconds(5), "start", &[0, 1, 2]);
    world.advance(seconds(60));
    let codes = |world: &World, node: usize| -> Vec<Code> {
        let notices = &world.nodes[node].notices;
        notices.iter().map(Notice::code).collect()
    };
    let families = |world: &World, node_name: &str| -> Vec<usize> {
        let hosts = (0..3).map(|node| &world.nodes[node].hosts);
        hosts.map(|hosts| hosts[&name(node_name)].len()).collect()
    };
    assert_eq!(codes(&world, 0), [Code::E_MESH_ADDRESSING]);
    assert_eq!(codes(&world, 1), [Code::E_MESH_ADDRESSING]);
    assert_eq!(
        codes(&world, 2),
        [Code::E_MESH_ADDRESSING, Code::E_MESH_ADDRESSING]
    );
    assert_eq!(
        families(&world, "n0"),
        [2, 2, 1],
        "IPv6 alone where they differ"
    );
    assert_eq!(families(&world, "n2"), [1, 1, 2]);
    assert_eq!(
        world.nodes[1].hosts[&name("n0")][0].to_string(),
        "10.44.129.91"
    );

    wesher(&mut world.nodes[2].settings);
    world.restart(2);
    world.wait_until(seconds(5), "return", |world| {
        world.all_connected(&[0, 1, 2]) && codes(world, 1).len() == 2
    });
    assert_eq!(
        codes(&world, 0),
        [Code::E_MESH_ADDRESSING, Code::I_MESH_ADDRESSING]
    );
    assert_eq!(families(&world, "n2"), [2, 2, 2]);
    let notices = &world.nodes[0].notices;
    assert!(notices[1].resolves(&notices[0]));
}

#[test]
fn wesher_collision_is_reported_and_not_resolved() {
    let mut world = World::new(7);
    let anchors = [World::address(0)];
    let plan = |world: &World, node_name: &str| {
        let mut settings = world.settings(node_name, &anchors);
        let ipv4 = "10.44.0.0/24".parse().expect("valid prefix");
        settings.prefixes = Prefixes::new(&settings.cluster, None, ipv4)
            .and_then(|plan| plan.with_addressing(Addressing::Wesher))
            .expect("valid address plan");
        settings
    };
    let prefixes = plan(&world, "x").prefixes;
    let mut seen = std::collections::BTreeMap::new();
    let (first, second) = (0..)
        .find_map(|number| {
            let name = name(&format!("w{number}"));
            let other = seen.insert(prefixes.overlay_v4(&name, 0), name.clone());
            other.map(|other| (other, name))
        })
        .expect("a collision exists");
    for node_name in [&first, &second] {
        let settings = plan(&world, node_name.as_str());
        let node = world.add(settings);
        world.boot(node);
    }
    world.wait_connected(seconds(5), "start", &[0, 1]);
    world.advance(seconds(60));
    assert!((0..2).all(|node| world.nodes[node].attempt == 0));
    let notices: Vec<_> = (0..2)
        .flat_map(|node| &world.nodes[node].notices)
        .map(Notice::code)
        .collect();
    assert_eq!(
        notices,
        [Code::E_MESH_ADDRESS],
        "by the one that cannot have it"
    );
}
