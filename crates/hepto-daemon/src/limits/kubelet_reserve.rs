//! kubelet's resource reservations, which ensure that a greedy pod is killed rather than k3s.
//!
//! kubelet measures the machine, not the node, and limits the `kubepods` cgroup to what is not
//! reserved (`enforceNodeAllocatableCgroups` in Kubernetes' pkg/kubelet/cm). So `system-reserved`
//! is everything beyond the owner's limits, and `kube-reserved` is k3s's share of the rest. Without
//! the latter, pods and k3s share one limit, and the kernel pages out the k3s binary long before it
//! kills a pod.
//!
//! CPU needs no reservation: k3s is a sibling of `kubepods` and gets its share by weight, however
//! busy the pods are.

use std::fs;

use hepto_config::Limits;

const MIB: u64 = 1 << 20;
/// Working set of k3s and containerd on a master without pods, including page cache.
const MASTER_BASE_BYTES: u64 = 640 * MIB;
/// The same on an agent.
const AGENT_BASE_BYTES: u64 = 256 * MIB;
/// Each pod adds a shim and state in kubelet and the API server. A sixteenth of the granted memory
/// is reserved for that.
const POD_OVERHEAD_DIVISOR: u64 = 16;
/// Reserved for the host's other programs if the owner's limit leaves them less.
const MIN_HOST_BYTES: u64 = 128 * MIB;
/// Reservations are rounded to this, so that a few pages of difference between boots do not change
/// the settings.
const GRANULARITY_BYTES: u64 = 16 * MIB;

/// The machine's capacity.
#[derive(Debug, Clone, Copy)]
pub(super) struct Machine {
    /// Total memory in bytes.
    pub(super) memory: u64,
    /// Number of logical CPUs.
    pub(super) processors: u32,
    /// Maximum number of processes and threads.
    pids: u64,
}

impl Machine {
    /// Reads the capacity from the same sources as kubelet.
    pub(super) fn observe() -> Option<Machine> {
        let read = |path: &str| fs::read_to_string(path).ok();
        let number = |path: &str| read(path)?.trim().parse::<u64>().ok();
        let memory = read("/proc/meminfo")?;
        let memory = memory
            .lines()
            .find_map(|line| line.strip_prefix("MemTotal:"))?;
        let kib: u64 = memory.trim().strip_suffix(" kB")?.parse().ok()?;
        let processors = read("/proc/cpuinfo")?;
        let processors = processors
            .lines()
            .filter(|line| line.starts_with("processor"));
        let pids = number("/proc/sys/kernel/pid_max")?;
        Some(Machine {
            memory: kib * 1024,
            processors: processors.count().try_into().ok()?,
            pids: pids.min(number("/proc/sys/kernel/threads-max")?),
        })
    }
}

/// The `system-reserved` and `kube-reserved` arguments for kubelet.
pub fn arguments(limits: &Limits, is_master: bool) -> Vec<String> {
    Machine::observe().map_or_else(Vec::new, |machine| reserve(limits, is_master, machine))
}

fn reserve(limits: &Limits, is_master: bool, machine: Machine) -> Vec<String> {
    let beyond = |all: u64, limit: Option<u64>| all.saturating_sub(limit.unwrap_or(all));
    let cpu = beyond(
        u64::from(machine.processors) * 1000,
        limits.cpu.map(u64::from),
    );
    let memory = beyond(machine.memory, limits.memory).max(MIN_HOST_BYTES);
    let pids = beyond(machine.pids, limits.pids.map(u64::from));
    let own_memory = k3s_memory(machine.memory.saturating_sub(memory), is_master);
    let own_pids = k3s_pids(machine.pids - pids);
    let mut system = vec![format!("memory={memory}")];
    if cpu > 0 {
        system.push(format!("cpu={cpu}m"));
    }
    if pids > 0 {
        system.push(format!("pid={pids}"));
    }
    vec![
        format!("system-reserved={}", system.join(",")),
        format!("kube-reserved=memory={own_memory},pid={own_pids}"),
    ]
}

/// k3s's share of the `granted` bytes. At least a quarter is left for pods.
fn k3s_memory(granted: u64, is_master: bool) -> u64 {
    let base = if is_master {
        MASTER_BASE_BYTES
    } else {
        AGENT_BASE_BYTES
    };
    let desired = (base + granted / POD_OVERHEAD_DIVISOR).next_multiple_of(GRANULARITY_BYTES);
    desired.min(granted / 4 * 3)
}

/// k3s has about a hundred threads plus a dozen per pod, and crashes if it cannot create one.
fn k3s_pids(granted: u64) -> u64 {
    (granted / 4).clamp(256, 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const MACHINE: Machine = Machine {
        memory: 8 * GIB,
        processors: 4,
        pids: 32_768,
    };

    fn reserved(
        memory: Option<u64>,
        cpu: Option<u32>,
        pids: Option<u32>,
        is_master: bool,
    ) -> Vec<String> {
        let limits = Limits {
            memory,
            cpu,
            pids,
            ..Limits::default()
        };
        reserve(&limits, is_master, MACHINE)
    }

    #[test]
    fn reserves_capacity_beyond_limits_and_a_share_for_k3s() {
        assert_eq!(
            reserved(Some(2 * GIB), Some(1500), Some(4096), true),
            [
                format!("system-reserved=memory={},cpu=2500m,pid=28672", 6 * GIB),
                format!("kube-reserved=memory={},pid=1024", 768 * MIB),
            ]
        );
        assert_eq!(
            reserved(Some(GIB), None, Some(512), false),
            [
                format!("system-reserved=memory={},pid=32256", 7 * GIB),
                format!("kube-reserved=memory={},pid=256", 320 * MIB),
            ]
        );
    }

    #[test]
    fn reserves_for_host_and_k3s_without_limits() {
        for none in [None, Some(16 * GIB)] {
            assert_eq!(
                reserved(none, None, None, false),
                [
                    format!("system-reserved=memory={}", 128 * MIB),
                    format!("kube-reserved=memory={},pid=1024", 768 * MIB),
                ]
            );
        }
    }

    #[test]
    fn minimum_limit_leaves_memory_for_pods() {
        assert_eq!(k3s_memory(GIB, true), 704 * MIB);
        assert_eq!(k3s_memory(512 * MIB, false), 288 * MIB);
        assert_eq!(
            k3s_memory(512 * MIB, true),
            384 * MIB,
            "a machine that is too small"
        );
    }

    #[test]
    fn reads_capacity_of_this_machine() {
        let own = Machine::observe().expect("/proc is readable");
        assert!(own.memory > 0 && own.processors > 0 && own.pids > 0);
    }
}
