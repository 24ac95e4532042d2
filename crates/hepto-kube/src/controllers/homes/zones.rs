//! Each home is a zone: Kubernetes spreads replicas over zones, and a Service may prefer pods in
//! the client's zone.
//!
//! A master names each home after its oldest node. The name is kept even if that node or the home's
//! addresses change. A zone set by another client is never changed, and the other nodes of that
//! home adopt it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::Home;
use crate::node::{ASSIGNED_ZONE_ANNOTATION, NodeExt, ZONE};

/// k3s's cloud controller copies a zone that it finds while initializing a node to this label. From
/// then on it resets the zone to the copy (`reconcileNodeLabels` in Kubernetes' cloud-provider).
const BETA_ZONE: &str = "failure-domain.beta.kubernetes.io/zone";
/// Marks a node that the cloud controller has yet to initialize.
const UNINITIALIZED_TAINT: &str = "node.cloudprovider.kubernetes.io/uninitialized";
/// A node changes its zone only after this long in another home. ISPs change addresses at night,
/// and the new addresses of two neighbours become known at slightly different times.
const MOVE_DELAY: Duration = Duration::from_secs(3600);

/// Assigns zones, and tracks nodes that appear to have moved.
#[derive(Debug, Default)]
pub(super) struct Zones {
    /// By node: the pending zone, and the time of the move.
    moved: BTreeMap<String, (String, Instant)>,
}

impl Zones {
    /// Returns the nodes whose zone must change, each with its new zone.
    pub fn plan<'a>(
        &mut self,
        nodes: &'a [Arc<Node>],
        homes: &[Home],
        now: Instant,
    ) -> Vec<(&'a Node, String)> {
        let members = |home: &Home| {
            let nodes = nodes.iter().map(Arc::as_ref);
            let mut members: Vec<&Node> = nodes.filter(|node| home.contains(node.name())).collect();
            members.sort_by_key(|node| node.age_key());
            members
        };
        let mut homes: Vec<Vec<&Node>> = homes.iter().map(members).collect();
        homes.retain(|home| !home.is_empty());
        homes.sort_by_key(|home| home[0].age_key());
        let before = std::mem::take(&mut self.moved);
        let mut taken = BTreeSet::new();
        let mut changes = Vec::new();
        for home in homes {
            let Some(zone) = zone_of(&home, &taken) else {
                continue;
            };
            for node in home {
                let since = match Zone::of(node) {
                    Zone::External => continue,
                    Zone::Assigned(own) if own == zone => continue,
                    Zone::Assigned(_) => before
                        .get(node.name())
                        .filter(|(wanted, _)| wanted == zone)
                        .map_or(now, |(_, since)| *since),
                    // Otherwise the zone could never be changed: see `BETA_ZONE`.
                    Zone::None if is_uninitialized(node) => continue,
                    Zone::None => {
                        changes.push((node, zone.to_owned()));
                        continue;
                    }
                };
                if now.saturating_duration_since(since) >= MOVE_DELAY {
                    changes.push((node, zone.to_owned()));
                } else {
                    let name = node.name().to_owned();
                    self.moved.insert(name, (zone.to_owned(), since));
                }
            }
            taken.insert(zone);
        }
        changes
    }
}

/// Returns the Node patch that assigns a zone.
pub(super) fn patch(zone: &str) -> Value {
    json!({ "metadata": {
        "labels": { ZONE: zone, BETA_ZONE: null },
        "annotations": { ASSIGNED_ZONE_ANNOTATION: zone },
    } })
}

fn is_uninitialized(node: &Node) -> bool {
    node.taints()
        .iter()
        .any(|taint| taint.key == UNINITIALIZED_TAINT)
}

/// A node's current zone, by origin.
enum Zone<'a> {
    None,
    /// Set by hepto-node.
    Assigned(&'a str),
    /// Set by another client.
    External,
}

impl Zone<'_> {
    fn of(node: &Node) -> Zone<'_> {
        let assigned = node.annotations().get(ASSIGNED_ZONE_ANNOTATION);
        match node.zone() {
            None => Zone::None,
            Some(zone) if assigned.is_some_and(|assigned| assigned == zone) => Zone::Assigned(zone),
            Some(_) => Zone::External,
        }
    }
}

