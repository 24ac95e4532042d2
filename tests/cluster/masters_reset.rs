//! Three masters restore a snapshot, and one recovers while the other two are offline.

use std::fs;
use std::time::Instant;

use hepto_tests::{Node, ensure, guide, isolated_for};

use crate::check::{retry, seconds_since, wait_for};
use crate::cluster::{Cluster, check_same_cluster, cluster_id, install_images, ready_nodes};
use crate::ingress::takeover::snapshots;
use crate::node::{
    data_dir, generate_operator_key, run_cli, set_masters, stop, take_master_snapshot,
    wait_for_master_snapshot_copies, wait_for_state,
};
use crate::report::Report;
use crate::{TEST_TIMEOUT, TIMEOUT, guides, pods};

const MASTERS: [&str; 3] = ["mars", "venus", "pluto"];
const AGENT: &str = "ceres";

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = three_masters_and_an_agent();
    cluster.nodes.iter_mut().for_each(Node::start);
    report.check("three masters and an agent are ready", || {
        wait_all_ready(&cluster)
    });
    pods::start(&cluster, report);
    report.check(
        "each master takes a snapshot, which two other nodes store",
        || take_master_snapshots(&cluster),
    );
    report.check(
        "all masters stop and one is restored: the cluster matches the snapshot, and the others archive their datastores",
        || restore_first_master(&mut cluster),
    );
    report.check(
        "an agent's kubelet sees a deletion after the restore",
        || delete_agent_pod(&cluster),
    );
    report.check(
        "two of three homes are offline: the third recovers on command, and the others rejoin when they return",
        || recover_alone(&cluster),
    );
    cluster.stop(report);
}

/// Creates the nodes without starting them. The masters take snapshots only on request.
pub fn three_masters_and_an_agent() -> Cluster {
    let recipient = generate_operator_key();
    let names = [&MASTERS[..], &[AGENT]].concat();
    Cluster::with_masters(&names, &MASTERS, |spec| {
        if spec.name == AGENT {
            return spec;
        }
        spec.with("snapshot", &recipient)
            .with("snapshot", "every = \"never\"")
    })
}

/// Waits until all nodes are ready, according to each master and to `status`.
fn wait_all_ready(cluster: &Cluster) -> Result<String, String> {
    let start = Instant::now();
    for master in &cluster.nodes[..3] {
        retry(2 * TIMEOUT, || {
            let ready = ready_nodes(master)?;
            if ready.len() == 4 {
                Ok(())
            } else {
                Err(format!(
                    "Ready nodes on {}: {ready:?}\n{}",
                    master.name(),
                    cluster.logs()
                ))
            }
        })?;
    }
    cluster.wait_for_ready_status();
    Ok(format!("after {}", seconds_since(start)))
}

fn take_master_snapshots(cluster: &Cluster) -> Result<String, String> {
    let mars = cluster.master();
    mars.kubectl(&["create", "configmap", "earlier"])?;
    let mut sizes = Vec::new();
    for master in &cluster.nodes[..3] {
        let out = cluster.lab.directory.join(format!("{}.age", master.name()));
        take_master_snapshot(master, &out)?;
        let status = wait_for_master_snapshot_copies(master)?;
        sizes.push(format!("{} of {}", status["size"], master.name()));
        let dir = data_dir(master).join("server/db/snapshots");
        let left = fs::read_dir(&dir)
            .map_err(|error| error.to_string())?
            .count();
        if left > 0 {
            return Err(format!("{left} files are left in k3s's snapshot directory"));
        }
    }
    mars.kubectl(&["create", "configmap", "later"])?;
    Ok(format!("bytes: {}", sizes.join(", ")))
}

