//! The database survives the outage of a home.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hepto_tests::{Filter, guide};

use super::database::{Database, longest_gap, now};
use crate::check::{eventually, seconds, seconds_since};
use crate::node::wait_for_state;

const SHORT_OUTAGE: Duration = Duration::from_secs(15);
/// A master acts on an outage only once it has been connected for 90 s.
const SETTLE_TIME: Duration = Duration::from_secs(60);

pub fn offline<'a>(database: &'a Database<'_>, node: &str) -> Filter<'a> {
    Filter::offline(
        &database.cluster.lab.internet,
        database.cluster.node(node).home(),
    )
}

pub fn short(database: &mut Database<'_>) -> Result<String> {
    let node = database.node_of("primary")?;
    database.avoid(&node);
    let primary = database.primary()?;
    let start = now();
    database.under_writes(|| {
        let outage = offline(database, &node);
        thread::sleep(SHORT_OUTAGE);
        drop(outage);
        thread::sleep(SETTLE_TIME);
        database.wait_for_commit(now())
    })?;
    ensure!(
        database.primary()? == primary,
        "another instance was promoted"
    );
    Ok(format!(
        "no commit for {}; {}",
        seconds(longest_gap(start)?),
        database.verify(3)?
    ))
}

/// Returns the node that holds a Lease. The holder's name starts with that of its node or pod.
fn holder(database: &Database<'_>, namespace: &str, lease: &str) -> Result<String> {
    let query =
        format!("get --namespace {namespace} {lease} --output=jsonpath={{..holderIdentity}}");
    let identity = database.kubectl(&query)?;
    let name = identity.split('_').next().unwrap_or_default();
    let pod =
        format!("get pod --namespace {namespace} {name} --output=jsonpath={{.spec.nodeName}}");
    Ok(database.kubectl(&pod).unwrap_or(name.into()))
}

/// Returns the seconds from `start` until a timestamp in an object.
fn seconds_until(database: &Database<'_>, start: f64, query: &str) -> Result<f64> {
    let time = humantime::parse_rfc3339(database.kubectl(query)?.trim())?;
    Ok(time.duration_since(std::time::UNIX_EPOCH)?.as_secs_f64() - start)
}

/// Describes who has to act after the loss of `node`.
fn leaders(database: &Database<'_>, node: &str) -> Result<String> {
    let operator = holder(database, "cnpg-system", "lease")?;
    let controllers = holder(database, "kube-system", "lease/kube-controller-manager")?;
    Ok(format!(
        "{node}, with the leading operator on {operator} and the controller manager on {controllers}"
    ))
}

/// Waits until writes resume after the loss of `primary` at `start`, and describes the steps.
fn timeline(database: &Database<'_>, primary: &str, start: f64) -> Result<String> {
    let resumed = database.wait_for_commit(start)? - start;
    let ready = ".status.conditions[?(@.type==\"Ready\")].lastTransitionTime";
    let mut steps = String::new();
    for (step, object, field) in [
        ("not Ready", &*format!("pod {primary}"), ready),
        (
            "a replica selected",
            "cluster db",
            ".status.targetPrimaryTimestamp",
        ),
        ("promoted", "cluster db", ".status.currentPrimaryTimestamp"),
    ] {
        let query = format!("get {object} --output=jsonpath={{{field}}}");
        let time = eventually(|| seconds_until(database, start, &query))?;
        steps += &format!("{step} after {time:.0} s, ");
    }
    Ok(format!("{steps}writes after {resumed:.0} s"))
}

pub fn cut_off(database: &mut Database<'_>) -> Result<String> {
    let node = database.node_of("primary")?;
    database.avoid(&node);
    let primary = database.primary()?;
    let leaders = leaders(database, &node)?;
    let timeline = database.under_writes(|| {
        let outage = offline(database, &node);
        let timeline = timeline(database, &primary, now())?;
        drop(outage);
        database.script("healthy 3")?;
        Ok(timeline)
    })?;
    Ok(format!("{leaders}: {timeline}; {}", database.verify(3)?))
}

pub fn lost_primary(database: &mut Database<'_>) -> Result<String> {
    let name = holder(database, "cnpg-system", "lease")?;
    let primary = database.instances()?.remove(&name);
    let primary = primary.context("no instance is on the node of the leading operator")?;
    if database.primary()? != primary {
        database.script(&format!("switch_over {primary}"))?;
    }
    database.avoid(&name);
    database.kubectl("annotate namespace database hepto-node/failover-delay=10s --overwrite")?;
    let leaders = leaders(database, &name)?;
    let nodes = &mut database.cluster.nodes;
    let index = nodes.iter().position(|node| node.name() == name);
    let index = index.context("the operator runs on a node")?;
    let mut node = nodes.remove(index);
    let timeline = database.under_writes(|| {
        database.cluster.disconnect(&node);
        let start = now();
        node.power_off();
        timeline(database, &primary, start)
    });
    let replaced = timeline.and_then(|timeline| {
        println!("{leaders}: {timeline}");
        database.add_spare();
        let start = Instant::now();
        database.verify(3)?;
        Ok(format!(
            "{timeline}; three instances {} after a home was free",
            seconds_since(start)
        ))
    });
    // Its outdated copy must not come back.
    database.cluster.reconnect(&node);
    node.start();
    wait_for_state(&node, "ready");
    database.cluster.nodes.insert(index, node);
    database.kubectl("annotate namespace database hepto-node/failover-delay=1h --overwrite")?;
    let replaced = replaced?;
    let rows = database.verify(3)?;
    let instances = database.instances()?;
    ensure!(!instances.contains_key(&name), "{instances:?}");
    Ok(format!("{leaders}: {replaced}; {rows}"))
}

pub fn lost_replica(database: &mut Database<'_>) -> Result<String> {
    let node = database.node_of("replica")?;
    database.avoid(&node);
    let primary = database.primary()?;
    let start = now();
    let prompt = database.under_writes(|| {
        let _outage = offline(database, &node);
        database.wait_for_commit(now())?;
        let failover = guide::command("apps/postgresql.md#a-home-is-lost", "volume failover");
        let prompt = eventually(|| {
            database
                .try_run(failover.trim_start_matches("hepto-node "))?
                .require(0, &["Nothing is rolled back"])
        })?;
        database.wait_for_commit(now())?;
        Ok(prompt)
    })?;
    ensure!(!prompt.contains("volume restore"), "{prompt}");
    ensure!(
        database.primary()? == primary,
        "another instance was promoted"
    );
    Ok(format!(
        "no commit for at most {}; {}",
        seconds(longest_gap(start)?),
        database.verify(3)?
    ))
}
