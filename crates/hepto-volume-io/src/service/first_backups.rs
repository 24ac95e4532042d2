//! Tracks the large first backups and imports, which are uploaded apart from their namespaces. It
//! does no I/O and reads no clock.
//!
//! Such an upload, a **seed**, creates no snapshot. Its volume joins the namespace's backups to
//! that node once it is complete. Nothing is stored: after a restart, the next backup finds what is
//! left.

use std::time::Duration;

use hepto_base::Seconds;
use hepto_volume::core::node::Capture;
use hepto_volume::model::{FirstBackup, Progress, VolumeId};

use super::backup_schedule::Retry;

/// Buffers distort the rate of a shorter time.
const MIN_SAMPLE_TIME: Duration = Duration::from_secs(60);
/// The rate is the average of the last one to two of these periods, with any interruptions.
const SAMPLE_PERIOD: Duration = Duration::from_secs(3600);

/// Each has its interval, or the boot time at which it is due.
pub type Captures = Vec<(Capture, Duration)>;

/// The upload of one volume to one node.
pub struct Seed {
    pub volume: VolumeId,
    pub to: String,
    is_complete: bool,
    pub retry: Retry,
    /// The boot time and the bytes done, at the start of the previous and the current period.
    samples: Option<[(Duration, u64); 2]>,
}

impl Seed {
    /// Records the progress, and estimates the remaining time.
    pub fn advance(&mut self, Progress { done, total }: Progress, boot: Duration) -> FirstBackup {
        let [previous, current] = self.samples.get_or_insert([(boot, done); 2]);
        if boot >= current.0 + SAMPLE_PERIOD {
            *previous = std::mem::replace(current, (boot, done));
        }
        let elapsed = boot - previous.0;
        let sent = done.saturating_sub(previous.1);
        let rate = sent / elapsed.as_secs().max(1);
        let remaining_s = if elapsed < MIN_SAMPLE_TIME {
            None
        } else {
            total.saturating_sub(done).checked_div(rate).map(Seconds)
        };
        FirstBackup {
            done,
            total,
            remaining_s,
        }
    }

    /// Puts the seed behind those that are waiting.
    pub fn finish_slice(&mut self, is_last: bool, boot: Duration) {
        self.is_complete = is_last;
        self.retry = Retry::new(0, boot);
    }
}

/// Each lasts until its volume has a new snapshot on its node.
#[derive(Default)]
pub struct Seeds(pub Vec<Seed>);

impl Seeds {
    pub fn add(&mut self, volume: VolumeId, to: &str) {
        self.0.push(Seed {
            volume,
            to: to.into(),
            is_complete: false,
            retry: Retry::default(),
            samples: None,
        });
    }

    pub fn get(&mut self, volume: VolumeId, to: &str) -> Option<&mut Seed> {
        (self.0.iter_mut()).find(|seed| seed.volume == volume && seed.to == to)
    }

    /// Takes the volumes with incomplete seeds out of the regular backups. Returns those backups,
    /// and the seeds.
    pub fn split(&self, mut captures: Captures) -> (Captures, Captures) {
        let mut seeds = Vec::new();
        for seed in self.0.iter().filter(|seed| !seed.is_complete) {
            for (capture, _) in &mut captures {
                let position = (capture.volumes.iter()).position(|(id, _)| *id == seed.volume);
                if capture.to == seed.to
                    && let Some(position) = position
                {
                    let mut alone = capture.clone();
                    alone.volumes = vec![capture.volumes.remove(position)];
                    seeds.push((alone, seed.retry.due(Duration::MAX)));
                }
            }
        }
        captures.retain(|(capture, _)| !capture.volumes.is_empty());
        (captures, seeds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_ignores_earlier_uploads_and_includes_recent_interruptions() {
        let mut seeds = Seeds::default();
        seeds.add(VolumeId::of_claim("uid"), "happy");
        let mut estimate = |seconds, megabytes: u64| {
            let done = megabytes << 20;
            let total = 500_000 << 20;
            let boot = Duration::from_secs(seconds);
            seeds.0[0]
                .advance(Progress { done, total }, boot)
                .remaining_s
                .map(|remaining| remaining.0)
        };
        // It resumes after a restart, at 2 MB/s.
        assert_eq!(estimate(0, 100_000), None);
        assert_eq!(estimate(10, 100_020), None);
        assert_eq!(estimate(1000, 102_000), Some(199_000));
        // It was interrupted half of the time.
        assert_eq!(estimate(4000, 104_000), Some(396_000));
        assert_eq!(estimate(8000, 112_000), Some(194_000));
        assert_eq!(estimate(12_000, 112_000), None);
    }
}
