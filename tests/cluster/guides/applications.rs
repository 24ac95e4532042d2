//! The procedures for one application's data, and finally a rebuild after an attack.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{directory, guide};

use super::{Procedure, back_up, follow, run};
use crate::check::eventually;
use crate::gitea::{FILES, Gitea, REPOSITORIES};
use crate::offline_copy;
use crate::replication::pull::provide_gitea;
use crate::report::Report;

const PROCEDURES: &[Procedure] = &[
    ("backup settings", change_settings),
    ("confine an application", confine),
    ("get files out of a backup", extract_files),
    ("undo a failed upgrade", undo_upgrade),
    ("export and dump, then import and load", export_and_import),
    ("hacked application", restore_while_stopped),
    (
        "restic opens a backup with the cluster key",
        use_cluster_key,
    ),
    ("erase data from the backups", erase),
    ("the machines are compromised too", rebuild),
];
/// The time in the guides' examples.
const EXAMPLE_TIME: &str = "yesterday 18:00";

/// Runs all checks.
pub fn check(report: &mut Report) {
    let gitea = follow(PROCEDURES, report);
    gitea.master().run(&["stop"]).success();
}

/// Takes a backup, and returns a time that selects it.
fn timed_backup(gitea: &Gitea) -> Result<String> {
    back_up(gitea)?;
    let time = humantime::format_rfc3339_seconds(SystemTime::now());
    // The history has a resolution of one second.
    sleep(Duration::from_secs(1));
    Ok(time.to_string())
}

/// Checks that a repository has left the files. [`Gitea::check`] then does so for the database.
fn expect_undone(gitea: &mut Gitea, repository: &str) -> Result<()> {
    gitea.repositories.remove(repository);
    let path = format!("{REPOSITORIES}/{repository}.git");
    ensure!(
        !gitea.directory(FILES)?.join(&path).exists(),
        "{path} exists"
    );
    Ok(())
}

fn change_settings(gitea: &mut Gitea) -> Result<()> {
    gitea.apply(include_str!("../../../examples/gitops-namespace.yaml"))?;
    for section in [
        "backups/configure.md#keep-a-longer-history",
        "backups/configure.md#choose-who-holds-the-backups",
        "apps/deploy.md#choose-the-node",
    ] {
        run(gitea.master(), &guide::block(section))?;
    }
    let retention = run(gitea.master(), "hepto-node volume retention blog")?;
    ensure!(retention.contains("12 monthly"), retention);
    back_up(gitea)
}

fn confine(gitea: &mut Gitea) -> Result<()> {
    let connect = |address: &str| {
        let script = format!(
            "hepto-node kubectl -n blog exec deployment/gitea -- timeout 5 bash -c ': </dev/tcp/{address}'"
        );
        run(gitea.master(), &script)
    };
    let api_server = "$KUBERNETES_SERVICE_HOST/443";
    connect(api_server)?;
    run(
        gitea.master(),
        &guide::block("apps/deploy.md#confine-an-application"),
    )?;
    eventually(|| {
        connect(api_server)
            .err()
            .context("the API server is reachable")
    })?;
    connect("$GITEA_POSTGRESQL_SERVICE_HOST/5432")?;
    gitea.check()?;
    gitea.kubectl("delete networkpolicy confine").map(drop)
}

fn extract_files(gitea: &mut Gitea) -> Result<()> {
    let uploads = gitea.directory(FILES)?.join("uploads");
    fs::create_dir_all(&uploads)?;
    fs::write(uploads.join("minutes.txt"), "original")?;
    let time = timed_backup(gitea)?;
    fs::remove_dir_all(&uploads)?;
    back_up(gitea)?;
    let block = guide::block("backups/restore.md#get-files-out-of-a-backup");
    let listing = run(gitea.master(), &block.replace(EXAMPLE_TIME, &time))?;
    ensure!(listing.contains("minutes.txt"), listing);
    run(gitea.master(), "tar -xf uploads.tar")?;
    ensure!(fs::read_to_string(directory().join("uploads/minutes.txt"))? == "original");
    Ok(())
}

fn undo_upgrade(gitea: &mut Gitea) -> Result<()> {
    let [backup, rollback, cleanup] = guide::blocks("backups/restore.md#undo-a-failed-upgrade");
    run(gitea.master(), &backup)?;
    gitea.kubectl("set env deployment/gitea UPGRADED=yes")?;
    gitea.kubectl("rollout status deployment/gitea --timeout=5m")?;
    gitea.push("migrated")?;
    // The newest backup has the upgrade too.
    back_up(gitea)?;
    run(gitea.master(), &rollback)?;
    expect_undone(gitea, "migrated")?;
    let spec = gitea.get("deployment/gitea")?["spec"].to_string();
    ensure!(!spec.contains("UPGRADED"), spec);
    run(gitea.master(), &cleanup).map(drop)
}

