//! Marks the pods of a lost node as not Ready, long before Kubernetes would.
//!
//! Services then stop using those pods, and an operator promotes a replica. The Node stays as it is,
//! so no pod is evicted earlier. If the node returns, its kubelet corrects the pods' status.
//!
//! Every master does this, since the leader may be the lost node. It needs two independent signs: the
//! mesh does not reach the node, and the kubelet has not renewed its Lease through any master.
//! Clocks may differ, so the Lease's age is the time since this master received its current version.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::Ready;
use crate::cache::{Detail, Objects};
use crate::client::patch_status;
use crate::context::{Change, Context};
use crate::error::{NOT_FOUND, tolerate};
use crate::node::NodeExt;
use crate::ready::means_ready;
use crate::reconciler::{Outcome, Reconciler, Requeue};
use crate::state::State;
use crate::{Error, Role};

/// After the mesh has given up on a node. It outlasts a reload and a change of the public address.
const OUTAGE_TIME: Duration = Duration::from_secs(10);
/// After this master's own outage or start, the other nodes need time to reach it again.
const RECONNECT_TIME: Duration = Duration::from_secs(90);
/// How late a renewal may be. A kubelet renews four times within the lease duration.
const RENEWAL_SLACK: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Keeps the watch of the Leases running, so that their ages are known when an outage starts.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

/// What a master knows about a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    zone: Option<String>,
    is_ready: bool,
}

/// The Nodes by name, and the names that the mesh reaches.
#[derive(Clone, PartialEq)]
pub struct Input {
    nodes: BTreeMap<String, Observation>,
    /// The nodes that the mesh reaches.
    reachable: BTreeSet<String>,
}

/// Updates the status of pods.
#[derive(Default)]
pub struct LostNodes {
    /// The last known ones: a master without a quorum has no cache.
    nodes: BTreeMap<String, Observation>,
    /// Since when this master has reached another home.
    connected_since: Option<Instant>,
    /// Since when each node has been unreachable. `None` once its pods are marked.
    outages: BTreeMap<String, Option<Instant>>,
    /// This master reaches no other home.
    is_isolated: bool,
    /// The last known renewal of each unreachable node's Lease.
    renewals: BTreeMap<String, Renewal>,
}

struct Renewal {
    version: String,
    received_at: Instant,
}

impl Reconciler for LostNodes {
    const NAME: &'static str = "lost nodes";
    type Input = Input;
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.target.role == Role::Master
    }

    fn input(state: &State) -> Input {
        let nodes = state.cached_nodes().iter().map(|node| {
            let observation = Observation {
                zone: node.zone().map(str::to_owned),
                is_ready: node.is_ready(),
            };
            (node.name().to_owned(), observation)
        });
        let reachable = state.view.homes.iter().flatten();
        Input {
            nodes: nodes.collect(),
            reachable: reachable.map(ToString::to_string).collect(),
        }
    }

    async fn reconcile(&mut self, context: &Context, input: &Input) -> Outcome {
        let due = self.update(input, Instant::now());
        if input.nodes.is_empty() || self.connected_since.is_none() {
            // No kubelet can renew its Lease while the API is down.
            self.renewals.clear();
            return Ok(Requeue::Never);
        }
        self.renewals.retain(|node, _| due.contains(node));
        let watched = context.cache.watched(LEASES, Detail::Metadata).await;
        let watched = watched.ok().flatten().unwrap_or_default();
        for node in due {
            // The read is linearizable, so a stalled watch is no missed renewal.
            let now = Instant::now();
            let leases = Api::<Lease>::namespaced(context.client.clone(), "kube-node-lease");
            let lease = tolerate(&[NOT_FOUND], leases.get(&node).await)?;
            if lease.is_some_and(|lease| self.is_overdue(&lease, &watched, now)) {
                mark_pods(context, &node).await?;
                self.outages.insert(node, None);
            }
        }
        Ok(match self.outages.values().any(Option::is_some) {
            true => Requeue::After(POLL_INTERVAL),
            false => Requeue::After(IDLE_INTERVAL),
        })
    }
}

