//! Finds the pods that use a directory, and freezes, thaws or kills them.
//!
//! A fence freezes a pod's cgroup and each container's cgroup below it. The first stops containers
//! that start later. The second holds when a backup thaws the pod: in cgroup v1 and v2, a cgroup
//! stays frozen as long as its own flag or an ancestor's is set.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use hepto_base::mountinfo::{self, Mount};
use rustix::process::{Pid, Signal, kill_process};

use crate::sandbox::Sandbox;

/// What uses a set of directories.
#[derive(Debug, Default)]
pub struct Users {
    /// The cgroups of the pods.
    pub pods: BTreeSet<PathBuf>,
    /// Whether kubelet has one mounted for a pod, whose containers it may then restart.
    pub is_mounted: bool,
}

impl Users {
    /// Whether nothing uses the directories.
    pub fn is_empty(&self) -> bool {
        self.pods.is_empty() && !self.is_mounted
    }
}

/// Finds the users of `directories`, which are paths in the sandbox. A pod that mounts a parent,
/// such as a node exporter, does not count.
pub fn users(sandbox: &Sandbox, directories: &[PathBuf]) -> io::Result<Users> {
    if directories.is_empty() {
        return Ok(Users::default());
    }
    let table = read_mountinfo(&sandbox.init)?;
    let mounts: Vec<_> = mountinfo::parse(&table).collect();
    let sources: Vec<_> = directories
        .iter()
        .filter_map(|directory| source_of(&mounts, directory))
        .collect();
    let is_volume = |mount: &Mount<'_>| {
        let mut sources = sources.iter();
        sources.any(|(device, path)| mount.device == *device && mount.root.starts_with(path))
    };
    let mounted = mounts.iter().filter(|mount| is_volume(mount));
    let uids: BTreeSet<_> = mounted.filter_map(|mount| pod_uid(&mount.point)).collect();
    let mut unrelated = BTreeSet::new();
    let mut has_mount = |pid: i32| {
        let process = PathBuf::from(format!("/proc/{pid}"));
        let view = mount_view(&process);
        if view.as_ref().is_some_and(|view| unrelated.contains(view)) {
            return false;
        }
        let table = read_mountinfo(&process).unwrap_or_default();
        let lines = table.lines().filter(|line| {
            let found = line.split(' ').nth(2);
            sources.iter().any(|(device, _)| found == Some(*device))
        });
        // A pod that mounts the node's root also sees kubelet's mounts for other pods.
        let mut mounts = lines.flat_map(mountinfo::parse);
        let is_user = mounts.any(|mount| is_volume(&mount) && pod_uid(&mount.point).is_none());
        if !is_user && !table.is_empty() {
            unrelated.extend(view);
        }
        is_user
    };
    let roots = sandbox.cgroups.freezer.iter();
    let cgroups: Vec<_> = roots.flat_map(|root| subtree(root)).collect();
    let mut pods = BTreeSet::new();
    for (index, pod) in cgroups.iter().enumerate() {
        let Some(uid) = cgroup_uid(pod) else {
            continue;
        };
        let own = cgroups[index..]
            .iter()
            .take_while(|cgroup| cgroup.starts_with(pod));
        let mut first_processes = own.flat_map(|cgroup| processes(cgroup).into_iter().take(8));
        if uids.contains(&uid) || first_processes.any(&mut has_mount) {
            pods.insert(pod.clone());
        }
    }
    let is_mounted = !uids.is_empty();
    Ok(Users { pods, is_mounted })
}

/// Returns a process's mount namespace and root, which determine its mount table. The kernel is
/// slow to format that table, and the processes of a container share it.
fn mount_view(process: &Path) -> Option<[PathBuf; 2]> {
    let link = |name| fs::read_link(process.join(name)).ok();
    Some([link("ns/mnt")?, link("root")?])
}

fn read_mountinfo(process: &Path) -> io::Result<String> {
    let bytes = fs::read(process.join("mountinfo"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the device of a directory and its path on that file system.
fn source_of<'a>(mounts: &[Mount<'a>], directory: &Path) -> Option<(&'a str, PathBuf)> {
    // Of equal mount points the last is on top, and `max_by_key` returns the last.
    let mount = mounts
        .iter()
        .filter(|mount| directory.starts_with(&mount.point))
        .max_by_key(|mount| mount.point.components().count())?;
    let relative = directory.strip_prefix(&mount.point).ok()?;
    Some((mount.device, mount.root.join(relative)))
}

/// Extracts the UID from `…/kubelet/pods/UID/…`.
fn pod_uid(mount_point: &Path) -> Option<String> {
    let (_, rest) = mount_point.to_str()?.split_once("/kubelet/pods/")?;
    Some(rest.split('/').next()?.to_owned())
}

/// Extracts the UID from a pod's cgroup: `podUID` or `kubepods-besteffort-podUID.slice`.
fn cgroup_uid(cgroup: &Path) -> Option<String> {
    let name = cgroup.file_name()?.to_str()?;
    let uid = match name.strip_suffix(".slice") {
        Some(slice) => slice.split_once("-pod")?.1.replace('_', "-"),
        None => name.strip_prefix("pod")?.to_owned(),
    };
    let mut parents = cgroup.parent()?.iter();
    let is_pod = parents.any(|parent| parent.as_encoded_bytes().starts_with(b"kubepods"));
    is_pod.then_some(uid)
}

/// Returns a cgroup and its descendants, parents first.
fn subtree(cgroup: &Path) -> Vec<PathBuf> {
    let mut found = vec![cgroup.to_owned()];
    for entry in fs::read_dir(cgroup).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.extend(subtree(&entry.path()));
        }
    }
    found
}

