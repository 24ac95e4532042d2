//! A master starts after its files were damaged or replaced.

use std::fs;

use hepto_tests::{isolated, until};

use crate::{
    STOP_TIMEOUT, TIMEOUT, diagnostic, node_path, reload_and_wait, server, start_count, stop_node,
    wait_for_state,
};

#[test]
fn files_emptied_by_a_power_failure_are_moved_aside() {
    isolated(|| {
        let (_lab, mut node) = server();
        node.start();
        wait_for_state(&node, "ready");
        assert!(node.stop(STOP_TIMEOUT).success());
        let tls = node_path(&node, "rancher/server/tls");
        let ca = fs::read(tls.join("server-ca.key")).expect("the CA");
        fs::write(tls.join("dynamic-cert.json"), "").expect("a file");
        node.start();
        wait_for_state(&node, "ready");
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
        node.start();
        wait_for_state(&node, "ready");
        assert!(node.stop(STOP_TIMEOUT).success());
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
        until(TIMEOUT, "status reports the key", || {
            node.status().is_ok() && diagnostic(&node, "E-K3S-KEY").is_some()
        });
        for (command, code) in [
            (&["invite", "venus"][..], "E-K3S-KEY"),
            (&["reload"], "E-RELOAD-KEY"),
        ] {
            let output = node.cli(command);
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(
                !output.status.success() && stderr.contains(code),
                "{stderr}"
            );
        }
        assert_eq!(start_count(&node), 1);
        assert!(!node.log().contains(key.trim()));

        fs::write(key_file, key).expect("a file");
        reload_and_wait(&node);
        wait_for_state(&node, "ready");
        stop_node(node);
    });
}
