//! Monitors the disk space for pods while the node runs.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant};

use hepto_config::Config;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_sandbox as sandbox;
use hepto_sandbox::disk::{
    BulkMount, DiskStatus, DiskUsage, VolumeMounts, conflicting_volumes, enforce_limit, is_prepared,
};
use hepto_status::format::bytes;
use rustix::fs::statvfs;

use super::kubelet_eviction::{self, DEFAULT_RECLAIM_PERCENT, DEFAULT_THRESHOLD_PERCENT};
use super::largest_claims::{
    ALL_DIRECTORIES, BULK_DIRECTORIES, FullDisk, LargestClaims, MAIN_DIRECTORIES,
};

/// Same interval as kubelet's own check.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Limits the early warning on a large disk.
const MAX_WARNING_MARGIN: u64 = 5 << 30;
/// The share of free space below which the bulk disk is reported as nearly full.
const BULK_WARNING_PERCENT: u64 = 5;

/// The result of one check.
struct Measurement {
    status: Result<DiskStatus, sandbox::Error>,
    host: Option<HostDisk>,
    volumes: VolumeStorage,
}

/// The state of the volume images and the bulk disk.
#[derive(Debug, Default)]
struct VolumeStorage {
    problems: Vec<Diagnostic>,
    has_bulk_disk: bool,
    /// Set while the bulk disk is nearly full.
    full_bulk_disk: Option<FullDisk>,
}

/// One of the host's file systems, in bytes.
#[derive(Debug, Clone, Copy)]
struct HostDisk {
    size: u64,
    free: u64,
}

impl HostDisk {
    fn measure(directory: &Path) -> Option<HostDisk> {
        let stat = statvfs(directory).ok()?;
        Some(HostDisk {
            size: stat.f_blocks * stat.f_frsize,
            free: stat.f_bavail * stat.f_frsize,
        })
    }

    /// Whether a kubelet with k3s's default thresholds evicts pods, or soon will. Once it has
    /// started, it continues up to a higher threshold.
    fn is_under_pressure(&self, was_under_pressure: bool) -> bool {
        let threshold = self.size / 100 * DEFAULT_THRESHOLD_PERCENT;
        let margin = if was_under_pressure {
            self.size / 100 * DEFAULT_RECLAIM_PERCENT
        } else {
            threshold.min(MAX_WARNING_MARGIN)
        };
        self.free < threshold + margin
    }
}

/// The latest disk measurement. Each check runs on its own thread, so that a hung disk cannot block
/// the node.
#[derive(Debug)]
pub struct DiskMonitor {
    run_directory: PathBuf,
    node_directory: PathBuf,
    limit: Option<u64>,
    next_check: Instant,
    pending: Option<Receiver<Measurement>>,
    status: Result<DiskStatus, sandbox::Error>,
    /// Whether a kubelet runs with k3s's default thresholds if there is no limit.
    has_default_thresholds: bool,
    /// The host's disk, while it is nearly full and pods have no limit.
    host_pressure: Option<HostDisk>,
    volumes: VolumeStorage,
    largest_claims: LargestClaims,
}

impl DiskMonitor {
    /// Creates a monitor whose first check is due immediately.
    pub fn new(config: &Config, run_directory: &Path) -> DiskMonitor {
        DiskMonitor {
            run_directory: run_directory.to_owned(),
            node_directory: config.node_directory(),
            limit: config.limits.disk,
            next_check: Instant::now(),
            pending: None,
            status: Ok(DiskStatus::Off),
            has_default_thresholds: config.k3s.is_some()
                && !kubelet_eviction::is_set_by_operator(config, "eviction-"),
            host_pressure: None,
            volumes: VolumeStorage::default(),
            largest_claims: LargestClaims::default(),
        }
    }

