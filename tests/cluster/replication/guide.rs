//! Runs the main sections of the guides in `docs/backups` on Gitea, on a terminal.
//!
//! Only the examples of node names, paths, times and IDs are replaced. Each step first causes the
//! situation that its command is for, and ends with [`Gitea::check`].

use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Error, Result, bail, ensure};
use hepto_tests::{Disk, directory, guide};

use super::homes::{self, Provisioner};
use crate::check::eventually;
use crate::gitea::{DATABASE, FILES, Gitea, REPOSITORIES};
use crate::node::{operator_key, set_config, wait_for_state};
use crate::report::Report;
use crate::terminal::{self, PROMPT};

/// In the order in which they run.
const SECTIONS: [&str; 11] = [
    "backups/configure.md#offer-space",
    "backups/configure.md#check-the-backups",
    "backups/configure.md#change-what-is-backed-up",
    "backups/configure.md#back-up-a-host-directory",
    "backups/restore.md#restore-an-application",
    "backups/restore.md#restore-one-volume-or-file",
    "backups/move-and-fail-over.md#move-an-application",
    "backups/move-and-fail-over.md#fail-over",
    "backups/move-and-fail-over.md#automatic-failover",
    "backups/move-and-fail-over.md#when-the-old-home-returns",
    "backups/restore.md#restore-without-a-cluster",
];
/// The guide's `sleepy`, on which the application starts.
const SLEEPY: &str = "venus";
/// The guide's `happy`.
const HAPPY: &str = "pluto";
/// The repository that is pushed after the last backup before the failover.
const UNSAVED: &str = "unsaved";

/// Runs all checks.
pub fn check(report: &mut Report) {
    let usb_disk = directory().join("usb");
    Disk::mount(&usb_disk);
    fs::create_dir(usb_disk.join("hepto")).expect("create a directory");
    // The test's directory has the keys, so a node refuses it as data.
    let photos = tempfile::tempdir().expect("create a directory");
    let cluster = homes::start_with(Provisioner::Enabled, |mut spec| {
        if spec.name == SLEEPY {
            spec = spec.with("node", &format!("data = [{:?}]", photos.path()));
        }
        spec.with("backup", "")
    });
    homes::wait_until_ready(&cluster);
    let mut gitea = Gitea::install(cluster, "blog", SLEEPY, SLEEPY);
    gitea.add_claim("cache").expect("add a claim");
    for step in steps().iter().map(String::as_str) {
        let mut lines = step.lines();
        let title = lines.find(|line| line.contains('=')).unwrap_or(step);
        report.step(&format!("`{title}`"), || {
            run_step(&mut gitea, step, photos.path())?;
            gitea.check()
        });
    }
    gitea.cluster.stop(report);
}

/// Returns each `hepto-node` command of the [`SECTIONS`], and each other block as a whole.
fn steps() -> Vec<String> {
    let mut steps = Vec::new();
    for block in SECTIONS.into_iter().flat_map(guide::all_blocks) {
        if block.starts_with("hepto-node") {
            steps.extend(block.lines().map(str::to_owned));
        } else {
            steps.push(block);
        }
    }
    steps
}

fn run_step(gitea: &mut Gitea, step: &str, photos: &Path) -> Result<()> {
    let words = step.trim_start_matches("hepto-node ").split_whitespace();
    match words.collect::<Vec<_>>()[..] {
        ["toml", "[backup]", ..] => offer_space(gitea, step),
        ["toml", "[node]", ..] => include_host_directory(gitea, step, photos),
        ["volume", "list"] => run(gitea, step, &["blog/data", DATABASE, "protected"]),
        ["volume", "history", _] => run(gitea, step, &["mars"]),
        ["kubectl", .., "hepto-node/failover=automatic"] => {
            run(gitea, step, &["annotated"])?;
            // The next section starts with this.
            bring_back_old_home(gitea)
        }
        ["kubectl", .., paths] if paths.contains("backup-exclude=") => {
            run(gitea, step, &["annotated"])?;
            eventually(|| run(gitea, "hepto-node volume list", &["uploads/thumbnails-*"]))
        }
        ["kubectl", ..] => run(gitea, step, &["annotated"]),
        ["volume", "restore", "blog", ..] => restore_namespace(gitea, step),
        ["volume", "restore", .., "--path", path] => restore_file(gitea, step, path),
        ["volume", "restore", _, "--snapshot", id, "--into", claim] => {
            run(gitea, &step.replace(id, &diverged_snapshot(gitea)?), &[])?;
            let repositories = gitea.directory(claim)?.join(REPOSITORIES);
            gitea.check_clone(&repositories.to_string_lossy(), UNSAVED)
        }
        ["volume", "restore", .., "--into", claim] => restore_into_claim(gitea, step, claim),
        ["volume", "restore", ..] => restore_volume(gitea, step),
        ["volume", "move", ..] => move_application(gitea, step),
        ["volume", "failover", _] => fail_over(gitea, step),
        ["volume", "discard", _] => {
            run(gitea, step, &[PROMPT])?;
            eventually(|| {
                let status = gitea.volume_status(FILES)?;
                ensure!(status["diverged"] == serde_json::json!([]), "{status}");
                Ok(())
            })
        }
        ["grep", ..] => {
            gitea.wait_for_backups(&[FILES])?;
            let found = on_backup_node(gitea, step)?;
            ensure!(found.lines().count() == 1 && found.contains(&volume_id(gitea)?));
            Ok(())
        }
        ["export", ..] => restore_with_restic(gitea, step),
        _ => bail!("the guide has a new command: add a step for it"),
    }
}

