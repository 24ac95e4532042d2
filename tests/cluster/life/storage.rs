//! Gitea's node gets a new disk, and the master's disk goes into a freshly installed machine.

use std::fs;

use anyhow::{Context, Result, ensure};
use hepto_tests::{Disk, Families};

use super::world::{NAMESPACE, World, wait};
use crate::onboarding::NODES;
use crate::terminal;

pub fn replace_disk(world: &mut World) -> Result<()> {
    back_up(world)?;
    let node = world.node("venus");
    let old = node.spec.storage.join("venus");
    let storage = node.spec.storage.with_file_name("ssd");
    Disk::mount(&storage).attach(node.home());
    world.begin_event();
    let output = world.command(
        node,
        &format!("hepto-node node move-storage {}", storage.display()),
    )?;
    let removal = format!("rm -r {}", old.display());
    ensure!(output.contains(&removal), output);
    world.command(node, &removal)?;
    world.node_mut("venus").spec.storage = storage;
    world.wait_until_healthy()?;
    back_up(world)
}

/// Fails if the node takes the copies of its volumes for replaced directories.
fn back_up(world: &World) -> Result<()> {
    let command = format!("hepto-node volume backup {NAMESPACE}");
    wait("Gitea is backed up", || {
        terminal::run(world.master(), &command).map(drop)
    })
}

pub fn reinstall(world: &mut World) -> Result<()> {
    let name = world.master().name().to_owned();
    let home = NODES
        .iter()
        .position(|node| *node == name)
        .context("unknown master")?;
    let mut new = world.lans[home]
        .machine(&world.gitea.cluster.lab, 3, Families::Both)
        .node(&name);
    new.spec.storage.clone_from(&world.master().spec.storage);
    Disk::at(&new.spec.storage)
        .context("no disk")?
        .attach(new.home());
    world.begin_event();
    world.stop(&name)?;
    fs::remove_dir_all(world.master().config.parent().context("no directory")?)?;
    let command = format!(
        "hepto-node node adopt {} --config {}",
        new.spec.storage.display(),
        new.config.display()
    );
    *world.node_mut(&name) = new;
    world.command(world.node(&name), &command)?;
    Ok(())
}
