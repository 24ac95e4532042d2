//! Whether a master fits on this machine, and within its owner's limits.

use std::fs;
use std::path::Path;

use hepto_base::units::{format_bit_rate, format_size};
use hepto_config::Limits;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_status::format::bytes;
use toml::{Table, Value};

use super::agent::Agent;
use super::settings::set;
use crate::preflight::MIN_FREE_BYTES;

/// Fails if less memory is available than `required`.
pub fn check_memory(required: u64) -> Result<(), Diagnostic> {
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let available = meminfo.lines().find_map(|line| {
        let kib = line.strip_prefix("MemAvailable:")?.strip_suffix("kB")?;
        Some(kib.trim().parse::<u64>().ok()? << 10)
    });
    let Some(available) = available.filter(|available| *available < required) else {
        return Ok(());
    };
    Err(diagnostic!(
        E_TAKEOVER_RESOURCES::memory,
        required = bytes(required),
        available = bytes(available)
    ))
}

/// Fails unless `storage` has room for a node and for the snapshot's files.
pub fn check_disk(storage: &Path, unpacked_bytes: u64) -> Result<(), Diagnostic> {
    let stats = storage
        .ancestors()
        .find_map(|path| rustix::fs::statvfs(path).ok());
    let available = stats.map_or(0, |stats| stats.f_bavail.saturating_mul(stats.f_frsize));
    let required = MIN_FREE_BYTES + unpacked_bytes;
    if available >= required {
        return Ok(());
    }
    Err(diagnostic!(
        E_TAKEOVER_RESOURCES::disk,
        required = bytes(required),
        path = storage.display(),
        available = bytes(available)
    ))
}

/// Returns the settings of the master and of the agent that add up to the agent's current limits.
pub fn share_limits(agent: &Agent) -> anyhow::Result<[Table; 2]> {
    let node = &agent.run.node;
    let path = agent.config.path.display();
    let too_low = |key| diagnostic!(E_TAKEOVER_RESOURCES::limit, key, node, path);
    let [master, rest] = agent.config.limits.share_with_master().map_err(too_low)?;
    let used = hepto_status::query_status(&agent.run)?
        .limits
        .disk_bytes
        .used;
    // Any fuller, and the kubelet would soon evict the agent's pods.
    if rest.disk.is_some_and(|limit| used > Some(limit / 10 * 9)) {
        return Err(too_low("disk").into());
    }
    Ok([&master, &rest].map(limit_settings))
}

fn limit_settings(limits: &Limits) -> Table {
    let size = |bytes: Option<u64>| bytes.map(format_size).map(Value::from);
    let rate = |bits: Option<u64>| bits.map(format_bit_rate).map(Value::from);
    let cores = limits.cpu.map(|millicores| f64::from(millicores) / 1000.0);
    let mut table = Table::new();
    set(&mut table, "limits.memory", size(limits.memory));
    set(&mut table, "limits.cpu", cores.map(Value::from));
    set(&mut table, "limits.pids", limits.pids.map(Value::from));
    set(&mut table, "limits.disk", size(limits.disk));
    set(&mut table, "limits.bandwidth.up", rate(limits.up));
    set(&mut table, "limits.bandwidth.down", rate(limits.down));
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up_to_the_owners_limits() {
        let mut limits = Limits {
            memory: Some(2 << 30),
            cpu: Some(1500),
            disk: Some(50 << 30),
            up: Some(20_000_000),
            ..Limits::default()
        };
        let expected = [
            r#"limits = { memory = "1G", cpu = 0.5, disk = "16G", bandwidth.up = "6M" }"#,
            r#"limits = { memory = "1G", cpu = 1.0, disk = "34G", bandwidth.up = "14M" }"#,
        ];
        assert_eq!(
            limits
                .share_with_master()
                .unwrap()
                .each_ref()
                .map(limit_settings),
            expected.map(|text| text.parse::<Table>().unwrap())
        );
        limits.pids = Some(1023);
        assert_eq!(limits.share_with_master(), Err("pids"));
        assert!(limit_settings(&Limits::default()).is_empty());
    }
}
