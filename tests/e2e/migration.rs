//! A node is restored from a snapshot on a new host, and then its old host is powered on again.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use hepto_tests::{Node, NodeSpec, TIMEOUT, assert_contains, isolated, wait_for_mesh};

use crate::start_cluster;

/// Copies a directory with its attributes.
pub fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.expect("cp").success());
}

/// Simulates `restore` for a node without k3s, from a copy of its directory.
pub fn restore_from(directory: &Path, spec: &NodeSpec) {
    let restored = spec.storage.join(&spec.name);
    copy(directory, &restored);
    fs::write(restored.join("mesh/restored"), "1700000000\n").expect("the storage");
}

#[test]
fn old_host_exits_and_refuses_to_restart() {
    isolated(|| {
        let (lab, mut nodes) = start_cluster(&["mars", "venus", "pluto"]);
        let mut old = nodes.remove(0);
        old.shut_down();
        let new_spec = lab.spec(4, "mars").with_master("mars");
        fs::create_dir(&new_spec.storage).expect("a storage directory");
        restore_from(&old.spec.storage.join("mars"), &new_spec);
        let spec = old.spec.clone();
        let home = old.home().clone();
        drop(old);
        let mut new = lab.node(&lab.home(4), new_spec);
        new.start();
        wait_for_mesh([&new, &nodes[0], &nodes[1]]);

        let mut old = lab.node(&home, spec);
        // Crash before the node learns of the move. The next start must clean up the leftover
        // state.
        lab.internet.cut(&home).expect("disconnect the home");
        old.start();
        old.overlay();
        old.crash();
        lab.internet.heal(&home).expect("reconnect the home");
        old.start();
        assert_eq!(old.wait_for_exit(2 * TIMEOUT).code(), Some(78));
        assert_contains(old.log(), &["E-MESH-MOVED", "hepto-node node uninstall"]);
        assert!(old.netns().is_err(), "the namespace is removed");
        let starts = old.log().matches("up: namespace").count();
        old.start();
        assert_eq!(old.wait_for_exit(TIMEOUT).code(), Some(78), "{}", old.log());
        assert_eq!(
            old.log().matches("up: namespace").count(),
            starts,
            "the node did not start"
        );

        Node::wait_for_mesh(&[&new, &nodes[0], &nodes[1]], Instant::now(), 2 * TIMEOUT);
        // Both nodes share one log file, so check the status instead.
        let problems = new.field("/problems").to_string();
        assert!(!problems.contains("E-MESH-MOVED"), "{problems}");
    });
}
