//! Resource limits and usage of a node: memory, CPU and PIDs of init, k3s and pods together. The
//! supervisor runs outside the sandbox and does not count.
//!
//! If the node is in a systemd scope, the limits are set as the scope's properties, so that
//! `systemctl` shows them; otherwise they are written to the node's cgroups. Both can be repeated
//! at any time, so an adopted node gets the current limits.

mod oom_kill;
mod pod_memory;
mod pod_usage;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hepto_diagnostic::text;
use serde::{Deserialize, Serialize};

use super::Error;
use super::cgroup::{Hierarchy, children};
use super::cleanup_record::CleanupRecord;
pub use oom_kill::{OomKill, OomKills, OomScope};
pub use pod_memory::{PodMemory, limit_of_pods, pod_memory};
pub use pod_usage::{PodUsage, pod_usage};

/// Limits for the node as a whole; `None` means unlimited.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Memory in bytes. A limit also disables swap for the node.
    pub memory: Option<u64>,
    /// CPU in millicores.
    pub cpu: Option<u32>,
    /// Processes and threads.
    pub pids: Option<u32>,
    /// Disk space for the pods' data, in bytes. See [`disk`](super::disk).
    #[serde(default)]
    pub disk: Option<u64>,
}

/// A node's resource usage; `None` where the kernel does not account for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// Memory in bytes, including the page cache.
    pub memory: Option<u64>,
    /// Number of processes killed by the OOM killer.
    pub memory_kills: Option<u64>,
    /// CPU time used.
    pub cpu_time: Option<Duration>,
    /// Number of 100 ms periods in which the node was throttled.
    pub cpu_throttled: Option<u64>,
    /// Processes and threads.
    pub pids: Option<u64>,
    /// Number of forks that failed because of the PID limit.
    pub pids_refused: Option<u64>,
}

/// The kernel's default period for CPU quotas (`cpu.max`, `cpu.cfs_period_us`).
const CPU_PERIOD_US: u64 = 100_000;

/// A planned write to a cgroup file.
#[derive(Debug, PartialEq, Eq)]
struct Write {
    path: PathBuf,
    value: String,
    /// Whether to ignore a failure: kernels differ, and swap may be disabled.
    optional: bool,
}

/// Applies the limits to the node with this run directory. `None` removes an earlier limit.
///
/// # Errors
/// [`Error::Limit`] if the kernel or systemd rejects a limit, or its controller is missing.
pub async fn apply(run_directory: &Path, limits: &Limits) -> Result<(), Error> {
    let Some(record) = CleanupRecord::read(run_directory) else {
        return Ok(());
    };
    match record.hierarchies.iter().find_map(scope) {
        Some(unit) => set_properties(&unit, limits).await,
        None => plan(&record.hierarchies, limits)?
            .iter()
            .try_for_each(write),
    }
}

/// Returns the usage of the node with this run directory; empty if it is not running.
pub fn usage(run_directory: &Path) -> Usage {
    match CleanupRecord::read(run_directory) {
        Some(record) => measure(&record.hierarchies),
        None => Usage::default(),
    }
}

/// Returns the systemd scope that contains the node's cgroup in this hierarchy, if any.
fn scope(hierarchy: &Hierarchy) -> Option<String> {
    let name = hierarchy.base.file_name()?.to_str()?;
    (name.starts_with("hepto-") && name.ends_with("-pods.scope")).then(|| name.to_owned())
}

/// Returns the cgroup that carries the limits: the scope, or else the node's cgroup.
fn limited_cgroup(hierarchy: &Hierarchy) -> &Path {
    match scope(hierarchy) {
        Some(_) => &hierarchy.base,
        None => &hierarchy.directory,
    }
}

