//! `master takeover --new-keys` while the stolen master keeps running.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use hepto_tests::{
    Node, Outcome, assert_contains, assert_lacks, isolated_for, minutes, serve_dns, shell, until,
    within,
};
use serde_json::json;

use super::{Cluster, DATA, NODES, OFFER, OPERATION_TIMEOUT, Site, create_application};
use crate::k3s_node::node_path;
use crate::master_snapshot::{create_master_snapshot, wait_for_copies};

const SECRETS: &str = "/api/v1/namespaces/shop/secrets";

/// Kills a command as soon as it reports a step.
fn kill_at(node: &Node, mut command: Command, step: &str) {
    let spawned = node.home().space().spawn(command.stderr(Stdio::piped()));
    let mut child = spawned.expect("the command starts");
    let mut lines = BufReader::new(child.stderr.take().expect("a pipe"))
        .lines()
        .map_while(Result::ok);
    let is_reached = lines.any(|line| {
        println!("{line}");
        line.contains(step)
    });
    assert!(is_reached, "{step}");
    child.kill().expect("the child process exists");
    child.wait().expect("the child process exists");
}

fn is_accepted_by_api(master: &Node, client: &Node) -> bool {
    let file = |node: &Node, name: &str| node_path(node, "rancher/server/tls").join(name);
    let mut curl = Command::new("curl");
    curl.args([
        "--fail",
        "--noproxy",
        "*",
        "https://127.0.0.1:6443/api/v1/nodes",
    ]);
    curl.arg("--cacert").arg(file(master, "server-ca.crt"));
    curl.arg("--cert").arg(file(client, "client-admin.crt"));
    curl.arg("--key").arg(file(client, "client-admin.key"));
    Outcome::in_space(&master.space(), &mut curl).code == 0
}

fn opens(repository: &Path, password: &str) -> bool {
    let mut restic = Command::new("restic");
    restic.args(["snapshots", "--no-cache", "--no-lock", "--repo"]);
    Outcome::of(restic.arg(repository).env("RESTIC_PASSWORD", password)).code == 0
}

#[test]
fn stolen_master_loses_all_access_despite_kills() {
    isolated_for(minutes(8), || {
        // All homes share one LAN, on which both masters would have the same MAC address.
        let mut cluster = Cluster::create(&NODES, |mut spec| {
            spec.nat = spec.name == "mars";
            spec.anchors = vec!["192.168.77.1".into()];
            spec.with("backup", OFFER)
        });
        shell(
            cluster.master().home().space(),
            "ip route replace default via 192.168.77.254",
        );
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_until_ready();
        cluster.lab.serve_dns_roots();
        serve_dns(cluster.lab.internet.space(), &["192.168.77.254"]);
        cluster.deploy_on("pluto", &json!({}), &["data"]);
        create_application(&cluster, "shop");
        let secret = json!({ "metadata": { "name": "database" }, "data": { "password": "eA==" } });
        cluster.api("POST", SECRETS, &secret).unwrap();
        cluster.run_with_retries("backup shop --name before-theft");
        create_master_snapshot(cluster.master());
        wait_for_copies(cluster.master(), &["pluto", "venus"]);
        fs::write(cluster.directory("shop/data").join("file"), "later").unwrap();
        cluster.run_with_retries("backup shop");
        let old_copy = cluster.copy_repository("shop/data", "pluto");

        let key = &cluster.key.clone();
        let site = Site::new(&cluster, "next", cluster.node("venus").home());
        site.assert_no_change(
            key,
            &["--new-keys", "--dry-run"],
            0,
            &["W-NEW-KEYS-CONNECTED", "other node: pluto"],
        );
        site.assert_no_change(key, &["--new-keys"], 2, &["E-SETUP-ASK"]);
        let options = &["--new-keys", "--yes"];
        for step in [
            "owner must agree",
            "Stopping venus",
            "Replacing the keys",
            "Waiting for Kubernetes",
        ] {
            kill_at(&site.master, site.command(key, options), step);
        }
        let outcome = site.run(key, options);
        println!("{}", outcome.text);
        outcome.assert(0, &["shop/database", "master takeover --new-keys"]);
        let (_, rest) = outcome.stdout.split_once("master trust ").unwrap();
        confirm(&cluster, rest.lines().next().unwrap());
        let outcome = site.run(key, options);
        println!("{}", outcome.text);
        outcome.assert(0, &["shop: restored", "reaches 3 of 3"]);

        let mut stolen = std::mem::replace(&mut cluster.nodes[0], site.master);
        cluster.wait_until_ready();
        cluster.assert_nothing_lost("pluto");
        let file = |cluster: &Cluster| {
            fs::read_to_string(cluster.directory("shop/data").join("file")).unwrap()
        };
        assert_eq!(file(&cluster), "later");
        cluster.delete(&format!("{SECRETS}/database"));
        cluster.run("restore shop --snapshot before-theft --yes");
        assert_eq!(file(&cluster), "shop/data");
        cluster.get(&format!("{SECRETS}/database")).unwrap();
        cluster.run_with_retries("backup blog");
        assert_eq!(cluster.copy_repository(DATA, "venus").check(), Ok(()));

        let repository = cluster.repository("shop/data", "pluto");
        assert!(opens(
            &repository,
            cluster.copy_repository("shop/data", "pluto").password()
        ));
        assert!(!opens(&repository, old_copy.password()));
        assert!(is_accepted_by_api(cluster.master(), cluster.master()));
        assert!(!is_accepted_by_api(cluster.master(), &stolen));
        until(OPERATION_TIMEOUT, "the stolen master is alone", || {
            stolen
                .peers()
                .unwrap()
                .iter()
                .all(|peer| peer["session"] == false)
        });
        let list = cluster.node("pluto").run(&["node", "list", "--json"]);
        assert_contains(list.success(), &["\"closed\": true"]);
        stolen.shut_down();
        for node in cluster.nodes.iter().rev() {
            assert_lacks(
                fs::read_to_string(&node.config).unwrap(),
                &[&format!("{:?}", stolen.spec.anchors[0])],
            );
            within(OPERATION_TIMEOUT, "the node stops", || {
                node.run(&["stop"]).into_result()
            });
        }
    });
}

