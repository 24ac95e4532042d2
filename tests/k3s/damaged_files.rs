//! A node starts after its files were damaged or replaced.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_tests::{Damage, Lab, Node, isolated, isolated_for, minutes, replace_file};

use crate::k3s_node::generate_operator_key;
use crate::master_snapshot::create_master_snapshot;
use crate::masters::{self, wait_for_one_cluster};
use crate::{
    PAIR, TIMEOUT, add_setting, cluster, entries_with_prefix, got_sigterm, inject_faults,
    node_path, server, stand_in_file, start_all, start_count, start_pod, start_ready, stop_node,
    wait_for_problem_with, wait_for_start, wait_for_state,
};

const DAMAGED: &str = "E-DATASTORE-DAMAGED";

/// Returns the path of the operator key.
fn enable_snapshots(lab: &Lab, master: &Node) -> PathBuf {
    let (key, recipient) = generate_operator_key(lab, "operator.key");
    add_setting(master, "snapshot", &recipient);
    key
}

fn snapshots(master: &Node) -> Vec<PathBuf> {
    entries_with_prefix(&node_path(master, "snapshots"), "mars-")
}

fn restore_in_place(master: &Node, key: &Path) {
    let identity = format!("--identity={}", key.display());
    master.run(&["restore", "--in-place", &identity]).success();
}

#[test]
fn lost_datastore_is_reported_and_restored_without_touching_volumes() {
    isolated_for(minutes(4), || {
        let (lab, mut node) = server();
        let key = enable_snapshots(&lab, &node);
        start_ready(&mut node);
        create_master_snapshot(&node);
        let volume = node_path(&node, "rancher/storage/pvc-1");
        fs::create_dir_all(&volume).expect("a volume");
        let database = node_path(&node, "rancher/server/db/state.db");
        let files = Damage::ALL.map(|damage| (&*database, damage));
        let directories = database
            .ancestors()
            .skip(1)
            .take(2)
            .map(|path| (path, Damage::Missing));
        for (path, damage) in files.into_iter().chain(directories) {
            node.shut_down();
            let connection = rusqlite::Connection::open(&database).expect("the datastore");
            connection
                .execute_batch("PRAGMA wal_checkpoint")
                .expect("a checkpoint");
            drop(connection);
            let before = (start_count(&node), snapshots(&node));
            damage.apply(path);
            // Earlier releases did not write this.
            Damage::Missing.apply(&node_path(&node, "k3s-was-ready"));
            node.start();
            let command = format!("restore --in-place --config {}", node.config.display());
            wait_for_problem_with(&node, DAMAGED, "fix", &[&command]);
            node.run(&["snapshot", "now"])
                .assert_fails(&["E-DATASTORE-"]);
            node.shut_down();
            assert_eq!((start_count(&node), snapshots(&node)), before, "{damage:?}");
            restore_in_place(&node, &key);
            start_ready(&mut node);
            assert!(volume.exists());
        }
        node.shut_down();
        Damage::PartlyZeroed.apply(&node_path(&node, "identity/node.key"));
        node.start();
        assert!(!node.wait_for_exit(TIMEOUT).success());
        node.wait_for_log("E-IDENTITY-MALFORMED", TIMEOUT);
        restore_in_place(&node, &key);
        start_ready(&mut node);
        stop_node(node);
    });
}

#[test]
fn first_snapshot_waits_until_k3s_is_ready() {
    isolated(|| {
        let (lab, mut node) = server();
        enable_snapshots(&lab, &node);
        inject_faults(&node, "hang\n");
        let directory = node_path(&node, "rancher/server/db");
        fs::create_dir_all(&directory).expect("a directory");
        let database = rusqlite::Connection::open(directory.join("state.db"));
        database
            .and_then(|database| database.execute_batch("CREATE TABLE early (id)"))
            .expect("a datastore");
        node.start();
        wait_for_start(&node, 1);
        node.run(&["snapshot", "now"])
            .assert_fails(&["E-DATASTORE-ABSENT"]);
        assert_eq!(node.field("/snapshot/kept"), 0);
        inject_faults(&node, "");
        node.wait_for_field("/snapshot/kept", 1);
        stop_node(node);
    });
}

