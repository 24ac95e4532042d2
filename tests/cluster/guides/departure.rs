//! The procedures for nodes that leave, for a while or permanently.

use anyhow::{Result, ensure};
use hepto_tests::{Node, Webhook, directory, guide};

use super::machines::{self, Procedure, back_up, check_health, members, path, run};
use crate::gitea::{DATABASE, FILES};
use crate::life::world::{World, printed_command, wait};
use crate::report::Report;

const PROCEDURES: &[Procedure] = &[
    ("a planned outage", plan_outage),
    ("rename a node", rename),
    ("a stolen agent, and a false alarm", revoke_and_accept),
    ("close the cluster", close),
];
const REMOVAL: &str = "host/leave.md#remove-the-node";
/// The name of pluto after [`rename`].
const NEW_NAME: &str = "ceres";

/// Runs all checks.
pub fn check(report: &mut Report) {
    machines::follow(PROCEDURES, report);
}

fn plan_outage(world: &mut World) -> Result<()> {
    let section = "cluster/maintenance.md#planned-outage";
    let [prepare, failback] = guide::blocks(section);
    let webhook = Webhook::start(&world.gitea.cluster.lab);
    let add = format!("hepto-node notify add {} --yes --no-test", webhook.url);
    run(world.master(), &add)?;
    back_up(world)?;
    run(world.master(), &prepare)?;
    run(world.node("venus"), &guide::inline(section, "drain"))?;
    world.stop("venus")?;
    let pushed = world.gitea.push("during-outage");
    world.node_mut("venus").start();
    pushed?;
    check_health(world)?;
    run(world.node("venus"), &guide::inline(section, "uncordon"))?;
    // It is refused until the master has noticed the node's new state.
    wait("the failback is accepted", || {
        run(world.master(), &failback)
    })?;
    for claim in [FILES, DATABASE] {
        ensure!(world.gitea.primary(claim)? == "venus");
    }
    check_health(world)
}

/// Removes a running node, and returns the command's output.
fn uninstall(node: &Node) -> Result<String> {
    let [remove, _] = guide::blocks(REMOVAL);
    let output = run(
        node,
        &format!("{} --yes", remove.replace("happy", node.name())),
    )?;
    ensure!(node.netns().is_err(), "its network namespace remains");
    for file in [
        node.config.clone(),
        node.spec.storage.join(node.name()),
        path(node, "/etc/hepto/acides.overlay.key"),
        path(node, "/etc/hepto/acides.agent.key"),
        path(node, "/etc/hepto/acides.cluster.key"),
    ] {
        ensure!(!file.exists(), "{} remains", file.display());
    }
    Ok(output)
}

fn wait_until_removed(world: &World, name: &str) -> Result<()> {
    wait("the node has left Kubernetes", || {
        let nodes = world.gitea.kubectl("get nodes --output=name")?;
        ensure!(!nodes.contains(name), nodes);
        Ok(())
    })
}

fn rename(world: &mut World) -> Result<()> {
    let old = world.node("pluto");
    run(
        old,
        &guide::block("host/leave.md#hand-over-the-nodes-roles"),
    )?;
    uninstall(old)?;
    let [_, forget] = guide::blocks(REMOVAL);
    wait("the node is forgotten", || run(world.master(), &forget))?;
    wait_until_removed(world, "pluto")?;

    let invite = guide::block("host/join.md#invite-a-node").replace("sleepy", NEW_NAME);
    let output = run(world.master(), &format!("{invite} 2>/dev/null"))?;
    let join = printed_command(&output, "join")?;
    let mut new = old.sibling(NEW_NAME);
    machines::set_up(&mut new, &format!("{join} --backup-space 4G"))?;
    *world.node_mut("pluto") = new;
    check_health(world)?;
    ensure!(members(world)?["closed"] == false, "the cluster is locked");
    back_up(world)?;
    world.gitea.wait_for_backups(&[FILES, DATABASE])
}

fn revoke_and_accept(world: &mut World) -> Result<()> {
    let section = "recover/compromise.md#stolen-agent";
    let [revoke, list] = guide::blocks(section);
    let master = world.master();
    let name = world.gitea.cluster.nodes[2].name();
    run(master, &revoke.replace("happy", name))?;
    wait_until_removed(world, name)?;
    let listed = run(master, &list)?;
    ensure!(listed.contains("revoked"), listed);
    ensure!(
        members(world)?["closed"] == true,
        "the cluster is not locked"
    );

    let accept = guide::inline(section, "node accept").replace("happy", name);
    wait("the node is accepted", || run(master, &accept))?;
    check_health(world)
}

/// The master goes first, which leaves the agents without an API server.
fn close(world: &mut World) -> Result<()> {
    world.gitea.push("last")?;
    run(
        world.master(),
        &guide::block("apps/import-and-export.md#export-files"),
    )?;
    run(
        world.master(),
        "mkdir exported; tar -C exported -xf data.tar",
    )?;
    while let Some(node) = world.gitea.cluster.nodes.first() {
        let output = uninstall(node)?;
        if node.name() == "venus" {
            ensure!(output.contains(DATABASE), "no volume is listed: {output}");
        }
        world.gitea.cluster.nodes.remove(0);
    }
    world.gitea.check_copy(&directory().join("exported"))
}