/// Runs a command on the master, which must succeed and print `phrases`. The pods must then be Ready.
fn run(gitea: &Gitea, command: &str, phrases: &[&str]) -> Result<()> {
    terminal::try_run(gitea.master(), command)?.require(0, phrases)?;
    gitea.ready_pods().map(drop)
}

/// Copies the settings of a TOML block into a node's config, and reloads it.
fn configure(gitea: &Gitea, node: &str, block: &str) -> Result<()> {
    let node = gitea.cluster.node(node);
    let mut section = "";
    for line in block.lines() {
        if let Some((key, value)) = line.split_once(" = ") {
            set_config(node, section, key, value).map_err(Error::msg)?;
        } else if line.starts_with('[') {
            section = line.trim_matches(['[', ']']);
        }
    }
    terminal::run(node, "hepto-node reload")?;
    wait_for_state(node, "ready");
    Ok(())
}

fn offer_space(gitea: &Gitea, block: &str) -> Result<()> {
    terminal::wait_for_problem(gitea.master(), &["W-VOLUME-NO-"])?;
    configure(
        gitea,
        "mars",
        &block.replace("/mnt", &directory().to_string_lossy()),
    )?;
    for node in [SLEEPY, HAPPY] {
        configure(gitea, node, &block.replace("\ndirectory", "\n# directory"))?;
    }
    gitea.wait_for_backups(&[FILES, DATABASE, "cache"])?;
    ensure!(
        directory()
            .join("usb/hepto")
            .join(volume_id(gitea)?)
            .exists()
    );
    Ok(())
}

fn include_host_directory(gitea: &Gitea, block: &str, photos: &Path) -> Result<()> {
    let path = photos.display().to_string();
    let photo = photos.join("photo");
    fs::write(&photo, "original")?;
    configure(gitea, SLEEPY, &block.replace("/srv/photos", &path))?;
    let name = format!("{SLEEPY}:{path}");
    eventually(|| {
        gitea
            .master()
            .check_backups(&name, &["mars", HAPPY])
            .map_err(Error::msg)
    })?;
    fs::remove_file(&photo)?;
    run(
        gitea,
        &format!("hepto-node volume restore {name}"),
        &[PROMPT],
    )?;
    ensure!(fs::read_to_string(photo)? == "original");
    Ok(())
}

/// Takes a backup. Returns `command` with a value of `--at`, if it has one, that selects it.
fn back_up_for(gitea: &Gitea, command: &str) -> Result<String> {
    back_up(gitea)?;
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    // The history has a resolution of one second.
    sleep(Duration::from_secs(1));
    Ok(command
        .replace("2026-12-24", &now)
        .replace("yesterday 18:00", now.replace(['T', 'Z'], " ").trim())
        .replace("2h ago", "1s ago"))
}

fn back_up(gitea: &Gitea) -> Result<()> {
    terminal::run(gitea.master(), "hepto-node volume backup blog").map(drop)
}

fn restore_namespace(gitea: &mut Gitea, command: &str) -> Result<()> {
    gitea.push("before-restore")?;
    let command = back_up_for(gitea, command)?;
    gitea.push("spam")?;
    let spam = gitea.directory(FILES)?.join(REPOSITORIES).join("spam.git");
    ensure!(spam.exists());
    run(gitea, &command, &[DATABASE, PROMPT])?;
    gitea.repositories.remove("spam");
    ensure!(!spam.exists());
    Ok(())
}

