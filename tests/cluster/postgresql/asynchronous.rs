//! Two instances with asynchronous replication, which may each have commits that the other lacks.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::MASTERS;
use super::database::Database;
use super::outages::offline;
use crate::check::eventually;
use crate::objects::elements;

/// Replication does not copy this file, so it stands for an unreplicated commit.
const MARKER: &str = "only-here";
/// A backup that arrives this long after a commit was captured after it.
const UPLOAD_TIME: Duration = Duration::from_secs(15);
/// Part of the problem that reports a stale replica.
const STALE_PHRASE: &str = "has not caught up";

/// The nodes of the instances.
struct Nodes {
    primary: String,
    replica: String,
}

/// Also moves the client to a home without an instance.
fn prepare(database: &mut Database<'_>) -> Result<Nodes> {
    database.script("asynchronous")?;
    database.back_up()?;
    // A replica that an earlier row has replaced counts as stale for another minute.
    eventually(|| {
        let text = database.try_run("status --json")?.text;
        ensure!(!text.contains(STALE_PHRASE), "a replica is still stale");
        Ok(())
    })?;
    let primary = database.node_of("primary")?;
    let replica = database.node_of("replica")?;
    let client = MASTERS
        .into_iter()
        .find(|name| *name != primary && *name != replica);
    database.client = client.context("three masters")?.into();
    Ok(Nodes { primary, replica })
}

fn json(database: &Database<'_>, arguments: &str) -> Result<Value> {
    let command = format!("volume {arguments} --json 2>/dev/null");
    Ok(serde_json::from_str(
        &database.try_run(&command)?.require(0, &[])?,
    )?)
}

/// Creates the marker in the primary instance, and returns the id of its volume.
fn mark_primary(database: &Database<'_>) -> Result<String> {
    let instance = database.primary()?;
    database.kubectl(&format!(
        "exec {instance} --container=postgres -- touch /var/lib/postgresql/data/{MARKER}"
    ))?;
    let list = json(database, "list database")?;
    let name = format!("database/{instance}");
    let volume = elements(&list["volumes"])
        .find(|volume| volume["name"] == name && volume["state"] != "deleted");
    Ok(volume
        .and_then(|volume| volume["id"].as_str())
        .context("the volume is not listed")?
        .into())
}

/// Follows the fix of `W-VOLUME-DIVERGED`.
fn find_marker_and_discard(database: &Database<'_>, id: &str) -> Result<()> {
    eventually(|| {
        let history = json(database, &format!("history {id}"))?;
        let diverged = elements(&history).find(|snapshot| snapshot["kind"] == "diverged");
        let snapshot = diverged
            .and_then(|snapshot| snapshot["snapshot"].as_str())
            .context("no diverged backup")?;
        database
            .try_run(&format!("volume files {id} --snapshot {snapshot}"))?
            .require(0, &[MARKER, "pgdata"])
    })?;
    database
        .try_run(&format!("volume discard {id}"))?
        .require(0, &[])
        .map(drop)
}

fn wait_for_problem(database: &Database<'_>, phrase: &str) -> Result<()> {
    eventually(|| {
        let text = database.try_run("status --json")?.text;
        ensure!(text.contains(phrase), "no {phrase:?} in {text}");
        Ok(())
    })
}

pub fn replaced_primary(database: &mut Database<'_>) -> Result<String> {
    let nodes = prepare(database)?;
    let id = mark_primary(database)?;
    database.kubectl("annotate namespace database hepto-node/failover-delay=10s --overwrite")?;
    let outage = offline(database, &nodes.primary);
    let replaced = wait_for_problem(database, &format!("volume discard {id}"));
    database.kubectl("annotate namespace database hepto-node/failover-delay=1h --overwrite")?;
    replaced?;
    drop(outage);
    find_marker_and_discard(database, &id)?;
    database.verify(2)
}

pub fn stale_replica(database: &mut Database<'_>) -> Result<String> {
    let nodes = prepare(database)?;
    let volume = format!("database/{}", database.primary()?);
    let replica_outage = offline(database, &nodes.replica);
    eventually(|| database.script("sql 'INSERT INTO rows VALUES (314159)'"))?;
    let inserted_at = SystemTime::now();
    eventually(|| {
        let history = json(database, &format!("history {volume}"))?;
        let times = elements(&history).filter_map(|snapshot| snapshot["time"].as_str());
        let newest = humantime::parse_rfc3339(times.max().context("no backup")?)?;
        ensure!(newest > inserted_at + UPLOAD_TIME, "no backup has the row");
        Ok(())
    })?;
    wait_for_problem(database, STALE_PHRASE)?;
    let primary_outage = offline(database, &nodes.primary);
    drop(replica_outage);
    wait_for_problem(database, "W-DATABASE-STALE")?;
    let id = eventually(|| mark_primary(database))?;
    let fix = format!("volume failover {volume} --force");
    database
        .try_run("volume failover database")?
        .require(1, &["has commits that it lacks"])?;
    database
        .try_run(&fix)?
        .require(0, &["their files are kept"])?;
    let row = eventually(|| database.script("sql 'SELECT id FROM rows WHERE id = 314159'"))?;
    ensure!(row.contains("314159"), "the row from the outage is lost");
    drop(primary_outage);
    find_marker_and_discard(database, &id)?;
    database.verify(2)
}