#[test]
fn damaged_etcd_member_rejoins_but_three_never_create_a_cluster() {
    isolated_for(minutes(5), || {
        let (lab, mut nodes) = masters::cluster(&[]);
        let key = enable_snapshots(&lab, &nodes[0]);
        start_all(&mut nodes);
        let id = wait_for_one_cluster(&nodes);
        nodes[2].shut_down();
        Damage::PartlyZeroed.apply(&node_path(
            &nodes[2],
            "rancher/server/db/etcd/member/snap/db",
        ));
        nodes[2].start();
        wait_for_problem_with(
            &nodes[2],
            "W-K3S-BACKOFF",
            "fix",
            &["kubectl delete node pluto"],
        );
        nodes[0].kubectl(&["delete", "node", "pluto"]).unwrap();
        assert_eq!(wait_for_one_cluster(&nodes), id);

        create_master_snapshot(&nodes[0]);
        for node in &mut nodes {
            node.shut_down();
            Damage::Missing.apply(&node_path(node, "rancher/server/db"));
        }
        nodes.iter_mut().for_each(Node::start);
        wait_for_problem_with(&nodes[0], DAMAGED, "fix", &["restore --in-place"]);
        assert!(nodes.iter().all(|node| masters::cluster_id(node).is_none()));
        nodes[0].shut_down();
        hepto_tests::until(TIMEOUT, "the others see that mars has stopped", || {
            let is_offline = |node: &Node| {
                node.peer("mars")
                    .is_some_and(|peer| peer["session"] == false)
            };
            nodes[1..].iter().all(is_offline)
        });
        restore_in_place(&nodes[0], &key);
        nodes[0].start();
        wait_for_one_cluster(&nodes);
        nodes.into_iter().for_each(stop_node);
    });
}

#[test]
fn agent_rebuilds_every_file_but_its_identity_and_password() {
    isolated_for(minutes(4), || {
        let (_lab, mut nodes) = cluster(&PAIR);
        start_all(&mut nodes);
        let agent = &mut nodes[1];
        for damage in Damage::ALL {
            agent.shut_down();
            let mut files = hepto_tests::files_under(&agent.spec.storage);
            files.retain(|file| {
                let name = file.file_name().unwrap_or_default().to_string_lossy();
                !["node.key", "password"].contains(&&*name) && !name.starts_with("stand-in.")
            });
            assert!(files.contains(&node_path(agent, "mesh/book")));
            files.iter().for_each(|file| damage.apply(file));
            start_ready(agent);
        }
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
fn repairs_reach_into_the_disk_image() {
    isolated(|| {
        let (_lab, mut node) = server();
        add_setting(&node, "limits", "disk = \"2G\"");
        start_ready(&mut node);
        let checkpoint = "/var/lib/kubelet/cpu_manager_state";
        let layers = "/var/lib/rancher/k3s/agent/containerd/io.containerd.snapshotter.v1.overlayfs";
        node.exec(&["touch", checkpoint]).unwrap();
        node.exec(&["mkdir", layers]).unwrap();
        node.run(&["k3s", "reset-images"]).success();
        node.shut_down();
        start_ready(&mut node);
        node.wait_for_problem("W-K3S-IMAGES-RESET", TIMEOUT);
        for path in [checkpoint, layers] {
            node.exec(&["test", "!", "-e", path]).expect(path);
        }
        stop_node(node);
    });
}

#[test]
fn node_restarts_once_when_its_pod_cidr_changes() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&PAIR);
        start_all(&mut nodes);
        start_pod(&nodes[1]);
        inject_faults(&nodes[1], "");
        nodes[1].reload();
        replace_file(&stand_in_file(&nodes[0], "pod-cidr-venus"), b"10.42.7.0/24");
        nodes[1].wait_for_log("W-K3S-POD-CIDR", TIMEOUT);
        wait_for_start(&nodes[1], 2);
        wait_for_state(&nodes[1], "ready");
        assert!(got_sigterm(&nodes[1], "pod"));
        nodes[1].reload();
        assert_eq!([0, 1].map(|index| start_count(&nodes[index])), [1, 2]);
        nodes.into_iter().rev().for_each(stop_node);
    });
}

#[test]
fn files_emptied_by_a_power_failure_are_moved_aside() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        node.shut_down();
        let tls = node_path(&node, "rancher/server/tls");
        let ca = fs::read(tls.join("server-ca.key")).expect("the CA");
        fs::write(tls.join("dynamic-cert.json"), "").expect("a file");
        start_ready(&mut node);
        node.wait_for_log("W-K3S-REPAIRED", TIMEOUT);
        assert!(!tls.join("dynamic-cert.json").exists());
        assert_eq!(fs::read(tls.join("server-ca.key")).ok(), Some(ca));
        stop_node(node);
    });
}

#[test]
fn replaced_cluster_key_reaches_neither_k3s_nor_an_invitation() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        node.shut_down();
        let config = hepto_config::read_table(&node.config).expect("the config");
        let key_file = config["cluster"]["cluster_key_file"]
            .as_str()
            .expect("a path");
        let key = fs::read_to_string(key_file).expect("the key");
        // Unlike k3s, the stand-in does not record its token.
        let token = format!("K10abcdef::server:{}\n", key.trim());
        fs::write(node_path(&node, "rancher/server/token"), token).expect("a file");

        fs::write(key_file, "AWrongClusterKeyAWrongKey0000004").expect("a file");
        node.start();
        node.wait_for_problem("E-K3S-KEY", TIMEOUT);
        node.run(&["invite", "venus"]).assert_fails(&["E-K3S-KEY"]);
        node.run(&["reload"]).assert_fails(&["E-RELOAD-KEY"]);
        assert_eq!(start_count(&node), 1);
        assert!(!node.log().contains(key.trim()));

        fs::write(key_file, key).expect("a file");
        node.reload();
        wait_for_state(&node, "ready");
        stop_node(node);
    });
}
