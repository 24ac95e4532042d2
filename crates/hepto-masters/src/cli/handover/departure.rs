//! What the cluster still needs a former master for, in case its owner leaves.

use hepto_base::name::NodeName;
use hepto_cluster_status::{ClusterStatus, Summary};
use hepto_config::Config;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection;
use hepto_status::StatusClient;

/// The state of the cluster after a move or a demotion.
#[derive(Default)]
pub struct Departure {
    status: ClusterStatus,
    /// The administrators whose only gateway is the former master.
    administrators: Vec<String>,
    /// Whether an anchor other than the former master is known to work.
    has_other_anchor: bool,
}

impl Departure {
    pub fn inspect(
        run: &RunDirectory,
        config: &Config,
        old: &NodeName,
    ) -> anyhow::Result<Departure> {
        let mut client = node_selection::connect(run)?;
        let anchors = client.status()?.mesh.anchors;
        // Only the former master knows which of the responding anchors is itself.
        let other = (config.node.name == *old).then_some(true);
        let list = hepto_access::stored_list(&config.node_directory());
        let dependent = list
            .grants()
            .filter(|grant| grant.gateways.iter().all(|node| node == old));
        Ok(Departure {
            status: client.cluster_status()?,
            administrators: dependent.map(|grant| grant.name.clone()).collect(),
            has_other_anchor: anchors.iter().any(|anchor| anchor.answers == other),
        })
    }

    /// Returns the remaining tasks, in order.
    pub fn advice(&self, old: &str, new: &str) -> Vec<String> {
        let mut lines = vec![format!("before {old} leaves the cluster:")];
        let inventory = self.status.inventory.as_ref();
        let applications = inventory
            .into_iter()
            .flat_map(|inventory| &inventory.applications);
        let volumes: Vec<_> = applications
            .flat_map(|application| &application.volumes)
            .collect();
        // The new master may not have reported the volumes yet.
        let is_unknown = volumes.is_empty();
        if is_unknown || volumes.iter().any(|volume| volume.primary == old) {
            lines.push(format!(
                "- move any applications off it; on {new}: `hepto-node volume move --all-from {old}`"
            ));
        }
        if self
            .reporting(|summary| !summary.backups.is_empty())
            .contains(&old)
        {
            lines.push(format!(
                "- it stores backups; check that each volume has one elsewhere; on {new}: `hepto-node volume list`"
            ));
        }
        if self.reporting(|summary| summary.ingress_active || summary.ingress_standby) == [old] {
            lines.push(
                "- it is the only ingress node; on another: `hepto-node ingress opt-in`".into(),
            );
        }
        if !self.has_other_anchor {
            lines.push(
                "- it may be the only anchor: another home needs an open UDP port; see \"Anchors\" in docs/cluster/maintenance.md".into(),
            );
        }
        if !self.administrators.is_empty() {
            lines.push(format!(
                "- it is the only gateway of {}; on {new}, renew their access with `admin add` and `--gateway {new}=HOST:PORT`",
                self.administrators.join(", ")
            ));
        }
        lines.push(format!(
            "- its disk still has the Secrets; finally, on {old}: `hepto-node node uninstall --purge --node {old}`"
        ));
        lines.push(format!("- once every home has been online since this change, on {new}: `hepto-node node forget {old}`"));
        lines
    }

    /// Returns the nodes whose summary meets the condition.
    fn reporting(&self, condition: fn(&Summary) -> bool) -> Vec<&str> {
        let nodes = self
            .status
            .nodes
            .iter()
            .filter(|node| node.reports(condition));
        nodes.map(|node| node.name.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use hepto_base::Seconds;
    use hepto_cluster_status::{Application, Inventory, Node, Volume};

    use super::*;

    #[test]
    fn only_the_roles_of_the_former_master_are_listed() {
        let volume = Volume {
            primary: "mars".into(),
            ..Volume::default()
        };
        let summary = Summary {
            ingress_active: true,
            backups: [("wiki/data".into(), Seconds(60))].into(),
            ..Summary::default()
        };
        let mut departure = Departure::default();
        departure.administrators.push("alice".into());
        departure.status.nodes.push(Node {
            name: "mars".into(),
            summary: Some(summary),
            ..Node::default()
        });
        departure.status.inventory = Some(Inventory {
            applications: Application::from_volumes(vec![volume]),
            ..Inventory::default()
        });
        let with_roles = departure.advice("mars", "venus").concat();
        departure.administrators.clear();
        departure.has_other_anchor = true;
        let without_roles = departure.advice("pluto", "venus").concat();
        for role in ["--all-from", "backups", "ingress", "anchor", "alice"] {
            assert!(with_roles.contains(role), "{with_roles}");
            assert!(!without_roles.contains(role), "{without_roles}");
        }
    }
}