impl LostNodes {
    /// Returns the nodes that count as lost if their Lease is overdue.
    fn update(&mut self, Input { nodes, reachable }: &Input, now: Instant) -> Vec<String> {
        if !nodes.is_empty() {
            self.nodes.clone_from(nodes);
        }
        let zones = reachable
            .iter()
            .filter_map(|name| self.nodes.get(name)?.zone.as_ref());
        let is_isolated = zones.collect::<BTreeSet<_>>().len() < 2;
        if self.is_isolated && !is_isolated {
            self.connected_since = None;
        }
        self.is_isolated = is_isolated;
        if is_isolated && !self.has_lost_only_other_home(now) {
            self.connected_since = None;
            self.outages.clear();
            return Vec::new();
        }
        let is_settled = now >= *self.connected_since.get_or_insert(now) + RECONNECT_TIME;
        let is_lost = |name: &String| {
            !reachable.contains(name) && self.nodes.get(name).is_some_and(|node| node.is_ready)
        };
        self.outages.retain(|name, _| is_lost(name));
        let mut due = Vec::new();
        for name in self.nodes.keys().filter(|name| is_lost(name)) {
            let since = self.outages.entry(name.clone()).or_insert(Some(now));
            if is_settled && since.is_some_and(|since| now >= since + OUTAGE_TIME) {
                due.push(name.clone());
            }
        }
        due
    }

    /// With two homes, a master cannot tell whose uplink has failed. Kubernetes replaces the other
    /// home's pods in either case.
    fn has_lost_only_other_home(&self, now: Instant) -> bool {
        let zones: BTreeSet<_> = self
            .nodes
            .values()
            .filter_map(|node| node.zone.as_ref())
            .collect();
        zones.len() == 2
            && self
                .connected_since
                .is_some_and(|since| now >= since + RECONNECT_TIME)
    }

    /// `read_at` is the start of the request that returned `lease`.
    fn is_overdue(&mut self, lease: &Lease, watched: &Objects, read_at: Instant) -> bool {
        let node = lease.name_any();
        let version = lease.resource_version().unwrap_or_default();
        if self
            .renewals
            .get(&node)
            .is_none_or(|known| known.version != version)
        {
            let cached = watched.iter().find(|cached| {
                cached.version.name == node && cached.version.resource_version == version
            });
            let received_at = cached.map_or_else(Instant::now, |cached| cached.received_at);
            self.renewals.insert(
                node.clone(),
                Renewal {
                    version,
                    received_at,
                },
            );
        }
        let Some(seconds) = lease
            .spec
            .as_ref()
            .and_then(|spec| spec.lease_duration_seconds)
        else {
            return false;
        };
        let interval = Duration::from_secs(seconds.unsigned_abs().into()) / 4;
        read_at > self.renewals[&node].received_at + interval + RENEWAL_SLACK
    }
}

/// Returns `None` if the pod is not Ready.
fn status_patch(pod: &Pod, now: Timestamp) -> Option<Value> {
    let mut conditions = pod.status.as_ref()?.conditions.clone()?;
    let ready = conditions
        .iter_mut()
        .find(|condition| means_ready(&condition.type_, &condition.status))?;
    ready.status = "False".into();
    ready.reason = Some("NodeUnreachable".into());
    ready.last_transition_time = Some(Time(now));
    Some(json!({
        "metadata": { "resourceVersion": pod.metadata.resource_version },
        "status": { "conditions": conditions },
    }))
}

