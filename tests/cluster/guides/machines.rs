//! Runs procedures on machines that `create` and `join` have set up, each with its own keys.

use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::Node;

use super::with_lab_names;
use crate::cluster::{install_images, this_k3s};
use crate::gitea::{DATABASE, FILES};
use crate::life::world::{NAMESPACE, World, wait};
use crate::node::{data_dir, run_with_config};
use crate::report::Report;
use crate::terminal;

/// A title, and a function that causes a situation and then runs the guide's commands for it.
pub type Procedure = (&'static str, fn(&mut World) -> Result<()>);

/// Installs Gitea on venus, and runs the procedures.
pub fn follow(procedures: &[Procedure], report: &mut Report) {
    let mut world = World::new();
    world.set_up().expect("set up the cluster");
    world.client.disconnect();
    world
        .gitea
        .wait_for_backups(&[FILES, DATABASE])
        .expect("the first backups");
    for (title, procedure) in procedures {
        report.step(title, || procedure(&mut world));
    }
    report.step("all nodes stop", || world.shut_down());
}

/// Waits until all nodes are ready, and Gitea has its repositories and accepts a write.
pub fn check_health(world: &World) -> Result<()> {
    let result = world.wait_until_healthy();
    world.client.disconnect();
    result
}

/// Replaces the guides' names and directories with those of a node's machine. It has no systemd, so
/// the caller stops and starts the node.
pub fn adapt(node: &Node, text: &str) -> String {
    with_lab_names(text)
        .replace("blog", NAMESPACE)
        .replace("acides", &node.spec.cluster)
        .replace("systemctl ", "true ")
        .replace("/srv", &node.spec.storage.to_string_lossy())
        .replace("/etc/hepto", &config_directory(node).to_string_lossy())
}

/// Runs a guide's commands on a node's machine.
pub fn run(node: &Node, block: &str) -> Result<String> {
    terminal::run(node, &adapt(node, block))
}

/// Returns the real path of a guide's file on a node's machine.
pub fn path(node: &Node, example: &str) -> PathBuf {
    adapt(node, example).into()
}

fn config_directory(node: &Node) -> &Path {
    node.config.parent().expect("a file is in a directory")
}

/// Returns the options that stand in for the dialog, the default directories and the download.
pub fn setup_options(node: &Node) -> String {
    format!(
        "--yes --out {} --storage {} --k3s {}",
        config_directory(node).display(),
        node.spec.storage.display(),
        this_k3s().display()
    )
}

/// Runs the `create` or `join` command for a node, and starts it.
pub fn set_up(node: &mut Node, command: &str) -> Result<()> {
    let command = command.replace(" 50G", " 4G");
    terminal::run(node, &format!("{command} {}", setup_options(node)))?;
    install_images(node);
    node.start();
    Ok(())
}

/// Runs a command that restores and starts a node, and provides the images that it would download.
pub fn run_with_images(node: &Node, script: &str) -> Result<String> {
    thread::scope(|scope| {
        let command = scope.spawn(|| terminal::run(node, script));
        let data = data_dir(node);
        wait("the node has a data directory", || {
            ensure!(data.exists() || command.is_finished(), "not yet");
            Ok(())
        })?;
        if data.exists() {
            install_images(node);
        }
        command.join().expect("the command does not panic")
    })
}

pub fn back_up(world: &World) -> Result<()> {
    wait("Gitea is backed up", || {
        run(world.master(), "hepto-node volume backup blog").map(drop)
    })
}

/// Returns the directory name of the repositories of [`FILES`].
pub fn volume_id(world: &World) -> Result<String> {
    let status = world.gitea.volume_status(FILES)?;
    Ok(status["id"].as_str().context("no ID")?.to_owned())
}

/// Returns the master's `node list`.
pub fn members(world: &World) -> Result<serde_json::Value> {
    let list = run_with_config(world.master(), &["node", "list", "--json"]).map_err(Error::msg)?;
    Ok(serde_json::from_str(&list)?)
}
