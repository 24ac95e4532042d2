//! A master that is to be one no longer, by its config. Its part of the datastore counts for the others until they have taken it
//! out, so it stays a master until then:
//!
//! 1. All that are to be masters have to be, and the rest needs a majority without this one.
//! 2. It asks k3s to take it out, in its [`Turn`]. k3s does so with etcd's own word, which refuses what would end the majority.
//! 3. Another master says that it is out. Only then does it become an agent, and its data is moved aside.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::api::{Masters, NODES, Unread};
use super::member::{ADDRESS, ETCD_LABEL, Member, NAME, Node, REMOVE, REMOVED, SERVER_LABEL};
use super::turn::{Standing, Turn};
use super::{is_removed, member_name, note_left};
use crate::administrator::{Body, Said};
use crate::api_target::{Enter, Target};
use crate::worker::Worker;

/// Between two looks.
const EVERY: Duration = Duration::from_secs(5);
/// An older k3s gave it to servers, too.
const MASTER_LABEL: &str = "node-role.kubernetes.io/master";

/// How far it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// It is still a master: what it waits for.
    Waits(String),
    /// The others count on it no more.
    Left,
}

/// Leaves the masters as soon as that harms nobody.
pub fn begin(masters: Masters, enter: Enter) -> Worker<Progress> {
    Worker::begin("hepto-leaving", enter, move |context| {
        let mut turn = Turn::new(masters.clone());
        loop {
            let progress = go_on(&masters, &mut turn).unwrap_or_else(Progress::Waits);
            if progress == Progress::Left {
                // Before it is told: what proves this node a master is moved aside then.
                turn.give_back();
                return context.tell(progress);
            }
            context.tell(progress);
            if !context.goes_on(EVERY) {
                return turn.give_back();
            }
        }
    })
}

/// Does what can be done now.
///
/// # Errors
/// What it waits for.
fn go_on(masters: &Masters, turn: &mut Turn) -> Result<Progress, String> {
    let Masters { target, names, .. } = masters;
    let directory = &target.directory;
    let is_removed = is_removed(directory);
    turn.api().begin_anew();
    if is_out(target, turn, is_removed)? {
        note_left(directory).map_err(|error| format!("room on its disk: {error}"))?;
        return Ok(Progress::Left);
    }
    if is_removed {
        return Err("another master to say that this one is out".into());
    }
    if !turn.api().serves_itself() {
        return Err("its own k3s to be ready".into());
    }
    let others = turn.api().others();
    let others = others.map_err(|why| format!("its own API to answer: {why}"))?;
    if let Some(obstacle) = obstacle(others, names) {
        return Err(obstacle);
    }
    if let Standing::Waits(what) = turn.take(Instant::now()) {
        return Err(format!("its turn, until {what}"));
    }
    let request = json!({ "metadata": { "annotations": { REMOVE: "true" } } });
    let path = format!("{NODES}/{}", target.node);
    let asked = turn
        .api()
        .ask::<Unread>("PATCH", &path, Body::Patch(&request));
    asked.map_err(|why| format!("its own API to answer: {why}"))?;
    Err("k3s to take it out of the datastore".into())
}

/// Whether another master says that this one has no part of the datastore any more. What k3s had noted of that at the node is
/// removed then: it would keep k3s from taking the node out another time.
fn is_out(target: &Target, turn: &mut Turn, is_removed: bool) -> Result<bool, String> {
    let path = format!("{NODES}/{}", target.node);
    let said = turn.api().ask_others::<Node>("GET", &path, Body::None);
    let member = member_name(&target.directory);
    match said {
        Ok(Said::Object(node)) if node.has_lost(&member, is_removed) => {}
        Ok(Said::Absent) if is_removed => return Ok(true),
        _ => return Ok(false),
    }
    let patch = no_master();
    let tidied = turn
        .api()
        .ask_others::<Unread>("PATCH", &path, Body::Patch(&patch));
    tidied.map_err(|why| format!("another master to answer: {why}"))?;
    Ok(true)
}

/// What has to come first, in words that follow "waits for". `others`: the masters but for the one that leaves.
fn obstacle(others: &[Member], staying: &[String]) -> Option<String> {
    let has_vote = |name: &&String| others.iter().any(|it| it.name == **name && it.has_vote);
    let missing: Vec<&str> = staying
        .iter()
        .filter(|name| !has_vote(name))
        .map(String::as_str)
        .collect();
    if !missing.is_empty() {
        return Some(format!("{} to serve as a master", missing.join(", ")));
    }
    let votes = others.iter().filter(|other| other.has_vote).count();
    let silent = others.iter().filter(|other| !other.has_vote);
    let silent: Vec<&str> = silent.map(|other| other.name.as_str()).collect();
    (votes * 2 <= others.len()).then(|| {
        format!("{} to serve: without this node too few would be left to change anything in the cluster", silent.join(", "))
    })
}

/// A patch that makes a node one that is no master, and never was.
fn no_master() -> Value {
    json!({ "metadata": {
        "labels": { ETCD_LABEL: null, SERVER_LABEL: null, MASTER_LABEL: null },
        "annotations": { NAME: null, ADDRESS: null, REMOVE: null, REMOVED: null },
    } })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(all: &[(&str, bool)]) -> Vec<Member> {
        let member = |(name, has_vote): &(&str, bool)| Member {
            name: (*name).into(),
            address: None,
            has_vote: *has_vote,
        };
        all.iter().map(member).collect()
    }

    #[test]
    fn who_is_to_be_a_master_is_one_before_another_leaves() {
        let staying = ["mars", "venus", "ceres"].map(str::to_owned);
        let said = |others: &[(&str, bool)]| obstacle(&members(others), &staying);
        let words = said(&[("mars", true), ("venus", true)]).expect("ceres is missing");
        assert_eq!(words, "ceres to serve as a master");
        let joins = [("mars", true), ("venus", true), ("ceres", false)];
        assert!(said(&joins).is_some());
        let all = [("mars", true), ("venus", true), ("ceres", true)];
        assert_eq!(said(&all), None);
    }

    #[test]
    fn the_rest_keeps_a_majority() {
        let staying = ["mars".to_owned()];
        let said = |others: &[(&str, bool)]| obstacle(&members(others), &staying);
        assert_eq!(said(&[("mars", true)]), None);
        assert_eq!(said(&[("mars", true), ("venus", true)]), None);
        let words = said(&[("mars", true), ("venus", false)]).expect("one of two is none");
        assert!(words.starts_with("venus to serve: "), "{words}");
    }
}
