//! `--break` with k3s: an application loses its home, and returns in another one with its data.
//!
//! The nodes run with their default timers, and the demo uses only an administrator's commands.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};

use super::guestbook::{self, NAMESPACE};
use super::homes::Homes;
use super::interrupt::Interrupt;
use super::master::Master;
use super::notification::Notification;
use super::progress::{Progress, print_indented, print_stdout};
use super::retry::retry;
use super::status::{Volume, VolumeList};
use super::webhook::Webhook;

/// For the progress bar: the time to detect an outage, plus the five minutes until it is reported.
const EXPECTED_NOTIFICATION_DELAY: Duration = Duration::from_secs(325);
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(600);
/// A volume is backed up to this many other homes, if the cluster has them.
const BACKUP_NODES: usize = 2;

/// Destroys the last home, where the application serves `page`, and follows the notification.
pub fn run(homes: &mut Homes, page: &str, interrupt: &Interrupt) -> anyhow::Result<()> {
    let victim = homes.homes.last().context("the demo has no homes")?.name;
    let webhook = Webhook::start(&homes.internet)?;
    let master = homes.master(interrupt);
    master.run(&["notify", "add", &webhook.url, "--yes"])?;
    print_stdout(&format!(
        "1. The application {NAMESPACE} runs in the home of {victim}, and serves this page from its volume"
    ))?;
    print_indented(page)?;
    back_up(master, BACKUP_NODES.min(homes.homes.len() - 1))?;

    print_stdout(&format!(
        "\n3. The home of {victim} is destroyed: its link is cut, its node killed, its disk erased"
    ))?;
    let start = Instant::now();
    let progress = Progress::new();
    progress.step("waiting 5 minutes: a shorter outage is not reported", 100);
    homes.destroy_last()?;
    let notification = wait_for_notification(&webhook, victim, start, &progress, interrupt)?;
    progress.done();
    print_stdout(&format!(
        "\n4. After {} s, the administrator receives this notification",
        start.elapsed().as_secs()
    ))?;
    print_indented(&notification.message)?;

    let command = notification.command();
    let mut command = command.context("the notification names no command to run on a master")?;
    command.push("--yes");
    print_stdout("\n5. The administrator runs the command that it names")?;
    let master = homes.master(interrupt);
    let start = Instant::now();
    master.show(&command)?;
    let primary = volume(master)?.primary;
    let restored = retry("requesting the page", interrupt, || {
        guestbook::read(master, &primary)
    })?;
    ensure!(restored == page, "the page has changed to {restored:?}");
    print_stdout(&format!(
        "\n6. After {} s, {NAMESPACE} runs in the home of {primary}, and serves the same page",
        start.elapsed().as_secs()
    ))?;
    print_indented(&restored)?;
    print_stdout("")
}

/// Backs up the volume until `count` other nodes have a copy.
fn back_up(master: Master<'_>, count: usize) -> anyhow::Result<()> {
    retry("backing up its volume", master.interrupt, || {
        // A scheduled backup may have preceded the write.
        master.run(&["volume", "backup", NAMESPACE])?;
        let backups = volume(master)?.backups;
        let copies = backups
            .iter()
            .filter(|backup| backup.snapshot.is_some())
            .count();
        ensure!(copies >= count, "{copies} of {count} nodes have a backup");
        Ok(())
    })?;
    print_stdout("\n2. Its volume is backed up to other homes")?;
    master.show(&["volume", "list"])
}

fn volume(master: Master<'_>) -> anyhow::Result<Volume> {
    let json = master.run(&["volume", "list", NAMESPACE, "--json"])?;
    let mut list: VolumeList = serde_json::from_slice(json.as_bytes())?;
    list.volumes.pop().context("the master lists no volume")
}

/// Waits for the report of the outage that began at `start`.
fn wait_for_notification(
    webhook: &Webhook,
    node: &str,
    start: Instant,
    progress: &Progress,
    interrupt: &Interrupt,
) -> anyhow::Result<Notification> {
    while start.elapsed() < NOTIFICATION_TIMEOUT {
        match webhook.receive() {
            Some(notification) if notification.reports_outage(node) => return Ok(notification),
            // The test message of `notify add`, for example.
            Some(_) => {}
            None => interrupt.sleep(Duration::from_millis(500))?,
        }
        let percent = 100 * start.elapsed().as_secs() / EXPECTED_NOTIFICATION_DELAY.as_secs();
        progress.percent(percent.min(99));
    }
    bail!(
        "no node reported the outage of {node} within {} s",
        NOTIFICATION_TIMEOUT.as_secs()
    )
}