    /// Collects the result of a finished check, and starts the next one if it is due.
    pub fn poll(&mut self) {
        if let Some(pending) = &self.pending {
            match pending.try_recv() {
                Ok(Measurement {
                    status,
                    host,
                    volumes,
                }) => {
                    self.volumes = volumes;
                    self.status = status;
                    let was_under_pressure = self.host_pressure.is_some();
                    self.host_pressure =
                        host.filter(|host| host.is_under_pressure(was_under_pressure));
                    let disks = self.full_main_disk().into_iter();
                    let disks = disks.chain(self.volumes.full_bulk_disk).collect();
                    self.largest_claims.poll(&self.run_directory, disks);
                }
                Err(TryRecvError::Empty) => return,
                // The thread could not be spawned. The next check tries again.
                Err(TryRecvError::Disconnected) => {}
            }
            self.pending = None;
        }
        if Instant::now() < self.next_check {
            return;
        }
        self.next_check = Instant::now() + CHECK_INTERVAL;
        let uses_host_disk = self.limit.is_none() && is_prepared(&self.node_directory, None);
        let watches_host_disk = uses_host_disk && self.has_default_thresholds;
        let (sender, pending) = channel();
        let run_directory = self.run_directory.clone();
        let node_directory = self.node_directory.clone();
        let limit = self.limit;
        let work = move || {
            let status = match uses_host_disk {
                true => Ok(DiskStatus::Off),
                false => enforce_limit(&run_directory, &node_directory, limit),
            };
            let max_free = match &status {
                Ok(DiskStatus::Limited(usage)) => Some(usage.free),
                _ => None,
            };
            let host = if watches_host_disk {
                HostDisk::measure(&node_directory)
            } else {
                None
            };
            let measurement = Measurement {
                status,
                host,
                volumes: check_volume_storage(&run_directory, max_free),
            };
            // The monitor may have been dropped.
            let _ = sender.send(measurement);
        };
        // If the spawn fails, the next check tries again.
        let _ = std::thread::Builder::new()
            .name("hepto-disk".into())
            .spawn(work);
        self.pending = Some(pending);
    }

    /// Bytes used by pods, if a limit is in effect.
    pub fn used(&self) -> Option<u64> {
        match &self.status {
            Ok(DiskStatus::Limited(usage)) => Some(usage.used),
            _ => None,
        }
    }

    /// The current disk problems.
    pub fn problems(&self) -> impl Iterator<Item = Diagnostic> {
        let volumes = self.volumes.problems.iter().cloned();
        volumes
            .chain(self.space_problem())
            .chain(self.largest_claims.problems())
    }

    /// Returns the disk of the pods, while [`DiskMonitor::space_problem`] reports it as nearly full.
    fn full_main_disk(&self) -> Option<FullDisk> {
        let directories = if self.volumes.has_bulk_disk {
            MAIN_DIRECTORIES
        } else {
            ALL_DIRECTORIES
        };
        if let Ok(DiskStatus::Limited(usage)) = &self.status {
            let threshold = kubelet_eviction::threshold(usage.limit);
            let needed = (2 * threshold).saturating_sub(usage.free);
            return (needed > 0 && !usage.read_only).then_some(FullDisk {
                directories,
                needed,
                min_bytes: threshold,
            });
        }
        let host = self.host_pressure?;
        let percent = host.size / 100;
        let recovered = percent * (DEFAULT_THRESHOLD_PERCENT + DEFAULT_RECLAIM_PERCENT);
        Some(FullDisk {
            directories,
            needed: recovered.saturating_sub(host.free),
            min_bytes: (percent * DEFAULT_THRESHOLD_PERCENT).min(MAX_WARNING_MARGIN),
        })
    }

    fn space_problem(&self) -> Option<Diagnostic> {
        let status = match &self.status {
            Ok(status) => *status,
            Err(error) => return Some(error.diagnostic()),
        };
        match (status, self.limit) {
            (DiskStatus::Unlimited, Some(_)) => Some(diagnostic!(W_LIMITS_DISK_LATER::added)),
            (DiskStatus::Limited(_), None) => Some(diagnostic!(W_LIMITS_DISK_LATER::removed)),
            (DiskStatus::Limited(usage), Some(_)) => usage_problem(&usage).or_else(|| {
                usage
                    .needs_restart
                    .then(|| diagnostic!(W_LIMITS_DISK_LATER::raised))
            }),
            _ => self
                .host_pressure
                .map(|host| host_is_full(host.free, host.size / 100 * DEFAULT_THRESHOLD_PERCENT)),
        }
    }
}

