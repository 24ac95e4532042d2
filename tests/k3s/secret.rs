//! Tokens appear only in their own files.

use std::fs;
use std::path::PathBuf;

use hepto_tests::{isolated, world_readable_files};

use crate::{k3s_log, node_path, server, start_ready, stop_node, wait_for_state};

#[test]
fn tokens_are_in_no_argument_environment_log_or_readable_file() {
    isolated(|| {
        let (lab, mut node) = server();
        node.set_env("RUST_LOG", "trace");
        start_ready(&mut node);
        let etc = node_path(&node, "etc-rancher").join("k3s");
        let mut files = vec![
            lab.directory.join("overlay.key"),
            lab.directory.join("cluster.key"),
        ];
        files.extend(["token", "agent-token"].map(|name| etc.join(name)));
        let read = |path: &PathBuf| {
            fs::read_to_string(path)
                .expect("a secret")
                .trim()
                .to_owned()
        };
        let mut secrets: Vec<String> = files.iter().map(read).collect();
        // Extract the node's private keys: all words in the file that are long enough.
        let own = fs::read_to_string(node_path(&node, "identity").join("node.key"));
        let own = own.expect("the node's keys");
        let words = own
            .split([' ', '=', ':', '\n', '"'])
            .filter(|word| word.len() >= 40);
        secrets.extend(words.map(str::to_owned));
        assert!(
            secrets.len() >= 6,
            "both private keys of the node were found"
        );
        assert!(
            secrets.iter().all(|secret| secret.len() >= 32),
            "the secrets are long enough to search for"
        );
        let assert_no_secret = |what: &str, text: &[u8]| {
            let text = String::from_utf8_lossy(text);
            for secret in &secrets {
                assert!(!text.contains(secret.as_str()), "a token is in {what}");
            }
        };
        // Check every process of this test, including those inside the node.
        for entry in fs::read_dir("/proc").expect("/proc").flatten() {
            for file in ["cmdline", "environ"] {
                let path = entry.path().join(file);
                assert_no_secret(
                    &path.display().to_string(),
                    &fs::read(&path).unwrap_or_default(),
                );
            }
        }
        assert_no_secret("the supervisor's log", node.log().as_bytes());
        assert_no_secret("k3s's log", k3s_log(&node).as_bytes());
        assert_no_secret("status", node.field("").to_string().as_bytes());
        let pid = &node.field("/k3s/pid");
        let inside = PathBuf::from(format!("/proc/{pid}/root"));
        assert!(
            inside.join("run/hepto").is_dir(),
            "the node's mount namespace is visible"
        );
        let roots = [
            node_path(&node, ""),
            PathBuf::from("/run"),
            // The private mounts that k3s and its pods see.
            inside.join("tmp"),
            inside.join("run"),
            lab.directory.clone(),
        ];
        for file in roots.iter().flat_map(|root| world_readable_files(root)) {
            assert_no_secret(
                &file.display().to_string(),
                &fs::read(&file).unwrap_or_default(),
            );
        }
        stop_node(node);
    });
}

/// k3s copies its token file to the datastore once, and exits if the file differs and is newer.
#[test]
fn master_restarts_repeatedly_after_its_tokens_changed() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        node.shut_down();
        let datastore = node_path(&node, "rancher").join("server/db/state.db");
        let datastore = rusqlite::Connection::open(datastore).expect("the datastore");
        let other = "UPDATE bootstrap SET passwd = 'of other tokens', saved = 1";
        assert_eq!(datastore.execute(other, []), Ok(1));
        drop(datastore);
        for _ in 0..2 {
            node.start();
            assert_eq!(
                wait_for_state(&node, "ready")["restarts"],
                0,
                "{}",
                k3s_log(&node)
            );
            node.shut_down();
        }
    });
}
