//! A master starts after its files were damaged or replaced.

use std::fs;

use hepto_tests::isolated;

use crate::{TIMEOUT, node_path, server, start_count, start_ready, stop_node, wait_for_state};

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