/// The properties of systemd.resource-control(5).
fn properties(limits: &Limits) -> [String; 4] {
    let or_infinite =
        |limit: Option<u64>| limit.map_or("infinity".to_owned(), |limit| limit.to_string());
    [
        format!("MemoryMax={}", or_infinite(limits.memory)),
        format!("MemorySwapMax={}", or_infinite(limits.memory.map(|_| 0))),
        // An empty value removes the quota. systemd 239 only accepts whole percentages.
        format!(
            "CPUQuota={}",
            limits
                .cpu
                .map_or(String::new(), |cpu| format!("{}%", cpu / 10))
        ),
        // systemd's default would be a few thousand, regardless of the node's size.
        format!("TasksMax={}", or_infinite(limits.pids.map(u64::from))),
    ]
}

async fn set_properties(unit: &str, limits: &Limits) -> Result<(), Error> {
    let refused = |why: String| Error::Limit {
        what: unit.to_owned(),
        why,
    };
    let output = tokio::process::Command::new("systemctl")
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .args(["set-property", "--runtime", unit])
        .args(properties(limits))
        .output()
        .await
        .map_err(|error| refused(format!("systemctl: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    Err(refused(
        String::from_utf8_lossy(&output.stderr).trim().to_owned(),
    ))
}

/// Returns the cgroup writes for these limits, in order.
fn plan(hierarchies: &[Hierarchy], limits: &Limits) -> Result<Vec<Write>, Error> {
    let mut writes = Vec::new();
    plan_memory(hierarchies, limits.memory, &mut writes)?;
    plan_cpu(hierarchies, limits.cpu, &mut writes)?;
    if let Some(pids) = find_controller(hierarchies, "pids", limits.pids.is_some())? {
        let value = limits
            .pids
            .map_or("max".to_owned(), |pids| pids.to_string());
        writes.push(pids.required("pids.max", value));
    }
    Ok(writes)
}

fn plan_memory(
    hierarchies: &[Hierarchy],
    limit: Option<u64>,
    writes: &mut Vec<Write>,
) -> Result<(), Error> {
    let Some(controller) = find_controller(hierarchies, "memory", limit.is_some())? else {
        return Ok(());
    };
    if !controller.version1 {
        let value = limit.map_or("max".to_owned(), |limit| limit.to_string());
        let swap = if limit.is_some() { "0" } else { "max" };
        writes.push(controller.required("memory.max", value));
        writes.push(controller.optional("memory.swap.max", swap));
        return Ok(());
    }
    let value = limit.map_or("-1".to_owned(), |limit| limit.to_string());
    let memsw = "memory.memsw.limit_in_bytes";
    // Before Linux 5.11, hierarchical accounting has to be enabled explicitly.
    writes.push(controller.optional("memory.use_hierarchy", "1"));
    // The memory+swap limit must never be below the memory limit.
    writes.push(controller.optional(memsw, "-1"));
    writes.push(controller.required("memory.limit_in_bytes", &value));
    writes.push(controller.optional(memsw, value));
    Ok(())
}

fn plan_cpu(
    hierarchies: &[Hierarchy],
    limit: Option<u32>,
    writes: &mut Vec<Write>,
) -> Result<(), Error> {
    let Some(controller) = find_controller(hierarchies, "cpu", limit.is_some())? else {
        return Ok(());
    };
    let quota = limit.map(|millicores| u64::from(millicores) * CPU_PERIOD_US / 1000);
    if controller.version1 {
        let quota = quota.map_or("-1".to_owned(), |quota| quota.to_string());
        writes.push(controller.required("cpu.cfs_period_us", CPU_PERIOD_US));
        writes.push(controller.required("cpu.cfs_quota_us", quota));
    } else {
        let quota = quota.map_or("max".to_owned(), |quota| quota.to_string());
        writes.push(controller.required("cpu.max", format!("{quota} {CPU_PERIOD_US}")));
    }
    Ok(())
}

/// The node's cgroup for one controller.
struct Controller {
    directory: PathBuf,
    version1: bool,
}

impl Controller {
    fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn required(&self, name: &str, value: impl ToString) -> Write {
        Write {
            path: self.file(name),
            value: value.to_string(),
            optional: false,
        }
    }

    fn optional(&self, name: &str, value: impl ToString) -> Write {
        Write {
            optional: true,
            ..self.required(name, value)
        }
    }
}

/// Finds a controller, which may have its own hierarchy. Returns `None` if the kernel lacks it and
/// it is not `needed`.
fn find_controller(
    hierarchies: &[Hierarchy],
    controller: &str,
    needed: bool,
) -> Result<Option<Controller>, Error> {
    let has = |hierarchy: &&Hierarchy| match &hierarchy.version1 {
        Some(_) => hierarchy.name.split(',').any(|name| name == controller),
        None => {
            let has = fs::read_to_string(limited_cgroup(hierarchy).join("cgroup.controllers"));
            has.is_ok_and(|has| has.split_whitespace().any(|name| name == controller))
        }
    };
    // A controller is in one hierarchy at a time.
    match hierarchies.iter().find(has) {
        Some(hierarchy) => Ok(Some(Controller {
            directory: limited_cgroup(hierarchy).to_owned(),
            version1: hierarchy.version1.is_some(),
        })),
        None if needed => Err(Error::Limit {
            what: controller.to_owned(),
            why: text!(limits_controller_missing).to_string(),
        }),
        None => Ok(None),
    }
}

fn write(write: &Write) -> Result<(), Error> {
    match fs::write(&write.path, &write.value) {
        Err(error) if !write.optional => Err(Error::Limit {
            what: write.path.display().to_string(),
            why: describe_error(&error, &write.value),
        }),
        _ => Ok(()),
    }
}

/// cgroup v1 rejects a memory limit that it cannot reach by reclaiming.
fn describe_error(error: &io::Error, value: &str) -> String {
    match error.kind() {
        ErrorKind::ResourceBusy => text!(limits_usage_exceeds, limit = value).to_string(),
        _ => error.to_string(),
    }
}

fn measure(hierarchies: &[Hierarchy]) -> Usage {
    let find = |controller| {
        find_controller(hierarchies, controller, false)
            .ok()
            .flatten()
    };
    let mut usage = Usage::default();
    if let Some(memory) = find("memory") {
        let (current, events) = if memory.version1 {
            ("memory.usage_in_bytes", "memory.oom_control")
        } else {
            ("memory.current", "memory.events")
        };
        usage.memory = read_number(&memory.file(current));
        usage.memory_kills = read_counter(&memory.file(events), "oom_kill");
    }
    if let Some(cpu) = find("cpu") {
        let stat = cpu.file("cpu.stat");
        usage.cpu_throttled = read_counter(&stat, "nr_throttled");
        usage.cpu_time = match find("cpuacct") {
            Some(cpuacct) => read_number(&cpuacct.file("cpuacct.usage")).map(Duration::from_nanos),
            None => read_counter(&stat, "usage_usec").map(Duration::from_micros),
        };
    }
    if let Some(pids) = find("pids") {
        usage.pids = read_number(&pids.file("pids.current"));
        usage.pids_refused = refused_forks(&pids.directory);
    }
    usage
}

/// Returns the number of forks that hit the PID limit. Before Linux 6.11 they are counted in the
/// forking process's cgroup, not in the one with the limit.
fn refused_forks(directory: &Path) -> Option<u64> {
    match read_counter(&directory.join("pids.events"), "max")? {
        0 => Some(refused_forks_below(directory)),
        own => Some(own),
    }
}

fn refused_forks_below(directory: &Path) -> u64 {
    let own = |child: &Path| read_counter(&child.join("pids.events"), "max").unwrap_or(0);
    children(directory)
        .map(|child| own(&child) + refused_forks_below(&child))
        .sum()
}

fn read_number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Reads one value from a file of `name value` lines.
fn read_counter(path: &Path, name: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let mut lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.find(|(key, _)| *key == name)?.1.trim().parse().ok()
}

#[cfg(test)]
mod tests;
