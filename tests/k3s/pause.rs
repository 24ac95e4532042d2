//! Pausing, resuming and uninstalling a node.

use hepto_tests::{Inventory, assert_contains, isolated, until};

use crate::{
    TIMEOUT, got_sigterm, node_path, server, start_count, start_ready, start_with_pod,
    wait_all_exited, wait_for_start, wait_for_state,
};

#[test]
fn pause_stops_pods_keeps_the_mesh_and_survives_crash_and_restart() {
    isolated(|| {
        let (_lab, mut node) = server();
        let before = Inventory::of(node.home());
        start_with_pod(&mut node);
        node.run(&["pause"]).success();
        // The command returns only after all processes have exited.
        wait_all_exited();
        assert!(got_sigterm(&node, "pod"), "the pod received SIGTERM");
        let reported = node.field("/k3s");
        assert_eq!(reported["state"], "paused", "{reported}");
        let problems = node.field("/problems").to_string();
        assert!(
            problems.contains("W-NODE-PAUSED") && problems.contains("hepto-node resume"),
            "{problems}"
        );
        node.netns().expect("the mesh's namespace stays");
        node.overlay();
        node.run(&["pause"]).success();

        node.crash();
        node.start();
        wait_for_state(&node, "paused");
        node.shut_down();
        before.assert_no_leaks(node.home());
        node.start();
        wait_for_state(&node, "paused");
        assert_eq!(start_count(&node), 1, "k3s was not started meanwhile");

        node.run(&["resume"]).success();
        wait_for_state(&node, "ready");
        assert_eq!(start_count(&node), 2);
        node.shut_down();
        wait_all_exited();
    });
}

#[test]
fn pause_interrupted_by_a_crash_is_completed_at_the_next_start() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        node.crash();
        // Simulate a crash after the marker is written and before anything is stopped.
        std::fs::write(node_path(&node, "paused"), "1700000000\n").expect("pause marker");
        node.start();
        let reported = wait_for_state(&node, "paused");
        assert_contains(&reported["detail"], &["2023-11-14T22:13:20Z"]);
        wait_all_exited();
        node.run(&["resume"]).success();
        wait_for_start(&node, 2);
        wait_for_state(&node, "ready");
        node.shut_down();
    });
}

#[test]
fn uninstall_with_purge_keeps_only_the_requested_data() {
    isolated(|| {
        let (lab, mut node) = server();
        let before = Inventory::of(node.home());
        start_ready(&mut node);
        let shared = node.spec.storage.join(".hepto/k3s");
        until(TIMEOUT, "k3s is in the shared store", || shared.is_dir());
        let data = node_path(&node, "rancher").join("storage");
        std::fs::create_dir_all(&data).expect("k3s directory");
        std::fs::write(data.join("precious"), "data").expect("file access");
        let data = data.to_str().expect("plain text").to_owned();
        node.run(&["uninstall", "--purge", "--dry-run"]).success();
        assert!(node.status().is_ok(), "it still runs");
        let refused = node.cli(&["uninstall", "--purge"]);
        assert_eq!(refused.status.code(), Some(2), "confirmation is required");
        node.run(&["uninstall", "--purge", "--yes", "--keep-data", &data])
            .success();
        assert!(node.wait_for_exit(TIMEOUT).success());
        wait_all_exited();
        before.assert_no_leaks(node.home());
        let mut left = Vec::new();
        list_files(&node.spec.storage, &mut left);
        left.sort_unstable();
        // The claim lets a new node with the same name and cluster reuse the directory.
        let claim = node.spec.storage.join("mars/cluster");
        assert_eq!(
            left,
            [claim.display().to_string(), format!("{data}/precious")]
        );
        let mut lab_files = Vec::new();
        list_files(&lab.directory, &mut lab_files);
        let name = |path: &String| path.rsplit('/').next().unwrap_or_default().to_owned();
        let others: Vec<String> = lab_files.iter().map(name).collect();
        // The test's log remains. The config, the identity marker and the keys are gone.
        let is_expected =
            |name: &String| name.ends_with(".log") || name == "precious" || name == "cluster";
        assert!(others.iter().all(is_expected), "{others:?}");
    });
}

/// Collects the files below a directory, recursively.
fn list_files(dir: &std::path::Path, found: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => list_files(&entry.path(), found),
            _ => found.push(entry.path().display().to_string()),
        }
    }
}
