//! The resource limits set by the host's owner: applied to the sandbox and to kubelet, and reported
//! in `status`.

mod cpu_usage;
mod disk_pressure;
mod kubelet_eviction;
pub mod kubelet_reserve;
mod largest_claims;
mod memory_pressure;

use std::path::Path;
use std::path::PathBuf;

use hepto_config::{Config, Limits};
use hepto_diagnostic::Diagnostic;
use hepto_sandbox as sandbox;
use hepto_status::{LimitStatus, LimitsStatus, RateStatus, ShapingStatus};

use self::kubelet_reserve::Machine;

use cpu_usage::CpuUsage;
use disk_pressure::DiskMonitor;
pub use kubelet_eviction::hard_thresholds;
use memory_pressure::MemoryPressure;

/// Converts the configured limits to the sandbox's.
pub fn sandbox_limits(limits: &Limits) -> sandbox::Limits {
    sandbox::Limits {
        memory: limits.memory,
        cpu: limits.cpu,
        pids: limits.pids,
        disk: limits.disk,
    }
}

/// kubelet arguments derived from the limits and the machine's capacity.
pub fn kubelet_arguments(config: &Config) -> Vec<String> {
    let mut arguments = kubelet_reserve::arguments(&config.limits, config.is_master());
    arguments.extend(kubelet_eviction::arguments(config));
    arguments
}

/// Watches the node's use of memory, CPU and disk.
pub struct LimitMonitor {
    run_directory: PathBuf,
    memory: MemoryPressure,
    cpu: CpuUsage,
    disk: DiskMonitor,
}

impl LimitMonitor {
    pub fn new(config: &Config, run_directory: &Path) -> Self {
        LimitMonitor {
            run_directory: run_directory.to_owned(),
            memory: MemoryPressure::new(config, run_directory),
            cpu: CpuUsage::default(),
            disk: DiskMonitor::new(config, run_directory),
        }
    }

    /// Logs OOM kills, and collects the result of a disk check. Call it every second.
    pub fn poll(&mut self) {
        self.memory.poll();
        self.disk.poll();
    }

    /// Usage is averaged over the time between calls.
    pub fn sample_cpu(&mut self) {
        self.cpu.sample(&self.run_directory);
    }

    pub fn problems(&self) -> impl Iterator<Item = Diagnostic> {
        self.memory
            .problem()
            .into_iter()
            .chain(self.disk.problems())
    }

    /// Limits and usage for `status`.
    pub fn status(
        &self,
        config: &Config,
        shaped: &hepto_net::ShaperStats,
        shaping: ShapingStatus,
    ) -> LimitsStatus {
        let limits = &config.limits;
        let usage = sandbox::limits::usage(&self.run_directory);
        let machine = Machine::observe();
        let rate = |limit: Option<u64>, shaped: Option<hepto_net::Traffic>| RateStatus {
            limit_bits_s: limit,
            bytes: shaped.map(|shaped| shaped.bytes),
            dropped: shaped.map(|shaped| shaped.dropped),
        };
        LimitsStatus {
            memory_bytes: LimitStatus {
                limit: limits.memory,
                used: usage.memory,
                // On cgroup v1, the kernel's counter excludes the processes of pods.
                hit: self.memory.kills().or(usage.memory_kills),
                machine: machine.map(|machine| machine.memory),
            },
            cpu_thousandths: LimitStatus {
                limit: limits.cpu.map(u64::from),
                used: self.cpu.millicores(),
                hit: usage.cpu_throttled,
                machine: machine.map(|machine| u64::from(machine.processors) * 1000),
            },
            cpu_used_us: usage.cpu_time.map(|time| time.as_micros() as u64),
            pids: LimitStatus {
                limit: limits.pids.map(u64::from),
                used: usage.pids,
                hit: usage.pids_refused,
                machine: None,
            },
            disk_bytes: LimitStatus {
                limit: limits.disk,
                used: self.disk.used(),
                ..LimitStatus::default()
            },
            up: rate(limits.up, shaped.up),
            down: rate(limits.down, shaped.down),
            shaping,
        }
    }
}
