//! Converts the node's status and the mesh's report into the inputs of `hepto-cluster-status`.

use hepto_base::name::NodeName;
use hepto_base::secret_patterns::redact;
use hepto_cluster_status::{Inventory, Node, NodeState, Problem, Summary, Volume};
use hepto_config::Config;
use hepto_diagnostic::{Code, Diagnostic};
use hepto_ingress::status::DnsRole;
use hepto_mesh::core::{Member, Report};
use hepto_status::Status;

use crate::homes::homes_of;

/// Every node would repeat these about the same peer, whose own state shows them.
const PEER_CODES: [Code; 2] = [Code::W_MESH_SILENT, Code::W_NODE_PEER_PAUSED];

/// Returns all members and this node, sorted by name.
pub fn members(config: &Config, mesh: &Report) -> Vec<Node> {
    let homes = homes_of(mesh, |_| true);
    let node = |name: &NodeName| {
        let home = homes.iter().find(|home| home.contains(name));
        Node {
            name: name.to_string(),
            home: home
                .and_then(|home| home.first())
                .unwrap_or(name)
                .to_string(),
            master: config.cluster.masters.contains(name),
            ..Node::default()
        }
    };
    let mut nodes: Vec<_> = mesh
        .members
        .iter()
        .map(|member| Node {
            state: if member.live {
                NodeState::Online
            } else {
                NodeState::Offline
            },
            offline_s: member.unreachable.as_ref().map(|outage| outage.time.into()),
            ..node(&member.name)
        })
        .collect();
    let index = mesh
        .members
        .partition_point(|member| member.name < mesh.own.name);
    nodes.insert(index, node(&mesh.own.name));
    nodes
}

/// Summarizes this node, and adds the certificates to a new inventory.
pub fn summary(status: &Status, mesh: &Report, mut inventory: Option<Inventory>) -> Summary {
    let ingress = status.ingress.clone().unwrap_or_default();
    for site in inventory
        .iter_mut()
        .flat_map(|inventory| &mut inventory.sites)
    {
        if let Some(found) = ingress
            .certificates
            .iter()
            .find(|entry| entry.host == site.host)
        {
            site.certificate = Some(found.state.to_string());
            site.not_after = found.not_after;
        }
    }
    let snapshot = status.master_snapshot.as_ref();
    let problems = status
        .problems
        .iter()
        .filter(|problem| !PEER_CODES.contains(&problem.code()));
    let relay = |peer: &Member| Some((peer.name.to_string(), peer.relay.as_ref()?.to_string()));
    let backup = |volume: Volume| Some((volume.name, *volume.backups.get(&status.node)?));
    let mut operations = status
        .volumes
        .iter()
        .flat_map(|volumes| &volumes.operations);
    Summary {
        version: status.version.clone(),
        ready: status.ready,
        paused: status.has(Code::W_NODE_PAUSED),
        voters: status.voters.clone(),
        ingress_active: ingress.names.iter().any(|name| name.points_here),
        ingress_standby: matches!(ingress.dns, Some(DnsRole::Active | DnsRole::Standby)),
        snapshot_on: snapshot.map_or(Vec::new(), |snapshot| snapshot.on.clone()),
        has_snapshot: snapshot
            .is_some_and(|snapshot| snapshot.last.is_some() || snapshot.interim.is_some()),
        backups: status
            .inventory_volumes()
            .into_iter()
            .filter_map(backup)
            .collect(),
        last_pull_age_s: status
            .volumes
            .as_ref()
            .and_then(|volumes| volumes.last_pull_age_s),
        unreachable: status
            .mesh
            .unreached
            .iter()
            .map(|peer| peer.name.clone())
            .collect(),
        relays: mesh.members.iter().filter_map(relay).collect(),
        problems: problems.map(redacted).collect(),
        omitted_problems: None,
        has_subjects: true,
        failing_over: operations.any(|operation| operation.kind == "failover"),
        inventory,
    }
}

/// A problem may quote the log of k3s.
fn redacted(diagnostic: &Diagnostic) -> Problem {
    let mut problem = Problem::from(diagnostic);
    problem.texts_mut().for_each(|text| *text = redact(text));
    problem.details.map_names(redact);
    problem
}

#[cfg(test)]
mod tests {
    #[test]
    fn password_in_a_subject_does_not_leave_the_node() {
        let name = "https://user:hunter2@charts.example";
        let problem = super::redacted(&hepto_diagnostic::diagnostic!(
            W_INGRESS_HELM::summary,
            name
        ));
        let identity = problem.identity().unwrap();
        assert!(identity.contains("charts.example") && !identity.contains("hunter2"));
    }

    #[test]
    fn quoted_password_does_not_leave_the_node() {
        let reason = "cannot reach https://user:hunter2@mirror.example";
        let problem = super::redacted(&hepto_diagnostic::diagnostic!(
            W_K3S_BACKOFF::waiting,
            reason
        ));
        assert!(
            problem.what.contains("mirror.example") && !format!("{problem:?}").contains("hunter2")
        );
    }
}