fn export_and_import(gitea: &mut Gitea) -> Result<()> {
    let for_gitea = |block: &str| {
        block
            .replace("deployment/database", "gitea-postgresql-0")
            .replace("pg_dump", "/tmp/bin/pg_dump")
            .replace("psql", "/tmp/bin/psql")
            .replace("--username=blog", "--username=gitea")
            .replace("--dbname=blog", "--dbname=postgres")
            .replace("33:33", "65534:65534")
    };
    // `ingress/tutorial.rs` runs the commands for MariaDB.
    let [dump, _] = guide::blocks("apps/import-and-export.md#dump-a-database");
    let [load, _] = guide::blocks("apps/import-and-export.md#load-a-dump");
    let export = guide::block("apps/import-and-export.md#export-files");
    let import = guide::block("apps/import-and-export.md#import-files");
    run(gitea.master(), &export)?;
    run(gitea.master(), &for_gitea(&dump))?;
    run(
        gitea.master(),
        "mkdir old-files; tar -C old-files -xf data.tar",
    )?;
    gitea.push("after-export")?;
    run(gitea.master(), &for_gitea(&import))?;
    run(gitea.master(), &for_gitea(&load))?;
    expect_undone(gitea, "after-export")
}

fn restore_while_stopped(gitea: &mut Gitea) -> Result<()> {
    let stop = guide::block("apps/deploy.md#stop-or-remove-an-application");
    let restore = guide::block("recover/compromise.md#hacked-application");
    let time = timed_backup(gitea)?;
    gitea.push("defaced")?;
    back_up(gitea)?;
    run(gitea.master(), &stop)?;
    run(gitea.master(), &restore.replace(EXAMPLE_TIME, &time))?;
    let stayed_stopped = gitea.get("deployment/gitea")?["spec"]["replicas"] == 0;
    run(gitea.master(), &stop.replace("=0", "=1"))?;
    ensure!(stayed_stopped, "the restore has started the application");
    expect_undone(gitea, "defaced")
}

fn use_cluster_key(gitea: &mut Gitea) -> Result<()> {
    back_up(gitea)?;
    let section = "backups/restore.md#restore-without-a-cluster";
    let [_, restore] = guide::blocks(section);
    let with_operator_key = guide::command(section, "RESTIC_PASSWORD_COMMAND");
    let with_cluster_key = guide::block("recover/rebuild.md#lost-operator-key");
    let status = gitea.volume_status(FILES)?;
    let id = status["id"].as_str().context("no ID")?;
    let repository = gitea.master().backup_directory().join(id);
    let key = gitea.cluster.lab.directory.join("cluster.key");
    let script = restore
        .replace(&with_operator_key, &with_cluster_key)
        .replace("acides.cluster.key", &key.to_string_lossy())
        .replace(
            "/media/disk/backups/VOLUME_ID",
            &repository.to_string_lossy(),
        );
    run(gitea.master(), &script)?;
    gitea.check_copy(&directory().join("restored/volume"))
}

fn erase(gitea: &mut Gitea) -> Result<()> {
    let master = gitea.master();
    let earlier = master.volume_history("blog/data").map_err(Error::msg)?;
    ensure!(!earlier.is_empty(), "there is nothing to erase");
    fs::write(gitea.directory(FILES)?.join("changed"), "after a deletion")?;
    run(
        master,
        &guide::block("backups/configure.md#erase-data-from-the-backups"),
    )?;
    let remaining = master.volume_history("blog/data").map_err(Error::msg)?;
    ensure!(!remaining.is_empty(), "the newest backup is gone");
    for backup in remaining {
        let is_new = earlier
            .iter()
            .all(|old| old["snapshot"] != backup["snapshot"]);
        ensure!(is_new, "not erased: {backup}");
    }
    Ok(())
}

fn rebuild(gitea: &mut Gitea) -> Result<()> {
    run(
        gitea.master(),
        "hepto-node master snapshot now; mkdir copies; hepto-node volume pull copies",
    )?;
    for node in &mut gitea.cluster.nodes {
        node.destroy();
    }
    let command = guide::block("recover/rebuild.md#if-the-machines-are-compromised-too");
    let command = command.replace("COPY", "copies/2*Z");
    offline_copy::replace_all_nodes(&mut gitea.cluster, "mars", &command, provide_gitea)?
        .require(0, &["blog: restored"])
        .map(drop)
}
