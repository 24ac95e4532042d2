//! Leak detection: lists a home's resources for comparison before and after a node runs.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use hepto_lab::Home;

use crate::{Disk, isolate, shell};

/// The plugin directory that k3s creates in the host's `/usr` by default.
const PLUGINS: &str = "/usr/libexec/kubernetes";

/// A home's namespaces, links, mounts, nftables tables, cgroups, processes, sockets and files.
/// Includes only this test's cgroups, and only files under `/run`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inventory {
    items: BTreeSet<String>,
}

impl Inventory {
    /// Lists the home's current resources.
    ///
    /// # Panics
    /// If the home cannot be inspected.
    pub fn of(home: &Home) -> Inventory {
        let mut items = BTreeSet::new();
        home.space()
            .run(|| {
                links(&mut items);
                mounts(&mut items);
                sockets(&mut items);
                files(Path::new("/run"), &mut items);
                if Path::new(PLUGINS).exists() {
                    items.insert(format!("folder {PLUGINS}"));
                }
            })
            .expect("enter the home's namespace");
        for table in shell(home.space(), "nft list tables").lines() {
            items.insert(format!("nft {table}"));
        }
        processes(&mut items);
        for cgroup in cgroups(&isolate::cluster_name()) {
            items.insert(format!("cgroup {}", cgroup.display()));
        }
        Inventory { items }
    }

    /// Asserts that the home has gained no resource since this inventory.
    #[track_caller]
    pub fn assert_no_leaks(&self, home: &Home) {
        assert_eq!(Inventory::of(home).added_since(self), [""; 0]);
    }

    /// Returns the resources that are not in `before`, one line each.
    #[must_use]
    pub fn added_since(&self, before: &Inventory) -> Vec<String> {
        self.items.difference(&before.items).cloned().collect()
    }
}

/// Reads the lines of a procfs file in the calling thread's namespaces.
fn lines(path: &str) -> Vec<String> {
    // The file is missing if the kernel lacks the address family.
    fs::read_to_string(path)
        .unwrap_or_default()
        .lines()
        .map(str::to_owned)
        .collect()
}

fn links(items: &mut BTreeSet<String>) {
    for line in lines("/proc/thread-self/net/dev").iter().skip(2) {
        let name = line.split(':').next().unwrap_or_default().trim();
        items.insert(format!("link {name}"));
    }
}

fn mounts(items: &mut BTreeSet<String>) {
    for line in lines("/proc/thread-self/mountinfo") {
        let fields: Vec<&str> = line.split(' ').collect();
        // The test mounts a node's disk after it has created the home.
        if fields[3] == "/" && line.contains(" - ext4 ") && Disk::at(Path::new(fields[4])).is_some()
        {
            continue;
        }
        items.insert(format!("mount {} at {}", fields[3], fields[4]));
    }
}

fn sockets(items: &mut BTreeSet<String>) {
    for line in lines("/proc/thread-self/net/unix").iter().skip(1) {
        if let Some(path) = line.split_whitespace().nth(7) {
            items.insert(format!("socket unix {path}"));
        }
    }
    for family in ["udp", "udp6", "tcp", "tcp6", "raw", "raw6"] {
        for line in lines(&format!("/proc/thread-self/net/{family}"))
            .iter()
            .skip(1)
        {
            let fields: Vec<&str> = line.split_whitespace().collect();
            // Sockets in TIME_WAIT (06) belong to the kernel and are not leaks.
            if fields[3] != "06" {
                items.insert(format!("socket {family} {}", fields[1]));
            }
        }
    }
}

fn files(directory: &Path, items: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => files(&path, items),
            _ => _ = items.insert(format!("file {}", path.display())),
        }
    }
}

/// Adds the test's other processes and their namespaces.
fn processes(items: &mut BTreeSet<String>) {
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Ok(pid) = name.parse::<u32>() else {
            continue;
        };
        // A process that has exited has no `cmdline`; a zombie has an empty one.
        let command = fs::read_to_string(entry.path().join("cmdline"))
            .unwrap_or_default()
            .replace('\0', " ");
        if pid == std::process::id() || command.is_empty() {
            continue;
        }
        items.insert(format!("process {pid} {command}"));
        for kind in ["net", "mnt", "pid", "uts", "ipc", "cgroup"] {
            if let Ok(link) = fs::read_link(entry.path().join("ns").join(kind)) {
                items.insert(format!("namespace {}", link.display()));
            }
        }
    }
}

/// Finds the cgroups of clusters whose name starts with `cluster`, in all hierarchies.
#[must_use]
pub fn cgroups(cluster: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![PathBuf::from("/sys/fs/cgroup")];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                let name = entry.file_name().to_string_lossy().into_owned();
                if name.starts_with(cluster) || name.starts_with(&format!("hepto-{cluster}")) {
                    found.push(entry.path());
                }
                pending.push(entry.path());
            }
        }
    }
    found
}

/// Thaws the cgroups of clusters or nodes whose name starts with `prefix`. In cgroup v1, a frozen
/// process survives SIGKILL, and so keeps its PID namespace from ending.
pub(crate) fn thaw_cgroups(prefix: &str) {
    let mut pending = cgroups(prefix);
    while let Some(directory) = pending.pop() {
        for (name, thawed) in [("freezer.state", "THAWED"), ("cgroup.freeze", "0")] {
            // A hierarchy has at most one of the files.
            fs::write(directory.join(name), thawed).ok();
        }
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let children = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        pending.extend(children.map(|entry| entry.path()));
    }
}

/// Removes a cluster's cgroups, innermost first, and returns their paths. Their processes were
/// killed with the test process.
pub(crate) fn remove_cgroups(cluster: &str) -> Vec<PathBuf> {
    let found = cgroups(cluster);
    for directory in &found {
        remove_tree(directory);
        if let Some(parent) = directory.parent().filter(|path| path.ends_with("hepto")) {
            // All nodes share it, so only the last removal succeeds.
            fs::remove_dir(parent).ok();
        }
    }
    found
}

fn remove_tree(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path());
        }
    }
    // The caller reports the cgroup whether or not removal succeeds.
    fs::remove_dir(directory).ok();
}
