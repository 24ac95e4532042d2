//! Storage written by earlier releases still loads: nodes keep their identities and addresses.

mod network_state;

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use hepto_tests::{
    LAN, Lab, Node, NodeSpec, TIMEOUT, isolated_for, minutes, read_json, read_list, releases,
    releases_with, start_mesh, unpack_storage, until,
};

use crate::membership::{lists, node_list};
use crate::new_lab;

const NAMES: [&str; 3] = ["grumpy", "sleepy", "happy"];

/// Creates the nodes of a release's cluster, each with the storage archived from that release.
fn nodes(lab: &Lab, release: &Path) -> Vec<Node> {
    lab.secret("overlay.key", "aB3dE6gH9jK2mN5pQ8sT1vW4xY7zA0cD");
    lab.secret("cluster.key", "Zz9Yy8Xx7Ww6Vv5Uu4Tt3Ss2Rr1Qq0Pp");
    let node = |(number, name): (u8, &str)| {
        let spec = NodeSpec {
            cluster: "labo".to_owned(),
            master: NAMES[0].to_owned(),
            ..lab.spec(number, name)
        };
        let node = lab.node(&lab.home(number), spec);
        unpack_storage(release, name, &node.spec.storage);
        node
    };
    (1..).zip(NAMES).map(node).collect()
}

/// Removes the previous release's nodes: the labs of one test share a directory.
fn clear_storage(lab: &Lab) {
    for (number, name) in (1..).zip(NAMES) {
        let storage = lab.directory.join(format!("storage{number}"));
        if storage.exists() {
            fs::remove_dir_all(storage).expect("remove the storage");
            let identity_record = lab.directory.join(format!("labo.{name}.toml.identity"));
            fs::remove_file(identity_record).expect("remove the identity record");
        }
    }
}

fn identity(node: &Node) -> Vec<u8> {
    let directory = node.spec.storage.join(node.name());
    fs::read(directory.join("identity/node.key")).expect("read the identity key")
}

// One test covers all releases, because their clusters have the same name.
#[test]
fn storage_of_earlier_releases_loads_intact() {
    isolated_for(minutes(3), || {
        for release in releases() {
            let lab = new_lab();
            clear_storage(&lab);
            let mut nodes = nodes(&lab, &release);
            let before: Vec<_> = nodes.iter().map(identity).collect();
            start_mesh(&mut nodes);

            let facts = read_json(&release, "facts.json");
            for (node, before) in nodes.iter().zip(before) {
                let expected = &facts[node.name()];
                let expected = ["v4", "v6"].map(|family| {
                    let text = expected[family].as_str().expect("valid address");
                    text.parse::<IpAddr>().expect("valid address")
                });
                assert_eq!(node.overlay(), expected, "{}", node.name());
                assert_eq!(identity(node), before, "{}", node.name());
                // These codes would indicate an identity that does not match its pinned name, or an
                // unreadable peer store that was moved aside.
                for code in ["E-MESH", "E-IDENTITY", "E-STORAGE"] {
                    assert!(!node.log().contains(code), "{}", node.log());
                }
                assert_eq!(
                    node.cli(&["run"]).status.code(),
                    Some(75),
                    "the running node holds its lock"
                );
            }
            nodes.iter_mut().for_each(Node::shut_down);
        }
    });
}

