//! The label with which a paused node notifies the masters.
//!
//! The node sets it after its k3s has stopped, directly on a master's API server, and removes it
//! when its k3s is healthy again.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use k8s_openapi::api::core::v1::Node;
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::context::Context;
use crate::error::{NOT_FOUND, tolerate};
use crate::node::NodeExt;
use crate::reconciler::{Outcome, Reconciler, Requeue};
use crate::state::State;
use crate::{Error, K3sState, client};

/// Its value is the start of the pause, in seconds since 1970.
const LABEL: &str = "hepto-node/paused-since";
/// A kubelet that reports this long after the start of a pause was resumed by a release that does
/// not remove the label. Both times are from the paused node's clock.
const STALE_AFTER: Duration = Duration::from_secs(600);

/// Sets and removes the label of this node.
#[derive(Default)]
pub struct PauseLabel {
    /// The start of the pause that the label was last set for.
    published: Option<SystemTime>,
}

/// The pending change.
#[derive(PartialEq, Eq)]
pub enum Update {
    None,
    /// With the masters to send it to.
    Set(SystemTime, Vec<SocketAddr>),
    Remove,
}

impl Reconciler for PauseLabel {
    const NAME: &'static str = "pause-label";
    type Input = Update;
    type Error = Error;

    fn is_active(state: &State) -> bool {
        matches!(state.k3s, K3sState::Paused(_)) || state.is_operational()
    }

    fn input(state: &State) -> Update {
        match (state.k3s, state.own_node()) {
            (K3sState::Paused(since), _) => Update::Set(since, state.live_masters()),
            (_, Some(node)) if node.labels().contains_key(LABEL) => Update::Remove,
            _ => Update::None,
        }
    }

    async fn reconcile(&mut self, context: &Context, update: &Update) -> Outcome {
        let (api, since) = match update {
            Update::Set(since, masters) if self.published != Some(*since) => {
                (Api::all(context.client_for(masters.clone())), Some(*since))
            }
            Update::Remove => (context.nodes(), None),
            Update::Set(..) | Update::None => return Ok(Requeue::Never),
        };
        let value = since.map(|since| {
            let elapsed = since.duration_since(SystemTime::UNIX_EPOCH);
            elapsed.unwrap_or_default().as_secs().to_string()
        });
        let patch = json!({ "metadata": { "labels": { LABEL: value } } });
        let patched = client::patch(&api, &context.target.node, &patch).await;
        tolerate(&[NOT_FOUND], patched)?;
        self.published = since;
        Ok(Requeue::Never)
    }
}

/// Returns the start of the node's pause, if it is paused.
pub fn paused_since(node: &Node) -> Option<SystemTime> {
    // Any node can write the label. 32 bits keep the time printable.
    let seconds: u32 = node.labels().get(LABEL)?.parse().ok()?;
    let since = Duration::from_secs(seconds.into());
    let ready = node.true_condition("Ready");
    let heartbeat = ready.and_then(|ready| ready.last_heartbeat_time.as_ref());
    let heartbeat = heartbeat.and_then(|time| u64::try_from(time.0.as_second()).ok());
    let is_stale =
        heartbeat.is_some_and(|heartbeat| Duration::from_secs(heartbeat) > since + STALE_AFTER);
    (!is_stale).then(|| SystemTime::UNIX_EPOCH + since)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_paused(label: &str, ready: &str, heartbeat: &str) -> bool {
        let node = json!({
            "metadata": { "name": "venus", "labels": { LABEL: label } },
            "status": { "conditions": [{ "type": "Ready", "status": ready, "lastHeartbeatTime": heartbeat }] },
        });
        paused_since(&serde_json::from_value(node).unwrap()).is_some()
    }

    /// 2023-11-14T22:13:20Z.
    const SINCE: &str = "1700000000";

    #[test]
    fn node_is_paused_before_kubernetes_marks_it_not_ready() {
        assert!(is_paused(SINCE, "True", "2023-11-14T22:13:30Z"));
        assert!(is_paused(SINCE, "Unknown", "2023-11-14T22:13:30Z"));
    }

    #[test]
    fn label_of_a_running_node_is_ignored() {
        assert!(!is_paused(SINCE, "True", "2023-11-15T08:00:00Z"));
    }

    #[test]
    fn malformed_label_is_ignored() {
        for label in ["", "yesterday", "18446744073709551615"] {
            assert!(
                !is_paused(label, "Unknown", "2023-11-14T22:13:30Z"),
                "{label}"
            );
        }
    }
}
