//! The procedures for lost nodes, and for the loss of the master.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{directory, guide, serve_dns, stdout};
use serde_json::json;

use super::{Procedure, back_up, follow, run, run_as};
use crate::check::eventually;
use crate::cluster::program_under_test;
use crate::gitea::{DATABASE, FILES, Gitea};
use crate::node::{
    operator_key, run_with_config, set_config, stop, wait_for_master_snapshot_copies,
};
use crate::replication::pull::provide_gitea;
use crate::report::Report;
use crate::{offline_copy, terminal};

const PROCEDURES: &[Procedure] = &[
    ("troubleshooting commands", troubleshoot),
    ("replace the operator key", replace_operator_key),
    (
        "fail over a node, fail back and discard",
        fail_over_and_back,
    ),
    ("a power cut in all homes", cut_power),
    ("roll back the whole cluster", roll_back_cluster),
    ("an agent's machine takes over the master", take_over),
];

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut gitea = follow(PROCEDURES, report);
    for agent in &mut gitea.cluster.nodes[1..] {
        agent.shut_down();
    }
    gitea.master().run(&["stop"]).success();
}

fn troubleshoot(gitea: &mut Gitea) -> Result<()> {
    let master = gitea.master();
    let section = |anchor: &str| format!("recover/troubleshooting.md#{anchor}");
    for (anchor, expected) in [
        ("troubleshooting", "3 of 3"),
        ("peers-are-unreachable", "pluto"),
        ("a-pod-does-not-start", "ready to accept connections"),
    ] {
        let block = guide::block(&section(anchor)).replace("NAME", "gitea-postgresql-0");
        terminal::try_run(master, &block)?.require(0, &[expected])?;
    }
    let [_, remote_logs] = guide::blocks(&section("read-the-logs"));
    run(master, &remote_logs)?;
    for (anchor, marker) in [
        ("read-the-logs", "k3s.log"),
        ("the-node-does-not-start", "config check"),
        ("request-help", "diagnose"),
    ] {
        run_as(master, "grumpy", &guide::command(&section(anchor), marker))?;
    }
    ensure!(fs::read_to_string(directory().join("report.txt"))?.contains("venus"));
    Ok(())
}

/// Runs a command outside all homes, as on the administrator's own computer. Returns its output.
fn on_own_computer(command: &str) -> Result<String> {
    let script = command.replace("hepto-node", &program_under_test()) + " 2>&1";
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).current_dir(directory());
    stdout(&mut shell).map_err(Error::msg)
}

/// The later procedures have only the new key.
fn replace_operator_key(gitea: &mut Gitea) -> Result<()> {
    let [generate, snapshot, dry_run] =
        guide::blocks("backups/configure.md#enable-snapshots-of-the-master");
    fs::remove_file(operator_key())?;
    let output = on_own_computer(&generate)?;
    let recipient = output
        .lines()
        .find_map(|line| line.strip_prefix("recipient = "))
        .context("no recipient")?;
    set_config(gitea.master(), "snapshot", "recipient", recipient).map_err(Error::msg)?;
    terminal::run(gitea.master(), &snapshot)?;
    let plan = on_own_computer(&dry_run)?;
    ensure!(plan.contains("intact"), plan);
    Ok(())
}

fn fail_over_and_back(gitea: &mut Gitea) -> Result<()> {
    let [failover, failback, discard] =
        guide::blocks("recover/lost-node.md#fail-over-the-applications");
    back_up(gitea)?;
    gitea.push("given-up")?;
    gitea.repositories.remove("given-up");
    gitea.cluster.node_mut("venus").power_off();
    // Each command is refused until the master has noticed the node's new state.
    eventually(|| run(gitea.master(), &failover))?;
    ensure!(gitea.primary(FILES)? != "venus");
    gitea.check()?;
    gitea.push("after-failover")?;

    gitea.cluster.node_mut("venus").start();
    gitea.cluster.wait_until_ready();
    terminal::wait_for_problem(gitea.master(), &["W-VOLUME-DIVERGED"])?;
    eventually(|| run(gitea.master(), &failback))?;
    ensure!(gitea.primary(FILES)? == "venus");
    run(gitea.master(), &discard)?;
    eventually(|| {
        for claim in [FILES, DATABASE] {
            let status = gitea.volume_status(claim)?;
            ensure!(status["diverged"] == json!([]), "{status}");
        }
        Ok(())
    })
}

fn cut_power(gitea: &mut Gitea) -> Result<()> {
    // Git does not sync a new repository, and the power cut drops unwritten data.
    rustix::fs::syncfs(fs::File::open(gitea.directory(FILES)?)?)?;
    for node in &mut gitea.cluster.nodes {
        node.power_off();
    }
    for node in gitea.cluster.nodes.iter_mut().rev() {
        node.start();
    }
    gitea.cluster.wait_until_ready();
    let checks = guide::block("recover/troubleshooting.md#after-a-power-cut");
    let expected = ["3 of 3 nodes online", " protected"];
    eventually(|| terminal::try_run(gitea.master(), &checks)?.require(0, &expected)).map(drop)
}

/// Takes a snapshot of the master, and returns its file name.
fn take_snapshot(gitea: &Gitea) -> Result<String> {
    let arguments = ["master", "snapshot", "now"];
    let path = run_with_config(gitea.master(), &arguments).map_err(Error::msg)?;
    let name = Path::new(path.trim()).file_name().context("no file name")?;
    Ok(name.to_string_lossy().into_owned())
}

/// The application is on the master, whose volumes must keep a write from after the snapshot.
fn roll_back_cluster(gitea: &mut Gitea) -> Result<()> {
    terminal::run_when_accepted(gitea.master(), "hepto-node volume move blog mars")?
        .require(0, &[])?;
    gitea.kubectl("create configmap settings")?;
    let snapshot = take_snapshot(gitea)?;
    gitea.kubectl("delete configmap settings")?;
    gitea.push("after-snapshot")?;

    let block = guide::block("backups/restore.md#roll-back-the-whole-cluster");
    stop(gitea.cluster.node_mut("mars")).map_err(Error::msg)?;
    let restored = run_as(
        gitea.master(),
        "grumpy",
        &block.replace("NAME.age", &snapshot),
    );
    gitea.cluster.node_mut("mars").start();
    gitea.cluster.wait_until_ready();
    restored?;
    gitea.get("configmap settings").map(drop)
}

fn take_over(gitea: &mut Gitea) -> Result<()> {
    ensure!(gitea.primary(FILES)? == "mars");
    take_snapshot(gitea)?;
    wait_for_master_snapshot_copies(gitea.master()).map_err(Error::msg)?;
    gitea.push("before-takeover")?;
    back_up(gitea)?;

    let cluster = &mut gitea.cluster;
    cluster.disconnect(cluster.master());
    cluster.nodes.remove(0).destroy();
    // The new master's preflight checks query the agent's resolver.
    serve_dns(cluster.lab.internet.space(), &["192.168.77.254"]);
    let home = cluster.node("pluto").home().clone();
    let command = guide::block("recover/lost-node.md#take-over-the-master");
    offline_copy::run_takeover(cluster, "mars", home, &command, provide_gitea)?
        .require(0, &["is the master of", "blog: restored"])?;
    eventually(|| cluster.check_nodes_ready().map_err(Error::msg))
}
