//! A laptop imports repositories into the running Gitea, over a connection that fails meanwhile.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Laptop, Outcome, poll, stdout};

use super::world::{NAMESPACE, World, printed_command};
use crate::gitea::{DATABASE, FILES};
use crate::objects::elements;
use crate::terminal;

const UNBOUND_CLAIM: &str = r#"{
    "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "unbound" },
    "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "5Gi" } } }
}"#;

pub fn run(world: &mut World) -> Result<()> {
    let laptop = Laptop::new(&world.gitea.cluster.lab, 8);
    // The laptop's router has no IPv4 route to these homes.
    let master = world.master();
    let status = master.status().map_err(Error::msg)?;
    let addresses = elements(&status["network"]["addresses"]).filter_map(|value| value.as_str());
    let mut hosts = addresses.filter_map(|address| address.split('/').next());
    let host = hosts
        .find(|host| host.starts_with("2001:"))
        .context("no IPv6 address")?;
    let gateway = format!("--gateway={}=[{host}]:51820", master.name());
    laptop.enroll(master, &["importer", &gateway]);
    laptop.shell(
        "git init --quiet work; cd work; echo legacy >README; git add README
         git -c user.name=tester -c user.email=tester@example.org commit --quiet --message=README
         cd ..; git clone --quiet --bare work old/legacy.git; tar -czf old.tgz -C old .",
    );
    check_new_volumes(world, &laptop)?;
    world.gitea.wait_for_backups(&[FILES, DATABASE])?;
    laptop.shell("head -c 48M /dev/urandom >old/large");
    let directory = world.gitea.directory(FILES)?;

    world.begin_event();
    world.count_command()?;
    let command = laptop.spawn(&format!(
        "hepto-node volume import {NAMESPACE}/{FILES} old --path repositories/old --owner 65534 --yes"
    ));
    let interrupted = interrupt(&laptop, &directory);
    let outcome = Outcome::from(command.wait_with_output()?);
    println!("{}", outcome.text);
    interrupted?;
    outcome.assert(0, &["retrying", "import done"]);
    printed_command(&outcome.text, "--remote")?;

    let imported = directory.join("repositories/old");
    compare(&laptop, &imported)?;
    let readme = world.gitea.kubectl(
        "exec deployment/gitea -- git -C /data/repositories/old/legacy.git show HEAD:README",
    )?;
    ensure!(readme.trim() == "legacy", readme);
    // The later events need not copy it.
    Ok(fs::remove_file(imported.join("large"))?)
}

/// Resets the laptop's connection once the node has a part of the upload.
fn interrupt(laptop: &Laptop, volume: &Path) -> Result<()> {
    let uploads = volume.with_file_name(".hepto/import");
    let interval = Duration::from_millis(20);
    let started = poll(Duration::from_secs(60), interval..=interval, || {
        let mut uploads = fs::read_dir(&uploads)?.flatten();
        let has_data = uploads.any(|upload| upload.path().join("repository/data").exists());
        ensure!(has_data, "no data has arrived");
        Ok(())
    });
    started.map_err(Error::msg)?;
    laptop.shell(
        "nft add table inet outage
         nft 'add chain inet outage output { type filter hook output priority 0; }'
         nft add rule inet outage output oifname != lo meta l4proto tcp reject with tcp reset
         sleep 5; nft delete table inet outage",
    );
    Ok(())
}

/// Imports on the master's terminal, into claims without a volume.
fn check_new_volumes(world: &World, laptop: &Laptop) -> Result<()> {
    world.gitea.apply(UNBOUND_CLAIM)?;
    let archive = laptop.directory.join("old.tgz");
    for (claim, options) in [("unbound", ""), ("photos", "--class bulk")] {
        let command = format!("hepto-node volume import {NAMESPACE}/{claim} {archive:?} {options}");
        terminal::run(world.master(), &command)?;
        compare(laptop, &world.gitea.directory(claim)?)?;
        ensure!(world.gitea.primary(claim)? == world.gitea.primary(FILES)?);
    }
    world.gitea.apply(UNBOUND_CLAIM)?;
    world.gitea.wait_for_backups(&["unbound", "photos"])
}

fn compare(laptop: &Laptop, imported: &Path) -> Result<()> {
    let mut diff = Command::new("diff");
    diff.arg("-r")
        .arg(laptop.directory.join("old"))
        .arg(imported);
    stdout(&mut diff).map(drop).map_err(Error::msg)
}