fn restore_first_master(cluster: &mut Cluster) -> Result<String, String> {
    let before = cluster_id(&cluster.nodes[..3])?;
    cluster.nodes[..3].iter_mut().try_for_each(stop)?;
    let path = cluster.lab.directory.join("mars.age");
    let mars = cluster.master();
    fs::remove_dir_all(mars.spec.storage.join(mars.name())).map_err(|error| error.to_string())?;
    for block in guide::all_blocks("recover/lost-node.md#restore-the-master") {
        let script = block.replace("grumpy.age", &path.to_string_lossy());
        guides::run_as(mars, "grumpy", &script).map_err(|error| error.to_string())?;
    }
    install_images(mars);
    let start = Instant::now();
    cluster.nodes[..3].iter_mut().for_each(Node::start);
    retry(2 * TIMEOUT, || {
        let archived = cluster.nodes[1..3]
            .iter()
            .filter(|master| has_archived_datastore(master));
        if archived.count() == 2 {
            Ok(())
        } else {
            Err(format!(
                "the other masters still use their old datastores\n{}",
                cluster.logs()
            ))
        }
    })?;
    wait_all_ready(cluster)?;
    let took = start.elapsed().as_secs_f64();
    check_same_cluster(&cluster.nodes[..3], &before)?;
    for master in &cluster.nodes[..3] {
        let configmaps = master.kubectl(&["get", "configmaps", "-o", "name"])?;
        if !configmaps.contains("/earlier") || configmaps.contains("/later") {
            return Err(format!("{} has {configmaps}", master.name()));
        }
    }
    Ok(format!("after {took:.1} s"))
}

/// Whether a master has archived an earlier datastore.
fn has_archived_datastore(master: &Node) -> bool {
    let entries = fs::read_dir(data_dir(master).join("server"));
    let mut names = entries.into_iter().flatten().flatten();
    names.any(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with("db.before-")
    })
}

/// Deletes the agent's pod. The API removes it only after its kubelet has stopped it.
fn delete_agent_pod(cluster: &Cluster) -> Result<String, String> {
    let pod = pods::name(AGENT);
    let start = Instant::now();
    let args = ["delete", "pod", &pod, "--wait", "--timeout=60s"];
    cluster.master().kubectl(&args)?;
    Ok(format!("gone after {}", seconds_since(start)))
}

fn recover_alone(cluster: &Cluster) -> Result<String, String> {
    let mars = cluster.master();
    let others = &cluster.nodes[1..3];
    for other in others {
        cluster.disconnect(other);
    }
    let start = Instant::now();
    let section = "recover/lost-node.md#recover-from-a-lost-quorum";
    let run = |command: &str| guides::run(mars, command).map_err(|error| error.to_string());
    let recover = guide::command(section, "master recover") + " --yes";
    // `recover` is refused while the outage may still be transient.
    wait_for(|| run(&recover))?;
    let recovered = start.elapsed();
    wait_for(|| mars.kubectl(&["create", "configmap", "alone", "--request-timeout=5s"]))?;
    let written = start.elapsed();
    run(&guide::command(section, "wait"))?;
    for other in others {
        cluster.reconnect(other);
    }
    let back = Instant::now();
    retry(2 * TIMEOUT, || {
        let has_write = |other: &Node| {
            let args = ["get", "configmap", "alone", "--request-timeout=5s"];
            other.kubectl(&args).map(drop)
        };
        others.iter().try_for_each(has_write)
    })?;
    wait_all_ready(cluster)?;
    cluster_id(&cluster.nodes[..3])?;
    Ok(format!(
        "recover accepted {:.1} s after the outage, first write {:.1} s later; all ready {:.1} s after reconnecting",
        recovered.as_secs_f64(),
        (written - recovered).as_secs_f64(),
        back.elapsed().as_secs_f64()
    ))
}

#[test]
fn single_master_on_etcd_takes_a_snapshot_only_after_a_change() {
    isolated_for(TEST_TIMEOUT, || {
        Report::new("A single master on etcd").run(|report| {
            let recipient = generate_operator_key();
            let mut cluster =
                Cluster::with_masters(&MASTERS, &MASTERS, |spec| spec.with("snapshot", &recipient));
            cluster.nodes.iter_mut().for_each(Node::start);
            cluster.master().wait_for_log("k3s is joining", TIMEOUT);
            report.check("the other masters stop before they join", || {
                cluster.nodes.split_off(1).iter_mut().try_for_each(stop)?;
                wait_for_state(cluster.master(), "ready");
                set_masters(&cluster.nodes, &MASTERS[..1]);
                run_cli(cluster.master(), &["reload", "--wait"])?;
                let has_etcd = data_dir(cluster.master())
                    .join("server/db/etcd/member")
                    .exists();
                ensure(has_etcd, "the master has no etcd").map(|()| String::new())
            });
            let master = cluster.master();
            report.check("a snapshot causes no other", || {
                snapshots::stay_idle(master)
            });
            report.check("a change causes one", || {
                snapshots::follow_change(master, master)
            });
            cluster.stop(report);
        });
    });
}
