//! `cluster status` while Kubernetes, the master or another home is down.

use std::fs;

use hepto_tests::{Node, assert_contains, ensure, isolated_for, minutes, until, within};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::application::DATA;
use super::fixture::Cluster;
use crate::k3s_node::node_path;

fn wait_for(node: &Node, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let poll = || {
        let status = node
            .run(&["cluster", "status", "--json"])
            .json("cluster-status");
        ensure(condition(&status), &status).map(|()| status)
    };
    within(OPERATION_TIMEOUT, what, poll).0
}

fn has_backup(status: &Value) -> bool {
    status["inventory"]["applications"][0]["volumes"][0]["backups"]["pluto"].is_u64()
}

#[test]
fn last_known_state_outlives_the_master_and_a_crash() {
    isolated_for(minutes(3), || {
        let mut cluster = Cluster::start();
        cluster.deploy_on("mars", &json!({}), &["data"]);
        let master = cluster.master();
        let agent = cluster.node("venus");
        let status = wait_for(master, "the volume can fail over", |status| {
            has_backup(status)
                && status["homes"][0]
                    .to_string()
                    .contains("volume failover blog")
        });
        assert_eq!(status["homes"][0]["name"], "home-of-mars");

        // The agent has run no query, so only a push can fill its file.
        until(
            OPERATION_TIMEOUT,
            "the agent has stored the inventory",
            || {
                let file = fs::read(node_path(agent, "cluster-status.json")).unwrap_or_default();
                has_backup(&serde_json::from_slice::<Value>(&file).unwrap_or_default()["mars"][1])
            },
        );
        cluster.lab.internet.cut(master.home()).expect("disconnect");
        cluster.node_mut("venus").crash();
        cluster.restart("venus");
        let master = cluster.master();
        let agent = cluster.node("venus");
        let status = wait_for(agent, "the other agent responds", |status| {
            status["nodes"][1]["state"] == "online"
        });
        assert!(has_backup(&status), "{status}");
        let check = agent.run(&["cluster", "status", "--check"]);
        check.assert(4, &["W-CLUSTER-NODE", "was ready", "as of", DATA]);

        cluster.lab.internet.heal(master.home()).expect("reconnect");
        master.run(&["pause", "--yes"]).success();
        assert_contains(
            master.run(&["cluster", "status"]).success(),
            &["paused", "as of", DATA],
        );
        cluster.stop();
    });
}

/// Waits until the master's text has this phrase.
fn wait_for_text(cluster: &Cluster, arguments: &[&str], phrase: &str) -> String {
    let poll = || {
        let text = cluster.master().run(arguments).stdout;
        ensure(text.contains(phrase), &text).map(|()| text)
    };
    let text = within(minutes(3), phrase, poll).0;
    println!("{text}");
    text
}

#[test]
fn lost_home_and_its_return_are_one_problem_each() {
    isolated_for(minutes(8), || {
        let mut cluster = Cluster::start();
        let namespaces = ["chat", "mail", "wiki"];
        for namespace in namespaces {
            cluster.create_namespace(namespace, &json!({}));
            let directory = cluster.create_volume(&format!("{namespace}/data"), &json!({}));
            fs::write(directory.join("page"), "saved").unwrap();
        }
        for namespace in namespaces {
            cluster.wait_for_backups(&format!("{namespace}/data"), &["mars", "pluto"]);
            cluster.run_with_retries(&format!("backup {namespace}"));
        }
        cluster.node_mut("venus").power_off();
        let failover = "failover --all-from venus";
        let text = wait_for_text(&cluster, &["cluster", "status"], failover);
        assert!(text.lines().nth(3).unwrap().contains(failover));
        wait_for_text(&cluster, &["status"], failover);
        for namespace in namespaces {
            let directory = cluster.directory(&format!("{namespace}/data"));
            fs::write(directory.join("page"), "diverged").unwrap();
        }
        cluster.run_with_retries(&format!("{failover} --yes"));

        cluster.node_mut("venus").start();
        for arguments in [&["status"][..], &["cluster", "status"]] {
            let text = wait_for_text(&cluster, arguments, "diverged data of 3 applications");
            assert_eq!(text.matches("W-VOLUME-DIVERGED").count(), 1);
            assert_contains(text, &["failback venus", "discard --all-from venus"]);
            let all = cluster.master().run(&[arguments, &["--all"]].concat());
            assert_eq!(all.stdout.matches("W-VOLUME-DIVERGED").count(), 3);
        }
        cluster.stop();
    });
}
