//! Disaster recovery with several masters: restore a snapshot, or continue with one master's data.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_tests::{Node, isolated_for, minutes, until};

use crate::k3s_node::generate_operator_key;
use crate::master_snapshot::{create_master_snapshot, restore, wait_for_copies};
use crate::masters::{cluster, cluster_id, wait_for_one_cluster};
use crate::{
    TIMEOUT, add_setting, entries_with_prefix, k3s_log, node_path, start_count, stop_node,
    wait_all_exited, wait_for_problem_with, wait_for_ready_nodes, wait_for_start, wait_for_state,
};

/// Lists the snapshots of `master` that `node` stores.
fn stored_copies(node: &Node, master: &str) -> Vec<PathBuf> {
    let mut files = entries_with_prefix(&node_path(node, "snapshots"), &format!("{master}-"));
    files.retain(|file| file.extension() == Some("age".as_ref()));
    files
}

/// Whether a master has archived an earlier datastore.
fn has_archived_datastore(master: &Node) -> bool {
    !entries_with_prefix(&node_path(master, "rancher/server"), "db.before-").is_empty()
}

#[test]
fn three_masters_restore_one_snapshot_and_archive_their_datastores() {
    isolated_for(minutes(4), || {
        let (lab, mut nodes) = cluster(&["ceres"]);
        let (key, recipient) = generate_operator_key(&lab, "operator.key");
        for master in &nodes[..3] {
            let lines = format!("{recipient}\nevery = \"never\"\nagents = 3");
            add_setting(master, "snapshot", &lines);
        }
        nodes.iter_mut().for_each(Node::start);
        let before = wait_for_one_cluster(&nodes[..3]);
        wait_for_state(&nodes[3], "ready");

        // Each master takes its own snapshots. All other nodes store copies, including masters.
        let [mars, venus] = [0, 1].map(|master: usize| create_master_snapshot(&nodes[master]));
        wait_for_copies(&nodes[0], &["ceres", "pluto", "venus"]);
        wait_for_copies(&nodes[1], &["ceres", "mars", "pluto"]);
        let name = |path: &Path| path.file_name().expect("file access").to_owned();
        let copy = node_path(&nodes[3], "snapshots").join(name(&mars));
        let stored = stored_copies(&nodes[3], "mars");
        assert_eq!(stored.as_slice(), std::slice::from_ref(&copy));
        assert!(stored_copies(&nodes[0], "venus")[0].ends_with(name(&venus)));
        let left = node_path(&nodes[0], "rancher/server/db/snapshots");
        assert_eq!(fs::read_dir(left).expect("k3s directory").count(), 0);

        for master in &mut nodes[..3] {
            master.shut_down();
        }
        let stopped = nodes[1].run(&["snapshot", "now"]);
        stopped.assert_fails(&["E-SNAPSHOT-STOPPED"]);
        fs::remove_dir_all(node_path(&nodes[0], "")).expect("remove the data");
        restore(&nodes[0], &copy, &key, &[]).success();
        nodes[..3].iter_mut().for_each(Node::start);
        until(
            4 * TIMEOUT,
            "all masters are in the restored cluster",
            || {
                let ids: Vec<String> = nodes[..3].iter().filter_map(cluster_id).collect();
                ids.len() == 3 && ids.iter().all(|id| *id == ids[0] && *id != before)
            },
        );
        wait_for_one_cluster(&nodes[..3]);
        assert_eq!(
            [0, 1, 2].map(|master: usize| has_archived_datastore(&nodes[master])),
            [false, true, true]
        );
        // The agent's k3s restarts to drop newer state.
        wait_for_start(&nodes[3], 2);
        wait_for_state(&nodes[3], "ready");
        assert_eq!(start_count(&nodes[3]), 2);
        wait_for_ready_nodes(&nodes[2], &["ceres", "mars", "pluto", "venus"]);
        // A restart does not repeat the cluster reset.
        nodes[0].shut_down();
        nodes[0].start();
        wait_for_one_cluster(&nodes[..3]);
        let reset = "membership has been reset";
        assert_eq!(k3s_log(&nodes[0]).matches(reset).count(), 1);
        nodes.into_iter().for_each(stop_node);
        wait_all_exited();
    });
}

#[test]
fn one_master_recovers_alone_and_the_others_rejoin() {
    isolated_for(minutes(5), || {
        let (_lab, mut nodes) = cluster(&["ceres"]);
        nodes.iter_mut().for_each(Node::start);
        wait_for_one_cluster(&nodes[..3]);
        wait_for_state(&nodes[3], "ready");
        let recover = |node: &Node| node.run(&["recover", "--yes"]);
        recover(&nodes[0]).assert_fails(&["E-RECOVER-REACHED", "pluto, venus"]);
        recover(&nodes[3]).assert_fails(&["E-RECOVER-ROLE"]);

        for master in &mut nodes[1..3] {
            master.shut_down();
        }
        wait_for_problem_with(
            &nodes[0],
            "W-K3S-QUORUM",
            "fix",
            &["hepto-node master recover"],
        );
        recover(&nodes[0]).success();
        wait_for_state(&nodes[0], "ready");
        wait_for_state(&nodes[3], "ready");
        assert!(nodes[0].problem("W-K3S-QUORUM").is_none());
        wait_for_ready_nodes(&nodes[0], &["ceres", "mars"]);

        nodes[1..3].iter_mut().for_each(Node::start);
        until(
            4 * TIMEOUT,
            "the other masters have archived their datastores",
            || nodes[1..3].iter().all(has_archived_datastore),
        );
        wait_for_one_cluster(&nodes[..3]);
        // The cluster tolerates the loss of a master again.
        nodes[0].shut_down();
        wait_for_state(&nodes[1], "ready");
        nodes[0].start();
        wait_for_one_cluster(&nodes[..3]);
        nodes.into_iter().for_each(stop_node);
        wait_all_exited();
    });
}
