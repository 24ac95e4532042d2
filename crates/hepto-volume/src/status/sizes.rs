//! Reports claims that exceed their request, or will soon fill their disk. Their sizes are those
//! of their backups, so no file is read.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::core::placement::World;
use crate::core::view::Found;
use crate::model::growth::{self, DAY};
use crate::model::{Repository, Source};
use crate::quantity::parse_quantity;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// Backups show no current trend once they are this many intervals old, plus [`TRANSFER_TIME`].
const MAX_AGE_INTERVALS: u32 = 3;
const TRANSFER_TIME: Duration = Duration::from_secs(60);

/// A way to estimate growth, and how far ahead it is trusted.
struct Trend {
    bytes_per_day: fn(&Repository) -> Option<u64>,
    horizon: Duration,
}

const TRENDS: [Trend; 2] = [
    Trend {
        bytes_per_day: |repository| growth::recent(&repository.newest),
        horizon: DAY,
    },
    Trend {
        bytes_per_day: |repository| repository.daily_growth,
        horizon: Duration::from_hours(7 * 24),
    },
];

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Disk<'a> {
    node: &'a str,
    is_bulk: bool,
    /// The bytes that volumes can use before the kubelet evicts pods.
    available: u64,
}

/// Returns the warnings about all claims that are being backed up.
pub fn problems(world: World) -> Vec<Diagnostic> {
    let mut problems = Vec::new();
    let mut disks = BTreeMap::<Disk, Vec<&Found>>::new();
    for found in world.view.found.values() {
        // The backups of an excluded claim are out of date.
        if found.volume.claim().is_none() || found.policy.interval.is_none() {
            continue;
        }
        problems.extend(oversize(world, found));
        if let Some(disk) = disk_of(world, found) {
            disks.entry(disk).or_default().push(found);
        }
    }
    for (disk, claims) in &disks {
        let mut trends = TRENDS.iter();
        problems.extend(trends.find_map(|trend| forecast(world, disk, claims, trend)));
    }
    problems
}

fn oversize(world: World, found: &Found) -> Option<Diagnostic> {
    let Source::Claim {
        namespace,
        name,
        capacity,
        ..
    } = &found.volume.source
    else {
        return None;
    };
    let expected = found.policy.expected_size;
    let expected = expected.or_else(|| parse_quantity(capacity))?;
    let size = world.peers.newest(found.volume.id)?.data_bytes();
    (size > expected).then(|| {
        diagnostic!(
            W_VOLUME_OVERSIZE,
            volume = found.volume.name(),
            size = size.div_ceil(MIB),
            expected = expected / MIB,
            namespace,
            claim = name,
            suggestion = format!("{}Gi", size.saturating_mul(2).div_ceil(GIB))
        )
    })
}

/// Returns `None` for a disk that is full already, which its node reports.
fn disk_of<'a>(world: World, found: &'a Found) -> Option<Disk<'a>> {
    let node = found.node.as_deref()?;
    let report = world.peers.report(node)?;
    let is_bulk = found.volume.is_bulk() && report.bulk_available.is_some();
    let available = if is_bulk {
        report.bulk_available
    } else {
        report.available
    };
    Some(Disk {
        node,
        is_bulk,
        available: available.filter(|bytes| *bytes > 0)?,
    })
}

/// The claims of a disk fill it together, and the one that grows fastest is named.
fn forecast(world: World, disk: &Disk, claims: &[&Found], trend: &Trend) -> Option<Diagnostic> {
    let mut rates = Vec::new();
    for found in claims {
        let rate = current_repository(world, found).and_then(trend.bytes_per_day);
        rates.extend(rate.map(|rate| (rate, found)));
    }
    let total = rates.iter().map(|(rate, _)| *rate);
    let total = total.fold(0, u64::saturating_add);
    let (rate, fastest) = rates.into_iter().max_by_key(|(rate, _)| *rate)?;
    let seconds = disk.available.saturating_mul(DAY.as_secs());
    let time = Duration::from_secs(seconds.checked_div(total)?);
    (time <= trend.horizon).then(|| {
        diagnostic!(
            W_VOLUME_GROWTH,
            volume = fastest.volume.name(),
            node = disk.node,
            growth = rate.div_ceil(MIB),
            available = disk.available / MIB,
            time
        )
    })
}

