//! An application with a claim of each storage class. Only venus has a bulk disk, and its main disk
//! turns read-only.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::{Disk, directory};
use rustix::fs::{Advice, fadvise, major, minor};
use serde_json::json;

use super::homes::{self, Provisioner};
use super::provisioner::{NAMESPACE, deployment, shell_image};
use crate::check::eventually;
use crate::cluster::Cluster;
use crate::objects::kubectl;
use crate::report::Report;
use crate::{pods, terminal};

/// Each claim with its class. It is mounted under its name.
const CLAIMS: [(&str, &str); 2] = [("data", "local-path"), ("files", "bulk")];
/// Counts on both disks. At its start, it records by how much they differ.
const WRITER: &str = "trap exit TERM; touch /data/count /files/count
    echo $(($(wc -l </files/count) - $(wc -l </data/count))) >/data/difference
    cp /files/count /data/count
    while sleep 0.05; do echo >>/files/count; echo >>/data/count; done";

/// Runs all checks.
pub fn check(report: &mut Report) {
    let bulk = Disk::mount(&directory().join("large"));
    let mut cluster = homes::start_with(Provisioner::Enabled, |spec| {
        let spec = spec.with("backup", "space = \"8G\"");
        if spec.name != "venus" {
            return spec;
        }
        spec.with("node", &format!("bulk_storage = {:?}", bulk.path()))
            .with("node", "volume_image = true")
    });
    homes::wait_until_ready(&cluster);
    let volume = |arguments: &str| {
        let command = format!("hepto-node volume {arguments}");
        terminal::run_when_accepted(cluster.master(), &command)?.require(0, &[])
    };
    report.step("the class bulk puts a claim on the other disk", || {
        deploy(&cluster)?;
        shell(&cluster, "echo kept | tee /data/note /files/note")?;
        check_application(&cluster, "venus")?;
        for (claim, _) in CLAIMS {
            let name = format!("{NAMESPACE}/{claim}");
            eventually(|| {
                cluster
                    .master()
                    .check_backups(&name, &["mars", "pluto"])
                    .map_err(Error::msg)
            })?;
        }
        Ok(())
    });
    report.step("both claims are restored from one instant", || {
        volume("backup notes")?;
        shell(&cluster, "rm /data/note /files/note")?;
        volume("restore notes")?;
        check_application(&cluster, "venus")
    });
    report.step("a restart with fsGroup causes no reread", || {
        shell(&cluster, "head -c 50000000 /dev/urandom >/files/large")?;
        // The second backup reads the files that were too new for the first to trust their times.
        for _ in 0..2 {
            volume("backup notes")?;
        }
        let (_, files) = homes::locate(&cluster, NAMESPACE, "files").map_err(Error::msg)?;
        let large = File::open(files.join("large"))?;
        let before = large.metadata()?.ctime();
        // The kubelet applies fsGroup only if no other pod has the volume mounted.
        for command in [
            "scale -n notes deployment/writer --replicas=0",
            "delete -n notes pods --all",
            "scale -n notes deployment/writer --replicas=1",
        ] {
            kubectl(cluster.master(), command).map_err(Error::msg)?;
        }
        check_application(&cluster, "venus")?;
        ensure!(large.metadata()?.ctime() > before, "the ctime is unchanged");
        large.sync_all()?;
        fadvise(&large, 0, None, Advice::DontNeed)?;
        let before = read_bytes(&large)?;
        volume("backup notes")?;
        let read = read_bytes(&large)? - before;
        ensure!(read < large.metadata()?.len() / 2, "it read {read} bytes");
        shell(&cluster, "rm /files/large")?;
        volume("backup notes").map(drop)
    });
    report.step("they move to a node with one disk, and back", || {
        for node in ["pluto", "venus"] {
            volume(&format!("move notes {node}"))?;
            check_application(&cluster, node)?;
        }
        volume("backup notes").map(drop)
    });
    report.step(
        "a read-only disk is reported, and its command works",
        || {
            let venus = cluster.node("venus");
            Disk::at(&venus.spec.storage).context("no disk")?.fail();
            for node in [venus, cluster.master()] {
                terminal::wait_for_problem(node, &["E-VOLUME-DISK", "volume failover notes"])?;
            }
            terminal::run(cluster.master(), "hepto-node volume failover notes")?;
            let (node, _) = homes::locate(&cluster, NAMESPACE, "data").map_err(Error::msg)?;
            ensure!(node != "venus");
            check_application(&cluster, &node)?;
            for node in [venus, cluster.master()] {
                let status = terminal::try_run(node, "hepto-node status")?.text;
                ensure!(
                    !status.contains("free some") && !status.contains("free up"),
                    status
                );
            }
            Ok(())
        },
    );
    report.step("after a repair, the later writes are diverged data", || {
        cluster.node_mut("venus").power_off();
        cluster.node_mut("venus").start();
        terminal::wait_for_problem(cluster.master(), &["W-VOLUME-DIVERGED", "notes/files"])
    });
    report.step("the provisioner deletes a bulk volume", || {
        let (_, directory) = homes::locate(&cluster, NAMESPACE, "files").map_err(Error::msg)?;
        ensure!(directory.exists());
        kubectl(
            cluster.master(),
            "delete -n notes deployments,pvc --all --wait=false",
        )
        .map_err(Error::msg)?;
        eventually(|| {
            ensure!(!directory.exists());
            Ok(())
        })
    });
    cluster.stop(report);
}

