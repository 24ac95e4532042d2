//! Deletes the Node objects of machines that the operator has removed from the cluster.
//!
//! Kubernetes would wait for them to return, and would not reschedule StatefulSet pods until then.
//! When a master deletes the Node, k3s also removes its password, its kubelet's permissions and its
//! etcd membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_diagnostic::{Diagnostic, diagnostic};
use k8s_openapi::api::core::v1::Node;
use kube::Resource;
use tokio::time::Instant;

use crate::client::delete_params;
use crate::context::{Change, Context};
use crate::error::{CONFLICT, NOT_FOUND, tolerate};
use crate::node::NodeExt;
use crate::reconciler::{Outcome, Reconciler, Requeue};
use crate::state::{Nodes, State};
use crate::{Error, Role};

/// After an outage, the cache may show a new machine's Node before the mesh reports the
/// replacement. It is assumed to have done so after this time.
const SETTLE_TIME: Duration = Duration::from_secs(60);

type Identities = BTreeMap<NodeName, [u8; 32]>;

/// Deletes the Nodes whose names are no longer in use.
#[derive(Default)]
pub struct RemovedNodes;

impl Reconciler for RemovedNodes {
    const NAME: &'static str = "removed-nodes";
    type Input = Nodes;
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.is_leading()
    }

    fn input(state: &State) -> Nodes {
        named(state.cached_nodes(), &state.view.removed)
    }

    async fn reconcile(&mut self, context: &Context, nodes: &Nodes) -> Outcome {
        for node in nodes {
            delete(context, node).await?;
        }
        Ok(Requeue::Never)
    }

    fn diagnostic(_: &Error) -> Option<Diagnostic> {
        Some(diagnostic!(W_K3S_DEPARTED))
    }
}

/// Deletes a Node whose name has passed to another identity. Kubernetes still has the old machine's
/// node password and would reject the new one.
///
/// Only an object that was cached before the change is certainly the old machine's. So this runs on
/// every master instead of waiting for an election, and follows the mesh during an API outage too.
#[derive(Default)]
pub struct ReplacedNodes {
    /// The identity that held each name at the last run.
    holders: Identities,
    /// The objects of those identities. `None` before the first list.
    known: Option<Nodes>,
    /// The cache was not current at the last run.
    is_interrupted: bool,
    /// `known` is not updated before this time.
    settles_at: Option<Instant>,
    /// The old machines' objects that are not deleted yet.
    pending: Nodes,
}

impl ReplacedNodes {
    /// Returns the names that have passed to another identity since the last call.
    fn replaced(
        &mut self,
        current: &Identities,
        removed: &BTreeSet<NodeName>,
    ) -> BTreeSet<NodeName> {
        // A machine that takes a free name replaces nobody.
        self.holders.retain(|name, _| !removed.contains(name));
        let changed = current.iter().filter(|&(name, identity)| {
            let before = self.holders.insert(name.clone(), *identity);
            before.is_some_and(|before| before != *identity)
        });
        changed.map(|(name, _)| name.clone()).collect()
    }
}

#[derive(Clone, PartialEq)]
pub struct Membership {
    identities: Identities,
    removed: BTreeSet<NodeName>,
    /// `None` while the API server cannot be used.
    nodes: Option<Nodes>,
}

impl Reconciler for ReplacedNodes {
    const NAME: &'static str = "replaced-nodes";
    /// The identities, the removed names, and the Nodes unless there is an outage.
    type Input = Membership;
    type Error = Error;

    fn is_active(state: &State) -> bool {
        state.target.role == Role::Master
    }

    fn input(state: &State) -> Self::Input {
        let nodes = if state.is_operational() {
            state.nodes.clone()
        } else {
            None
        };
        Membership {
            identities: state.view.identities.clone(),
            removed: state.view.removed.clone(),
            nodes,
        }
    }

    async fn reconcile(
        &mut self,
        context: &Context,
        Membership {
            identities,
            removed,
            nodes,
        }: &Membership,
    ) -> Outcome {
        let names = self.replaced(identities, removed);
        self.pending
            .extend(named(self.known.as_deref().unwrap_or_default(), &names));
        let Some(nodes) = nodes else {
            self.is_interrupted = self.known.is_some();
            return Ok(Requeue::Never);
        };
        let now = Instant::now();
        if std::mem::take(&mut self.is_interrupted) {
            self.settles_at = Some(now + SETTLE_TIME);
        }
        self.settles_at.take_if(|at| *at <= now);
        if self.settles_at.is_none() {
            self.known = Some(nodes.clone());
        }
        while let Some(node) = self.pending.last() {
            delete(context, node).await?;
            self.pending.pop();
        }
        Ok(self
            .settles_at
            .map_or(Requeue::Never, |at| Requeue::After(at - now)))
    }

    fn diagnostic(error: &Error) -> Option<Diagnostic> {
        RemovedNodes::diagnostic(error)
    }
}

fn named(nodes: &[Arc<Node>], names: &BTreeSet<NodeName>) -> Nodes {
    let nodes = nodes.iter().filter(|node| names.contains(node.name()));
    nodes.cloned().collect()
}

/// Deletes this object, but never a later one with the same name.
async fn delete(context: &Context, node: &Node) -> Result<(), Error> {
    let params = delete_params(node.metadata.uid.clone());
    let deleted = context.nodes().delete(node.name(), &params).await;
    if tolerate(&[NOT_FOUND, CONFLICT], deleted)?.is_some() {
        let note = "deleted the Node object of a former member";
        let change = Change::normal("MemberRemoved", note);
        context.record(node.object_ref(&()), change).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fixture::{name, names};

    #[test]
    fn replaced_name_is_reported_once() {
        let mut reconciler = ReplacedNodes::default();
        let mut update = |nodes: &[(&str, u8)], removed| {
            let current = nodes.iter().map(|&(node, id)| (name(node), [id; 32]));
            reconciler
                .replaced(&current.collect(), &names(removed))
                .into_iter()
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(update(&[("mars", 1), ("venus", 2)], ""), "");
        assert_eq!(update(&[("mars", 1)], ""), "", "absent for a while");
        assert_eq!(update(&[("mars", 1), ("venus", 3)], ""), "venus");
        assert_eq!(update(&[("mars", 1), ("venus", 3)], ""), "");
        update(&[], "venus");
        assert_eq!(update(&[("venus", 4)], ""), "", "the name was free");
    }
}
