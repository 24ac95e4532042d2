//! Secrets stay in their files.

use std::os::unix::fs::PermissionsExt;

use hepto_tests::{Lab, Node, Outcome, TIMEOUT, isolated, wait_for_mesh};

use crate::new_lab;

/// Returns the cluster's keys and the private keys of `nodes`.
pub fn all_keys<'a>(lab: &Lab, nodes: impl IntoIterator<Item = &'a Node>) -> Vec<String> {
    let read = |path| std::fs::read_to_string(path).expect("a key file");
    let paths = ["overlay.key", "cluster.key"].map(|name| lab.directory.join(name));
    let mut keys = paths.map(read).to_vec();
    for node in nodes {
        let directory = node.spec.storage.join(node.name());
        let identity = read(directory.join("identity/node.key"));
        let words = identity.split([' ', '=', ':', '\n', '"']);
        keys.extend(words.filter(|word| word.len() >= 40).map(str::to_owned));
    }
    keys
}

#[test]
fn secrets_are_absent_from_arguments_environment_logs_and_reports() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus"]);
        for node in &mut nodes {
            node.set_env("RUST_LOG", "trace");
            node.start();
        }
        wait_for_mesh([&nodes[0], &nodes[1]]);
        let mut public = vec![nodes[0].log(), nodes[1].log()];
        for file in ["cmdline", "environ"] {
            let read = std::fs::read(format!("/proc/{}/{file}", nodes[0].pid()))
                .expect("a running process");
            public.push(String::from_utf8_lossy(&read).into_owned());
        }
        public.push(nodes[0].status().expect("the node is running").to_string());
        public.push(format!(
            "{:?}",
            nodes[0].peers().expect("the node is running")
        ));
        let mut show = nodes[0].command(&["config", "show"]);
        public.push(Outcome::of(show.arg(&nodes[0].config)).success());
        let secrets = all_keys(&lab, &nodes);
        assert_eq!(secrets.len(), 6, "two cluster keys and two keys per node");
        for secret in secrets {
            let secret = secret.trim();
            assert!(
                public.iter().all(|text| !text.contains(secret)),
                "a secret leaked"
            );
        }
    });
}

#[test]
fn world_readable_secret_file_is_rejected() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars"]);
        let mode = std::fs::Permissions::from_mode(0o644);
        std::fs::set_permissions(lab.directory.join("overlay.key"), mode).expect("the lab's key");
        nodes[0].start();
        assert_eq!(
            nodes[0].wait_for_exit(TIMEOUT).code(),
            Some(1),
            "not a config error"
        );
        nodes[0].wait_for_log("overlay.key", TIMEOUT);
        nodes[0].wait_for_log("0600", TIMEOUT);
    });
}
