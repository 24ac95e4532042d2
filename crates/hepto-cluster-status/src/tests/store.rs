use std::time::{Duration, Instant};

use hepto_base::{Seconds, Timestamp};
use hepto_rpc::{Error, Reason};
use serde_json::value::to_raw_value;

use crate::testing::{inventory, nodes, summary};
use crate::{Node, NodeState, Problem, Store, Summary};

const NOW: Timestamp = Timestamp(1_800_000_000);

fn store(name: &str) -> Store {
    let mut store = Store::new("labo", name, Default::default());
    let member = |node| Node {
        summary: None,
        ..node
    };
    store.set_members(nodes().into_iter().map(member).collect(), Instant::now());
    store.set_own(Summary::default(), NOW);
    store
}

fn problem(what: &str) -> Problem {
    Problem {
        what: what.into(),
        ..Problem::default()
    }
}

/// Counts the master's pushes to one peer.
fn pushes(seconds: u64, step: usize, change: fn(&mut [Node], u64)) -> usize {
    let mut store = store("grumpy");
    let mut nodes = nodes();
    let start = Instant::now();
    let check = |time| {
        change(&mut nodes, time);
        store.set_own(summary(&mut nodes[0]).clone(), Timestamp(NOW.0 + time));
        store.pushes(start + Duration::from_secs(time)).len() / 2
    };
    (0..seconds).step_by(step).map(check).sum()
}

#[test]
fn healthy_month_has_one_push_a_day() {
    let count = pushes(30 * 86_400, 3600, |nodes, time| {
        let volume = &mut inventory(nodes).applications[0].volumes[0];
        volume.backups = [("happy".into(), Seconds(time % 899))].into();
        volume.estimate_s = Some(Seconds(time));
        summary(&mut nodes[0])
            .backups
            .insert("wiki/data".into(), Seconds(time));
    });
    assert_eq!(count, 30);
}

#[test]
fn flapping_is_rate_limited() {
    let count = pushes(3600, 15, |nodes, _| summary(&mut nodes[0]).ready ^= true);
    assert!((20..=32).contains(&count), "{count}");
}

#[test]
fn key_ignores_measurements_but_not_digits_in_names() {
    let key = |what| problem(what).without_numbers();
    assert_eq!(key("app1 is 59 min old"), key("app1 is 1.5 h old"));
    assert_ne!(key("app1 is late"), key("app2 is late"));
    assert_ne!(key("exit 1 app1"), key("exit 1 app2"));
}

#[test]
fn failed_push_is_retried_except_to_an_older_release() {
    let mut store = store("grumpy");
    assert_eq!(store.pushes(Instant::now()).len(), 2);
    store.on_response("happy", Err(Error::Refused), NOW);
    store.on_response("sleepy", Err(Reason::Failed.with("").into()), NOW);
    let retries = store.pushes(Instant::now());
    assert!(matches!(&retries[..], [(name, _)] if name == "sleepy"));
    let nodes = store.status(NOW).unwrap().nodes;
    assert_eq!(
        [nodes[1].state, nodes[2].state],
        [NodeState::OlderRelease, NodeState::Unresponsive]
    );
}

#[test]
fn brief_problem_that_a_query_saw_is_withdrawn() {
    let mut store = store("grumpy");
    store.pushes(Instant::now());
    store.set_own(
        Summary {
            problems: vec![problem("brief")],
            ..Summary::default()
        },
        NOW,
    );
    store.response_for("happy").unwrap();
    store.set_own(Summary::default(), NOW);
    assert_eq!(store.pushes(Instant::now()).len(), 1);
}

#[test]
fn only_a_current_master_provides_the_inventory() {
    let mut store = store("happy");
    let json = to_raw_value(&nodes()[0].summary).unwrap();
    assert!(store.receive("sleepy", &json, NOW) && !store.receive("dopey", &json, NOW));
    assert!(store.status(NOW).unwrap().inventory.is_none());
    store.receive("grumpy", &json, NOW);
    assert!(store.status(NOW).unwrap().inventory.is_some());
    store.set_members(nodes().split_off(1), Instant::now());
    assert!(!store.summaries().contains_key("grumpy"));
}

#[test]
fn oversized_inventory_and_repeated_problems_hide_no_other() {
    let mut store = store("grumpy");
    let mut nodes = nodes();
    inventory(&mut nodes).sites[0].host = "a".repeat(600_000);
    summary(&mut nodes[0]).problems = vec![problem("visible"); 600];
    summary(&mut nodes[0]).problems[599].code = "W-DISK".into();
    store.set_own(summary(&mut nodes[0]).clone(), NOW);
    let (_, own) = &store.summaries()["grumpy"];
    assert!(own.inventory.is_none() && own.problems[511].code == "W-DISK");
    assert!(
        store
            .status(NOW)
            .unwrap()
            .text()
            .contains("grumpy has 88 more problems")
    );
}

#[test]
fn long_problems_leave_room_for_the_inventory() {
    let mut store = store("grumpy");
    let mut nodes = crate::testing::forty_applications();
    summary(&mut nodes[0]).problems = vec![problem(&"a".repeat(2000)); 512];
    store.set_own(summary(&mut nodes[0]).clone(), NOW);
    let (_, own) = &store.summaries()["grumpy"];
    assert!(own.inventory.is_some() && own.problems.len() > 200);
}

#[test]
fn remote_text_cannot_control_the_terminal() {
    let hostile = "a\x1b[2J\r\n\u{9b}\u{202e}\x7f\\n\"é";
    let mut store = store("happy");
    let mut nodes = nodes();
    inventory(&mut nodes).applications[0].volumes[0].backups =
        [(hostile.into(), Seconds(u64::MAX))].into();
    inventory(&mut nodes).sites[0].not_after = Some(Timestamp::MAX);
    summary(&mut nodes[0]).version = "9".repeat(70_000);
    summary(&mut nodes[0]).problems.push(problem(hostile));
    assert!(store.receive("grumpy", &to_raw_value(&nodes[0].summary).unwrap(), NOW));
    let text = store.status(Timestamp(NOW.0 + 1)).unwrap().text();
    assert_eq!(
        text.matches("a [2J  \u{fffd}\u{fffd}\u{fffd}\\n\"é")
            .count(),
        2,
        "{text}"
    );
}

#[test]
fn node_without_the_firewall_is_not_taken_for_an_older_release() {
    let nodes = nodes();
    let peer = &nodes[1].name;
    for (message, expected) in [
        ("the node has no firewall", NodeState::Online),
        ("unknown", NodeState::OlderRelease),
    ] {
        let mut store = store(&nodes[0].name);
        store.on_response(peer, Err(Reason::Unsupported.with(message).into()), NOW);
        let status = store.status(NOW).unwrap();
        let node = status.nodes.iter().find(|node| node.name == *peer);
        assert_eq!(node.unwrap().state, expected);
    }
}
