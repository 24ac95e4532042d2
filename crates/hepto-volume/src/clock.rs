//! The cluster time, by which backups are dated and their ages are computed.
//!
//! Every response to a master's poll carries the node's own clock. If a majority agrees, the master
//! uses that time and sends it with its next polls. No system clock is changed. Like the system
//! clock, the state is global to the process.

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_base::sync::lock;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_restic::{CLOCK_TOLERANCE, CatalogEntry, ordered_times};
use rustix::time::{ClockId, clock_gettime};

use crate::model::Now;
use crate::requests::MasterTime;

/// Three of the longest poll intervals. The node's clock may have been set since.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(900);
/// How long an agreed time outlasts its majority, as during an outage.
const MAX_AGREEMENT_AGE: Duration = Duration::from_secs(24 * 3600);
/// A slower response is too imprecise a sample.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(10);
/// A larger difference is reported. A delayed poll cannot cause it.
const REPORTED_ERROR: Duration = Duration::from_secs(300);

/// Readings of other clocks, each with this machine's boot time at that instant.
#[derive(Debug, Default)]
struct Clock {
    /// On a master: by node, including this one.
    samples: BTreeMap<String, Now>,
    agreed: Option<Now>,
    /// The last time from a master, with or without a majority.
    master: Option<Now>,
}

/// Returns what the clock of an earlier reading shows now.
fn advance(reading: Option<Now>, local: Now, max_age: Duration) -> Option<Timestamp> {
    let Now { boot, wall } = reading?;
    let age = local.boot.saturating_sub(boot);
    (age <= max_age).then(|| wall + age)
}

fn agree(first: Timestamp, second: Timestamp) -> bool {
    first.abs_diff(second) <= CLOCK_TOLERANCE
}

impl Clock {
    fn time(&self, local: Now) -> Timestamp {
        let agreed = advance(self.agreed, local, MAX_AGREEMENT_AGE);
        agreed
            .filter(|time| !agree(*time, local.wall))
            .unwrap_or(local.wall)
    }

    fn node_times(&self, local: Now) -> impl Iterator<Item = (&str, Timestamp)> {
        self.samples.iter().filter_map(move |(node, sample)| {
            Some((
                node.as_str(),
                advance(Some(*sample), local, MAX_SAMPLE_AGE)?,
            ))
        })
    }

    fn majority(&self, local: Now) -> Option<Timestamp> {
        let mut times: Vec<_> = self.node_times(local).map(|(_, time)| time).collect();
        times.sort_unstable();
        let median = *times.get(times.len() / 2)?;
        let votes = times.iter().filter(|time| agree(**time, median)).count();
        (votes >= 2 && 2 * votes > times.len()).then_some(median)
    }

    fn record(&mut self, node: &str, wall: Timestamp, local: Now) {
        self.samples.insert(node.into(), Now { wall, ..local });
        if let Some(wall) = self.majority(local) {
            self.agreed = Some(Now { wall, ..local });
        }
    }

    fn master_time(&self, local: Now) -> MasterTime {
        MasterTime {
            wall: self.time(local),
            is_agreed: self.majority(local).is_some(),
        }
    }

    fn follow(&mut self, MasterTime { wall, is_agreed }: MasterTime, local: Now) {
        self.master = Some(Now { wall, ..local });
        if is_agreed {
            self.agreed = self.master;
        }
    }

    fn correct(&self, catalog: &mut [CatalogEntry], local: Now) {
        // Even without a majority, a master can decide between this node's clock and the primary's.
        let reference = advance(self.agreed, local, MAX_AGREEMENT_AGE);
        let reference = reference.or(advance(self.master, local, MAX_AGREEMENT_AGE));
        let now = reference
            .filter(|time| !agree(*time, local.wall))
            .unwrap_or(local.wall);
        let own_error = i128::from(local.wall.0) - i128::from(now.0);
        let readings = catalog.iter().map(|entry| {
            let lead = i128::from(entry.time.0) - i128::from(entry.captured.0);
            if (lead - own_error).abs() < lead.abs().min(own_error.abs()) {
                [entry.captured, entry.time]
            } else {
                [entry.time, entry.captured]
            }
        });
        let times = ordered_times(&readings.collect::<Vec<_>>(), now);
        for (entry, time) in catalog.iter_mut().zip(times) {
            entry.time = time;
        }
    }

    fn problems(&self, name: &str, local: Now) -> Vec<Diagnostic> {
        let now = self.time(local);
        let mut times: BTreeMap<_, _> = self.node_times(local).collect();
        times.insert(name, local.wall);
        times.retain(|_, time| time.abs_diff(now) > REPORTED_ERROR);
        let problem = |(node, time): (&str, Timestamp)| {
            let difference = time.abs_diff(now);
            diagnostic!(W_VOLUME_CLOCK, node, difference)
        };
        times.into_iter().map(problem).collect()
    }
}

fn clock() -> MutexGuard<'static, Clock> {
    static CLOCK: LazyLock<Mutex<Clock>> = LazyLock::new(Mutex::default);
    lock(&CLOCK)
}