fn processes(cgroup: &Path) -> Vec<i32> {
    let text = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Whether a pod has a process.
pub fn has_processes(pod: &Path) -> bool {
    subtree(pod)
        .iter()
        .any(|cgroup| !processes(cgroup).is_empty())
}

/// Names a process of a pod, if it has one. The newest is chosen, since the first is `pause`.
pub fn describe_process(pod: &Path) -> Option<String> {
    let pid = subtree(pod)
        .iter()
        .flat_map(|cgroup| processes(cgroup))
        .max()?;
    let read = |file: &str| {
        let bytes = fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let command = read("comm");
    let environment = read("environ");
    // The container runtime sets this, by default to the pod's name.
    let name = environment
        .split('\0')
        .find_map(|variable| variable.strip_prefix("HOSTNAME="));
    let name = name
        .map(|name| format!("{:.63} ", name.escape_debug().to_string()))
        .unwrap_or_default();
    let command = command.trim_end().escape_debug();
    let uid = cgroup_uid(pod).unwrap_or_default();
    Some(format!(
        "process {pid} ({command}) of the pod {name}with UID {uid}"
    ))
}

/// Freezes or thaws a pod and its containers.
pub fn set_frozen(pod: &Path, is_frozen: bool) -> io::Result<()> {
    let mut result = Ok(());
    for cgroup in subtree(pod) {
        let version1 = cgroup.join("freezer.state");
        let written = match (version1.exists(), is_frozen) {
            (true, true) => fs::write(version1, "FROZEN"),
            (true, false) => fs::write(version1, "THAWED"),
            (false, true) => fs::write(cgroup.join("cgroup.freeze"), "1"),
            (false, false) => fs::write(cgroup.join("cgroup.freeze"), "0"),
        };
        match written {
            Err(error) if error.kind() != ErrorKind::NotFound && cgroup.exists() => {
                result = Err(error);
            }
            _ => {}
        }
    }
    result
}

/// Kills a pod's processes without letting them run, and leaves the pod frozen.
pub fn kill(pod: &Path) -> io::Result<()> {
    let frozen = set_frozen(pod, true);
    if !has_processes(pod) {
        return frozen;
    }
    let pids = subtree(pod)
        .into_iter()
        .flat_map(|cgroup| processes(&cgroup));
    for pid in pids.filter_map(Pid::from_raw) {
        // The process may have exited already.
        let _ = kill_process(pid, Signal::KILL);
    }
    // On cgroup v1, a killed process exits only when it is thawed.
    if pod.join("freezer.state").exists() {
        set_frozen(pod, false)?;
        for _ in 0..20 {
            if !has_processes(pod) {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
    }
    set_frozen(pod, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_cgroups_of_both_drivers_are_recognized() {
        let uid = |path: &str| cgroup_uid(Path::new(path));
        assert_eq!(uid("/n/kubepods/burstable/poda-b").unwrap(), "a-b");
        let slice = "/n/kubepods.slice/kubepods-besteffort-poda_b.slice";
        assert_eq!(uid(slice).unwrap(), "a-b");
        assert_eq!(uid("/n/kubepods/burstable"), None);
        assert_eq!(uid("/n/kubepods.slice/kubepods-burstable.slice"), None);
        assert_eq!(uid("/hepto/podcast.node"), None);
    }

    #[test]
    fn source_is_on_the_topmost_mount() {
        let table = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
            2 1 8:1 /srv/n/rancher /k3s rw - ext4 /dev/sda1 rw\n\
            3 2 7:0 /volumes /k3s/storage rw - ext4 /dev/loop0 rw\n";
        let mounts: Vec<_> = mountinfo::parse(table).collect();
        let source = source_of(&mounts, Path::new("/k3s/storage/a"));
        assert_eq!(source, Some(("7:0", "/volumes/a".into())));
    }
}