/// Returns how much has been read from a file's block device.
fn read_bytes(file: &File) -> Result<u64> {
    let device = file.metadata()?.dev();
    let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let counters = fs::read_to_string(path)?;
    let sectors = counters.split_whitespace().nth(2).context("no counter")?;
    Ok(sectors.parse::<u64>()? * 512)
}

fn deploy(cluster: &Cluster) -> Result<()> {
    let image = shell_image(cluster.master()).map_err(Error::msg)?;
    let mut writer = deployment("writer", &image);
    let pod = &mut writer["spec"]["template"]["spec"];
    pod["affinity"] = pods::spec_preferring("venus")["affinity"].take();
    pod["securityContext"]["fsGroup"] = 33.into();
    let source =
        |(name, _)| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } });
    let mount = |(name, _)| json!({ "name": name, "mountPath": format!("/{name}") });
    pod["volumes"] = json!(CLAIMS.map(source));
    pod["containers"][0]["volumeMounts"] = json!(CLAIMS.map(mount));
    pod["containers"][0]["command"][2] = WRITER.into();
    let [data, files] = CLAIMS.map(|(name, class)| {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": { "name": name, "namespace": NAMESPACE },
            "spec": {
                "accessModes": ["ReadWriteOnce"], "storageClassName": class,
                "resources": { "requests": { "storage": "1Gi" } },
            },
        })
    });
    let namespace =
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } });
    pods::create(cluster.master(), &[namespace, data, files, writer]);
    Ok(())
}

/// Checks where the claims are, and that the pod has started on data from one instant.
fn check_application(cluster: &Cluster, expected: &str) -> Result<()> {
    let text = shell(cluster, "cat /data/note /files/note /data/difference")?;
    let words: Vec<_> = text.split_whitespace().collect();
    ensure!(matches!(words[..], ["kept", "kept", "0" | "1"]), "{text}");
    let mut devices = Vec::new();
    for (claim, _) in CLAIMS {
        let (node, path) = homes::locate(cluster, NAMESPACE, claim).map_err(Error::msg)?;
        ensure!(node == expected, "{claim} is on {node}");
        ensure!(
            path.to_string_lossy()
                .ends_with(&format!("_{NAMESPACE}_{claim}"))
        );
        devices.push(path.metadata()?.dev());
    }
    ensure!(
        (devices[0] != devices[1]) == (expected == "venus"),
        "{devices:?}"
    );
    Ok(())
}

fn shell(cluster: &Cluster, script: &str) -> Result<String> {
    let exec = [
        "exec",
        "-n",
        NAMESPACE,
        "deployment/writer",
        "--",
        "sh",
        "-ec",
        script,
    ];
    eventually(|| cluster.master().kubectl(&exec).map_err(Error::msg))
}
