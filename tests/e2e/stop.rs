//! A node leaks nothing when it stops or fails to start.

use std::path::Path;

use hepto_tests::{Inventory, Namespaces, Node, Outcome, TIMEOUT, isolated, shell, wait_for_mesh};

use crate::notify_socket::{notify_socket, wait_for_notify};
use crate::{PROGRAM, new_lab};

#[test]
fn stop_by_signal_cleans_up() {
    isolated(|| assert_clean_stop(Node::shut_down));
}

#[test]
fn stop_by_command_cleans_up() {
    isolated(|| {
        assert_clean_stop(|node| {
            node.run(&["stop"]).success();
            assert!(node.wait_for_exit(TIMEOUT).success());
        });
    });
}

#[test]
fn stop_after_a_crash_cleans_up() {
    isolated(|| {
        assert_clean_stop(|node| {
            node.crash();
            node.run(&["stop"]).success();
        });
    });
}

#[test]
fn stop_finds_the_node_by_config_path_after_a_rename() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars"]);
        let mars = &mut nodes[0];
        mars.start();
        mars.overlay();
        mars.edit_config("name = \"mars\"", "name = \"pluto\"");
        let uninstall = mars.run(&["uninstall", "--yes"]);
        uninstall.assert_stderr(78, &["E-TARGET-CONFIG", ".mars", ".pluto"]);
        mars.run(&["stop"]).success();
        mars.run(&["stop"]).assert_stderr(3, &["E-NOT-RUNNING"]);
        assert!(mars.wait_for_exit(TIMEOUT).success());
    });
}

fn assert_clean_stop(stop: impl FnOnce(&mut Node)) {
    let lab = new_lab();
    let mut nodes = lab.nodes(&["mars", "venus"]);
    let before = Inventory::of(nodes[1].home());
    nodes[1].start();
    nodes[1].overlay();
    let during = Inventory::of(nodes[1].home());
    for kind in ["mount ", "process ", "file ", "socket unix "] {
        let added = during.added_since(&before);
        assert!(
            added.iter().any(|item| item.starts_with(kind)),
            "the inventory sees a {kind} of a running node: {added:?}"
        );
    }
    nodes[0].start();
    wait_for_mesh([&nodes[0], &nodes[1]]);
    nodes[0].stop(TIMEOUT);
    stop(&mut nodes[1]);
    before.assert_no_leaks(nodes[1].home());
}

#[test]
fn host_address_is_rejected_without_leaks() {
    isolated(|| {
        let lab = new_lab();
        let home = lab.home(1);
        let mut spec = lab.spec(1, "mars");
        spec.uplink[0] = "192.168.77.1".parse().expect("the home's own address");
        assert_start_fails(&mut lab.node(&home, spec), 1, "E-NET-ADDR-HOST");
    });
}

#[test]
fn missing_k3s_is_rejected_without_leaks() {
    isolated(|| {
        let lab = new_lab();
        let spec = lab
            .spec(1, "mars")
            .without("k3s")
            .with("k3s", "binary = \"/nowhere/k3s\"");
        assert_start_fails(&mut lab.node(&lab.home(1), spec), 1, "/nowhere/k3s");
    });
}

#[test]
fn invalid_config_is_rejected_before_setup() {
    isolated(|| {
        let lab = new_lab();
        let spec = lab
            .spec(1, "mars")
            .with("network", "mtuu = 1400")
            .with("mesh", "port = \"x\"");
        let mut node = lab.node(&lab.home(1), spec);
        assert_start_fails(&mut node, 78, "mtuu");
        assert!(
            node.log().contains("port"),
            "all errors at once:\n{}",
            node.log()
        );
        assert!(
            !node.spec.storage.join("mars").exists(),
            "nothing was created"
        );
    });
}

#[test]
fn partial_startup_is_cleaned_up() {
    isolated(|| {
        let lab = new_lab();
        let home = lab.home(1);
        // Creating the namespace succeeds, but creating the TUN device in it fails.
        shell(home.space(), "mount --bind /dev/null /dev/net/tun");
        let mut node = lab.node(&home, lab.spec(1, "mars"));
        assert_start_fails(&mut node, 1, "E-TUNNEL");
    });
}

#[test]
fn foreign_namespace_is_rejected_and_not_modified() {
    isolated(|| {
        let lab = new_lab();
        let home = lab.home(1);
        let other = Namespaces::private().expect("a namespace");
        let netns_path = format!("/run/netns/hepto-{}.mars", lab.cluster);
        // Set up `/run/netns` as `ip netns add` does.
        let script = "d=/run/netns; mkdir $d; mount --bind $d $d; mount --make-shared $d";
        shell(home.space(), script);
        home.space()
            .pin(&other, &netns_path)
            .expect("pin the namespace");
        let mut node = lab.node(&home, lab.spec(1, "mars"));
        assert_start_fails(&mut node, 1, "E-NET-FOREIGN");
        let pinned = home.space().network_at(Path::new(&netns_path));
        pinned.expect("the namespace still exists");
    });
}

#[test]
fn unprivileged_run_fails_without_leaks() {
    isolated(|| {
        let lab = new_lab();
        let home = lab.home(1);
        let node = lab.node(&home, lab.spec(1, "mars"));
        let before = Inventory::of(&home);
        let mut command = std::process::Command::new("setpriv");
        command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]);
        command.args([PROGRAM, "run", "--config"]).arg(&node.config);
        Outcome::in_space(home.space(), &mut command).assert_stderr(77, &["E-RUN-ROOT"]);
        before.assert_no_leaks(&home);
    });
}

/// Starts a node and asserts that it exits with `code`, logs `needle` and leaks nothing.
fn assert_start_fails(node: &mut Node, code: i32, needle: &str) {
    let before = Inventory::of(node.home());
    node.start();
    let status = node.wait_for_exit(TIMEOUT);
    let log = node.log();
    assert_eq!(status.code(), Some(code), "{log}");
    assert!(log.contains(needle), "{log}");
    before.assert_no_leaks(node.home());
}

#[test]
fn systemd_is_notified_of_ready_and_stopping() {
    isolated(|| {
        let lab = new_lab();
        let spec = lab.spec(1, "mars").with_master("venus");
        let mut node = lab.node(&lab.home(1), spec);
        let socket = notify_socket(&mut node);
        node.start();
        wait_for_notify(&socket, "READY=1");
        node.status()
            .expect("the control socket responds after READY");
        node.netns().expect("the namespace exists after READY");
        wait_for_notify(&socket, "STATUS=");
        node.shut_down();
        wait_for_notify(&socket, "STOPPING=1");
    });
}
