//! Disaster recovery with several masters: restore a snapshot, or continue with one master's data.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_tests::{Node, isolated_for, until};
use serde_json::json;

use crate::common::{generate_operator_key, ready_nodes};
use crate::masters::{cluster, cluster_id, wait_for_one_cluster};
use crate::snapshot::{restore, run_with_config, stderr_of};
use crate::{
    STOP_TIMEOUT, TIMEOUT, diagnostic, k3s_log, node_path, start_count, stop_node, wait_all_exited,
    wait_for_state,
};

/// Takes a snapshot on a master and returns its path.
fn snapshot(master: &Node) -> PathBuf {
    let created = run_with_config(master, &["snapshot", "now"]);
    assert!(
        created.status.success(),
        "{}\n{}",
        stderr_of(&created),
        master.log()
    );
    PathBuf::from(String::from_utf8(created.stdout).expect("UTF-8").trim())
}

/// Lists the snapshots of `master` that `node` stores.
fn stored_snapshots(node: &Node, master: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(node_path(node, "snapshots"))
        .into_iter()
        .flatten();
    let names = entries.flatten().filter(|entry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        name.starts_with(&format!("{master}-")) && name.ends_with(".age")
    });
    names.map(|entry| entry.path()).collect()
}

/// Whether a master has archived an earlier datastore.
fn has_archived_datastore(master: &Node) -> bool {
    let entries = fs::read_dir(node_path(master, "rancher/server")).expect("k3s's data");
    let mut names = entries.flatten().map(|entry| entry.file_name());
    names.any(|name| name.to_string_lossy().starts_with("db.before-"))
}

#[test]
fn three_masters_restore_one_snapshot_and_archive_their_datastores() {
    isolated_for(12 * TIMEOUT, || {
        let (lab, mut nodes) = cluster(&["ceres"]);
        let (key, recipient) = generate_operator_key(&lab, "operator.key");
        for master in &nodes[..3] {
            let text = fs::read_to_string(&master.config).expect("a config");
            let more = format!("[snapshot]\n{recipient}\nevery = \"never\"\nagents = 3\n");
            fs::write(&master.config, text.replace("[snapshot]\n", &more)).expect("a config");
        }
        nodes.iter_mut().for_each(Node::start);
        let before = wait_for_one_cluster(&nodes[..3]);
        wait_for_state(&nodes[3], "ready");

        // Each master takes its own snapshots. All other nodes store copies, including masters.
        let [mars, venus] = [0, 1].map(|master: usize| snapshot(&nodes[master]));
        let holders = |master: &Node| master.status().unwrap_or_default()["snapshot"]["on"].clone();
        until(
            TIMEOUT,
            "the other nodes store the snapshot of mars",
            || holders(&nodes[0]) == json!(["ceres", "pluto", "venus"]),
        );
        until(
            TIMEOUT,
            "the other nodes store the snapshot of venus",
            || holders(&nodes[1]) == json!(["ceres", "mars", "pluto"]),
        );
        let name = |path: &Path| path.file_name().expect("file access").to_owned();
        let copy = node_path(&nodes[3], "snapshots").join(name(&mars));
        let stored = stored_snapshots(&nodes[3], "mars");
        assert_eq!(stored.as_slice(), std::slice::from_ref(&copy));
        assert!(stored_snapshots(&nodes[0], "venus")[0].ends_with(name(&venus)));
        let left = node_path(&nodes[0], "rancher/server/db/snapshots");
        assert_eq!(fs::read_dir(left).expect("k3s directory").count(), 0);

        for master in &mut nodes[..3] {
            assert!(master.stop(STOP_TIMEOUT).success());
        }
        let stopped = run_with_config(&nodes[1], &["snapshot", "now"]);
        assert!(
            stderr_of(&stopped).contains("E-SNAPSHOT-STOPPED"),
            "{}",
            stderr_of(&stopped)
        );
        fs::remove_dir_all(node_path(&nodes[0], "")).expect("remove the data");
        restore(&nodes[0], &copy, &key, &[]).expect("restored");
        nodes[..3].iter_mut().for_each(Node::start);
        until(
            4 * TIMEOUT,
            "all masters are in the restored cluster",
            || {
                let ids: Vec<String> = nodes[..3].iter().filter_map(cluster_id).collect();
                ids.len() == 3 && ids.iter().all(|it| *it == ids[0] && *it != before)
            },
        );
        wait_for_one_cluster(&nodes[..3]);
        assert_eq!(
            [0, 1, 2].map(|master: usize| has_archived_datastore(&nodes[master])),
            [false, true, true]
        );
        until(
            2 * TIMEOUT,
            "the agent's k3s restarts to drop newer state",
            || start_count(&nodes[3]) >= 2,
        );
        wait_for_state(&nodes[3], "ready");
        assert_eq!(start_count(&nodes[3]), 2);
        until(TIMEOUT, "the new cluster has all", || {
            ready_nodes(&nodes[2]) == ["ceres", "mars", "pluto", "venus"]
        });
        // A restart does not repeat the cluster reset.
        assert!(nodes[0].stop(STOP_TIMEOUT).success());
        nodes[0].start();
        wait_for_one_cluster(&nodes[..3]);
        let reset = "membership has been reset";
        assert_eq!(k3s_log(&nodes[0]).matches(reset).count(), 1);
        nodes.into_iter().for_each(stop_node);
        wait_all_exited(TIMEOUT);
    });
}

#[test]
fn one_master_recovers_alone_and_the_others_rejoin() {
    isolated_for(12 * TIMEOUT, || {
        let (_lab, mut nodes) = cluster(&["ceres"]);
        nodes.iter_mut().for_each(Node::start);
        wait_for_one_cluster(&nodes[..3]);
        wait_for_state(&nodes[3], "ready");
        let recover = |node: &Node| run_with_config(node, &["recover", "--yes"]);
        let refused = stderr_of(&recover(&nodes[0]));
        assert!(refused.contains("E-RECOVER-REACHED"), "{refused}");
        assert!(refused.contains("pluto, venus"), "{refused}");
        let refused = stderr_of(&recover(&nodes[3]));
        assert!(refused.contains("E-RECOVER-ROLE"), "{refused}");

        for master in &mut nodes[1..3] {
            assert!(master.stop(STOP_TIMEOUT).success());
        }
        until(3 * TIMEOUT, "the remaining master suggests recover", || {
            diagnostic(&nodes[0], "W-K3S-QUORUM").is_some_and(|diagnostic| {
                diagnostic["fix"].to_string().contains("hepto-node recover")
            })
        });
        let output = recover(&nodes[0]);
        assert!(output.status.success(), "{}", stderr_of(&output));
        wait_for_state(&nodes[0], "ready");
        wait_for_state(&nodes[3], "ready");
        assert!(diagnostic(&nodes[0], "W-K3S-QUORUM").is_none());
        until(TIMEOUT, "the cluster can be changed", || {
            ready_nodes(&nodes[0]) == ["ceres", "mars"]
        });

        nodes[1..3].iter_mut().for_each(Node::start);
        until(
            4 * TIMEOUT,
            "the other masters have archived their datastores",
            || nodes[1..3].iter().all(has_archived_datastore),
        );
        wait_for_one_cluster(&nodes[..3]);
        // The cluster tolerates the loss of a master again.
        assert!(nodes[0].stop(STOP_TIMEOUT).success());
        wait_for_state(&nodes[1], "ready");
        nodes[0].start();
        wait_for_one_cluster(&nodes[..3]);
        nodes.into_iter().for_each(stop_node);
        wait_all_exited(TIMEOUT);
    });
}
