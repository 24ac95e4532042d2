//! The procedures for lost and leaked keys, and for a departing administrator.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Laptop, Node, directory, guide, stdout};
use serde_json::Value;

use super::machines::{self, Procedure, adapt, back_up, check_health, members, path, run};
use crate::life::world::{World, wait};
use crate::node::{agent_token, operator_key, set_config, wait_for_master_snapshot_copies};
use crate::objects::elements;
use crate::report::Report;
use crate::terminal;

const PROCEDURES: &[Procedure] = &[
    ("a key file is lost", restore_key_files),
    ("a leaked join token", withdraw_token),
    // The next three are also the checklist for a departing administrator.
    ("a stolen laptop", remove_administrator),
    ("a leaked overlay key", rotate_overlay_key),
    ("a leaked operator key", replace_operator_key),
    ("a leaked cluster key", rebuild_stopped_cluster),
];
const LEAKS: &str = "recover/compromise.md#leaked-key-or-token";
const OVERLAY_KEY: &str = "/etc/hepto/acides.overlay.key";
const AGENT_KEY: &str = "/etc/hepto/acides.agent.key";
const CLUSTER_KEY: &str = "/etc/hepto/acides.cluster.key";

/// Runs all checks.
pub fn check(report: &mut Report) {
    machines::follow(PROCEDURES, report);
}

fn read(node: &Node, example: &str) -> Result<String> {
    let text = fs::read_to_string(path(node, example)).context(example.to_owned())?;
    Ok(text.trim().to_owned())
}

/// Returns a node's snapshots, in the order of a shell's glob: oldest first.
fn snapshots(node: &Node) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(node.spec.storage.join(node.name()).join("snapshots"))? {
        files.push(entry?.path());
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "age"));
    files.sort();
    Ok(files)
}

fn opens(key: &Path, file: &Path) -> bool {
    let mut age = Command::new("age");
    age.args(["--decrypt", "--output", "/dev/null", "--identity"]);
    stdout(age.arg(key).arg(file)).is_ok()
}

/// Deletes each key file, and checks every copy that the guide lists.
fn restore_key_files(world: &mut World) -> Result<()> {
    let section = "recover/troubleshooting.md#a-key-file-is-lost";
    let master = world.master();
    let venus = world.node("venus");
    let pluto = world.node("pluto");
    let cluster_key = read(master, CLUSTER_KEY)?;
    run(master, "hepto-node master snapshot now --out keys.age")?;
    run(master, &format!("rm {CLUSTER_KEY}"))?;
    run(venus, &format!("rm {OVERLAY_KEY} {AGENT_KEY}"))?;

    let saved = read(master, &guide::inline(section, "saved-config"))?;
    let token = read(master, &guide::inline(section, "server/token"))?;
    let extract = guide::block("reference/snapshots.md#format");
    run(master, &extract.replace("grumpy-20261124T170020Z", "keys"))?;
    run(
        master,
        &format!("install -m 0600 keys/cluster.key {CLUSTER_KEY}"),
    )?;
    for key in [OVERLAY_KEY, AGENT_KEY] {
        fs::copy(path(pluto, key), path(venus, key))?;
    }
    for node in [master, venus] {
        run(node, "hepto-node reload --wait")?;
    }

    ensure!(read(master, CLUSTER_KEY)? == cluster_key);
    let saved: Value = serde_json::from_str(&saved)?;
    ensure!(saved["secrets"]["cluster_key_file"].as_str() == Some(cluster_key.as_str()));
    let separator = guide::inline(section, "::");
    ensure!(token.ends_with(&format!("{separator}{cluster_key}")), token);
    let derive = guide::command("cluster/manual-setup.md#generate-the-keys", "derive-agent");
    run(master, &derive)?;
    ensure!(read(master, AGENT_KEY)? == read(venus, AGENT_KEY)?);
    check_health(world)
}

fn is_invited(world: &World, name: &str) -> Result<bool> {
    Ok(members(world)?["invited"].to_string().contains(name))
}

fn withdraw_token(world: &mut World) -> Result<()> {
    run(world.master(), "hepto-node invite ceres")?;
    ensure!(is_invited(world, "ceres")?);
    run(
        world.master(),
        &guide::inline(LEAKS, "--withdraw").replace("NAME", "ceres"),
    )?;
    wait("the invitation is gone", || {
        ensure!(!is_invited(world, "ceres")?);
        Ok(())
    })
}

fn remove_administrator(world: &mut World) -> Result<()> {
    let master = world.master();
    let laptop = Laptop::new(&world.gitea.cluster.lab, 8);
    // The laptop's router has no IPv4 route to these homes.
    let status = master.status().map_err(Error::msg)?;
    let host = elements(&status["network"]["addresses"])
        .filter_map(|address| address.as_str()?.split('/').next())
        .find(|host| host.starts_with("2001:"))
        .context("no IPv6 address")?;
    laptop.enroll(
        master,
        &["alice", &format!("--gateway=mars=[{host}]:51820")],
    );
    let [_, _, remote] = guide::blocks("cluster/access.md#full-access");
    let before = laptop.try_shell(&remote);
    ensure!(before.text.contains("nodes online"), before.text);

    let section = "recover/compromise.md#stolen-laptop";
    run(master, &guide::block(section))?;
    run(master, &guide::inline(section, "notify list"))?;
    wait("the laptop has no access", || {
        let after = laptop.try_shell(&remote);
        ensure!(
            after.code != 0 && !after.text.contains("nodes online"),
            after.text
        );
        Ok(())
    })
}

