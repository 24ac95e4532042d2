//! Finds and kills the processes of a node, and observes the freezing of its pods. It sees only the
//! test's own PID namespace and cgroups.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::restic::files_under;
use crate::{Disk, Node, inventory, scale_timeout, until};

const KILL_TIMEOUT: Duration = Duration::from_secs(60);
/// A freeze can be over within tens of milliseconds.
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Node {
    /// Returns the PIDs of the supervisor's backup and restore workers.
    #[must_use]
    pub fn workers(&self) -> Vec<i32> {
        let parent = format!("\nPPid:\t{}\n", self.pid());
        let is_worker = |pid: &i32| {
            read(*pid, "comm") == "hepto-worker\n" && read(*pid, "status").contains(&parent)
        };
        pids().filter(is_worker).collect()
    }

    /// Kills the supervisor and its workers with SIGKILL.
    ///
    /// # Panics
    /// If the node was not started.
    pub fn crash_with_workers(&mut self) {
        // Otherwise it could react to the death of a worker.
        self.signal(Signal::SIGSTOP);
        signal_all(&self.workers(), Signal::SIGKILL);
        self.crash();
    }

    /// Kills the supervisor and its workers at a moment when a pod is frozen.
    ///
    /// # Panics
    /// If no pod is frozen within `timeout`.
    pub fn crash_during_freeze(&mut self, timeout: Duration) {
        let freezer = PodFreezer::of(self);
        let caught = poll_fast(timeout, || {
            if !freezer.is_frozen() {
                return false;
            }
            let mut stopped = self.workers();
            stopped.push(self.pid());
            signal_all(&stopped, Signal::SIGSTOP);
            let is_stopped = |pid: &i32| !read(*pid, "status").contains("\nState:\tR");
            until(KILL_TIMEOUT, "they stop", || stopped.iter().all(is_stopped));
            let is_frozen = freezer.is_frozen();
            if !is_frozen {
                signal_all(&stopped, Signal::SIGCONT);
            }
            is_frozen
        });
        assert!(caught, "no pod of {} was frozen", self.name());
        self.crash_with_workers();
    }

    /// Simulates a power cut: kills every process of the node's home, including the pods. Its
    /// [`Node::disks`] lose their unwritten data, and are mounted again. Any other node in the home
    /// must have the same storage.
    ///
    /// # Panics
    /// If the node was not started, a process survives, or a disk stays in use.
    pub fn power_off(&mut self) {
        let mounts = |pid: i32| fs::read_link(format!("/proc/{pid}/ns/mnt")).ok();
        let home = mounts(self.pid());
        let cgroups = self.cgroups_of_storage();
        let is_own = |pid: &i32| {
            let is_member = |cgroup: &String| read(*pid, "cgroup").contains(cgroup);
            *pid != Pid::this().as_raw()
                && !read(*pid, "cmdline").is_empty()
                && (mounts(*pid) == home || cgroups.iter().any(is_member))
        };
        let processes = || pids().filter(is_own).collect::<Vec<i32>>();
        let disks = self.disks();
        // A running process would see I/O errors, and a killed sandbox would unmount its images
        // cleanly.
        signal_all(&processes(), Signal::SIGSTOP);
        disks.iter().for_each(Disk::shut_down);
        self.crash_with_workers();
        until(KILL_TIMEOUT, "no process of the node is left", || {
            let remaining = processes();
            signal_all(&remaining, Signal::SIGKILL);
            for cgroup in &cgroups {
                inventory::thaw_cgroups(cgroup);
            }
            remaining.is_empty()
        });
        for disk in disks {
            disk.remount(self.home());
        }
    }

    /// Returns the disks that are mounted exactly at `node.storage` and at `node.bulk_storage`.
    #[must_use]
    pub fn disks(&self) -> Vec<Disk> {
        let config = fs::read_to_string(&self.config).unwrap_or_default();
        let line = config.lines().find(|line| line.starts_with("bulk_storage"));
        let bulk = line.and_then(|line| line.split('"').nth(1)).map(Path::new);
        let paths = [Some(self.spec.storage.as_path()), bulk];
        paths.into_iter().flatten().filter_map(Disk::at).collect()
    }

    /// Returns the cgroup names of this node and of those that share its disk, as after a takeover.
    fn cgroups_of_storage(&self) -> Vec<String> {
        let mut names = vec![self.name().to_owned()];
        if let Some(disk) = Disk::at(&self.spec.storage) {
            let entries = fs::read_dir(disk.path()).into_iter().flatten().flatten();
            let nodes = entries.filter(|entry| entry.path().join("cluster").exists());
            names.extend(nodes.flat_map(|entry| entry.file_name().into_string()));
        }
        let cgroup = |name: &String| format!("{}.{name}", self.spec.cluster);
        names.iter().map(cgroup).collect()
    }

    /// Like [`Node::power_off`], for a node that never starts again to clean up its cgroups.
    pub fn destroy(&mut self) {
        self.power_off();
        let cgroup = format!("{}.{}", self.spec.cluster, self.name());
        until(KILL_TIMEOUT, "no cgroup of the node is left", || {
            inventory::remove_cgroups(&cgroup).is_empty()
        });
    }
}

/// The freezer state of the pods that a node ran when this was created.
#[derive(Debug)]
pub struct PodFreezer(Vec<PathBuf>);

impl PodFreezer {
    /// Finds the cgroups of a node's pods and containers.
    ///
    /// # Panics
    /// If there are none.
    #[must_use]
    pub fn of(node: &Node) -> PodFreezer {
        let cgroups = inventory::cgroups(&format!("{}.{}", node.spec.cluster, node.name()));
        let is_state = |file: &PathBuf| {
            let is_pod = |name: &std::ffi::OsStr| name.to_string_lossy().starts_with("pod");
            file.iter().any(is_pod)
                && (file.ends_with("freezer.state") || file.ends_with("cgroup.events"))
        };
        let files = cgroups.iter().flat_map(|cgroup| files_under(cgroup));
        let files: Vec<PathBuf> = files.filter(is_state).collect();
        assert!(!files.is_empty(), "{} runs no pod", node.name());
        PodFreezer(files)
    }

    /// Whether any pod is frozen, in cgroup v1 or v2.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        let mut states = self.0.iter().flat_map(fs::read_to_string);
        states.any(|state| state.starts_with("FR") || state.contains("frozen 1"))
    }
}

/// Whether any node of the test runs the process that enforces the leases of volumes.
#[must_use]
pub fn is_guard_running() -> bool {
    pids().any(|pid| read(pid, "comm") == "hepto-fence\n")
}

/// Polls a condition that holds only briefly. Returns whether it did within `timeout`.
pub fn poll_fast(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + scale_timeout(timeout);
    while Instant::now() < deadline {
        if condition() {
            return true;
        }
        std::thread::sleep(FAST_POLL_INTERVAL);
    }
    false
}

fn signal_all(pids: &[i32], signal: Signal) {
    for pid in pids {
        // It may have exited.
        let _ = kill(Pid::from_raw(*pid), signal);
    }
}

fn pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Reads a file of a process, which is empty if the process has exited.
fn read(pid: i32, name: &str) -> String {
    let path = Path::new("/proc").join(pid.to_string()).join(name);
    fs::read_to_string(path).unwrap_or_default()
}