/// Returns the repository with the newest backup, unless backups have stopped.
fn current_repository<'a>(world: World<'a>, found: &Found) -> Option<&'a Repository> {
    let id = found.volume.id;
    let newest = world.peers.newest(id)?;
    let max_age = found.policy.interval? * MAX_AGE_INTERVALS + TRANSFER_TIME;
    // Large growth is uploaded apart, and delays the next backup.
    let primary = world.peers.volume(found.node.as_deref()?, id);
    let is_uploading = primary.is_some_and(|report| !report.facts.first_backups.is_empty());
    if world.now.wall.duration_since(newest.time) > max_age && !is_uploading {
        return None;
    }
    let mut repositories = world.peers.repositories(id).map(|(_, found)| found);
    repositories.find(|repository| repository.newest.first() == Some(newest))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hepto_diagnostic::Code;
    use hepto_kube::storage::{Claim, Cluster, LocalVolume};
    use hepto_sandbox::disk::{BULK_VOLUMES, VOLUMES};

    use super::*;
    use crate::core::node::{Node, Saved};
    use crate::core::peers::Peers;
    use crate::core::view::View;
    use crate::model::fixtures::{at, snapshot};
    use crate::model::{Assignment, FirstBackup, Snapshot, Space, VolumeFacts, VolumeId};

    const INTERVAL_S: u64 = 900;

    /// The node sleepy has the claims and their backups.
    struct Fixture {
        cluster: Cluster,
        node: Node,
        wall: u64,
    }

    impl Fixture {
        fn new(available: u64) -> Fixture {
            let mut node = Node::new("sleepy", Saved::default(), true, 0);
            node.facts.space = Some(Space {
                available,
                capacity: 0,
            });
            Fixture {
                cluster: Cluster::default(),
                node,
                wall: 4 * INTERVAL_S,
            }
        }

        /// Takes the MiB of its backups, oldest first.
        fn add(&mut self, name: &str, request: &str, sizes: [u64; 4]) {
            let claim = Claim {
                namespace: "blog".into(),
                name: name.into(),
                ..Claim::default()
            };
            self.cluster.claims.insert(name.into(), claim);
            let volume = LocalVolume {
                node: Some("sleepy".into()),
                capacity: request.into(),
                path: format!("{VOLUMES}/{name}").into(),
                ..LocalVolume::default()
            };
            self.cluster.volumes.insert(name.into(), volume);
            let view = View::new(Arc::new(self.cluster.clone()));
            let volume = view.found[&VolumeId::of_claim(name)].volume.clone();
            self.node.recover(Assignment::new(volume, "sleepy"));
            let newest = (0..4).rev().map(|index| Snapshot {
                data_size: Some(sizes[index] * MIB),
                // The holes of sparse files take no space.
                size: 1 << 50,
                ..snapshot(name, index as u64 * INTERVAL_S)
            });
            self.facts(name).repository = Some(Repository {
                newest: newest.collect(),
                ..Repository::default()
            });
        }

        fn facts(&mut self, name: &str) -> &mut VolumeFacts {
            let id = VolumeId::of_claim(name);
            self.node.facts.volumes.entry(id).or_default()
        }

        fn annotate(&mut self, name: &str, key: &str, value: &str) {
            let annotations = &mut self.cluster.claims.get_mut(name).unwrap().annotations;
            annotations.insert(format!("hepto-node/{key}"), value.into());
        }

        fn messages(&self, code: Code) -> Vec<String> {
            let now = at(0, self.wall);
            let mut peers = Peers::default();
            peers.0.entry("sleepy".into()).or_default().report = Some(self.node.report(now));
            let view = View::new(Arc::new(self.cluster.clone()));
            let problems = crate::status::cluster(&view, &peers, now).problems;
            let problems = problems.iter().filter(|problem| problem.code() == code);
            problems.map(ToString::to_string).collect()
        }

        #[track_caller]
        fn assert_one(&self, code: Code, parts: &[&str]) {
            let messages = self.messages(code);
            let has_parts = |text: &String| parts.iter().all(|part| text.contains(part));
            assert!(
                messages.len() == 1 && has_parts(&messages[0]),
                "{messages:?}"
            );
        }

        #[track_caller]
        fn assert_none(&self, code: Code) {
            assert_eq!(self.messages(code), [""; 0]);
        }
    }

    #[test]
    fn claim_above_its_request_is_reported_until_its_size_is_accepted() {
        let mut fixture = Fixture::new(100 * GIB);
        fixture.add("data", "50Mi", [300; 4]);
        fixture.add("exact", "50Mi", [50; 4]);
        let parts = ["blog/data", "300 MiB", "50 MiB", "expected-size=1Gi"];
        fixture.assert_one(Code::W_VOLUME_OVERSIZE, &parts);
        fixture.annotate("data", "expected-size", "1Gi");
        fixture.assert_none(Code::W_VOLUME_OVERSIZE);
        for invalid in ["large", "-1", "0", "", "NaN"] {
            fixture.annotate("data", "expected-size", invalid);
            fixture.assert_one(Code::W_VOLUME_OVERSIZE, &parts);
            fixture.assert_one(Code::W_VOLUME_POLICY, &["expected-size"]);
        }
        fixture.annotate("data", "backup", "false");
        fixture.assert_none(Code::W_VOLUME_OVERSIZE);
    }

    #[test]
    fn claims_fill_their_disk_together_and_the_fastest_is_named() {
        let mut fixture = Fixture::new(GIB);
        fixture.add("large", "1Ti", [90_000; 4]);
        fixture.add("logs", "1Ti", [0, 10, 20, 30]);
        fixture.assert_none(Code::W_VOLUME_GROWTH);
        fixture.add("uploads", "1Ti", [0, 6, 12, 18]);
        fixture.assert_one(Code::W_VOLUME_GROWTH, &["blog/logs", "960 MiB", "16 h"]);
    }

    #[test]
    fn bulk_claim_fills_the_bulk_disk_if_there_is_one() {
        let mut fixture = Fixture::new(GIB);
        fixture.add("films", "1Ti", [0, 100, 200, 300]);
        fixture.cluster.volumes.get_mut("films").unwrap().path =
            format!("{BULK_VOLUMES}/films").into();
        fixture.assert_one(Code::W_VOLUME_GROWTH, &["1024 MiB"]);
        fixture.node.facts.bulk_space = Some(Space {
            available: 8 * GIB,
            capacity: 0,
        });
        fixture.assert_one(Code::W_VOLUME_GROWTH, &["8192 MiB"]);
    }

    #[test]
    fn growth_over_days_is_reported_a_week_ahead() {
        for (available, count) in [(6, 1), (8, 0), (0, 0)] {
            let mut fixture = Fixture::new(available * GIB);
            fixture.add("dumps", "1Ti", [5000; 4]);
            let repository = fixture.facts("dumps").repository.as_mut().unwrap();
            repository.daily_growth = Some(GIB);
            assert_eq!(fixture.messages(Code::W_VOLUME_GROWTH).len(), count);
        }
    }

    #[test]
    fn old_backups_show_no_trend_unless_an_upload_delays_the_next() {
        let mut fixture = Fixture::new(GIB);
        fixture.add("logs", "1Ti", [0, 100, 200, 300]);
        fixture.wall += 4 * INTERVAL_S;
        fixture.assert_none(Code::W_VOLUME_GROWTH);
        let upload = FirstBackup {
            done: 0,
            total: 0,
            remaining_s: None,
        };
        fixture.facts("logs").first_backups = [("happy".into(), upload)].into();
        fixture.assert_one(Code::W_VOLUME_GROWTH, &["blog/logs"]);
    }
}
