//! Decides which agents `ingress enable` approves.
//!
//! An ingress node can read all Secrets, so its owner's opt-in is not sufficient.

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::feature::NodeExt;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;

use crate::model::node_status::{has_label, is_master};
use crate::model::setup::Approvals;

/// A change to the approvals. It is computed before the administrator confirms it, so it never
/// includes a node that opts in after that.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ApprovalChange {
    /// The approvals that stay if they exist.
    retained: Approvals,
    added: Approvals,
}

impl ApprovalChange {
    /// Adds the agents that have opted in, and drops the approvals of deleted Nodes.
    pub(super) fn add_opted_in(nodes: &[Node], current: &Approvals) -> ApprovalChange {
        let mut added = agents(nodes.iter().filter(|node| has_label(node)));
        added.retain(|name, uid| current.get(name) != Some(uid));
        let retained = agents(nodes);
        ApprovalChange { retained, added }
    }

    /// Approves the agents among `names`, and no others.
    pub(super) fn replace(nodes: &[Node], names: &[String]) -> Result<ApprovalChange, Diagnostic> {
        let find = |name: &String| {
            let found = nodes.iter().find(|node| node.name() == name);
            found.ok_or_else(|| diagnostic!(E_INGRESS_OPTION::node, node = name))
        };
        let named: Vec<&Node> = names.iter().map(find).collect::<Result<_, _>>()?;
        Ok(ApprovalChange {
            retained: Approvals::new(),
            added: agents(named),
        })
    }

    /// Returns the names of the agents that it approves.
    pub fn added(&self) -> Vec<&str> {
        self.added.keys().map(String::as_str).collect()
    }

    /// Changes `approvals`, which another command may have changed in the meantime.
    pub fn apply(&self, approvals: &mut Approvals) {
        approvals.retain(|name, uid| self.retained.get(name) == Some(uid));
        approvals.extend(self.added.clone());
    }
}

/// Returns the names of the agents among `nodes` that have an approval.
pub(super) fn approved_agents(nodes: &[Node], approvals: &Approvals) -> Vec<String> {
    let mut agents = agents(nodes);
    agents.retain(|name, uid| approvals.get(name) == Some(uid));
    agents.into_keys().collect()
}

fn agents<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Approvals {
    let agents = nodes.into_iter().filter(|node| !is_master(node));
    let entries = agents.filter_map(|node| Some((node.name().to_owned(), node.uid()?)));
    entries.collect()
}
