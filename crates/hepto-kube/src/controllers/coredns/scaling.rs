//! Decides the number of CoreDNS replicas.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use tokio::time::Instant;

use crate::node::{CONTROL_PLANE_LABEL, NodeExt};

/// A home that is offline for less than this keeps its replica, and has DNS as soon as it is back.
const SCALE_DOWN_DELAY: Duration = Duration::from_secs(600);
/// Taints that k3s's CoreDNS tolerates.
const TOLERATED: [&str; 2] = ["CriticalAddonsOnly", CONTROL_PLANE_LABEL];

/// Tracks since when CoreDNS has had too many replicas.
#[derive(Debug, Default)]
pub struct Scaler {
    excess_since: Option<Instant>,
}

impl Scaler {
    pub fn should_scale(&mut self, current: usize, wanted: usize, now: Instant) -> bool {
        if wanted == 0 || current <= wanted {
            self.excess_since = None;
            return wanted > current;
        }
        let since = *self.excess_since.get_or_insert(now);
        now.saturating_duration_since(since) >= SCALE_DOWN_DELAY
    }
}

/// Returns whether CoreDNS can be scheduled here. Offline and cordoned nodes have taints too.
pub fn can_run_dns(node: &Node) -> bool {
    let mut taints = node.taints().iter();
    taints
        .all(|taint| taint.effect == "PreferNoSchedule" || TOLERATED.contains(&taint.key.as_str()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn scale_down_is_delayed() {
        let mut scaler = Scaler::default();
        let start = Instant::now();
        assert!(scaler.should_scale(1, 3, start));
        assert!(!scaler.should_scale(3, 3, start));
        assert!(!scaler.should_scale(3, 2, start));
        assert!(!scaler.should_scale(3, 3, start + SCALE_DOWN_DELAY / 2));
        assert!(!scaler.should_scale(3, 2, start + SCALE_DOWN_DELAY));
        assert!(scaler.should_scale(3, 2, start + 2 * SCALE_DOWN_DELAY));
        assert!(!scaler.should_scale(1, 0, start + 9 * SCALE_DOWN_DELAY));
    }

    #[test]
    fn untolerated_taint_excludes_node() {
        let can_run = |taints: Value| {
            let node = json!({ "spec": { "taints": taints } });
            can_run_dns(&serde_json::from_value(node).expect("a node"))
        };
        assert!(can_run(json!([])));
        for (key, effect, expected) in [
            ("node-role.kubernetes.io/control-plane", "NoSchedule", true),
            ("slow", "PreferNoSchedule", true),
            ("node.kubernetes.io/unreachable", "NoSchedule", false),
            ("node.kubernetes.io/unschedulable", "NoSchedule", false),
        ] {
            let taints = json!([{ "key": key, "effect": effect }]);
            assert_eq!(can_run(taints), expected, "{key}");
        }
    }
}
