//! Metrics of the node itself.

use super::{Metric, from_bool, from_seconds, gauge, gauge_by, metric};
use crate::metrics::text::Kind;
use crate::report::{LinkState, Status};

pub(super) fn collect(status: &Status) -> Vec<Metric> {
    let uplink = &status.network.uplink;
    let mut problems = std::collections::BTreeMap::new();
    for problem in &status.problems {
        let code = problem.code();
        let kind = if code.is_hint() { "hint" } else { "problem" };
        let labels = vec![code.to_string(), kind.to_owned()];
        *problems.entry(labels).or_insert(0.0) += 1.0;
    }
    let is_up = uplink.state == LinkState::Up;
    let role = status.role.to_string();
    let info_labels = [&status.cluster, &status.node, &role, &status.version];
    vec![
        metric(
            Kind::Info,
            "hepto_node",
            &["cluster", "node", "role", "version"],
            "The node's cluster, name, role and version.",
            vec![(info_labels.map(Clone::clone).to_vec(), 1.0)],
        ),
        gauge(
            "hepto_node_ready",
            "Whether all configured components of this node are ready.",
            from_bool(status.ready),
        ),
        gauge(
            "hepto_node_uptime_seconds",
            "Time since the supervisor started or reloaded.",
            from_seconds(status.uptime_s),
        ),
        gauge_by(
            "hepto_node_problems",
            &["code", "kind"],
            "Current problems by message code; those of kind `hint` need no alert.",
            problems.into_iter().collect(),
        ),
        gauge_by(
            "hepto_uplink_up",
            &["parent"],
            "Whether the host's interface exists and is up.",
            vec![(vec![uplink.parent.clone()], from_bool(is_up))],
        ),
    ]
}
