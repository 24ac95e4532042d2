//! The migration from hepto on Podman, and its rollback.
//!
//! A node of this build stands in for the old one. The guide uses only its API and its volumes.

use std::fs;

use anyhow::{Error, Result, ensure};
use hepto_tests::guide;

use super::run_as;
use crate::check::eventually;
use crate::cluster::{Cluster, install_images};
use crate::gitea::{DATABASE, FILES, Gitea};
use crate::node::stop;
use crate::replication::pull::provide_gitea;
use crate::report::Report;

const PAGE: &str = "cluster/from-podman.md";
const OLD_TOOLS: &str = r#"podman() { :; }; kubectl() { hepto-node kubectl "$@"; }"#;

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = Cluster::new(&["mars"]);
    start(&mut cluster);
    let mut gitea = Gitea::install(cluster, "blog", "mars", "mars");
    report.step("migrate", || migrate(&mut gitea));
    report.step("roll back", || roll_back(&mut gitea));
    gitea.cluster.stop(report);
}

fn start(cluster: &mut Cluster) {
    cluster.node_mut("mars").start();
    cluster.wait_until_ready();
}

/// Also removes the record of the node's identity, which would refuse another node's storage.
fn stop_for_replacement(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.node_mut("mars");
    stop(node).map_err(Error::msg)?;
    fs::remove_file(node.config.with_extension("toml.identity"))?;
    Ok(())
}

fn run(gitea: &Gitea, block: &str) -> Result<String> {
    run_as(gitea.master(), "grumpy", &format!("{OLD_TOOLS}\n{block}"))
}

fn migrate(gitea: &mut Gitea) -> Result<()> {
    let [save, list_omitted] = guide::blocks(&format!("{PAGE}#1-save-the-objects"));
    gitea.kubectl("run standalone --image=hepto.test/pod:1")?;
    run(gitea, &save)?;
    let omitted = run(gitea, &list_omitted)?;
    ensure!(omitted.trim() == "Pod blog/standalone", omitted);

    stop_for_replacement(&mut gitea.cluster)?;
    run(
        gitea,
        &guide::block(&format!("{PAGE}#2-stop-the-old-nodes")),
    )?;
    install_images(gitea.master());
    provide_gitea(gitea.master())?;
    start(&mut gitea.cluster);
    ensure!(gitea.get("namespace blog").is_err(), "the old cluster runs");

    let [create_claims, copy, apply] =
        guide::blocks(&format!("{PAGE}#4-restore-volumes-and-applications"));
    run(gitea, &create_claims)?;
    for claim in [FILES, DATABASE] {
        eventually(|| gitea.directory(claim))?;
    }
    run(gitea, &copy)?;
    // It has the old IP address of the database's Service, and the pod recreates it.
    fs::remove_file(gitea.directory(FILES)?.join("custom/conf/app.ini"))?;
    run(gitea, &apply)?;
    eventually(|| gitea.check())?;
    gitea.push("after-migration")
}

fn roll_back(gitea: &mut Gitea) -> Result<()> {
    stop_for_replacement(&mut gitea.cluster)?;
    run(gitea, &guide::block(&format!("{PAGE}#roll-back")))?;
    start(&mut gitea.cluster);
    gitea.repositories.remove("after-migration");
    eventually(|| gitea.check())
}
