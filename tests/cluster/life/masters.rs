//! From one master to three, and back.

use anyhow::{Error, Result, ensure};

use super::world::{World, printed_command, wait};
use crate::gitea::FILES;
use crate::node::data_dir;
use crate::objects::kubectl;
use crate::onboarding::NODES;
use crate::terminal;

fn other_nodes(world: &World) -> Vec<&'static str> {
    NODES
        .into_iter()
        .filter(|name| *name != world.master().name())
        .collect()
}

fn has_datastore(world: &World, node: &str) -> bool {
    data_dir(world.node(node)).join("server/db").exists()
}

/// Checks that Gitea was not restarted, and that its volumes are backed up.
fn check_undisturbed(world: &World, pods: &[String; 2]) -> Result<()> {
    let current = wait("Gitea is ready", || world.gitea.ready_pods())?;
    ensure!(current == *pods, "{current:?} have replaced {pods:?}");
    world.gitea.wait_for_backups(&[FILES])
}

pub fn promote(world: &mut World) -> Result<()> {
    let pods = world.gitea.ready_pods()?;
    let mut output = String::new();
    for name in other_nodes(world) {
        output = world.command(world.node(name), "hepto-node master accept")?;
    }
    world.command(world.master(), &printed_command(&output, "master promote")?)?;
    for name in other_nodes(world) {
        let node = world.node(name);
        kubectl(node, &format!("create configmap written-on-{name}")).map_err(Error::msg)?;
        terminal::run(node, "hepto-node master snapshot now")?;
    }
    check_undisturbed(world, &pods)
}

pub fn demote(world: &mut World) -> Result<()> {
    let others = other_nodes(world);
    if !has_datastore(world, others[0]) {
        promote(world)?;
        world.begin_event();
    }
    let pods = world.gitea.ready_pods()?;
    world.command(
        world.master(),
        &format!("hepto-node master demote {}", others.join(" ")),
    )?;
    for name in others {
        ensure!(!has_datastore(world, name), "{name} has a datastore");
        kubectl(
            world.master(),
            &format!("delete configmap written-on-{name}"),
        )
        .map_err(Error::msg)?;
    }
    terminal::run(world.master(), "hepto-node master snapshot now")?;
    check_undisturbed(world, &pods)
}
