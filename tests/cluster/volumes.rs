//! Commands list the volumes that exist only on a node, a master's status shows a paused node, and
//! the kubelet runs mount helpers.

use std::process::Command;

use hepto_tests::{Node, ensure};
use serde_json::{Value, json};

use crate::check::time_until;
use crate::cluster::{Cluster, program_under_test};
use crate::cordon::{await_running, deployment};
use crate::node::{run_cli, wait_for_state};
use crate::objects::{elements, local_volume};
use crate::pods::{self, DATA};
use crate::process::run;
use crate::report::Report;

/// Runs all checks on the second node, which is drained afterwards.
pub fn check(cluster: &Cluster, report: &mut Report) {
    let master = cluster.master();
    let node = &cluster.nodes[1];
    report.check(
        "an NFS volume is mounted by the host's mount and its helper, although k3s bundles a mount without helpers",
        || runs_mount_helper(master, node),
    );
    let pod = start_database(master, node).expect("the database starts");
    let in_use = format!("default/data, used by default/{pod}\n");
    report.check(
        "uninstall --purge names the claims, their pod, and which data is deleted",
        || {
            let output = output_of(node, &["uninstall", "--purge", "--dry-run"]);
            let deleted = format!("{in_use}Their data is DELETED");
            let kept = format!("default/media, used by default/{pod}\nTheir data stays");
            expect(&output, &[&deleted, &kept])
        },
    );
    report.check(
        "node forget and node revoke name them before they ask for confirmation",
        || {
            for verb in ["forget", "revoke"] {
                let output = output_of(master, &["node", verb, node.name()]);
                expect(&output, &[&in_use, "default/media", "E-OPERATOR-ASK"])?;
            }
            Ok("both".into())
        },
    );
    report.check("drain names them, and runs without a terminal", || {
        let output = output_of(node, &["drain"]);
        expect(&output, &[&in_use, "stay down", " is drained, "])
    });
    report.check("pause names a claim that no pod uses any more", || {
        let output = output_of(node, &["pause"]);
        expect(&output, &["  default/data\n", " is paused"])
    });
    report.check("the master's status shows the paused node", || {
        await_pause_hint(master, node, true)
    });
    report.check(
        "uninstall --purge names the claim while k3s is stopped",
        || {
            let output = output_of(node, &["uninstall", "--purge", "--dry-run"]);
            expect(&output, &["  default/data\nTheir data is DELETED"])
        },
    );
    report.check(
        "after resume the master's status no longer shows it",
        || {
            run_cli(node, &["resume"])?;
            wait_for_state(node, "ready");
            await_pause_hint(master, node, false)
        },
    );
}

/// Returns the stdout and stderr of a command, regardless of its exit code.
fn output_of(node: &Node, arguments: &[&str]) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-c", "\"$@\" </dev/null 2>&1 || true", "sh"]);
    shell.arg(program_under_test());
    shell.args(arguments).arg("--config").arg(&node.config);
    run(node.home(), &mut shell).unwrap_or_else(|error| error)
}

fn expect(output: &str, parts: &[&str]) -> Result<String, String> {
    match parts.iter().find(|part| !output.contains(**part)) {
        Some(missing) => Err(format!("{missing:?} is missing in:\n{output}")),
        None => Ok("named".into()),
    }
}

fn await_pause_hint(master: &Node, node: &Node, expected: bool) -> Result<String, String> {
    let is_hint = |problem: &Value| {
        problem["code"] == "W-NODE-PEER-PAUSED" && problem["what"].to_string().contains(node.name())
    };
    time_until(|| {
        let problems = master.status()?["problems"].take();
        let has_hint = elements(&problems).any(is_hint);
        ensure(has_hint == expected, problems)
    })
}

/// Starts a pod with one claim inside the node's directory and one outside. Returns the pod's name.
fn start_database(master: &Node, node: &Node) -> Result<String, String> {
    let data = format!("{DATA}/storage/pvc-data_default_data");
    let media = "/tmp/media";
    node.exec(&["mkdir", "-p", &data, media])?;
    let mut database = deployment("db", node);
    let spec = &mut database["spec"]["template"]["spec"];
    let names = ["data", "media"];
    spec["volumes"] = names
        .map(|name| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } }))
        .into();
    spec["containers"][0]["volumeMounts"] = names
        .map(|name| json!({ "name": name, "mountPath": format!("/{name}") }))
        .into();
    let mut objects = [
        local_volume("data", node, &data),
        local_volume("media", node, media),
    ]
    .concat();
    objects.push(database);
    pods::apply(master, &objects)?;
    await_running(master, "db")
}

/// Gives only the node a `mount.nfs` that mounts a tmpfs, so that no NFS server is needed. Also
/// gives k3s a bundled `mount` that runs no helpers, like that of a release: a k3s built from
/// source has another one or none.
const MOUNT_FIXTURE: &str = r#"mount=$(command -v mount) sbin=$(realpath /sbin) aux=$0/data/current/bin/aux
mkdir -p /tmp/helpers "$aux"
printf '#!/bin/sh\nexec %s -t tmpfs by-helper "$2"\n' "$mount" >/tmp/helpers/mount.nfs
rm -f "$aux/mount"
printf '#!/bin/sh\nexec %s --internal-only "$@"\n' "$mount" >"$aux/mount"
chmod +x /tmp/helpers/mount.nfs "$aux/mount"
mount -t overlay -o "lowerdir=/tmp/helpers:$sbin" overlay "$sbin""#;

fn runs_mount_helper(master: &Node, node: &Node) -> Result<String, String> {
    node.exec(&["sh", "-ec", MOUNT_FIXTURE, DATA])?;
    let mut pod = pods::pod(node.name(), None);
    pod["metadata"] = json!({ "name": "nfs" });
    pod["spec"]["volumes"] =
        json!([{ "name": "share", "nfs": { "server": "127.0.0.1", "path": "/share" } }]);
    pod["spec"]["containers"][0]["volumeMounts"] =
        json!([{ "name": "share", "mountPath": "/share" }]);
    pods::apply(master, &[pod])?;
    let ready = master.kubectl(&["wait", "--for=condition=Ready", "--timeout=60s", "pod/nfs"]);
    let events = master.kubectl(&["get", "events", "--field-selector=reason=FailedMount"])?;
    let mounts = node.exec(&["cat", "/proc/mounts"])?;
    master.kubectl(&["delete", "pod", "nfs"])?;
    if ready.is_ok() && mounts.contains("by-helper ") {
        Ok("mount.nfs was called, and the pod runs".into())
    } else {
        Err(events)
    }
}
