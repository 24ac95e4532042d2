//! The database continues on another machine.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::database::{Database, longest_gap, now};
use super::{MASTERS, SPARE, provide_images};
use crate::check::{eventually, seconds, seconds_since};
use crate::{offline_copy, terminal};

pub fn moved(database: &mut Database<'_>) -> Result<String> {
    database.add_spare();
    let instances = database.instances()?;
    let mut names = database.cluster.nodes.iter().map(|node| node.name());
    let target = names.find(|name| !instances.contains_key(*name));
    let target = target.context("no home is free")?;
    let primary = database.primary()?;
    database.back_up()?;
    let start = now();
    database.under_writes(|| {
        let command = format!("volume move database/{primary} {target}");
        database.try_run(&command)?.require(0, &[])?;
        database.wait_for_commit(now())
    })?;
    let rows = database.verify(3)?;
    let instances = database.instances()?;
    ensure!(instances.get(target) == Some(&primary), "{instances:?}");
    let gap = seconds(longest_gap(start)?);
    Ok(format!("no commit for {gap}; {rows}"))
}

pub fn rebuilt(database: &mut Database<'_>) -> Result<String> {
    database.under_writes(|| Ok(()))?;
    database.back_up()?;
    let laptop = offline_copy::enroll(database.cluster, database.master());
    // Whichever master is restored, it must wait for a lost node's Lease to expire.
    let patch = json!({ "spec": { "holderIdentity": SPARE } });
    database
        .try_run(&format!(
            "kubectl -n kube-system patch lease hepto-controllers --type merge --patch '{patch}'"
        ))?
        .require(0, &[])?;
    // Any master may serve the pull, and none has a schedule.
    for master in MASTERS {
        terminal::run(
            database.cluster.node(master),
            "hepto-node master snapshot now",
        )?;
    }
    let text = eventually(|| {
        let outcome = offline_copy::pull(&laptop);
        ensure!(outcome.code == 0, outcome.text);
        Ok(outcome.text)
    })?;
    let is_source = |name: &&str| text.contains(&format!("the master snapshot from {name}"));
    let master = MASTERS.into_iter().find(is_source).context(text.clone())?;
    database.client = master.into();
    for node in &mut database.cluster.nodes {
        node.destroy();
    }
    let start = Instant::now();
    offline_copy::rebuild(database.cluster, master, &laptop, provide_images)?
        .require(0, &["database: restored"])?;
    let took = seconds_since(start);
    let pods = database.kubectl("get pods --selector=cnpg.io/podRole=instance")?;
    ensure!(
        pods.contains("1/1"),
        "done before an instance was Ready:\n{pods}"
    );
    eventually(|| database.script("one_home"))?;
    Ok(format!("in {took}; {}", database.verify(1)?))
}