fn rotate_overlay_key(world: &mut World) -> Result<()> {
    let master = world.master();
    let old_key = read(master, OVERLAY_KEY)?;
    let old_token = agent_token(master).map_err(Error::msg)?;
    let pods = world.gitea.ready_pods()?;
    run(master, "hepto-node invite vesta")?;
    run(master, &guide::inline(LEAKS, "cluster lock"))?;
    run(
        master,
        &guide::block("recover/compromise.md#rotate-the-overlay-key"),
    )?;
    wait("all nodes have the new key", || {
        for node in &world.gitea.cluster.nodes {
            ensure!(
                read(node, OVERLAY_KEY)? != old_key,
                "{} lacks it",
                node.name()
            );
        }
        ensure!(agent_token(master).map_err(Error::msg)? != old_token);
        Ok(())
    })?;
    check_health(world)?;
    ensure!(members(world)?["closed"] == true);
    ensure!(!is_invited(world, "vesta")?);
    ensure!(world.gitea.ready_pods()? == pods, "a pod was replaced");
    Ok(())
}

fn replace_operator_key(world: &mut World) -> Result<()> {
    let master = world.master();
    let [generate, snapshot, _] =
        guide::blocks("backups/configure.md#enable-snapshots-of-the-master");
    let old_key = directory().join("leaked.key");
    fs::rename(operator_key(), &old_key)?;
    let output = run(master, &generate)?;
    let recipient = output
        .lines()
        .find_map(|line| line.strip_prefix("recipient = "))
        .context("no recipient")?;
    set_config(master, "snapshot", "recipient", recipient).map_err(Error::msg)?;
    run(master, &snapshot)?;

    let delete = guide::block("recover/compromise.md#replace-the-operator-key");
    for node in &world.gitea.cluster.nodes {
        wait("the new key opens a snapshot", || {
            ensure!(
                snapshots(node)?
                    .iter()
                    .any(|file| opens(&operator_key(), file))
            );
            Ok(())
        })?;
        let replies: String = snapshots(node)?
            .iter()
            .map(|file| if opens(&old_key, file) { " y" } else { " n" })
            .collect();
        ensure!(replies.contains('y'), "{} has no old snapshot", node.name());
        let delete = delete.replace("happy", node.name());
        run(node, &format!("printf '%s\\n'{replies} | {delete}"))?;
    }
    wait("only the new key opens the backups", || {
        let id = machines::volume_id(world)?;
        for node in [master, world.node("pluto")] {
            let password = node.backup_directory().join(&id).join("hepto/password.age");
            ensure!(opens(&operator_key(), &password) && !opens(&old_key, &password));
        }
        Ok(())
    })?;
    for node in &world.gitea.cluster.nodes {
        for file in snapshots(node)? {
            ensure!(!opens(&old_key, &file), "{} remains", file.display());
        }
    }
    Ok(())
}

/// Every owner stops their node, as after a theft. `life/theft.rs` has the case of running nodes.
fn rebuild_stopped_cluster(world: &mut World) -> Result<()> {
    let old_key = read(world.master(), CLUSTER_KEY)?;
    run(world.master(), &guide::inline(LEAKS, "snapshot now"))?;
    wait_for_master_snapshot_copies(world.master()).map_err(Error::msg)?;
    let snapshot = directory().join("before-rebuild.age");
    fs::copy(
        snapshots(world.node("pluto"))?
            .pop()
            .context("no snapshot")?,
        &snapshot,
    )?;
    world.gitea.push("after-snapshot")?;
    world.shut_down()?;

    let section = "recover/rebuild.md#replace-the-master";
    let [takeover, trust] = guide::blocks(section);
    let from = guide::inline(section, "--from").replace("FILE", &snapshot.to_string_lossy());
    let master = world.node("pluto").sibling("mars");
    let takeover = format!("{takeover} {from} {}", machines::setup_options(&master));
    *world.node_mut("mars") = master;
    let output = machines::run_with_images(world.master(), &takeover)?;
    for node in &world.gitea.cluster.nodes[1..] {
        let prefix = adapt(node, &format!("acides.{}.", node.name()));
        let token = output
            .split_whitespace()
            .find(|word| word.starts_with(&prefix));
        let trust = trust.replace("TOKEN", token.context("no token")?);
        terminal::run(node, &format!("{trust} --config {}", node.config.display()))?;
    }
    terminal::run(world.master(), &takeover)?;
    let token = read(world.master(), "/srv/grumpy/rancher/server/token")?;
    ensure!(!token.contains(&old_key), "k3s has the leaked key");
    check_health(world)?;
    back_up(world)
}