/// Chooses the zone of a home whose nodes are sorted by age: an externally set zone, else an
/// assigned one, else a node's name. `taken` holds the zones of older homes, from which a node may
/// have moved here.
fn zone_of<'a>(home: &[&'a Node], taken: &BTreeSet<&str>) -> Option<&'a str> {
    let is_external = |node: &&&Node| matches!(Zone::of(node), Zone::External);
    let external = home.iter().find(is_external).and_then(|node| node.zone());
    let zones = home.iter().filter_map(|node| node.zone());
    let mut candidates = zones.chain(home.iter().map(|node| node.name()));
    external.or_else(|| candidates.find(|name| !taken.contains(name)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fixture::{self, object};

    /// Fake Node objects, oldest first, and the controller's state.
    struct Cluster {
        nodes: Vec<Arc<Node>>,
        zones: Zones,
    }

    impl Cluster {
        fn new(names: &[&str]) -> Cluster {
            let node = |(day, name): (usize, &&str)| {
                let created = format!("2026-01-0{day}T00:00:00Z");
                let metadata = json!({ "name": name, "creationTimestamp": created });
                Arc::new(object(json!({ "metadata": metadata })))
            };
            let nodes = (1..).zip(names).map(node).collect();
            let zones = Zones::default();
            Cluster { nodes, zones }
        }

        /// Plans and applies the changes. Each home is a space-separated list of names.
        fn reconcile(&mut self, homes: &[&str], now: Instant) -> String {
            let planned = self.zones.plan(&self.nodes, &fixture::homes(homes), now);
            let planned = planned
                .into_iter()
                .map(|(node, zone)| (node.name().to_owned(), zone));
            for (name, zone) in planned.collect::<Vec<_>>() {
                let node = self.node(&name);
                node.labels_mut().insert(ZONE.into(), zone.clone());
                node.annotations_mut()
                    .insert(ASSIGNED_ZONE_ANNOTATION.into(), zone);
            }
            let zones = self.nodes.iter().map(|node| node.labels().get(ZONE));
            let zones: Vec<&str> = zones.map(|zone| zone.map_or("-", String::as_str)).collect();
            zones.join(" ")
        }

        fn node(&mut self, name: &str) -> &mut Node {
            let mut nodes = self.nodes.iter_mut();
            let node = nodes.find(|node| node.name() == name);
            Arc::make_mut(node.expect("the node exists"))
        }

        fn label(&mut self, name: &str, zone: &str) {
            self.node(name)
                .labels_mut()
                .insert(ZONE.into(), zone.into());
        }
    }

    #[test]
    fn zone_is_named_after_oldest_node_and_stable() {
        let now = Instant::now();
        let mut cluster = Cluster::new(&["mars", "venus", "ceres"]);
        let first = cluster.reconcile(&["mars", "venus"], now);
        assert_eq!(first, "mars venus -", "an offline node gets no zone yet");
        let all = cluster.reconcile(&["ceres venus", "mars"], now);
        assert_eq!(all, "mars venus venus");
        // The node that gave the zone its name is offline for days.
        for day in 1..4 {
            let now = now + Duration::from_secs(day * 86_400);
            let zones = cluster.reconcile(&["mars", "ceres"], now);
            assert_eq!(zones, "mars venus venus");
        }
    }

    #[test]
    fn zone_waits_for_the_cloud_controller() {
        let now = Instant::now();
        let mut cluster = Cluster::new(&["mars", "venus"]);
        let taints = json!({ "taints": [{ "key": UNINITIALIZED_TAINT, "effect": "NoSchedule" }] });
        cluster.node("mars").spec = object(taints);
        let homes = ["mars venus"];
        assert_eq!(cluster.reconcile(&homes, now), "- mars");
        cluster.node("mars").spec = None;
        assert_eq!(cluster.reconcile(&homes, now), "mars mars");
    }

    #[test]
    fn external_zone_is_kept_and_adopted() {
        let now = Instant::now();
        let mut cluster = Cluster::new(&["mars", "venus", "ceres", "pluto"]);
        cluster.label("ceres", "attic");
        let homes = ["mars", "venus ceres", "pluto"];
        assert_eq!(cluster.reconcile(&homes, now), "mars attic attic pluto");
        cluster.label("pluto", "attic");
        cluster.label("mars", "cellar");
        for day in 0..3 {
            let now = now + Duration::from_secs(day * 86_400);
            let zones = cluster.reconcile(&homes, now);
            assert_eq!(zones, "cellar attic attic attic");
        }
        cluster.node("mars").labels_mut().remove(ZONE);
        assert_eq!(cluster.reconcile(&homes, now), "mars attic attic attic");
    }

    #[test]
    fn moved_node_changes_zone_after_delay() {
        let now = Instant::now();
        let mut cluster = Cluster::new(&["mars", "venus", "ceres"]);
        let together = ["mars venus", "ceres"];
        assert_eq!(cluster.reconcile(&together, now), "mars mars ceres");
        let moved = ["mars", "ceres venus"];
        assert_eq!(cluster.reconcile(&moved, now), "mars mars ceres");
        // A nightly address change is not a move.
        let later = now + MOVE_DELAY;
        assert_eq!(cluster.reconcile(&together, later), "mars mars ceres");
        assert_eq!(cluster.reconcile(&moved, later), "mars mars ceres");
        let later = later + MOVE_DELAY;
        assert_eq!(cluster.reconcile(&moved, later), "mars ceres ceres");
    }

    #[test]
    fn home_is_renamed_when_oldest_node_moves() {
        let now = Instant::now();
        let mut cluster = Cluster::new(&["mars", "venus", "ceres"]);
        cluster.reconcile(&["mars venus", "ceres"], now);
        let moved = ["venus", "mars", "ceres"];
        cluster.reconcile(&moved, now);
        let zones = cluster.reconcile(&moved, now + MOVE_DELAY);
        assert_eq!(zones, "mars venus ceres");
    }
}
