//! The procedures for disks, and a rebuild from nothing but an agent's disk.

use std::path::PathBuf;
use std::{fs, mem};

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Disk, directory, guide};

use super::machines::{self, Procedure, adapt, back_up, check_health, run, volume_id};
use crate::cluster::install_images;
use crate::gitea::{DATABASE, FILES};
use crate::life::world::{World, wait};
use crate::node::{generate_operator_key, operator_key, set_config, wait_for_diagnostic};
use crate::report::Report;
use crate::terminal;

const PROCEDURES: &[Procedure] = &[
    ("find what fills a disk", list_usage),
    (
        "backups on an external disk, then on an empty one",
        use_external_disk,
    ),
    ("an agent continues from its archive", adopt_archive),
    ("rebuild without a snapshot", rebuild),
];

/// Runs all checks.
pub fn check(report: &mut Report) {
    machines::follow(PROCEDURES, report);
}

fn list_usage(world: &mut World) -> Result<()> {
    let usage = run(
        world.node("venus"),
        &guide::block("host/storage.md#the-disk-is-full"),
    )?;
    ensure!(
        usage.contains("rancher/agent") && usage.contains("rancher/storage"),
        usage
    );
    Ok(())
}

fn use_external_disk(world: &mut World) -> Result<()> {
    let section = "host/storage.md#keep-backups-on-an-external-disk";
    let usb = directory().join("usb");
    let [config, copy, mark] = guide::blocks::<3>(section).map(|block| {
        block
            .replace("grumpy", "pluto")
            .replace("/mnt/usb", &usb.to_string_lossy())
    });
    Disk::mount(&usb).attach(world.node("pluto").home());
    let store = usb.join("hepto");
    fs::create_dir(&store)?;
    let snapshots = store.join(volume_id(world)?).join("snapshots");
    run(
        world.master(),
        "hepto-node volume backup blog --name before-copy",
    )?;
    for (key, value) in config.lines().filter_map(|line| line.split_once(" = ")) {
        set_config(
            world.node("pluto"),
            "backup",
            key,
            &value.replace("200G", "4G"),
        )
        .map_err(Error::msg)?;
    }
    world.stop("pluto")?;
    run(world.node("pluto"), &copy)?;
    let list = || -> Result<Vec<PathBuf>> {
        fs::read_dir(&snapshots)?
            .map(|entry| Ok(entry?.path()))
            .collect()
    };
    let copied = list()?;
    world.node_mut("pluto").start();
    check_health(world)?;
    wait("the disk has a new backup", || {
        back_up(world)?;
        ensure!(list()?.iter().any(|file| !copied.contains(file)));
        Ok(())
    })?;
    ensure!(
        copied.iter().any(|file| file.exists()),
        "the history is lost"
    );
    fs::remove_dir_all(world.node("pluto").backup_directory())?;

    fs::rename(&store, usb.join("lost"))?;
    wait_for_diagnostic(world.node("pluto"), &guide::inline(section, "W-")).map_err(Error::msg)?;
    run(world.node("pluto"), &mark)?;
    wait("the empty disk has a backup", || {
        back_up(world)?;
        ensure!(!list()?.is_empty());
        Ok(())
    })
}

/// The node must return without `node accept`.
fn adopt_archive(world: &mut World) -> Result<()> {
    let archive = guide::block("host/storage.md#prepare-for-a-disk-failure")
        .replace("sleepy", "pluto")
        .replace("/media/backup", ".");
    let adopt = guide::block("host/storage.md#reinstall-or-replace-the-machine");
    run(world.node("pluto"), &archive)?;
    world.stop("pluto")?;
    let pluto = world.node_mut("pluto");
    run(pluto, "rm -r /srv/pluto /etc/hepto")?;

    let disk = directory().join("ssd");
    Disk::mount(&disk).attach(pluto.home());
    pluto.spec.storage = disk;
    run(pluto, "tar -C /srv -xzf pluto.tar.gz")?;
    install_images(pluto);
    let adopt = adopt.replace("/mnt/ssd", "/srv");
    run(pluto, &format!("{adopt} --config /etc/hepto/pluto.toml"))?;
    check_health(world)?;
    back_up(world)
}

/// Loses the master and the operator key, and creates a cluster beside the stopped venus.
fn replace_cluster(world: &mut World) -> Result<()> {
    world.node_mut("mars").destroy();
    fs::remove_file(operator_key())?;
    world.shut_down()?;

    let mut master = world.node("venus").sibling("ceres");
    master.spec.cluster.push('b');
    let setting = generate_operator_key();
    let recipient = setting.split('"').nth(1).context("no public key")?;
    let create = guide::command("start/first-website.md#3-create-the-cluster", "create");
    let create = adapt(&master, &create.replace("grumpy", "ceres")).replace("RECIPIENT", recipient);
    machines::set_up(&mut master, &create)?;
    world.gitea.cluster.nodes = vec![master];
    world.gitea.cluster.wait_until_ready();
    Ok(())
}

fn rebuild(world: &mut World) -> Result<()> {
    world.gitea.push("only-on-the-old-disk")?;
    replace_cluster(world)?;
    let repositories = mem::take(&mut world.gitea.repositories);
    world.gitea.deploy("ceres", "ceres")?;
    world.gitea.repositories = repositories;
    back_up(world)?;

    let master = world.master();
    let section = "host/storage.md#the-volume-image";
    run(master, &guide::block(section).replace("grumpy", "venus"))?;
    let storage = "/srv/venus/rancher/storage";
    let imported = import_claims(
        world,
        &format!("{storage}/{}", guide::inline(section, "/volumes")),
    );
    run(master, &format!("umount {storage}/volumes.img.mnt"))?;
    imported?;
    check_health(world)
}

fn import_claims(world: &World, volumes: &str) -> Result<()> {
    let master = world.master();
    // This Gitea stores the address of its database, where a chart would use the Service's name.
    let service = world.gitea.get("service gitea-postgresql")?;
    let address = service["spec"]["clusterIP"]
        .as_str()
        .context("no cluster IP")?;
    let settings = format!("{volumes}/pvc-*_{FILES}/custom/conf/app.ini");
    run(
        master,
        &format!("sed -i 's/^HOST .*/HOST = {address}:5432/' {settings}"),
    )?;
    for claim in [DATABASE, FILES] {
        let import = guide::block("apps/import-and-export.md#import-files")
            .replace("blog/data", &format!("blog/{claim}"))
            .replace("./old-files", &format!("{volumes}/pvc-*_{claim}"))
            .replace("33:33", "65534:65534");
        terminal::run_when_accepted(master, &adapt(master, &import))?
            .require(0, &["import done"])?;
    }
    Ok(())
}
