//! A node is revoked, and a machine with a new disk takes over its name.

use std::fs;
use std::time::Instant;

use hepto_tests::{Node, ensure, guide};
use serde_json::{Value, json};

use crate::check::{retry, retry_or_panic, seconds_since, time_until, wait_for};
use crate::cluster::{Cluster, install_images};
use crate::node::{agent_token, is_ready, k3s_pid, run_with_config, wait_for_state};
use crate::objects::{elements, get, kubectl};
use crate::report::Report;
use crate::{TIMEOUT, guides, pods};

/// The Secret in which k3s stores the agent's node password.
const PASSWORD_SECRET: &str = "venus.node-password.k3s";

/// Revokes the agent of a two-node cluster, and lets it rejoin.
pub fn check(report: &mut Report) {
    let mut cluster = Cluster::new(&["mars", "venus"]);
    cluster.start(report);
    pods::create(cluster.master(), &[stateful_set()]);
    retry_or_panic("its pod runs on venus", || runs_on(&cluster, "venus"));
    report.check("a revoked node is removed from Kubernetes", || {
        confirm(
            cluster.master(),
            &guide::block("recover/lost-node.md#remove-a-node-that-will-not-return"),
        )?;
        time_until(|| {
            let nodes = get(cluster.master(), "nodes")?;
            let names: Vec<&Value> = elements(&nodes["items"])
                .map(|node| &node["metadata"]["name"])
                .collect();
            ensure(names == ["mars"], format!("{names:?}"))
        })
    });
    report.check("its node password is deleted", || {
        let query = format!("get -n kube-system secret {PASSWORD_SECRET} -o name");
        time_until(|| match kubectl(cluster.master(), &query) {
            Err(error) if error.contains("NotFound") => Ok(()),
            Ok(text) | Err(text) => Err(text),
        })
    });
    report.check(
        "a StatefulSet's pod that ran there starts elsewhere",
        || {
            // The pod garbage collector finds pods without a node, waits 40 s, and checks again.
            time_until(|| runs_on(&cluster, "mars"))
        },
    );
    report.check("a machine with a new disk is accepted and joins", || {
        let venus = &mut cluster.nodes[1];
        venus.stop(TIMEOUT);
        fs::remove_dir_all(venus.spec.storage.join("venus")).map_err(|error| error.to_string())?;
        let [reset, accept] = guide::blocks("recover/lost-node.md#a-node-lost-its-disk");
        guides::run_as(venus, "happy", &reset).map_err(|error| error.to_string())?;
        install_images(venus);
        venus.start();
        // Wait for the new identity: the old one has also requested to join.
        wait_for(|| is_pending(&cluster))?;
        confirm(cluster.master(), &accept)?;
        time_until(|| cluster.check_nodes_ready())
    });
    check_key_rotation(&cluster, report);
    cluster.stop(report);
}

/// Runs a block of a guide, in which `happy` is the agent, and confirms its last command.
fn confirm(master: &Node, block: &str) -> Result<String, String> {
    let script = format!("{} --yes", block.replace("happy", "venus"));
    guides::run(master, &script).map_err(|error| error.to_string())
}

/// Rotates the overlay key, which also changes the agent token.
fn check_key_rotation(cluster: &Cluster, report: &mut Report) {
    let master = cluster.master();
    let agent = &cluster.nodes[1];
    wait_for_state(agent, "ready");
    report.check(
        "rotating the overlay key changes the agent token; the agent's k3s keeps running",
        || {
            let before = (agent_token(master)?, k3s_pid(agent)?);
            confirm(
                master,
                &guide::block("recover/compromise.md#rotate-the-overlay-key"),
            )?;
            let (_, took) = retry(TIMEOUT, || {
                let is_new = agent_token(master)? != before.0;
                ensure(is_new && is_ready(master)?, "not ready with a new token")
            })?;
            let is_unchanged = k3s_pid(agent)? == before.1;
            if is_unchanged {
                Ok(format!(
                    "the master is ready after {:.0} s",
                    took.as_secs_f64()
                ))
            } else {
                Err("the agent's k3s was restarted".into())
            }
        },
    );
    report.check(
        "after a crash, the agent's k3s joins with the new token",
        || {
            let start = Instant::now();
            crate::lifecycle::restart(agent)?;
            Ok(format!("ready {} later", seconds_since(start)))
        },
    );
}

/// Checks that the master lists the current identity of venus as an applicant.
fn is_pending(cluster: &Cluster) -> Result<(), String> {
    let identity = cluster.nodes[1].status()?["mesh"]["identity"].clone();
    let list = run_with_config(cluster.master(), &["node", "list", "--json"])?;
    let list: Value = serde_json::from_str(&list).map_err(|error| error.to_string())?;
    let mut applicants = elements(&list["applicants"]);
    ensure(
        applicants.any(|applicant| applicant["identity"] == identity),
        format!("{identity} is not in {list}"),
    )
}

fn runs_on(cluster: &Cluster, node: &str) -> Result<(), String> {
    let pod = get(cluster.master(), "pod moves-0")?;
    let on = &pod["spec"]["nodeName"];
    let phase = &pod["status"]["phase"];
    ensure(on == node && phase == "Running", format!("{phase} on {on}"))
}

/// Builds a StatefulSet with one pod that prefers venus.
fn stateful_set() -> Value {
    let labels = json!({ "app": "moves" });
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": { "name": "moves" },
        "spec": {
            "serviceName": "moves", "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": pods::spec_preferring("venus") },
        },
    })
}
