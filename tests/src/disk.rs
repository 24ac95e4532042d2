//! A node's own file system, and its faults. `disk.sh` has the steps, which the soak shares.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, MutexGuard};

use hepto_lab::Home;

use crate::Outcome;

const SCRIPT: &str = include_str!("disk.sh");
/// The images are sparse.
const DEFAULT_SIZE: &str = "24G";

/// The disks of this test, which has a process of its own.
static DISKS: Mutex<Vec<Disk>> = Mutex::new(Vec::new());

/// An ext4 on a loop device. It has no reflinks, and exists until the test ends. Every method
/// panics on failure.
#[derive(Debug, Clone)]
pub struct Disk {
    mount_point: PathBuf,
}

impl Disk {
    /// Mounts an empty disk of 24 GiB, for the test and the homes that it creates afterwards.
    pub fn mount(mount_point: &Path) -> Disk {
        Disk::with_size(mount_point, DEFAULT_SIZE)
    }

    /// Like [`Disk::mount`], with a size such as `2G`.
    pub fn with_size(mount_point: &Path, size: &str) -> Disk {
        let disk = Disk {
            mount_point: mount_point.to_owned(),
        };
        Outcome::of(disk.command("create").arg(size)).success();
        disks().push(disk.clone());
        disk
    }

    /// Returns the disk that is mounted exactly at `path`.
    #[must_use]
    pub fn at(path: &Path) -> Option<Disk> {
        disks().iter().find(|disk| disk.path() == path).cloned()
    }

    /// Returns the mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount_point
    }

    /// Mounts the disk in a home that does not have it yet.
    pub fn attach(&self, home: &Home) {
        let mut findmnt = Command::new("findmnt");
        findmnt.args(["--noheadings", "--output=SOURCE", "--mountpoint"]);
        let device = Outcome::of(findmnt.arg(self.path())).success();
        Outcome::in_space(home.space(), self.command("attach").arg(device.trim())).success();
    }

    /// Raises a file system error, which makes the disk read-only until [`Disk::remount`].
    pub fn fail(&self) {
        Outcome::of(&mut self.command("fail")).success();
    }

    /// Drops all unwritten data, and fails all I/O until [`Disk::remount`].
    pub fn shut_down(&self) {
        Outcome::of(&mut self.command("shut-down")).success();
    }

    /// Waits until nothing uses the disk, checks it, and mounts it for the test and for `home`.
    pub fn remount(&self, home: &Home) {
        Outcome::of(&mut self.command("remount")).success();
        self.attach(home);
    }

    fn command(&self, action: &str) -> Command {
        let mut command = Command::new("bash");
        command.args(["-c", SCRIPT, "disk.sh", action]);
        command.arg(self.path());
        command
    }
}

fn disks() -> MutexGuard<'static, Vec<Disk>> {
    DISKS.lock().expect("no holder of the lock panics")
}
