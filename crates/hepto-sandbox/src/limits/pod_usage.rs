//! Reads each pod's memory and CPU usage from its cgroups.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::super::cgroup::children;
use super::super::cleanup_record::CleanupRecord;
use super::{read_counter, read_number};

/// What one pod uses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PodUsage {
    /// Unreclaimable memory, in bytes.
    pub memory: u64,
    /// Since the pod was created.
    pub cpu_time: Duration,
}

/// Returns the usage of the node's pods, by UID.
pub fn pod_usage(run_directory: &Path) -> BTreeMap<String, PodUsage> {
    let record = CleanupRecord::read(run_directory).unwrap_or_default();
    let mut pods = BTreeMap::<String, PodUsage>::new();
    for hierarchy in &record.hierarchies {
        let is_version1 = hierarchy.version1.is_some();
        let mut controllers = hierarchy.name.split(',');
        if is_version1 && !controllers.any(|name| matches!(name, "memory" | "cpuacct")) {
            continue;
        }
        for (uid, group) in pod_cgroups(&hierarchy.directory.join("kubepods")) {
            let usage = pods.entry(uid).or_default();
            usage.memory = usage.memory.max(unreclaimable(&group, is_version1));
            usage.cpu_time = usage
                .cpu_time
                .max(cpu_time(&group, is_version1).unwrap_or_default());
        }
    }
    pods
}

/// Returns each pod's UID and cgroup, which is one level below `kubepods` (Guaranteed QoS) or two.
pub(super) fn pod_cgroups(kubepods: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let groups = children(kubepods).flat_map(|class| children(&class).chain([class]));
    groups.filter_map(|group| {
        let uid = group.file_name()?.to_str()?.strip_prefix("pod")?.to_owned();
        Some((uid, group))
    })
}

/// Returns the anonymous and shared memory of a cgroup and its descendants, without the page cache.
pub(super) fn unreclaimable(group: &Path, is_version1: bool) -> u64 {
    let names = if is_version1 {
        ["total_rss", "total_shmem"]
    } else {
        ["anon", "shmem"]
    };
    let value = |name| read_counter(&group.join("memory.stat"), name);
    names.into_iter().filter_map(value).sum()
}

fn cpu_time(group: &Path, is_version1: bool) -> Option<Duration> {
    if is_version1 {
        read_number(&group.join("cpuacct.usage")).map(Duration::from_nanos)
    } else {
        read_counter(&group.join("cpu.stat"), "usage_usec").map(Duration::from_micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_read_from_both_cgroup_versions() {
        let directory = tempfile::tempdir().unwrap();
        let group = directory.path();
        std::fs::write(group.join("cpuacct.usage"), "2000000000\n").unwrap();
        std::fs::write(group.join("cpu.stat"), "usage_usec 3000000\nuser_usec 1\n").unwrap();
        assert_eq!(cpu_time(group, true), Some(Duration::from_secs(2)));
        assert_eq!(cpu_time(group, false), Some(Duration::from_secs(3)));
    }
}