/// A conflict with another master is an error, and the retry skips what that master has done.
async fn mark_pods(context: &Context, node: &str) -> Result<(), Error> {
    let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
    let mut count = 0;
    for pod in Api::<Pod>::all(context.client.clone())
        .list(&on_node)
        .await?
    {
        if let Some(patch) = status_patch(&pod, Timestamp::now()) {
            let api = Api::<Pod>::namespaced(
                context.client.clone(),
                &pod.namespace().unwrap_or_default(),
            );
            tolerate(
                &[NOT_FOUND],
                patch_status(&api, &pod.name_any(), &patch).await,
            )?;
            count += 1;
        }
    }
    if count > 0 {
        let object = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Node".into()),
            name: Some(node.into()),
            ..ObjectReference::default()
        };
        let note = "the node is unreachable, so its pods count as not Ready";
        context
            .record(object, Change::warning("PodsUnreachable", note))
            .await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fixture::{TestNode, cluster, pass, set_zone};
    use crate::testing::mock::Cluster;

    /// Takes the second at which the reachable nodes change, and returns what is due at the last one.
    fn due_after(history: &[(u64, &str)]) -> Vec<String> {
        let nodes = ["mars", "venus", "pluto"].map(|name| {
            let observation = Observation {
                zone: Some(name.into()),
                is_ready: true,
            };
            (name.to_owned(), observation)
        });
        let start = Instant::now();
        let mut state = LostNodes::default();
        let mut due = Vec::new();
        for (second, reachable) in history {
            let input = Input {
                nodes: nodes.clone().into(),
                reachable: reachable.split(' ').map(str::to_owned).collect(),
            };
            due = state.update(&input, start + Duration::from_secs(*second));
        }
        due
    }

    const ALL: &str = "mars venus pluto";

    #[test]
    fn node_is_lost_after_an_uninterrupted_outage() {
        let without = "mars venus";
        assert_eq!(
            due_after(&[(0, ALL), (100, without), (110, without)]),
            ["pluto"]
        );
        assert!(due_after(&[(0, ALL), (100, without), (109, without)]).is_empty());
        assert!(
            due_after(&[
                (0, ALL),
                (100, without),
                (105, ALL),
                (106, without),
                (112, without)
            ])
            .is_empty()
        );
    }

    #[test]
    fn isolated_master_blames_nobody_during_or_just_after_its_outage() {
        assert!(due_after(&[(0, ALL), (100, "mars"), (900, "mars")]).is_empty());
        let returned = [(0, ALL), (100, "mars"), (900, "mars venus")];
        assert!(due_after(&[&returned[..], &[(980, "mars venus")]].concat()).is_empty());
        assert_eq!(
            due_after(&[&returned[..], &[(990, "mars venus")]].concat()),
            ["pluto"]
        );
    }

    /// Starts mars, with each node in its own home, and a Ready pod on pluto.
    fn start(homes: &[&str]) -> (Cluster, TestNode) {
        let cluster = cluster(&homes.join(" "));
        for node in homes {
            set_zone(&cluster, node, node);
        }
        let status = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });
        let pod = json!({ "metadata": { "namespace": "blog" }, "spec": { "nodeName": "pluto" }, "status": status });
        cluster.put("pods/db", pod);
        let master = TestNode::start(&cluster, "mars", "mars");
        master.set_homes(homes);
        (cluster, master)
    }

    /// Renews pluto's Lease for two minutes, through a master whose clock shows `year`.
    async fn renew(cluster: &Cluster, year: u32) {
        let metadata = json!({ "managedFields": [{ "time": format!("{year}-01-01T00:00:00Z") }] });
        for _ in 0..4 {
            pass(30).await;
            cluster.put(
                "leases/pluto",
                json!({ "metadata": metadata, "spec": { "leaseDurationSeconds": 120 } }),
            );
        }
    }

    fn is_marked(cluster: &Cluster) -> bool {
        cluster.get("pods/db")["status"]["conditions"][0]["status"] == "False"
    }

    #[tokio::test(start_paused = true)]
    async fn renewing_node_is_not_lost_despite_a_wrong_clock_and_a_stalled_watch() {
        let (cluster, master) = start(&["mars", "venus", "pluto"]);
        renew(&cluster, 1999).await;
        master.set_homes(&["mars", "venus"]);
        renew(&cluster, 1999).await;
        cluster.stall_watches();
        renew(&cluster, 1999).await;
        assert!(!is_marked(&cluster));
        pass(41).await;
        assert!(is_marked(&cluster));
    }

    #[tokio::test(start_paused = true)]
    async fn pods_are_marked_once_a_renewal_is_missing_with_two_or_three_homes() {
        for homes in [&["pluto", "mars"][..], &["pluto", "mars", "venus"]] {
            let (cluster, master) = start(homes);
            renew(&cluster, 2999).await;
            pass(15).await;
            master.set_homes(&homes[1..]);
            pass(19).await;
            assert!(!is_marked(&cluster), "{homes:?}");
            pass(4).await;
            assert!(is_marked(&cluster), "{homes:?}");
        }
    }
}
