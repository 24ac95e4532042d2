//! A node's problems, grouped by cause.

use hepto_cluster_status::{Application, Cause, ControlPlane, Group, Impact, Problem, group};
use hepto_diagnostic::{Code, Details, Diagnostic, diagnostic};

use super::{Role, Status, unreachable};

/// Whether a problem's subject is this node.
fn is_about(details: &Details, node: &str) -> bool {
    details.name(hepto_diagnostic::Role::Node) == Some(node)
}

impl Status {
    /// Returns the problems in both languages, in the same order.
    pub(crate) fn translated_problems(&self) -> Vec<Problem> {
        let translate = |diagnostic: &Diagnostic| Problem {
            hint: diagnostic.code().is_hint(),
            ..Problem::from(diagnostic)
        };
        self.problems.iter().map(translate).collect()
    }

    /// Groups the result of [`Status::translated_problems`].
    pub(crate) fn groups<'a>(&self, problems: &'a [Problem]) -> Vec<Group<'a>> {
        let applications = Application::from_volumes(self.inventory_volumes());
        let causes = self
            .mesh
            .unreached
            .iter()
            .filter_map(|peer| self.outage(peer, problems, &applications))
            .collect();
        group(problems.iter().collect(), causes, &applications)
    }

    /// Returns `None` if the peer's absence has no effect, or if it is known to run.
    fn outage(
        &self,
        peer: &unreachable::UnreachableStatus,
        problems: &[Problem],
        applications: &[Application],
    ) -> Option<Cause> {
        use unreachable::Cause::{Isolated, PeerOffline, Unknown};
        if !matches!(peer.reason, Isolated | PeerOffline | Unknown) {
            return None;
        }
        let node = peer.name.as_str();
        let index = problems.iter().position(|problem| {
            problem.has_code(Code::W_MESH_SILENT) && is_about(&problem.details, node)
        });
        let outage = match index {
            Some(index) => self.problems[index].clone(),
            None => diagnostic!(W_CLUSTER_NODE::offline, node),
        };
        // If several peers vanish and none remains, this node has probably lost its connection.
        let is_disconnected = peer.reason == Isolated && self.mesh.members > 2;
        // An agent knows only some applications, and not whether they can fail over.
        let impact = match self.role {
            Role::Master if !is_disconnected => Impact::new(applications, &[node]),
            _ => Impact::default(),
        };
        let control_plane = if self.has(Code::W_K3S_QUORUM) {
            ControlPlane::NoQuorum
        } else {
            ControlPlane::Available
        };
        let headline = impact.headline(outage, control_plane);
        let cause = Cause::outage(headline, index.map(|index| &problems[index]), &[node]);
        let has_consequences = problems.iter().any(|problem| cause.explains(problem));
        (has_consequences || !impact.is_empty()).then_some(cause)
    }
}
