//! Measures the pods' unreclaimable memory, which reveals a shortage long before the OOM killer
//! acts.

use std::path::{Path, PathBuf};

use super::super::cgroup::Hierarchy;
use super::super::cleanup_record::CleanupRecord;
use super::pod_usage::{pod_cgroups, unreclaimable};
use super::{find_controller, read_number};

/// A memory limit that is nearly exhausted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodMemory {
    /// True for the limit of all pods together, false for the node's.
    pub is_pods_limit: bool,
    /// The limit in bytes.
    pub limit: u64,
    /// UID and usage in bytes of the pod that uses the most.
    pub largest_pod: Option<(String, u64)>,
}

/// Returns the memory limit of all pods together in bytes, if kubelet has set one.
pub fn limit_of_pods(run_directory: &Path) -> Option<u64> {
    let record = CleanupRecord::read(run_directory)?;
    let memory = MemoryCgroups::find(&record.hierarchies)?;
    memory.limit(&memory.pods())
}

/// Returns the limit, if any, of which at least `percent` is used by unreclaimable memory.
pub fn pod_memory(run_directory: &Path, percent: u64) -> Option<PodMemory> {
    MemoryCgroups::find(&CleanupRecord::read(run_directory)?.hierarchies)?.pressure(percent)
}

/// The node's cgroups in the memory hierarchy.
struct MemoryCgroups {
    /// The cgroup that carries the node's limit.
    limited: PathBuf,
    /// The root of the node's cgroup namespace.
    root: PathBuf,
    version1: bool,
}

impl MemoryCgroups {
    fn find(hierarchies: &[Hierarchy]) -> Option<MemoryCgroups> {
        let controller = find_controller(hierarchies, "memory", false)
            .ok()
            .flatten()?;
        let hierarchy = hierarchies
            .iter()
            .find(|hierarchy| super::limited_cgroup(hierarchy) == controller.directory)?;
        Some(MemoryCgroups {
            limited: controller.directory,
            root: hierarchy.directory.clone(),
            version1: controller.version1,
        })
    }

    fn pods(&self) -> PathBuf {
        self.root.join("kubepods")
    }

    fn limit(&self, group: &Path) -> Option<u64> {
        let file = if self.version1 {
            "memory.limit_in_bytes"
        } else {
            "memory.max"
        };
        // cgroup v1 represents "unlimited" as a huge number.
        read_number(&group.join(file)).filter(|limit| *limit < 1 << 60)
    }

    fn pressure(&self, percent: u64) -> Option<PodMemory> {
        let groups = [(true, self.pods()), (false, self.limited.clone())];
        groups.into_iter().find_map(|(is_pods_limit, group)| {
            let limit = self.limit(&group)?;
            let nearly_full = unreclaimable(&group, self.version1) >= limit / 100 * percent;
            nearly_full.then(|| PodMemory {
                is_pods_limit,
                limit,
                largest_pod: self.largest_pod(),
            })
        })
    }

    fn largest_pod(&self) -> Option<(String, u64)> {
        pod_cgroups(&self.pods())
            .map(|(uid, group)| (uid, unreclaimable(&group, self.version1)))
            .max_by_key(|(_, held)| *held)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn nearly_exhausted_limit_is_reported_with_largest_pod() {
        for (version1, limit, names) in [
            (true, "memory.limit_in_bytes", ["total_rss", "total_shmem"]),
            (false, "memory.max", ["anon", "shmem"]),
        ] {
            let root = tempfile::tempdir().unwrap();
            let memory = MemoryCgroups {
                limited: root.path().to_owned(),
                root: root.path().to_owned(),
                version1,
            };
            let group = |path: &str, max: &str, held: [u64; 2]| {
                let group = root.path().join(path);
                fs::create_dir_all(&group).unwrap();
                fs::write(group.join(limit), max).unwrap();
                let stat = format!(
                    "file 7000\n{} {}\n{} {}\n",
                    names[0], held[0], names[1], held[1]
                );
                fs::write(group.join("memory.stat"), stat).unwrap();
            };
            let none = if version1 {
                "9223372036854771712\n"
            } else {
                "max\n"
            };
            group("", none, [1000, 0]);
            group("kubepods", "1000\n", [900, 49]);
            group("kubepods/besteffort/podone", none, [700, 40]);
            group("kubepods/podtwo", none, [100, 0]);
            assert_eq!(memory.pressure(95), None, "usage is below the threshold");
            group("kubepods", "1000\n", [900, 50]);
            let held = |is_pods_limit| PodMemory {
                is_pods_limit,
                limit: 1000,
                largest_pod: Some(("one".into(), 740)),
            };
            assert_eq!(memory.pressure(95), Some(held(true)));
            group("kubepods", "2000\n", [900, 50]);
            group("", "1000\n", [960, 0]);
            assert_eq!(memory.pressure(95), Some(held(false)));
        }
    }
}
