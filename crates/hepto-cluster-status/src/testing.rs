//! A sample cluster.

use crate::{Application, Inventory, Node, Site, Summary, Volume};

/// A healthy agent in a home of its own.
pub fn node(name: &str) -> Node {
    let summary = Summary {
        version: "0.2.0".into(),
        ready: true,
        ..Summary::default()
    };
    Node {
        name: name.into(),
        home: name.into(),
        summary: Some(summary),
        summary_age_s: Some(0),
        ..Node::default()
    }
}

/// The summary of a sample node.
pub fn summary(node: &mut Node) -> &mut Summary {
    node.summary.get_or_insert_default()
}

/// The inventory of the first node.
pub fn inventory(nodes: &mut [Node]) -> &mut Inventory {
    summary(&mut nodes[0]).inventory.get_or_insert_default()
}

/// The master grumpy runs a blog and receives the visitors. happy has the backups and the snapshot.
/// sleepy runs an application without volumes.
pub fn nodes() -> Vec<Node> {
    let mut nodes = Vec::from(["grumpy", "happy", "sleepy"].map(node));
    let volume = Volume {
        name: "blog/data".into(),
        primary: "grumpy".into(),
        backups: [("happy".into(), 240)].into(),
        estimate_s: Some(130),
        ..Volume::default()
    };
    let inventory = inventory(&mut nodes);
    for (name, node, volumes) in [("blog", "grumpy", vec![volume]), ("docs", "sleepy", vec![])] {
        inventory.applications.push(Application {
            namespace: name.into(),
            nodes: [node.into()].into(),
            pods: 2,
            ready_pods: 2,
            volumes,
        });
        inventory.sites.push(Site {
            host: format!("{name}.example.org"),
            namespace: name.into(),
            nodes: [node.into()].into(),
            down_s: None,
            certificate: Some("valid".into()),
            not_after: Some(1_805_000_000),
        });
    }
    inventory.k3s_versions = ["grumpy", "happy", "sleepy"]
        .map(|name| (name.into(), "v1.36.3+k3s1".into()))
        .into();
    nodes[0].master = true;
    summary(&mut nodes[0]).ingress_active = true;
    summary(&mut nodes[1]).ingress_standby = true;
    summary(&mut nodes[1]).has_snapshot = true;
    nodes
}