/// Returns the time since boot. It includes suspend, and all processes share it.
pub fn boot_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).expect("CLOCK_BOOTTIME is not negative")
}

/// Returns the time by this machine's own clocks.
pub fn local() -> Now {
    Now {
        boot: boot_time(),
        wall: Timestamp::now(),
    }
}

/// Returns the system time, unless a majority of the nodes contradicts it. A command knows that
/// once it has queried the nodes.
pub fn now() -> Timestamp {
    clock().time(local())
}

/// Returns the last reading of the majority's time, for a worker process.
pub fn agreed() -> Option<Now> {
    clock().agreed
}

/// Converts a recent reading of the system clock into the cluster time.
pub fn to_cluster_time(time: Timestamp, agreed: Option<Now>, local: Now) -> Timestamp {
    let now = Clock {
        agreed,
        ..Clock::default()
    }
    .time(local);
    now - local.wall.duration_since(time)
}

/// On a master: records a node's own time, from the response to a poll that was sent at `sent`.
pub(crate) fn record(node: &str, time: Timestamp, sent: Duration) {
    let local = local();
    if local.boot.saturating_sub(sent) <= MAX_ROUND_TRIP {
        clock().record(node, time, local);
    }
}

/// On a master: returns the time to send with a poll.
pub(crate) fn master_time() -> MasterTime {
    clock().master_time(local())
}

/// Records the time in a master's poll.
pub fn follow(time: MasterTime) {
    clock().follow(time, local());
}

/// Replaces the arrival times that came from a wrong clock.
pub fn correct_catalog(mut catalog: Vec<CatalogEntry>) -> Vec<CatalogEntry> {
    clock().correct(&mut catalog, local());
    catalog
}

/// Reports the wrong clocks: that of this node, `name`, and on a master those of the others.
pub fn problems(name: &str) -> Vec<Diagnostic> {
    clock().problems(name, local())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixtures::at;

    const RIGHT: u64 = 1_800_000_000;
    const WRONG: [u64; 4] = [0, RIGHT - 3600, RIGHT + 3600, 2 * RIGHT];

    /// The first time is the master's.
    fn polled(times: &[u64]) -> Clock {
        let mut clock = Clock::default();
        for (node, time) in ["mars", "venus", "pluto", "ceres"].iter().zip(times) {
            clock.record(node, Timestamp(*time), at(0, times[0]));
        }
        clock
    }

    #[test]
    fn majority_overrules_any_one_clock() {
        for (wrong, index) in WRONG.into_iter().flat_map(|time| [(time, 0), (time, 2)]) {
            let mut times = [RIGHT; 3];
            times[index] = wrong;
            let master = polled(&times);
            let local = at(5, times[0] + 5);
            assert_eq!(master.time(local).0, RIGHT + 5);
            assert_eq!(master.problems("mars", local).len(), 1);
            let mut node = Clock::default();
            node.follow(master.master_time(local), at(100, wrong));
            assert_eq!(node.time(at(110, wrong + 10)).0, RIGHT + 15);
            for (own, expected) in [(wrong, RIGHT + 5), (RIGHT, RIGHT)] {
                let captured = to_cluster_time(Timestamp(own), node.agreed, at(700, own + 600));
                assert_eq!(captured.0, expected);
            }
            assert_eq!(node.problems("pluto", at(110, wrong + 10)).len(), 1);
            assert_eq!(node.problems("pluto", at(110, RIGHT + 17)), []);
        }
    }

    #[test]
    fn master_without_a_majority_overrules_no_node() {
        for times in [&[0][..], &[0, RIGHT], &[0, RIGHT, RIGHT, 0]] {
            let mut node = Clock::default();
            node.follow(polled(times).master_time(at(0, 0)), at(0, RIGHT + 999));
            assert_eq!(node.time(at(0, RIGHT + 999)).0, RIGHT + 999);
        }
    }

    #[test]
    fn agreement_outlasts_an_outage_for_a_day() {
        let master = polled(&[0, RIGHT, RIGHT]);
        assert_eq!(master.time(at(7200, 7200)).0, RIGHT + 7200);
        assert!(!master.master_time(at(7200, 7200)).is_agreed);
        assert_eq!(master.time(at(90_000, 90_000)).0, 90_000);
    }

    #[test]
    fn master_decides_between_the_backup_node_and_the_primary() {
        let line = serde_json::json!({
            "snapshot": "cd".repeat(32), "time": 0, "captured": 0, "epoch": 1, "primary": "venus",
            "capture_id": "1", "kind": "regular", "consistent": true, "size": 1, "files": 1,
        });
        for wrong in WRONG {
            for (own, primary) in [(wrong, RIGHT), (RIGHT, wrong)] {
                let mut catalog = hepto_restic::decode_catalog(line.to_string().as_bytes());
                catalog[0].time = Timestamp(own);
                catalog[0].captured = Timestamp(primary);
                let mut node = Clock::default();
                node.follow(polled(&[RIGHT]).master_time(at(0, RIGHT)), at(0, own));
                node.correct(&mut catalog, at(9000, own + 9000));
                assert_eq!(catalog[0].time, Timestamp(RIGHT), "{own} {primary}");
            }
        }
    }
}
