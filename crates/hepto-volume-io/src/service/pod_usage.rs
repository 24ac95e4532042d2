//! Measures what each namespace's pods use on this node, for the placement of failovers and moves.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use hepto_kube::storage::Resources;
use hepto_sandbox::limits::{PodUsage, pod_usage};
use hepto_volume::sandbox::Sandbox;
use hepto_volume::system::now;

/// Between samples, which are taken only when a master polls.
const MIN_INTERVAL: Duration = Duration::from_secs(20);
/// The time constant of the average of the CPU usage.
const CPU_WINDOW: Duration = Duration::from_secs(600);
const MEMORY_STEP: u64 = 8 << 20;
/// In millicores.
const CPU_STEP: u64 = 50;

/// The state between two samples.
#[derive(Default)]
pub struct Meter {
    sampled_at: Option<Duration>,
    /// By UID: the CPU time, and the average in cores.
    cpu: BTreeMap<String, (Duration, f64)>,
}

impl Meter {
    /// Updates `usage`, unless it is recent.
    pub fn sample(
        &mut self,
        run_directory: &Path,
        sandbox: &Sandbox,
        usage: &mut BTreeMap<String, Resources>,
    ) {
        let time = now().boot;
        if self
            .sampled_at
            .is_some_and(|last| time < last + MIN_INTERVAL)
        {
            return;
        }
        let namespaces = namespaces(&sandbox.host_path(Path::new("/var/log/pods")));
        let mut measured = self.add_up(pod_usage(run_directory), &namespaces, time);
        for (namespace, new) in &mut measured {
            let old = usage.get(namespace).copied().unwrap_or_default();
            new.memory = with_hysteresis(old.memory, new.memory, MEMORY_STEP);
            // An idle application counts as zero.
            new.cpu = with_hysteresis(old.cpu, new.cpu.saturating_sub(CPU_STEP / 2), CPU_STEP);
        }
        *usage = measured;
    }

    fn add_up(
        &mut self,
        pods: BTreeMap<String, PodUsage>,
        namespaces: &BTreeMap<String, String>,
        time: Duration,
    ) -> BTreeMap<String, Resources> {
        let elapsed = time.saturating_sub(self.sampled_at.replace(time).unwrap_or(time));
        let previous = std::mem::take(&mut self.cpu);
        let mut totals = BTreeMap::<String, Resources>::new();
        for (uid, pod) in pods {
            let cores = previous.get(&uid).map_or(0.0, |(cpu_time, average)| {
                let used = pod.cpu_time.saturating_sub(*cpu_time).as_secs_f64();
                (average * CPU_WINDOW.as_secs_f64() + used) / (CPU_WINDOW + elapsed).as_secs_f64()
            });
            if let Some(namespace) = namespaces.get(&uid) {
                *totals.entry(namespace.clone()).or_default() += Resources {
                    memory: pod.memory,
                    cpu: (cores * 1000.0) as u64,
                };
            }
            self.cpu.insert(uid, (pod.cpu_time, cores));
        }
        totals
    }
}

/// Returns each pod's namespace by UID, from the kubelet's log directories `NAMESPACE_NAME_UID`.
fn namespaces(logs: &Path) -> BTreeMap<String, String> {
    let entries = fs::read_dir(logs).into_iter().flatten().flatten();
    let pods = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let (namespace, rest) = name.split_once('_')?;
        Some((rest.rsplit_once('_')?.1.to_owned(), namespace.to_owned()))
    });
    pods.collect()
}

/// Returns an upper bound that rarely changes, since each change costs a report and a record.
fn with_hysteresis(reported: u64, measured: u64, step: u64) -> u64 {
    let bound = (measured + measured / 16).next_multiple_of(step);
    let is_close = reported <= bound + (bound / 4).max(step);
    if measured > 0 && measured <= reported && is_close {
        reported
    } else {
        bound
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_add_up_by_namespace() {
        let logs = tempfile::tempdir().unwrap();
        for name in ["blog_web-0_a", "blog_db-0_b", "shop_deleted_c"] {
            fs::create_dir(logs.path().join(name)).unwrap();
        }
        let mut meter = Meter::default();
        // Each pod uses one core.
        let mut sample = |time| {
            let pod = PodUsage {
                memory: 100,
                cpu_time: time,
            };
            let pods = ["a", "b", "unknown"].map(|uid| (uid.to_owned(), pod));
            meter.add_up(pods.into(), &namespaces(logs.path()), time)
        };
        let expected = |cpu| BTreeMap::from([("blog".to_owned(), Resources { memory: 200, cpu })]);
        assert_eq!(sample(CPU_WINDOW), expected(0));
        assert_eq!(sample(CPU_WINDOW * 2), expected(1000));
        assert_eq!(sample(CPU_WINDOW * 3), expected(1500));
    }

    #[test]
    fn fluctuations_do_not_change_the_report() {
        let reported =
            [0, 400, 850, 1000, 1001].map(|measured| with_hysteresis(1000, measured, 50));
        assert_eq!(reported, [0, 450, 1000, 1000, 1100]);
    }
}
