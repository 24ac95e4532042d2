//! Converts the node's status and the mesh's report into the inputs of `hepto-cluster-status`.

use hepto_base::name::NodeName;
use hepto_base::secret_patterns::redact;
use hepto_cluster_status::{Inventory, Node, NodeState, Problem, Summary, Volume};
use hepto_config::Config;
use hepto_diagnostic::{Code, Diagnostic};
use hepto_ingress::status::DnsRole;
use hepto_mesh::core::{Member, Report};
use hepto_status::{FailoverMode, Status, VolumeState, VolumeStatus};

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
    let mut nodes = Vec::from_iter(mesh.members.iter().map(|member| Node {
        state: if member.live {
            NodeState::Online
        } else {
            NodeState::Offline
        },
        offline_s: (member.unreachable.as_ref()).map(|outage| outage.time.as_secs()),
        ..node(&member.name)
    }));
    let index = (mesh.members).partition_point(|member| member.name < mesh.own.name);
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
    let problems = (status.problems.iter()).filter(|problem| !PEER_CODES.contains(&problem.code()));
    let relay = |peer: &Member| Some((peer.name.to_string(), peer.relay.as_ref()?.to_string()));
    let backup = |volume: Volume| Some((volume.name, *volume.backups.get(&status.node)?));
    Summary {
        version: status.version.clone(),
        ready: status.ready,
        paused: status.has(Code::W_NODE_PAUSED),
        ingress_active: ingress.names.iter().any(|name| name.points_here),
        ingress_standby: matches!(ingress.dns, Some(DnsRole::Active | DnsRole::Standby)),
        snapshot_on: snapshot.map_or(Vec::new(), |snapshot| snapshot.on.clone()),
        has_snapshot: snapshot
            .is_some_and(|snapshot| snapshot.last.is_some() || snapshot.interim.is_some()),
        backups: volumes(status).into_iter().filter_map(backup).collect(),
        last_pull_age_s: (status.volumes.as_ref()).and_then(|volumes| volumes.last_pull_age_s),
        unreachable: Vec::from_iter(status.mesh.unreached.iter().map(|peer| peer.name.clone())),
        relays: mesh.members.iter().filter_map(relay).collect(),
        problems: problems.map(redacted).collect(),
        inventory,
    }
}

/// A problem may quote the log of k3s.
fn redacted(diagnostic: &Diagnostic) -> Problem {
    let mut problem = Problem::from(diagnostic);
    problem.texts_mut().for_each(|text| *text = redact(text));
    problem
}

/// Returns the volumes of existing claims, and the other data that only one node has.
pub fn volumes(status: &Status) -> Vec<Volume> {
    let Some(all) = &status.volumes else {
        return Vec::new();
    };
    let convert = |volume: &VolumeStatus| {
        let mut parts = (all.applications.iter()).flat_map(|application| &application.parts);
        let part = parts.find(|part| part.volumes.contains(&volume.name));
        let successors = part
            .filter(|part| part.replicated)
            .into_iter()
            .flat_map(|part| &part.targets);
        let successors = Vec::from_iter(successors.map(|target| target.node.clone()));
        let is_automatic = volume.failover == FailoverMode::Automatic
            && part.is_none_or(|part| !part.needs_command);
        Volume {
            name: volume.name.clone(),
            primary: volume.primary.clone(),
            excluded: volume.state == VolumeState::Excluded,
            backups: volume
                .copies()
                .map(|(node, age)| (node.into(), age))
                .collect(),
            uncovered: false,
            blocked: part.is_some_and(|part| part.obstacle.is_some()),
            needs_force: part.is_some_and(|part| part.needs_force),
            automatic: is_automatic || !successors.is_empty(),
            successors,
            estimate_s: part.and_then(|part| Some(part.targets.first()?.estimate_s)),
        }
    };
    let is_claim =
        |volume: &&VolumeStatus| volume.state != VolumeState::Deleted && !volume.name.contains(':');
    let mut volumes: Vec<Volume> = all.volumes.iter().filter(is_claim).map(convert).collect();
    for data in &all.node_local {
        let directories = all
            .volumes
            .iter()
            .filter(|volume| volume.needs_backups() && data.is_in(&volume.name));
        let backups = directories.flat_map(|directory| directory.copies());
        volumes.push(Volume {
            name: data.name.clone(),
            primary: data.node.clone(),
            uncovered: true,
            backups: backups.map(|(node, age)| (node.into(), age)).collect(),
            ..Volume::default()
        });
    }
    volumes
}

#[cfg(test)]
mod tests {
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
