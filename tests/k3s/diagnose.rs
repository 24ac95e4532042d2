//! The diagnostic report and `logs` contain no k3s secret, wherever k3s stores it.

use std::fs;

use hepto_tests::{Node, assert_contains, files_under, isolated};

use crate::{PAIR, cluster, node_path, stop_node, wait_for_state};

/// Secrets that the real k3s stores on a server but the stand-in does not: path in the node's
/// directory, file contents, and the secret.
const REAL_K3S_SECRETS: &[(&str, &str, &str)] = &[
    (
        "rancher/server/token",
        "K10a1b2c3d4e5f60718293a4b5c6d7e8f90a1b2c3d4e5f60718293a4b5c6d7e8f9::server:T0kenOfTheServerT0kenOfTheServ01\n",
        "T0kenOfTheServerT0kenOfTheServ01",
    ),
    (
        "rancher/server/cred/passwd",
        "0f1e2d3c4b5a69788796a5b4c3d2e1f0,node,node,k3s:agent\n99887766554433221100ffeeddccbbaa,server,server,k3s:server\n",
        "99887766554433221100ffeeddccbbaa",
    ),
    (
        "rancher/server/cred/ipsec.psk",
        "5f4dcc3b5aa765d61d8327deb882cf995f4dcc3b5aa765d6\n",
        "5f4dcc3b5aa765d61d8327deb882cf995f4dcc3b5aa765d6",
    ),
    (
        "rancher/server/cred/encryption-config.json",
        r#"{"kind":"EncryptionConfiguration","resources":[{"resources":["secrets"],"providers":[{"aescbc":{"keys":[{"name":"aescbckey","secret":"qL3J0Vd+Zq1mF5yX0bN7cT2wR9sK4hG6pE8uA1iO3M4="}]}}]}]}"#,
        "qL3J0Vd+Zq1mF5yX0bN7cT2wR9sK4hG6pE8uA1iO3M4=",
    ),
    (
        "rancher/server/tls/dynamic-cert.json",
        r#"{"kind":"Secret","data":{"tls.crt":"LS0tLS1DRVJU","tls.key":"LS0tLS1CRUdJTiBFQyBQUklWQVRFIEtFWS0tLS0tCk1IY0NBUUVF"}}"#,
        "LS0tLS1CRUdJTiBFQyBQUklWQVRFIEtFWS0tLS0tCk1IY0NBUUVF",
    ),
    (
        "etc-rancher/k3s/k3s-admin.yaml",
        "apiVersion: v1\nusers:\n- name: default\n  user:\n    client-key-data: TUhjQ0FRRUVJSzJkUmVhbEtleU9mVGhlQWRtaW4=\n",
        "TUhjQ0FRRUVJSzJkUmVhbEtleU9mVGhlQWRtaW4=",
    ),
    (
        "etc-rancher/k3s/registries.yaml",
        "configs:\n  registry.example.org:\n    auth:\n      username: hepto\n      password: open-sesame\n",
        "open-sesame",
    ),
];

/// Collects the stand-in's tokens and passwords, and each line of its private keys.
fn stand_in_secrets(node: &Node) -> Vec<String> {
    let mut secrets = Vec::new();
    for path in files_under(&node_path(node, "")) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let text = fs::read_to_string(&path).unwrap_or_default();
        if name.ends_with("token") || name == "password" {
            secrets.push(text.trim().to_owned());
        }
        let key = text.split("PRIVATE KEY-----").nth(1).unwrap_or_default();
        let lines = key.lines().filter(|line| line.len() >= 16);
        secrets.extend(lines.map(str::to_owned));
    }
    secrets
}

#[test]
fn report_contains_no_k3s_secret() {
    isolated(|| {
        let (_lab, mut nodes) = cluster(&PAIR);
        nodes.iter_mut().for_each(Node::start);
        for (index, node) in nodes.iter().enumerate() {
            wait_for_state(node, "ready");
            let mut secrets = stand_in_secrets(node);
            assert!(secrets.len() >= 4, "{secrets:?}");
            let stored = if index == 0 { REAL_K3S_SECRETS } else { &[] };
            for (name, text, secret) in stored {
                let path = node_path(node, name);
                fs::create_dir_all(path.parent().expect("directory")).expect("directory");
                fs::write(path, text).expect("file access");
                secrets.push((*secret).to_owned());
            }
            // The report includes the tail of this log.
            let log = node_path(node, "log").join("k3s.log");
            let lines: String = secrets
                .iter()
                .map(|secret| format!("said {secret} so\n"))
                .collect();
            fs::write(log, format!("{lines}the last line\n")).expect("the log");
            let remote = nodes[0].run(&["logs", node.name(), "--k3s"]).success();
            for report in [node.run(&["diagnose"]).success(), remote] {
                assert_contains(&report, &["the last line"]);
                assert!(
                    report.matches("said [hidden] so").count() >= secrets.len(),
                    "{report}"
                );
                for secret in &secrets {
                    assert!(!report.contains(secret), "{secret} is in:\n{report}");
                }
            }
        }
        nodes.into_iter().for_each(stop_node);
    });
}
