//! The message about an offline node: what it affects, and what can be done.

use hepto_cluster_status::{ClusterStatus, Impact, Node, Problem, abbreviate};
use hepto_diagnostic::{Text, text};

/// Returns the applications and sites that depend on a node.
fn dependents(status: &ClusterStatus, node: &str) -> Vec<String> {
    let Some(inventory) = &status.inventory else {
        return Vec::new();
    };
    let applications = inventory
        .applications
        .iter()
        .map(|application| (&application.namespace, &application.nodes));
    let sites = inventory.sites.iter().map(|site| (&site.host, &site.nodes));
    let dependents = applications
        .chain(sites)
        .filter(|(_, nodes)| nodes.contains(node));
    dependents.map(|(name, _)| name.clone()).collect()
}

pub fn offline(status: &ClusterStatus, node: &Node) -> Problem {
    let is_only_master = status
        .nodes
        .iter()
        .all(|other| other.master == (other.name == node.name));
    let node = node.name.as_str();
    let impact = Impact::new(status.applications(), &[node]);
    let dependents = dependents(status, node);
    let dependents: Vec<&str> = dependents.iter().map(String::as_str).collect();
    let names = abbreviate(&dependents);
    let details = if dependents.is_empty() {
        Text::verbatim("")
    } else if impact.blocked.is_empty() {
        text!(notify_impact, names)
    } else {
        let blocked = abbreviate(&impact.blocked);
        text!(notify_impact_blocked, names, blocked)
    };
    Problem::from(&impact.alert(node, details, is_only_master))
}

#[cfg(test)]
mod tests {
    use hepto_base::Seconds;
    use hepto_cluster_status::{Application, Inventory, Volume};

    use super::*;

    fn volume(primary: &str, automatic: bool) -> Volume {
        Volume {
            primary: primary.into(),
            automatic,
            backups: [("pluto".into(), Seconds(60))].into(),
            ..Volume::default()
        }
    }

    /// Returns the advice for the outage of mars, one of three masters.
    fn fix(volumes: &[Volume]) -> String {
        let node = |name: &str| Node {
            name: name.into(),
            master: true,
            ..Node::default()
        };
        let application = Application {
            namespace: "blog".into(),
            nodes: ["mars".into()].into(),
            volumes: volumes.to_vec(),
            ..Application::default()
        };
        let status = ClusterStatus {
            nodes: ["mars", "venus", "pluto"].map(node).into(),
            inventory: Some(Inventory {
                applications: vec![application],
                ..Inventory::default()
            }),
            ..ClusterStatus::default()
        };
        offline(&status, &status.nodes[0]).fix.expect("a fix")
    }

    #[test]
    fn backup_on_the_offline_node_itself_allows_no_failover() {
        let mut local = volume("mars", false);
        local.backups = [("mars".into(), Seconds(60))].into();
        let fix = fix(&[local]);
        assert!(!fix.contains("failover"), "{fix}");
    }

    #[test]
    fn manual_failover_is_offered_once_by_name_with_its_cost() {
        let fix = fix(&[
            volume("mars", false),
            volume("mars", true),
            volume("mars", false),
        ]);
        assert_eq!(fix.matches("`hepto-node volume failover blog`").count(), 1);
        assert!(fix.contains("loses the writes"), "{fix}");
    }

    #[test]
    fn instance_of_a_replicated_database_announces_no_lost_writes() {
        for automatic in [false, true] {
            let mut instance = volume("mars", automatic);
            instance.successors = vec!["venus".into()];
            let alone = fix(std::slice::from_ref(&instance));
            assert!(alone.contains("their other instances"), "{alone}");
            assert!(!alone.contains("writes"), "{alone}");
            let mixed = fix(&[instance, volume("mars", false)]);
            assert!(mixed.contains("loses the writes"), "{mixed}");
        }
    }

    #[test]
    fn no_command_is_offered_where_it_would_not_help() {
        let mut excluded = volume("mars", false);
        excluded.excluded = true;
        let mut unprotected = volume("mars", false);
        unprotected.backups.clear();
        let mut blocked = volume("mars", true);
        blocked.blocked = true;
        let mut host_path = volume("mars", false);
        host_path.uncovered = true;
        for other in [
            excluded,
            unprotected,
            blocked,
            host_path,
            volume("venus", false),
        ] {
            assert!(!fix(std::slice::from_ref(&other)).contains("fail"));
            let fix = fix(&[other, volume("mars", true)]);
            assert!(fix.contains("automatically") && !fix.contains("volume failover"));
        }
    }
}
