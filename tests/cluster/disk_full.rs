//! A pod fills the disk of a node that has `limits.disk`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use hepto_tests::{Node, ensure};

use crate::check::{retry, wait_for};
use crate::cluster::Cluster;
use crate::lifecycle::assert_undisturbed;
use crate::node::{data_dir, replace_config_line, set_config, stop, wait_for_state};
use crate::objects::get;
use crate::report::Report;
use crate::{TIMEOUT, pods};

/// The disk limit, in bytes.
const LIMIT: u64 = 2 << 30;
/// Name of the pod that fills the disk.
const FILLER: &str = "greedy";

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = Cluster::new(&["mars"]);
    cluster.start(report);
    pods::start(&cluster, report);
    report.check(
        "limits.disk is set on a node with pods: after a restart they run and keep their data",
        || enable_limit(&mut cluster),
    );
    report.check(
        "Kubernetes reports the limit as capacity, not the host's disk",
        || check_capacity(cluster.master()),
    );
    report.check(
        "a pod writes until it is evicted: the limit holds, and the other pod keeps running",
        || fill_disk(&cluster),
    );
    report.check("that pod's space is returned to the host", || {
        check_space_released(cluster.master())
    });
    report.check(
        "limits.disk is removed: after a restart the pods run and keep their data",
        || remove_limit(&mut cluster),
    );
    cluster.stop(report);
}

/// A file in a volume, at the path that the local-path provisioner uses.
const VOLUME: &str = "storage/pvc-1_default_notes/note";

fn image(node: &Node) -> PathBuf {
    data_dir(node).with_file_name("disk.img")
}

fn restart(cluster: &mut Cluster) -> Result<(), String> {
    let node = &mut cluster.nodes[0];
    stop(node)?;
    node.start();
    wait_for_state(&cluster.nodes[0], "ready");
    let poll = || {
        let master = cluster.master();
        // The API may still report the state from before the restart.
        pods::exec(master, master.name(), &["names", "localhost", "0"])?;
        let pod_states = pods::list(master)?;
        let are_running = pod_states
            .iter()
            .all(|pod_state| pod_state.addresses.len() == 2 && pod_state.restarts > 0);
        ensure(are_running, format!("{pod_states:?}"))
    };
    wait_for(poll)
}

fn enable_limit(cluster: &mut Cluster) -> Result<String, String> {
    let volume = data_dir(cluster.master()).join(VOLUME);
    let written = fs::create_dir_all(volume.parent().expect("path has a parent"))
        .and_then(|()| fs::write(&volume, "kept"));
    written.map_err(|error| error.to_string())?;
    set_config(cluster.master(), "limits", "disk", "\"2G\"")?;
    restart(cluster)?;
    if volume.exists() {
        return Err(format!("{} is still outside the image", volume.display()));
    }
    check_volume(cluster.master())
}

fn check_volume(node: &Node) -> Result<String, String> {
    let contents = node.exec(&["cat", &format!("{}/{VOLUME}", pods::DATA)])?;
    let limits = node.status()?["limits"]["disk_bytes"].to_string();
    if contents == "kept" {
        Ok(limits)
    } else {
        Err(contents)
    }
}

fn check_capacity(node: &Node) -> Result<String, String> {
    let capacity = get(node, &format!("node {}", node.name()))?["status"]["capacity"].clone();
    let storage = capacity["ephemeral-storage"].as_str().unwrap_or_default();
    let kib: u64 = storage.trim_end_matches("Ki").parse().unwrap_or(u64::MAX);
    if kib <= LIMIT / 1024 {
        Ok(storage.to_owned())
    } else {
        Err(capacity.to_string())
    }
}

fn fill_disk(cluster: &Cluster) -> Result<String, String> {
    let master = cluster.master();
    let pod_states = pods::list(master)?;
    pods::apply(master, &[pods::one_shot(master, FILLER, &["fill", "/all"])])?;
    let mut peak = 0;
    let ((), took) = retry(TIMEOUT, || {
        let usage = fs::metadata(image(master)).map_err(|error| error.to_string())?;
        peak = peak.max(usage.blocks() * 512);
        let status = get(master, &format!("pod {FILLER}"))?["status"].clone();
        if status["reason"] == "Evicted" {
            Ok(())
        } else {
            Err(format!(
                "{status}\n{:?}",
                master.kubectl(&["get", "events"])
            ))
        }
    })?;
    if peak > LIMIT {
        return Err(format!("the image used {peak} bytes of the host's disk"));
    }
    assert_undisturbed(cluster, &pod_states)?;
    Ok(format!(
        "evicted after {:.0} s; peak usage of the host's disk was {} MiB",
        took.as_secs_f64(),
        peak >> 20
    ))
}

fn check_space_released(node: &Node) -> Result<String, String> {
    let (usage, took) = retry(TIMEOUT, || {
        let usage = fs::metadata(image(node)).map_err(|error| error.to_string())?;
        let mebibytes = usage.blocks() / 2048;
        if mebibytes < 512 {
            Ok(mebibytes)
        } else {
            Err(format!("{mebibytes} MiB"))
        }
    })?;
    Ok(format!("{usage} MiB after {:.0} s", took.as_secs_f64()))
}

fn remove_limit(cluster: &mut Cluster) -> Result<String, String> {
    replace_config_line(cluster.master(), "disk = ", "");
    restart(cluster)?;
    let master = cluster.master();
    if image(master).exists() {
        Err("the disk image still exists".into())
    } else {
        check_volume(master)
    }
}
