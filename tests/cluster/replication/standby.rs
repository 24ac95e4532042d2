//! Gitea with a standby copy: a restore in place, a failover and a move.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use hepto_tests::guide;

use super::homes::{self, Provisioner};
use crate::check::{eventually, seconds_since};
use crate::gitea::{DATABASE, FILES, Gitea, REPOSITORIES};
use crate::node::wait_for_state;
use crate::report::Report;
use crate::terminal;

/// Runs all checks.
pub fn check(report: &mut Report) {
    let cluster = homes::start(Provisioner::Enabled);
    homes::wait_until_ready(&cluster);
    let mut gitea = Gitea::install(cluster, "blog", "venus", "venus");
    report.step("the annotation creates the copies", || {
        gitea.wait_for_backups(&[FILES, DATABASE])?;
        gitea.kubectl("annotate namespace blog hepto-node/standby=pluto")?;
        push_and_back_up(&mut gitea, "one", "pluto")?;
        let annotate = guide::block("backups/move-and-fail-over.md#keep-a-standby-copy");
        terminal::run(gitea.master(), &format!("{annotate} --overwrite"))?;
        terminal::try_run(gitea.master(), "hepto-node volume list")?
            .require(0, &["unencrypted standby copy on pluto"])?;
        Ok(())
    });
    report.step("a restore in place reads before the pods stop", || {
        fs::remove_dir_all(gitea.directory(FILES)?.join(REPOSITORIES))?;
        terminal::try_run(gitea.master(), "hepto-node volume restore blog")?
            .require(0, &["while the application runs"])?;
        let prefetch = gitea.directory(FILES)?.with_file_name(".hepto/prefetch");
        ensure!(fs::read_dir(prefetch)?.count() == 0);
        gitea.check()
    });
    let mut downtime = String::new();
    report.step("a failover selects the copy", || {
        let copy = push_and_back_up(&mut gitea, "two", "pluto")?;
        let start = Instant::now();
        gitea.cluster.node_mut("venus").power_off();
        terminal::run_when_accepted(gitea.master(), "hepto-node volume failover blog")?
            .require(0, &[])?;
        downtime = seconds_since(start);
        check_runs_on_copy(&gitea, "pluto", copy)
    });
    report.record("from the power cut until the pods were Ready", &downtime);
    report.step("mars gets the next copy, and a move uses it", || {
        eventually(|| current_copy(&gitea, FILES, "mars"))?;
        gitea.cluster.node_mut("venus").start();
        wait_for_state(gitea.cluster.node("venus"), "ready");
        let copy = push_and_back_up(&mut gitea, "three", "mars")?;
        gitea.push("after-the-backup")?;
        terminal::run(gitea.master(), "hepto-node volume move blog mars")?;
        check_runs_on_copy(&gitea, "mars", copy)
    });
    gitea.cluster.stop(report);
}

/// Returns the inode of the copy of [`FILES`].
fn push_and_back_up(gitea: &mut Gitea, repository: &str, node: &str) -> Result<u64> {
    gitea.push(repository)?;
    terminal::run(gitea.master(), "hepto-node volume backup blog")?;
    eventually(|| current_copy(gitea, DATABASE, node).and(current_copy(gitea, FILES, node)))
}

/// Returns the inode of the copy, if that equals the node's newest backup.
fn current_copy(gitea: &Gitea, claim: &str, node: &str) -> Result<u64> {
    let status = gitea.volume_status(claim)?;
    let mut backups = status["backups"].as_array().into_iter().flatten();
    let backup = backups
        .find(|backup| backup["node"] == node)
        .context("no backup")?;
    ensure!(
        backup["standby"]["snapshot"] == backup["snapshot"],
        "{backup}"
    );
    let any_volume = &gitea.get("pv")?["items"][0];
    let staging = gitea
        .cluster
        .node(node)
        .volume_directory(any_volume)
        .with_file_name(".hepto/staging");
    Ok(fs::metadata(staging.join(status["id"].as_str().context("no ID")?))?.ino())
}

fn check_runs_on_copy(gitea: &Gitea, node: &str, inode: u64) -> Result<()> {
    ensure!(gitea.primary(FILES)? == node && gitea.primary(DATABASE)? == node);
    ensure!(fs::metadata(gitea.directory(FILES)?)?.ino() == inode);
    gitea.check()
}
