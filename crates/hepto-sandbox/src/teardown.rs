//! Tears down a sandbox: kills its processes, then removes its resources. Every step is attempted
//! and every error is returned.

use std::collections::HashSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_base::atomic_file;
use hepto_base::process::Process;
use hepto_diagnostic::text;
use rustix::process::{Pid, Signal};
use tokio::time::{Instant, sleep, timeout_at};

use super::async_fd::wait_for_exit;
use super::cleanup_record::CleanupRecord;
use super::{Error, SOCKET, Settings, cgroup, disk, etc_files, mountpoint};

/// Time allowed for killed processes to exit and for the kernel to release a cgroup.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The exit of init unmounts the images, which writes their dirty pages, possibly to a rotating disk.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// There is no notification when a v1 cgroup becomes empty or another parent's child exits.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often frozen pods are killed while init exits.
const FROZEN_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Sends SIGTERM to the pods and waits until `deadline`, then sends SIGKILL to init, which kills
/// everything in the node's PID namespace. Finally removes cgroups, mount points and files.
///
/// `init` is `None` if it has already exited. Does nothing if there is no sandbox.
pub async fn tear_down(
    run_directory: &Path,
    init: Option<Process>,
    deadline: Instant,
) -> Vec<Error> {
    let mut errors = Vec::new();
    let record = CleanupRecord::read(run_directory).unwrap_or_default();
    let cgroups: Vec<PathBuf> = record
        .hierarchies
        .iter()
        .map(|hierarchy| hierarchy.directory.clone())
        // Their processes get killed, so accept only our own cgroups, whatever the record holds.
        .filter(|directory| {
            directory
                .parent()
                .is_some_and(|parent| parent.ends_with("hepto"))
        })
        .collect();
    let images = record.settings.as_ref().map(images).unwrap_or_default();
    if let Some(init) = init {
        terminate_pods(&cgroups, deadline).await;
        // ESRCH means that it has just exited.
        let _ = init.signal(Signal::KILL);
        let timeout = if images.is_empty() {
            KILL_TIMEOUT
        } else {
            UNMOUNT_TIMEOUT
        };
        if !init_exits(&init, &cgroups, timeout).await {
            let why = text!(sandbox_init_unkillable).to_string();
            errors.push(Error::Init {
                socket: run_directory.join(SOCKET),
                why,
            });
        }
    }
    for directory in &cgroups {
        errors.extend(kill_and_remove_cgroup(directory).await);
    }
    errors.extend(mountpoint::release(&record.mount_points));
    for image in &images {
        errors.extend(release_image(image).await);
    }
    // Keep hosts and resolv.conf: `exec --net` needs them even without a sandbox.
    for name in [SOCKET, etc_files::HOSTNAME] {
        let path = run_directory.join(name);
        if let Err(error) = atomic_file::remove(&path) {
            errors.push(Error::file("remove", &path, error));
        }
    }
    if errors.is_empty() {
        CleanupRecord::remove(run_directory);
    }
    errors
}

/// Waits for the killed init, which exits only after every process of its PID namespace. A volume's
/// fence may freeze a pod at any time.
async fn init_exits(init: &Process, cgroups: &[PathBuf], timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        cgroups.iter().for_each(|dir| cgroup::kill_frozen(dir));
        if exits_before(init, Instant::now() + FROZEN_POLL_INTERVAL).await {
            return true;
        }
    }
    false
}

/// Sends SIGTERM to every pod process, including those that start meanwhile; nothing else would.
async fn terminate_pods(cgroups: &[PathBuf], deadline: Instant) {
    cgroups.iter().for_each(|dir| cgroup::kill_frozen(dir));
    let mut signalled = HashSet::new();
    loop {
        let pids = cgroup::pod_processes(cgroups);
        let pods: Vec<_> = pids.into_iter().filter(|pid| !is_shim(*pid)).collect();
        let Some(first) = pods.first().copied() else {
            return;
        };
        for pid in pods.into_iter().filter(|pid| signalled.insert(*pid)) {
            if let Some(process) = open(pid) {
                let _ = process.signal(Signal::TERM);
            }
        }
        let Some(process) = open(first) else { continue };
        if !exits_before(&process, deadline).await {
            return;
        }
        // An exited process stays in its cgroup until its parent, the shim, has reaped it.
        sleep(POLL_INTERVAL).await;
    }
}

/// A shim exits with its container; stopping it earlier would orphan the container.
fn is_shim(pid: i32) -> bool {
    // The kernel truncates the name to 15 characters.
    fs::read_to_string(format!("/proc/{pid}/comm"))
        .is_ok_and(|name| name.starts_with("containerd-shim"))
}

fn open(pid: i32) -> Option<Process> {
    Process::open(Pid::from_raw(pid)?).ok()
}

/// Waits for a process to exit. Returns false if the deadline passes first.
async fn exits_before(process: &Process, deadline: Instant) -> bool {
    matches!(
        timeout_at(deadline, wait_for_exit(process)).await,
        Ok(Ok(()))
    )
}

/// Returns the images that a sandbox has mounted.
fn images(settings: &Settings) -> Vec<PathBuf> {
    let volumes = settings.volumes.images().into_iter();
    let mut images: Vec<_> = volumes.map(|mount| mount.image).collect();
    if settings.limits.disk.is_some() {
        images.push(disk::image(&settings.directory));
    }
    images
}

/// Waits until the kernel has flushed the pods' data and released the image.
async fn release_image(image: &Path) -> Option<Error> {
    let deadline = Instant::now() + KILL_TIMEOUT;
    while !disk::is_released(image) {
        if Instant::now() > deadline {
            let why = text!(sandbox_disk_busy);
            return Some(Error::file("unmount", image, why));
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

async fn kill_and_remove_cgroup(directory: &Path) -> Option<Error> {
    if !directory.exists() {
        return None;
    }
    let deadline = Instant::now() + KILL_TIMEOUT;
    loop {
        cgroup::kill_frozen(directory);
        let count = cgroup::kill(directory);
        let removed = if count == 0 {
            cgroup::remove(directory)
        } else {
            Err(ErrorKind::ResourceBusy.into())
        };
        match removed {
            Ok(()) => return None,
            Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            Err(_) if count > 0 => {
                return Some(Error::Survivors {
                    count,
                    path: directory.into(),
                });
            }
            Err(error) => return Some(Error::cgroup("remove", directory, error)),
        }
    }
}
