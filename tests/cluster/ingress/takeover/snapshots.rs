//! The master's snapshots, as an agent stores them.

use std::collections::BTreeSet;
use std::process::Command;
use std::thread;
use std::time::Duration;

use hepto_tests::{Node, ensure, stdout};

use super::check_target;
use crate::TIMEOUT;
use crate::check::{retry, seconds};
use crate::node::operator_key;

/// From a change to its snapshot on an agent.
const TARGET: Duration = Duration::from_secs(120);
const IDLE_PERIOD: Duration = Duration::from_secs(180);

/// Creates an object, and waits until the agent has a snapshot that contains it.
pub fn follow_change(master: &Node, agent: &Node) -> Result<String, String> {
    let mut seen = list(agent);
    let name = format!("change-{}", stdout(Command::new("date").arg("+%s"))?.trim());
    master.kubectl(&["create", "configmap", &name])?;
    let (file, took) = retry(TIMEOUT, || {
        let mut files = list(agent).into_iter();
        let found = files.find(|file| seen.insert(file.clone()) && contains(file, &name));
        found.ok_or_else(|| format!("{name} is in none of {seen:?}"))
    })?;
    let metadata = std::fs::metadata(file).map_err(|error| error.to_string())?;
    let took = check_target(took, TARGET)?;
    Ok(format!("after {took}, {} kB", metadata.len() / 1000))
}

/// Checks that no snapshot follows the one of the last change. Takes five minutes.
pub fn stay_idle(master: &Node) -> Result<String, String> {
    thread::sleep(TARGET);
    let before = list(master);
    ensure(!before.is_empty(), "the master has no snapshot")?;
    thread::sleep(IDLE_PERIOD);
    let after = list(master);
    ensure(after == before, format!("{before:?} became {after:?}"))?;
    Ok(format!("none in {}", seconds(IDLE_PERIOD)))
}

fn list(node: &Node) -> BTreeSet<String> {
    let directory = node.spec.storage.join(node.name()).join("snapshots");
    let found = stdout(Command::new("find").arg(directory).args(["-name", "*.age"]));
    found.unwrap_or_default().lines().map(Into::into).collect()
}

fn contains(file: &str, text: &str) -> bool {
    let script = r#"age --decrypt --identity "$3" "$1" | gunzip | grep -qaF "$2""#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script, "sh", file, text]);
    stdout(shell.arg(operator_key())).is_ok()
}
