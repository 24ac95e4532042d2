//! Publishes RTT and bandwidth to the other nodes as Node labels, for people and schedulers that
//! place pods near each other.
//!
//! Labels are compared as integers, and each change is a write to the masters' disks. So values are
//! rounded to steps, with hysteresis at the boundaries.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_base::name::NodeName;
use kube::ResourceExt;
use serde_json::json;

use crate::context::Context;
use crate::reconciler::{Outcome, Reconciler, Requeue};
use crate::state::State;
use crate::{Error, PathMetrics};

/// Followed by the peer's name. The value is an upper bound for the RTT in milliseconds.
const RTT_LABEL_PREFIX: &str = "round-trip-ms.hepto-node/";
/// Followed by the peer's name. The value is a lower bound for the receive rate in Mbit/s.
const BANDWIDTH_LABEL_PREFIX: &str = "mbit-s.hepto-node/";
/// An RTT keeps its step until it is this far outside of it.
const HYSTERESIS_PERCENT: u64 = 20;

/// Updates this node's labels from the metrics of all peers.
/// A failure is not reported, because the labels are only hints.
#[derive(Default)]
pub struct PathLabels;

impl Reconciler for PathLabels {
    const NAME: &'static str = "path-labels";
    /// The label changes.
    type Input = BTreeMap<String, Option<String>>;
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.is_operational()
    }

    fn input(state: &State) -> Self::Input {
        match (state.own_node(), &state.view.path_metrics) {
            (Some(node), Some(peers)) => changes(node.labels(), &state.target.node, peers),
            _ => BTreeMap::new(),
        }
    }

    async fn reconcile(&mut self, context: &Context, labels: &Self::Input) -> Outcome {
        if !labels.is_empty() {
            let patch = json!({ "metadata": { "labels": labels } });
            context.patch_node(&context.target.node, &patch).await?;
            tracing::debug!("published the path metrics to Kubernetes");
        }
        Ok(Requeue::Never)
    }
}

/// Returns the label changes for the node `own`. `None` removes a label.
fn changes(
    labels: &BTreeMap<String, String>,
    own: &str,
    peers: &BTreeMap<NodeName, PathMetrics>,
) -> BTreeMap<String, Option<String>> {
    let number = |label: &String| labels.get(label)?.parse().ok();
    // A pod that should be near this node may also run on it.
    let mut updates = vec![(format!("{RTT_LABEL_PREFIX}{own}"), 0)];
    for (node, metrics) in peers {
        if let Some(rtt) = metrics.rtt {
            let label = format!("{RTT_LABEL_PREFIX}{node}");
            let step = rtt_step(rtt, number(&label));
            updates.push((label, step));
        }
        let label = format!("{BANDWIDTH_LABEL_PREFIX}{node}");
        // Never lower the bandwidth: a rate that was reached once is still possible.
        if let Some(step) = bandwidth_step(metrics.peak_receive_rate).max(number(&label)) {
            updates.push((label, step));
        }
    }
    updates.retain(|(label, step)| number(label) != Some(*step));
    let updates = updates
        .into_iter()
        .map(|(label, step)| (label, Some(step.to_string())));
    let removed = labels.keys().filter(|label| {
        let kinds = [RTT_LABEL_PREFIX, BANDWIDTH_LABEL_PREFIX];
        let node = kinds.iter().find_map(|kind| label.strip_prefix(kind));
        node.is_some_and(|node| node != own && !peers.contains_key(node))
    });
    removed
        .map(|label| (label.clone(), None))
        .chain(updates)
        .collect()
}

/// Rounds an RTT up to a step in milliseconds. `current` is its previous step.
fn rtt_step(rtt: Duration, current: Option<u64>) -> u64 {
    let micros = u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX);
    let step = |micros: u64| steps().find(|step| step.saturating_mul(1000) >= micros);
    let lowest = step(micros / 100 * (100 - HYSTERESIS_PERCENT));
    let highest = step(micros.saturating_add(micros / 100 * HYSTERESIS_PERCENT));
    match current {
        Some(current) if lowest <= Some(current) && Some(current) <= highest => current,
        _ => step(micros).unwrap_or(u64::MAX),
    }
}

/// Rounds bits per second down to a step in Mbit/s. Returns `None` below the first step.
fn bandwidth_step(bits: u64) -> Option<u64> {
    steps().take_while(|step| step * 1_000_000 <= bits).last()
}

/// 1, 2, 5, 10, 20, 50 and so on.
fn steps() -> impl Iterator<Item = u64> {
    (0..12).flat_map(|power| [1, 2, 5].map(|step| step * 10_u64.pow(power)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fixture::name;

    const MS: Duration = Duration::from_millis(1);

    /// A peer's name, RTT and receive rate in Mbit/s.
    type Peer = (&'static str, Option<Duration>, u64);

    fn metrics(&(node, rtt, mbit): &Peer) -> (NodeName, PathMetrics) {
        let metrics = PathMetrics {
            rtt,
            peak_receive_rate: mbit * 1_000_000,
        };
        (name(node), metrics)
    }

    /// Applies the changes, and returns the labels as space-separated `name=number`.
    fn apply(labels: &mut BTreeMap<String, String>, peers: &[Peer]) -> String {
        for (label, number) in changes(labels, "mars", &peers.iter().map(metrics).collect()) {
            match number {
                Some(number) => labels.insert(label, number),
                None => labels.remove(&label),
            };
        }
        let labels = labels
            .iter()
            .map(|(label, value)| format!("{label}={value}"));
        let text = labels.collect::<Vec<_>>().join(" ");
        text.replace(RTT_LABEL_PREFIX, "ms/")
            .replace(BANDWIDTH_LABEL_PREFIX, "mbit/")
    }

    #[test]
    fn labels_track_metrics_and_drop_removed_peers() {
        let mut labels = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
        let first = [("venus", Some(13 * MS), 23), ("pluto", None, 0)];
        assert_eq!(
            apply(&mut labels, &first),
            "a=b mbit/venus=20 ms/mars=0 ms/venus=20"
        );
        let quiet = [("venus", None, 1), ("pluto", Some(MS / 3), 0)];
        assert_eq!(
            apply(&mut labels, &quiet),
            "a=b mbit/venus=20 ms/mars=0 ms/pluto=1 ms/venus=20"
        );
        assert!(changes(&labels, "mars", &quiet.iter().map(metrics).collect()).is_empty());
        let one = [("pluto", None, 0)];
        assert_eq!(apply(&mut labels, &one), "a=b ms/mars=0 ms/pluto=1");
    }

    #[test]
    fn rtt_step_has_hysteresis() {
        assert_eq!(rtt_step(20 * MS, None), 20);
        assert_eq!(rtt_step(21 * MS, None), 50);
        assert_eq!(rtt_step(21 * MS, Some(20)), 20);
        assert_eq!(rtt_step(19 * MS, Some(50)), 50);
        assert_eq!(rtt_step(30 * MS, Some(20)), 50);
        assert_eq!(rtt_step(9 * MS, Some(50)), 10);
        assert_eq!(rtt_step(Duration::ZERO, None), 1);
        assert_eq!(
            rtt_step(21 * MS, Some(7)),
            50,
            "the previous value is not a step"
        );
    }

    #[test]
    fn bandwidth_rounds_down() {
        let steps = [999_999, 1_000_000, 49_000_000, 1_100_000_000].map(bandwidth_step);
        assert_eq!(steps, [None, Some(1), Some(20), Some(1000)]);
    }
}
