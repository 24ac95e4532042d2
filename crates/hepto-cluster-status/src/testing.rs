//! A sample cluster.

use hepto_base::{Seconds, Timestamp};
use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::{Application, Inventory, Node, Site, Summary, Volume};

/// A healthy agent in a home of its own.
pub fn node(name: &str) -> Node {
    let summary = Summary {
        version: "0.2.0".into(),
        ready: true,
        omitted_problems: Some(0),
        has_subjects: true,
        ..Summary::default()
    };
    Node {
        name: name.into(),
        home: name.into(),
        summary: Some(summary),
        summary_age_s: Some(Seconds(0)),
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
        backups: [("happy".into(), Seconds(240))].into(),
        estimate_s: Some(Seconds(130)),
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
            checked_by: Some("grumpy".into()),
            certificate: Some("valid".into()),
            not_after: Some(Timestamp(1_805_000_000)),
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

/// The same nodes. `app00` to `app19` run on sleepy, and 20 more on grumpy. Each has two volumes and a site.
pub fn forty_applications() -> Vec<Node> {
    let mut nodes = nodes();
    let inventory = inventory(&mut nodes);
    inventory.applications.clear();
    inventory.sites.clear();
    for index in 0..40 {
        let namespace = format!("app{index:02}");
        let node = if index < 20 { "sleepy" } else { "grumpy" };
        let volumes = ["data", "files"].map(|claim| Volume {
            name: format!("{namespace}/{claim}"),
            primary: node.into(),
            backups: [("happy".into(), Seconds(240))].into(),
            estimate_s: Some(Seconds(40)),
            ..Volume::default()
        });
        inventory.sites.push(Site {
            host: format!("{namespace}.example.org"),
            namespace: namespace.clone(),
            nodes: [node.into()].into(),
            checked_by: Some("grumpy".into()),
            ..Site::default()
        });
        inventory.applications.push(Application {
            namespace,
            nodes: [node.into()].into(),
            pods: 1,
            ready_pods: 1,
            volumes: volumes.into(),
        });
    }
    nodes
}

/// What a master reports when sleepy has returned after the failover of its 20 applications.
pub fn after_return() -> Vec<Diagnostic> {
    let node = "sleepy";
    let mut problems = Vec::new();
    for index in 0..20 {
        let application = format!("app{index:02}");
        let time = format!("2027-01-01T10:{index:02}:00Z");
        problems.push(diagnostic!(
            W_VOLUME_FAILED_OVER::whole,
            application,
            from = node,
            to = "happy",
            time
        ));
        for claim in ["data", "files"] {
            let volume = format!("{application}/{claim}");
            problems.push(diagnostic!(
                W_VOLUME_DIVERGED,
                volume,
                node,
                selector = volume
            ));
        }
    }
    problems
}