fn restore_file(gitea: &mut Gitea, command: &str, path: &str) -> Result<()> {
    let file = gitea.directory(FILES)?.join(path);
    fs::create_dir_all(file.parent().context("no parent")?)?;
    fs::write(&file, "original")?;
    let command = back_up_for(gitea, command)?;
    fs::write(&file, "damaged")?;
    gitea.push("outside-the-path")?;
    run(gitea, &command, &[PROMPT])?;
    ensure!(fs::read_to_string(file)? == "original");
    Ok(())
}

fn restore_volume(gitea: &Gitea, command: &str) -> Result<()> {
    let command = back_up_for(gitea, command)?;
    fs::remove_dir_all(gitea.directory(FILES)?.join(REPOSITORIES))?;
    ensure!(gitea.check().is_err(), "the check misses lost repositories");
    // The newest backup has the damage too.
    back_up(gitea)?;
    run(gitea, &command, &[PROMPT])
}

fn restore_into_claim(gitea: &Gitea, command: &str, claim: &str) -> Result<()> {
    let pods = gitea.ready_pods()?;
    run(gitea, &back_up_for(gitea, command)?, &[])?;
    ensure!(gitea.ready_pods()? == pods, "a pod was restarted");
    gitea.check_copy(&gitea.directory(claim)?)?;
    gitea.wait_for_backups(&[claim])
}

fn move_application(gitea: &mut Gitea, command: &str) -> Result<()> {
    gitea.push("before-move")?;
    terminal::run(gitea.master(), &command.replace("happy", "mars --no-wait"))?;
    terminal::run(gitea.master(), "hepto-node volume cancel blog")?;
    // A late cancellation does not wait for the pods.
    eventually(|| gitea.check())?;
    gitea.push("after-cancel")?;
    run(gitea, &command.replace("happy", HAPPY), &[PROMPT])?;
    for claim in [FILES, DATABASE] {
        ensure!(gitea.primary(claim)? == HAPPY);
    }
    Ok(())
}

fn fail_over(gitea: &mut Gitea, command: &str) -> Result<()> {
    gitea.wait_for_backups(&[FILES, DATABASE])?;
    gitea.push("before-failover")?;
    back_up(gitea)?;
    gitea.push(UNSAVED)?;
    // Git does not sync a new repository, and the power cut drops unwritten data.
    rustix::fs::syncfs(fs::File::open(gitea.directory(FILES)?)?)?;
    terminal::try_run(gitea.master(), command)?.require(1, &["E-VOLUME-REFUSED"])?;
    gitea.repositories.remove(UNSAVED);
    gitea.cluster.node_mut(HAPPY).power_off();
    terminal::run_when_accepted(gitea.master(), command)?.require(0, &[PROMPT])?;
    gitea.check()?;
    gitea.push("after-failover")
}

fn bring_back_old_home(gitea: &mut Gitea) -> Result<()> {
    gitea.cluster.node_mut(HAPPY).start();
    wait_for_state(gitea.cluster.node(HAPPY), "ready");
    eventually(|| diverged_snapshot(gitea))?;
    terminal::wait_for_problem(gitea.master(), &["W-VOLUME-DIVERGED", "blog/data"])
}

fn diverged_snapshot(gitea: &Gitea) -> Result<String> {
    let history = gitea
        .master()
        .volume_history("blog/data")
        .map_err(Error::msg)?;
    let diverged = history.iter().find(|entry| entry["kind"] == "diverged");
    let id = diverged.and_then(|entry| entry["snapshot"].as_str());
    Ok(id.context("no diverged snapshot")?[..8].to_owned())
}

fn volume_id(gitea: &Gitea) -> Result<String> {
    let status = gitea.volume_status(FILES)?;
    Ok(status["id"].as_str().context("no ID")?.to_owned())
}

fn on_backup_node(gitea: &Gitea, block: &str) -> Result<String> {
    let node = gitea.cluster.node(HAPPY);
    let backups = node.backup_directory().display().to_string();
    let script = block
        .replace("/media/disk/backups", &backups)
        .replace("operator.key", &operator_key().to_string_lossy())
        .replace("VOLUME_ID", &volume_id(gitea)?);
    terminal::run(node, &script)
}

fn restore_with_restic(gitea: &Gitea, block: &str) -> Result<()> {
    on_backup_node(gitea, block)?;
    gitea.check_copy(&directory().join("restored/volume"))?;
    Ok(fs::remove_dir_all(directory().join("restored"))?)
}
