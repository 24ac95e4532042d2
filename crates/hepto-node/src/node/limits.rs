//! What the host's owner grants: told to the sandbox, to kubelet, and back to him.

mod disk;
mod eviction;
mod processors;
pub mod reserve;
mod shortage;

use std::path::Path;

use hepto_sandbox as sandbox;

use crate::config::{Config, Limits};
use crate::status::{LimitStatus, LimitsStatus, RateStatus};
pub use disk::DiskRoom;
pub use processors::Processors;
use reserve::Machine;
pub use shortage::Shortage;

/// What the sandbox is held to.
pub fn of_sandbox(limits: &Limits) -> sandbox::Limits {
    sandbox::Limits {
        memory: limits.memory,
        cpu: limits.cpu,
        pids: limits.pids,
        disk: limits.disk,
    }
}

/// kubelet's arguments that follow from the limits and the machine.
pub fn kubelet_arguments(config: &Config) -> Vec<String> {
    let mut arguments = reserve::arguments(&config.limits, config.is_master());
    arguments.extend(eviction::arguments(config));
    arguments
}

/// What `status` says of limits and use.
///
/// `kills` is how many processes of the node were ended for want of memory, where that is known: the kernel's own counter on
/// version 1 has none of those that were pods'.
pub fn status(
    config: &Config,
    run_directory: &Path,
    shaped: &hepto_net::Shaped,
    kills: Option<u64>,
    processors: &Processors,
    disk: &DiskRoom,
) -> LimitsStatus {
    let (limits, usage) = (&config.limits, sandbox::limits::usage(run_directory));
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
            hit: kills.or(usage.memory_kills),
            machine: machine.map(|machine| machine.memory),
        },
        cpu_thousandths: LimitStatus {
            limit: limits.cpu.map(u64::from),
            used: processors.thousandths(),
            hit: usage.cpu_throttled,
            machine: machine.map(|machine| u64::from(machine.processors) * 1000),
        },
        cpu_used_us: usage.cpu_us,
        pids: LimitStatus {
            limit: limits.pids.map(u64::from),
            used: usage.pids,
            hit: usage.pids_refused,
            machine: None,
        },
        disk_bytes: LimitStatus {
            limit: limits.disk,
            used: disk.used(),
            ..LimitStatus::default()
        },
        up: rate(limits.up, shaped.up),
        down: rate(limits.down, shaped.down),
    }
}