/// The key files hold the first overlay key: the rotated one has to come from the peer store.
#[test]
fn revocation_rotated_key_and_join_token_of_a_release_still_apply() {
    isolated_for(minutes(4), || {
        for release in releases_with("token.txt") {
            let lab = new_lab();
            clear_storage(&lab);
            let mut nodes = nodes(&lab, &release);
            start_mesh(&mut nodes);
            let rotated = read_list(&release, "overlay.key").concat();
            let read_key = |path: &Path| fs::read_to_string(path).unwrap_or_default();
            until(TIMEOUT, "the key file has the rotated key", || {
                read_key(&nodes[0].spec.overlay_key).trim() == rotated
            });
            for node in &nodes {
                let list = node_list(node);
                let is_kept = lists(&list, "shut_out", "doc") && lists(&list, "invited", "bashful");
                assert!(is_kept && list["closed"] == true, "{list:#}");
            }

            lab.serve_dns_roots();
            let machine = hepto_tests::Machine::new(&lab, "bashful", lab.home(4));
            let token = read_list(&release, "token.txt").concat();
            let uplink = ["--address=192.168.77.104", "--gateway=192.168.77.254"];
            let joined = machine.join(&token, &[&["--interface", LAN], &uplink[..]].concat());
            let key = read_key(&machine.file("labo.overlay.key"));
            assert_eq!(key.trim(), rotated, "{}", joined.text);
            fs::remove_dir_all(lab.directory.join("bashful")).expect("remove the new node");
            nodes.iter_mut().for_each(Node::shut_down);
        }
    });
}

/// Moves the paths in a saved config into the lab, because `node adopt` writes the keys there.
fn relocate_saved_config(file: &Path, lab: &Lab) {
    let text = fs::read_to_string(file).expect("the saved config");
    let (_, rest) = text
        .split_once(r#"overlay_key_file = \""#)
        .expect("a key file");
    let (directory, _) = rest.split_once("/overlay.key").expect("its name");
    let keys = lab.directory.join("grumpy/keys");
    fs::write(file, text.replace(directory, &keys.to_string_lossy())).expect("the saved config");
}

#[test]
fn storage_of_a_release_is_adopted_without_its_config_and_keys() {
    isolated_for(minutes(3), || {
        let mut adopted = 0;
        for release in releases() {
            let lab = new_lab();
            let storage = lab.directory.join(release.file_name().expect("a name"));
            fs::create_dir(&storage).expect("create the storage");
            unpack_storage(&release, "grumpy", &storage);
            let directory = storage.join("grumpy");
            if directory.join("saved-config.json").exists() {
                adopt(&lab, &release, &directory);
                adopted += 1;
            }
        }
        assert!(adopted > 0, "no release has a saved config");
    });
}

fn adopt(lab: &Lab, release: &Path, directory: &Path) {
    lab.serve_dns_roots();
    let home = lab.home(1);
    let _machine = hepto_tests::Machine::new(lab, "grumpy", home.clone());
    let spec = NodeSpec {
        cluster: "labo".to_owned(),
        ..lab.spec(1, "grumpy")
    };
    let node = lab.node(&home, spec);
    fs::remove_file(&node.config).expect("remove the config");
    relocate_saved_config(&directory.join("saved-config.json"), lab);
    let saved = read_json(directory, "saved-config.json");

    let addresses = node
        .spec
        .uplink
        .map(|address| format!("--address={address}"));
    let gateways = node
        .spec
        .gateways
        .map(|address| format!("--gateway={address}"));
    let directory = directory.to_str().expect("UTF-8");
    let mut arguments = vec!["node", "adopt", directory, "--yes", "--interface", LAN];
    arguments.extend(addresses.iter().chain(&gateways).map(String::as_str));
    node.run(&arguments).success();
    let facts = read_json(release, "facts.json");
    assert_eq!(node.overlay()[1].to_string(), facts["grumpy"]["v6"]);
    node.run(&["stop"]).success();

    let config = fs::read_to_string(&node.config).expect("the restored config");
    let config: toml::Table = config.parse().expect("valid TOML");
    for setting in ["overlay_key_file", "cluster_key_file"] {
        let path = config["cluster"][setting].as_str().expect(setting);
        let key = fs::read_to_string(path).expect("the restored key");
        assert_eq!(key.trim(), saved["secrets"][setting], "{setting}");
    }
    // The next release's node has the same paths, and another identity.
    fs::remove_dir_all(lab.directory.join("grumpy")).expect("remove the keys");
    fs::remove_file(node.config.with_extension("toml.identity")).expect("remove the record");
}
