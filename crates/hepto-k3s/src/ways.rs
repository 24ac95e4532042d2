//! How far and how wide the ways to the other nodes are, as labels of a node: for people and schedulers that place pods near one another.
//!
//! Labels are compared as whole numbers, and each change is written to the masters' disks. So they go in steps, and a measurement near the
//! edge of a step leaves it as it is.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::administrator::ask;
use super::api_target::Target;
use super::node_object::Node;
use super::several_masters::api::NODES;

/// Before the other node's name: a round trip takes at most so many milliseconds.
const ROUND_TRIP: &str = "round-trip-ms.hepto-node/";
/// Before the other node's name: at least so many millions of bits a second have arrived from it.
const BANDWIDTH: &str = "mbit-s.hepto-node/";
/// Beyond a step's edges, in hundredths of them, a round trip stays in that step.
const MARGIN: u64 = 20;

/// The way to another node, as it was measured lately.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Way {
    /// The shortest round trip: what is longer waits behind other traffic.
    pub round_trip: Option<Duration>,
    /// The most that arrived, bits a second.
    pub received: u64,
}

/// Has the node's labels say what was measured of the ways to all other nodes, by their names; whether that changed any. Blocks; to be
/// called inside the node's network.
///
/// # Errors
/// A sentence: the API server cannot be asked, or refuses.
pub fn tell(target: &Target, ways: &BTreeMap<String, Way>) -> Result<bool, String> {
    let path = format!("{NODES}/{}", target.node);
    let Some(node) = ask::<Node>(target, "GET", &path, None)? else {
        return Ok(false);
    };
    let changes = changes(&node.metadata.labels, &target.node, ways);
    if changes.is_empty() {
        return Ok(false);
    }
    let patch = json!({ "metadata": { "labels": changes } });
    ask::<Value>(target, "PATCH", &path, Some(&patch))?;
    Ok(true)
}

/// Which labels change, of those that the node `own` has; `None` for one that goes.
fn changes(
    labels: &BTreeMap<String, String>,
    own: &str,
    ways: &BTreeMap<String, Way>,
) -> BTreeMap<String, Option<String>> {
    let number = |label: &String| labels.get(label)?.parse().ok();
    // Who wants to be near this node may be on it.
    let mut told = vec![(format!("{ROUND_TRIP}{own}"), 0)];
    for (node, way) in ways {
        if let Some(round_trip) = way.round_trip {
            let label = format!("{ROUND_TRIP}{node}");
            let step = at_most(round_trip, number(&label));
            told.push((label, step));
        }
        let label = format!("{BANDWIDTH}{node}");
        // What once came through can come through again.
        if let Some(step) = at_least(way.received).max(number(&label)) {
            told.push((label, step));
        }
    }
    told.retain(|(label, step)| number(label) != Some(*step));
    let told = told
        .into_iter()
        .map(|(label, step)| (label, Some(step.to_string())));
    let gone = labels.keys().filter(|label| {
        let kinds = [ROUND_TRIP, BANDWIDTH];
        let node = kinds.iter().find_map(|kind| label.strip_prefix(kind));
        node.is_some_and(|node| node != own && !ways.contains_key(node))
    });
    gone.map(|label| (label.clone(), None))
        .chain(told)
        .collect()
}

/// The step of a round trip, milliseconds; `now` is the one that it had.
fn at_most(round_trip: Duration, now: Option<u64>) -> u64 {
    let micros = u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX);
    let step = |micros: u64| steps().find(|step| step.saturating_mul(1000) >= micros);
    let least = step(micros / 100 * (100 - MARGIN));
    let most = step(micros.saturating_add(micros / 100 * MARGIN));
    match now {
        Some(now) if least <= Some(now) && Some(now) <= most => now,
        _ => step(micros).unwrap_or(u64::MAX),
    }
}

/// The step of a bandwidth in bits a second, millions of them; `None` below the first.
fn at_least(bits: u64) -> Option<u64> {
    steps().take_while(|step| step * 1_000_000 <= bits).last()
}

/// 1, 2, 5, 10, 20, 50 and so on.
fn steps() -> impl Iterator<Item = u64> {
    (0..12).flat_map(|power| [1, 2, 5].map(|step| step * 10_u64.pow(power)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn way(round_trip: Option<Duration>, mbit: u64) -> Way {
        Way {
            round_trip,
            received: mbit * 1_000_000,
        }
    }

    /// Labels as `name=number`, a space between them.
    fn labelled(labels: &mut BTreeMap<String, String>, ways: &[(&str, Way)]) -> String {
        let ways = ways.iter().map(|(name, way)| ((*name).to_owned(), *way));
        for (label, number) in changes(labels, "mars", &ways.collect()) {
            match number {
                Some(number) => labels.insert(label, number),
                None => labels.remove(&label),
            };
        }
        let labels = labels
            .iter()
            .map(|(label, value)| format!("{label}={value}"));
        let text = labels.collect::<Vec<_>>().join(" ");
        text.replace(ROUND_TRIP, "ms/").replace(BANDWIDTH, "mbit/")
    }

    #[test]
    fn labels_say_what_was_measured_and_forget_who_is_gone() {
        let mut labels = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
        let first = [("venus", way(Some(13 * MS), 23)), ("pluto", way(None, 0))];
        assert_eq!(
            labelled(&mut labels, &first),
            "a=b mbit/venus=20 ms/mars=0 ms/venus=20"
        );
        let quiet = [("venus", way(None, 1)), ("pluto", way(Some(MS / 3), 0))];
        assert_eq!(
            labelled(&mut labels, &quiet),
            "a=b mbit/venus=20 ms/mars=0 ms/pluto=1 ms/venus=20"
        );
        assert!(
            changes(
                &labels,
                "mars",
                &BTreeMap::from(quiet.map(|(name, way)| (name.to_owned(), way)))
            )
            .is_empty()
        );
        let one = [("pluto", way(None, 0))];
        assert_eq!(labelled(&mut labels, &one), "a=b ms/mars=0 ms/pluto=1");
    }

    #[test]
    fn a_round_trip_near_the_edge_of_its_step_stays_in_it() {
        assert_eq!(at_most(20 * MS, None), 20);
        assert_eq!(at_most(21 * MS, None), 50);
        assert_eq!(at_most(21 * MS, Some(20)), 20);
        assert_eq!(at_most(19 * MS, Some(50)), 50);
        assert_eq!(at_most(30 * MS, Some(20)), 50);
        assert_eq!(at_most(9 * MS, Some(50)), 10);
        assert_eq!(at_most(Duration::ZERO, None), 1);
        assert_eq!(
            at_most(21 * MS, Some(7)),
            50,
            "a number that is none of ours"
        );
    }

    #[test]
    fn a_bandwidth_is_what_has_surely_passed() {
        let steps = [999_999, 1_000_000, 49_000_000, 1_100_000_000].map(at_least);
        assert_eq!(steps, [None, Some(1), Some(20), Some(1000)]);
    }
}
