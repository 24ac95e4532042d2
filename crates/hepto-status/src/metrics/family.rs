//! The metric families: their stable names and the source of their values. A test checks that
//! `docs/reference/metrics.md` lists the same ones.

mod application;
mod ddns;
mod ingress;
mod k3s;
mod limits;
mod master_snapshot;
mod mesh;
mod node;
mod peer;
mod shaping;
mod volume;

use hepto_base::Seconds;

use super::text::{Family, Kind};
use crate::report::{PeerStatus, Status};

/// Bounds the number of per-peer series. A cluster cannot have more members.
const MAX_PEERS: usize = 256;

/// The label names.
type Labels = &'static [&'static str];
/// The label values and the sample value.
type Sample = (Vec<String>, f64);
/// A family and its current samples. Families without samples are omitted from the output.
type Metric = (Family, Vec<Sample>);

/// Renders all metrics in the OpenMetrics text format.
pub fn text(status: &Status, peers: &[PeerStatus]) -> String {
    let mut out = String::new();
    for (family, samples) in all(status, peers) {
        family.write(&mut out, samples);
    }
    out + "# EOF\n"
}

fn all(status: &Status, peers: &[PeerStatus]) -> Vec<Metric> {
    let mut metrics = node::collect(status);
    metrics.extend(mesh::collect(&status.mesh));
    metrics.extend(peer::collect(&peers[..peers.len().min(MAX_PEERS)]));
    metrics.push(ddns::collect(status.ddns.as_ref()));
    metrics.extend(ingress::collect(status.ingress.as_ref()));
    metrics.extend(k3s::collect(status));
    metrics.extend(master_snapshot::collect(status));
    metrics.extend(volume::collect(status));
    metrics.extend(application::collect(status));
    metrics.extend(limits::collect(&status.limits));
    metrics.extend(limits::bandwidth(&status.limits));
    metrics.extend(shaping::collect(&status.limits.shaping));
    metrics
}

fn metric(
    kind: Kind,
    name: &'static str,
    labels: Labels,
    help: &'static str,
    samples: Vec<Sample>,
) -> Metric {
    let family = Family {
        name,
        kind,
        labels,
        help,
    };
    (family, samples)
}

fn gauge_by(name: &'static str, labels: Labels, help: &'static str, values: Vec<Sample>) -> Metric {
    metric(Kind::Gauge, name, labels, help, values)
}

fn counter_by(name: &'static str, labels: Labels, help: &'static str, sums: Vec<Sample>) -> Metric {
    metric(Kind::Counter, name, labels, help, sums)
}

fn gauge(name: &'static str, help: &'static str, value: impl Into<Option<f64>>) -> Metric {
    gauge_by(name, &[], help, unlabelled(value.into()))
}

fn counter(name: &'static str, help: &'static str, value: impl Into<Option<f64>>) -> Metric {
    counter_by(name, &[], help, unlabelled(value.into()))
}

/// Returns one unlabelled sample, or none if the value is unknown.
fn unlabelled(value: Option<f64>) -> Vec<Sample> {
    value.into_iter().map(|value| (Vec::new(), value)).collect()
}

/// Converts a boolean to 1 or 0.
fn from_bool(value: bool) -> f64 {
    f64::from(u8::from(value))
}

/// Converts a duration.
fn from_seconds(time: Seconds) -> f64 {
    from_count(time.0)
}

