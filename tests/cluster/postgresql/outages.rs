//! The database survives the outage of a home.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use hepto_tests::Filter;

use super::database::{Database, longest_gap, now};
use crate::check::{eventually, seconds};

const SHORT_OUTAGE: Duration = Duration::from_secs(15);
/// A master acts on an outage only once it has been connected for 90 s.
const SETTLE_TIME: Duration = Duration::from_secs(60);

fn offline<'a>(database: &'a Database<'_>, node: &str) -> Filter<'a> {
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

pub fn cut_off(database: &mut Database<'_>) -> Result<String> {
    let node = database.node_of("primary")?;
    database.avoid(&node);
    let primary = database.primary()?;
    let operator = holder(database, "cnpg-system", "lease")?;
    let controllers = holder(database, "kube-system", "lease/kube-controller-manager")?;
    let timeline = database.under_writes(|| {
        let outage = offline(database, &node);
        let start = now();
        let resumed = database.wait_for_commit(start)? - start;
        let unready = format!("get pod {primary} --output=jsonpath={{.status.conditions[?(@.type==\"Ready\")].lastTransitionTime}}");
        let unready = seconds_until(database, start, &unready)?;
        let selected = seconds_until(database, start, "get cluster db --output=jsonpath={.status.targetPrimaryTimestamp}")?;
        let promoted = seconds_until(database, start, "get cluster db --output=jsonpath={.status.currentPrimaryTimestamp}")?;
        drop(outage);
        database.script("healthy 3")?;
        Ok(format!(
            "not Ready after {unready:.0} s, a replica selected after {selected:.0} s, promoted after {promoted:.0} s, \
             writes after {resumed:.0} s"
        ))
    })?;
    let rows = database.verify(3)?;
    Ok(format!(
        "{node} cut off, with the leading operator on {operator} and the controller manager on {controllers}: {timeline}; {rows}"
    ))
}

pub fn lost_replica(database: &mut Database<'_>) -> Result<String> {
    let node = database.node_of("replica")?;
    database.avoid(&node);
    let primary = database.primary()?;
    let start = now();
    let prompt = database.under_writes(|| {
        let _outage = offline(database, &node);
        database.wait_for_commit(now())?;
        let prompt = eventually(|| {
            database
                .try_run("volume failover database")?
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
