//! Measures the node's current CPU usage.

use std::path::Path;
use std::time::{Duration, Instant};

use hepto_sandbox::limits::usage;

/// The last CPU time sample, and the usage in the interval before it.
#[derive(Debug, Default)]
pub struct CpuUsage {
    last_sample: Option<(Instant, Duration)>,
    millicores: Option<u64>,
}

impl CpuUsage {
    /// Takes a sample, and computes the usage since the previous one.
    pub fn sample(&mut self, run_directory: &Path) {
        self.record(usage(run_directory).cpu_time, Instant::now());
    }

    fn record(&mut self, used: Option<Duration>, now: Instant) {
        let before = self.last_sample;
        // If nothing runs, a sandbox that starts before the next sample counts from zero.
        self.last_sample = Some((now, used.unwrap_or_default()));
        self.millicores = before.zip(used).and_then(|((at, before), used)| {
            // A recreated sandbox counts from zero.
            let used = used.checked_sub(before)?.as_micros() * 1000;
            u64::try_from(used / (now - at).as_micros().max(1)).ok()
        });
    }

    /// Thousandths of one CPU. `None` before the second sample, and while nothing runs.
    pub fn millicores(&self) -> Option<u64> {
        self.millicores
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_the_increase_since_the_last_sample() {
        let start = Instant::now();
        let mut cpu_usage = CpuUsage::default();
        let mut after = |seconds, used_us: Option<u64>| {
            cpu_usage.record(
                used_us.map(Duration::from_micros),
                start + Duration::from_secs(seconds),
            );
            cpu_usage.millicores()
        };
        assert_eq!(after(0, Some(7_000_000)), None);
        assert_eq!(after(30, Some(52_000_000)), Some(1500));
        assert_eq!(
            after(60, Some(1_000_000)),
            None,
            "the sandbox was recreated"
        );
        assert_eq!(after(90, Some(1_000_000)), Some(0));
        assert_eq!(after(120, None), None, "nothing runs");
    }
}
