//! The database continues on another machine.

use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::database::{Database, longest_gap, now};
use super::provide_images;
use crate::check::{eventually, seconds, seconds_since};
use crate::offline_copy;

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
        let command = format!("volume move database/{primary} --to {target}");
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
    database.try_run("snapshot now")?.require(0, &[])?;
    eventually(|| {
        let outcome = offline_copy::pull(&laptop);
        ensure!(outcome.code == 0, outcome.text);
        Ok(())
    })?;
    for node in &mut database.cluster.nodes {
        node.destroy();
    }
    let start = Instant::now();
    offline_copy::rebuild(database.cluster, &database.client, &laptop, provide_images)?
        .require(0, &["database: restored"])?;
    let took = seconds_since(start);
    eventually(|| database.script("one_home"))?;
    Ok(format!("in {took}; {}", database.verify(1)?))
}