#[test]
#[ignore = "takes over twice: make test-slow"]
fn stopped_nodes_follow_two_takeovers_from_a_file() {
    isolated_for(minutes(10), || {
        let mut cluster = Cluster::create(&NODES, |spec| spec.with("backup", OFFER));
        let pluto = cluster.nodes.pop().unwrap();
        cluster.nodes.iter_mut().for_each(Node::start);
        cluster.wait_until_ready();
        cluster.lab.serve_dns_roots();
        cluster.deploy(&json!({ "hepto-node/failover": "automatic" }), &["data"]);
        let mut snapshot = create_master_snapshot(cluster.master());
        // The snapshot lacks this node.
        cluster.nodes.push(pluto);
        cluster.restart("pluto");
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        cluster.run_with_retries("backup blog --name first");
        let request = cluster.node("pluto").run(&["master", "trust"]).success();
        let added = request.split_whitespace().last().unwrap();

        let mut tokens = Vec::new();
        for number in [4, 5] {
            for node in &cluster.nodes {
                node.run(&["stop"]).success();
            }
            let site = Site::new(
                &cluster,
                &format!("next{number}"),
                &cluster.lab.home(number),
            );
            let from = snapshot.to_str().unwrap();
            let options = [
                "--new-keys",
                "--yes",
                "--unproved",
                "--from",
                from,
                "--add-node",
                added,
            ];
            let output = site.run(&cluster.key, &options).success();
            cluster.nodes[0] = site.master;
            for name in ["venus", "pluto"] {
                let token = output
                    .split_whitespace()
                    .find(|word| word.contains(&format!(".{name}.")))
                    .unwrap();
                std::thread::scope(|scope| {
                    let node = cluster.node(name);
                    scope.spawn(|| node.run(&["master", "trust", token, "--yes"]).success());
                    if output.contains(&format!("node accept {name}")) {
                        within(OPERATION_TIMEOUT, "the node is admitted", || {
                            cluster
                                .master()
                                .run(&["node", "accept", name, "--yes"])
                                .into_result()
                        });
                    }
                });
                tokens.push(token.to_owned());
            }
            cluster.wait_until_ready();
            cluster.assert_nothing_lost("venus");
            cluster.run_with_retries("backup blog");
            assert!(
                cluster
                    .extract("blog/data --snapshot first")
                    .join("installed")
                    .exists()
            );
            snapshot = create_master_snapshot(cluster.master());
        }
        let outdated = cluster
            .node("venus")
            .run(&["master", "trust", &tokens[0], "--yes"]);
        outdated.assert(1, &["have been replaced since"]);
        for node in cluster.nodes.iter().rev() {
            node.run(&["stop"]).success();
        }
    });
}

fn confirm(cluster: &Cluster, token: &str) {
    let pluto = cluster.node("pluto");
    let trust =
        |node: &Node, token: &str, option: &str| node.run(&["master", "trust", token, option]);
    let config = || fs::read_to_string(&pluto.config).expect("read the config");
    let before = config();
    trust(pluto, &token[..token.len() - 11], "--yes").assert(2, &["E-TRUST-TOKEN"]);
    let venus = cluster.node("venus");
    trust(venus, token, "--yes").assert(1, &["E-TRUST-NODE"]);
    trust(venus, &token.replace(".pluto.", ".venus."), "--yes").assert(1, &["--add-node venus="]);
    trust(pluto, token, "--dry-run").assert(0, &["Trust a new master, mars"]);
    assert_eq!(config(), before);
    for step in ["Stopping", "Replacing", "Waiting"] {
        let mut command = pluto.command(&["master", "trust", token, "--yes", "--config"]);
        command.arg(&pluto.config);
        kill_at(pluto, command, step);
    }
    trust(pluto, token, "--yes").assert(0, &["reaches mars"]);
}