/// Keeps the volume images within their disks and `max_free`, and returns the state of the
/// volumes' storage.
fn check_volume_storage(run_directory: &Path, max_free: Option<u64>) -> VolumeStorage {
    let mounts = VolumeMounts::of(run_directory);
    if let Err(error) = mounts.limit_free_space(run_directory, max_free) {
        // The volume service reports a failed disk.
        tracing::debug!(%error, "cannot limit the free space of a volume image");
    }
    let mut problems: Vec<_> = mounts
        .problems
        .iter()
        .map(|error| error.diagnostic())
        .collect();
    for path in conflicting_volumes(run_directory) {
        problems.push(diagnostic!(W_VOLUME_CONFLICT, path = path.display()));
    }
    let mut full_bulk_disk = None;
    if let Some(BulkMount::Directory(path) | BulkMount::Image(path)) = &mounts.bulk
        && let Some(disk) = HostDisk::measure(path)
        && disk.free < disk.size / 100 * BULK_WARNING_PERCENT
    {
        let threshold = disk.size / 100 * BULK_WARNING_PERCENT;
        full_bulk_disk = Some(FullDisk {
            directories: BULK_DIRECTORIES,
            needed: threshold - disk.free,
            min_bytes: threshold.min(MAX_WARNING_MARGIN),
        });
        let free = bytes(disk.free);
        problems.push(diagnostic!(
            W_BULK_STORAGE::full,
            path = path.display(),
            free
        ));
    }
    VolumeStorage {
        problems,
        has_bulk_disk: mounts.bulk.is_some(),
        full_bulk_disk,
    }
}

fn host_is_full(free: u64, threshold: u64) -> Diagnostic {
    let free = bytes(free);
    let threshold = bytes(threshold);
    diagnostic!(W_LIMITS_DISK_HOST, free, threshold)
}

fn usage_problem(usage: &DiskUsage) -> Option<Diagnostic> {
    if usage.read_only {
        return Some(diagnostic!(E_LIMITS_DISK_ERROR));
    }
    // kubelet evicts until twice the threshold is free, so the warning covers the whole time in
    // which it may.
    let threshold = kubelet_eviction::threshold(usage.limit);
    if usage.free >= 2 * threshold {
        return None;
    }
    Some(match usage.host_is_low {
        true => host_is_full(usage.free, threshold),
        false => diagnostic!(
            W_LIMITS_DISK_FULL,
            used = bytes(usage.used),
            limit = bytes(usage.limit),
            threshold = bytes(threshold)
        ),
    })
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;

    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn host_disk_warning_starts_before_evictions_and_ends_after_them() {
        let pressure = |free: u64, before| {
            let size = 100 * GIB;
            let free = free * GIB;
            HostDisk { size, free }.is_under_pressure(before)
        };
        assert!(!pressure(11, false) && pressure(9, false));
        assert!(pressure(14, true) && !pressure(16, true));
    }

    #[test]
    fn problem_distinguishes_limit_from_host_disk() {
        let code = |usage: DiskUsage| usage_problem(&usage).map(|problem| problem.code());
        let healthy = DiskUsage {
            limit: 50 * GIB,
            used: 40 * GIB,
            free: 9 * GIB,
            needs_restart: false,
            host_is_low: false,
            read_only: false,
        };
        assert_eq!(code(healthy), None);
        let large_limit_on_a_small_host = DiskUsage {
            limit: 200 * GIB,
            host_is_low: true,
            ..healthy
        };
        assert_eq!(code(large_limit_on_a_small_host), None);
        let full = DiskUsage {
            free: GIB - 1,
            ..healthy
        };
        assert_eq!(code(full), Some(Code::W_LIMITS_DISK_FULL));
        let host_full = DiskUsage {
            host_is_low: true,
            ..full
        };
        assert_eq!(code(host_full), Some(Code::W_LIMITS_DISK_HOST));
        let broken = DiskUsage {
            read_only: true,
            ..healthy
        };
        assert_eq!(code(broken), Some(Code::E_LIMITS_DISK_ERROR));
    }
}