/// Converts a count. Exact up to 2^53, like every Prometheus value.
fn from_count(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::report::testing::{named_peer, sample};
    use crate::report::{AnchorContact, Role};

    fn file(path: &str) -> String {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        fs::read_to_string(root.join(path)).expect("repository file")
    }

    fn sample_metrics() -> Vec<Metric> {
        all(&sample(), &[])
    }

    fn sample_names() -> BTreeSet<String> {
        let metrics = sample_metrics().into_iter();
        metrics.map(|(family, _)| family.sample()).collect()
    }

    #[test]
    fn reference_lists_exactly_these_metrics() {
        let row = |(family, _): Metric| {
            let labels: Vec<String> = family
                .labels
                .iter()
                .map(|label| format!("`{label}`"))
                .collect();
            let name = family.sample();
            let kind = family.kind.as_str();
            format!(
                "| `{name}` | {kind} | {} | {} |",
                labels.join(", "),
                family.help
            )
        };
        let expected: Vec<String> = sample_metrics().into_iter().map(row).collect();
        let text = file("docs/reference/metrics.md");
        let found: Vec<&str> = text
            .lines()
            .filter(|line| line.starts_with("| `hepto_"))
            .collect();
        assert_eq!(
            found,
            expected,
            "docs/reference/metrics.md should have\n{}",
            expected.join("\n")
        );
    }

    #[test]
    fn released_metrics_keep_their_names_and_labels() {
        let current: Vec<Family> = sample_metrics()
            .into_iter()
            .map(|(family, _)| family)
            .collect();
        for release in hepto_tests::releases() {
            for line in hepto_tests::read_list(&release, "metrics.txt") {
                let words: Vec<&str> = line.split(' ').collect();
                let [name, kind, labels @ ..] = &words[..] else {
                    panic!("{line} lacks a name or a type");
                };
                let family = current.iter().find(|family| family.sample() == *name);
                let family = family.unwrap_or_else(|| panic!("{name} is gone"));
                assert_eq!(family.kind.as_str(), *kind, "{name}");
                let removed = labels.iter().find(|label| !family.labels.contains(label));
                assert_eq!(removed, None, "a label of {name}");
            }
        }
    }

    #[test]
    fn sample_names_are_unique_and_well_formed() {
        assert_eq!(sample_names().len(), sample_metrics().len());
        for (family, samples) in sample_metrics() {
            assert!(
                family.name.starts_with("hepto_") && family.help.ends_with('.'),
                "{family:?}"
            );
            let has_all_labels = |(labels, _): &Sample| labels.len() == family.labels.len();
            assert!(samples.iter().all(has_all_labels), "{family:?}");
        }
    }

    #[test]
    fn dashboard_and_rules_use_existing_metrics() {
        let known = sample_names();
        for path in [
            "dist/grafana/hepto.json",
            "dist/prometheus/hepto.rules.yaml",
        ] {
            let text = file(path);
            let words =
                text.split(|c: char| !(c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_'));
            let used: BTreeSet<String> = words
                .filter(|word| word.starts_with("hepto_"))
                .map(str::to_owned)
                .collect();
            assert!(used.len() >= 5, "{path} uses {used:?}");
            let unknown: Vec<_> = used.difference(&known).collect();
            assert!(unknown.is_empty(), "{path} uses {unknown:?}");
        }
        let dashboard: serde_json::Value =
            serde_json::from_str(&file("dist/grafana/hepto.json")).expect("JSON");
        assert!(
            dashboard["panels"]
                .as_array()
                .is_some_and(|panels| !panels.is_empty())
        );
    }

    fn has(status: &Status, sample: &str) -> bool {
        text(status, &[])
            .lines()
            .any(|line| line.starts_with(sample))
    }

    #[test]
    fn anchor_metric_is_absent_until_first_query() {
        let mut status = sample();
        let anchor = "hepto_mesh_anchor_answers{anchor=\"sleepy.example.org:51820\"}";
        assert!(!has(&status, anchor));
        status.mesh.anchors[1].state = AnchorContact::Unresponsive;
        assert!(has(&status, &format!("{anchor} 0")));
    }

    #[test]
    fn only_masters_export_wanted_snapshot_copies() {
        let mut status = sample();
        let snapshot = status
            .master_snapshot
            .as_mut()
            .expect("sample has snapshots");
        snapshot.wanted = 0;
        snapshot.last = None;
        snapshot.age_s = None;
        assert!(has(&status, "hepto_snapshot_copies_wanted 0"));
        assert!(has(&status, "hepto_snapshot_interval_seconds 21600"));
        assert!(
            !has(&status, "hepto_snapshot_copies "),
            "no snapshot exists yet"
        );
        status.role = Role::Agent;
        assert!(!has(&status, "hepto_snapshot_copies_wanted"));
    }

    #[test]
    fn renders_sample_status() {
        insta::assert_snapshot!(text(&sample(), &[]));
    }

    #[test]
    fn series_are_bounded() {
        let peer = |number: u32| named_peer(&format!("node{number}"));
        let peers: Vec<PeerStatus> = (0..300).map(peer).collect();
        let text = text(&sample(), &peers);
        let series = text
            .lines()
            .filter(|line| line.starts_with("hepto_peer_session{"));
        assert_eq!(series.count(), MAX_PEERS);
    }
}
