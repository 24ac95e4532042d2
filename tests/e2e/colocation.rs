//! Several nodes on one host.

use hepto_tests::{Node, NodeSpec, isolated, wait_for_mesh};

use crate::new_lab;

#[test]
fn two_nodes_of_one_cluster_share_a_host() {
    isolated(|| {
        let lab = new_lab();
        let home = lab.home(1);
        let second = lab
            .spec(2, "venus")
            .with_master("mars")
            .with("mesh", "port = 51821");
        let mut nodes = [
            lab.node(&home, lab.spec(1, "mars")),
            lab.node(&home, second),
        ];
        nodes.iter_mut().for_each(Node::start);
        wait_for_mesh([&nodes[0], &nodes[1]]);
        nodes[0].shut_down();
        nodes[1].overlay();
    });
}

#[test]
fn same_named_nodes_of_two_clusters_share_a_host() {
    isolated(|| {
        let lab = new_lab();
        let homes = [lab.home(1), lab.home(2)];
        let other = format!("{}b", lab.cluster);
        let key = lab.secret("other.key", "An0therKeyAn0therKeyAn0therKey03");
        let in_other = |number, name: &str| NodeSpec {
            cluster: other.clone(),
            master: "mars".to_owned(),
            overlay_key: key.clone(),
            anchors: vec!["192.168.77.103".to_owned()],
            ..lab.spec(number, name)
        };
        let here = |number, name: &str| lab.spec(number, name).with_master("mars");
        let mut nodes = [
            lab.node(&homes[0], here(1, "mars")),
            lab.node(&homes[1], here(2, "venus")),
            lab.node(&homes[0], in_other(3, "mars")),
            lab.node(&homes[1], in_other(4, "venus")),
        ];
        nodes.iter_mut().for_each(Node::start);
        wait_for_mesh([&nodes[0], &nodes[1]]);
        wait_for_mesh([&nodes[2], &nodes[3]]);
        for node in &nodes {
            assert_eq!(
                node.peers().expect("the node is running").len(),
                1,
                "the clusters do not mix"
            );
        }
    });
}
