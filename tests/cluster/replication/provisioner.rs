//! The life of a claim that k3s's local-path provisioner creates and deletes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use hepto_tests::{Node, ensure};
use serde_json::{Value, json};

use super::homes::{self, Provisioner};
use crate::check::{seconds, seconds_since, wait_for};
use crate::cluster::Cluster;
use crate::objects::kubectl;
use crate::pods;
use crate::report::Report;

pub const NAMESPACE: &str = "notes";
/// The claim that the provisioner creates. Each claim has a Deployment of the same name.
const ORIGINAL: &str = "original";
/// The claim that `volume restore --into` creates.
const COPY: &str = "copy";
/// Selects the template of the provisioner's helper pods. Unlike the test image, theirs has a shell.
const HELPER_POD: &str = r"jsonpath={.data.helperPod\.yaml}";

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = homes::start(Provisioner::Enabled);
    homes::wait_until_ready(&cluster);
    let notes = Notes(&cluster);
    report.check("a new claim is backed up to two other homes", || {
        notes.create()
    });
    report.check("volume restore replaces its contents in place", || {
        notes.restore_in_place()
    });
    report.check(
        "the safety backup is restored into a new claim, which a Deployment uses",
        || notes.restore_into_claim(),
    );
    report.check(
        "volume move takes both claims to another node, and deletes the old directories",
        || notes.switch_over(),
    );
    report.check(
        "deleting the claims deletes their directories on the new node",
        || notes.delete_claims(),
    );
    report.check("a deleted claim is restored under its old name", || {
        notes.restore_deleted_claim()
    });
    cluster.stop(report);
}

struct Notes<'a>(&'a Cluster);

impl Notes<'_> {
    fn create(&self) -> Result<String, String> {
        let start = Instant::now();
        let namespace =
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } });
        let claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": { "name": ORIGINAL, "namespace": NAMESPACE },
            "spec": {
                "accessModes": ["ReadWriteOnce"], "storageClassName": "local-path",
                "resources": { "requests": { "storage": "1Gi" } },
            },
        });
        pods::create(self.0.master(), &[namespace, claim]);
        self.deploy(ORIGINAL)?;
        self.shell(ORIGINAL, "echo first >/data/note")?;
        let (primary, _) = self.locate(ORIGINAL)?;
        self.wait_for_backups(ORIGINAL, &primary)?;
        Ok(format!("on {primary}, after {}", seconds_since(start)))
    }

    fn restore_in_place(&self) -> Result<String, String> {
        self.volume(&format!("backup {NAMESPACE}"))?;
        self.shell(ORIGINAL, "echo second >/data/note; echo extra >/data/other")?;
        let start = Instant::now();
        self.volume(&format!("restore {NAMESPACE}/{ORIGINAL} --yes"))?;
        self.check_contents(ORIGINAL, "first")?;
        Ok(format!("running after {}", seconds_since(start)))
    }

    fn restore_into_claim(&self) -> Result<String, String> {
        let name = format!("{NAMESPACE}/{ORIGINAL}");
        let history = self.0.master().volume_history(&name)?;
        let safety = history.iter().find(|entry| entry["kind"] == "safety");
        let id = safety.and_then(|entry| entry["snapshot"].as_str());
        let id = id.ok_or(format!("no safety backup in {history:?}"))?;
        self.volume(&format!("restore {name} --snapshot {id} --into {COPY}"))?;
        self.deploy(COPY)?;
        self.check_contents(COPY, "second extra")?;
        let (primary, _) = self.locate(COPY)?;
        self.wait_for_backups(COPY, &primary)?;
        Ok(format!("on {primary}, with backups of its own"))
    }

    fn switch_over(&self) -> Result<String, String> {
        let (from, old) = self.locate(ORIGINAL)?;
        let to = if from == "pluto" { "venus" } else { "pluto" };
        self.shell(ORIGINAL, "echo third >/data/note")?;
        let start = Instant::now();
        self.volume(&format!("move {NAMESPACE} {to} --yes"))?;
        self.check_contents(ORIGINAL, "third")?;
        self.check_contents(COPY, "second extra")?;
        let took = start.elapsed();
        for claim in [ORIGINAL, COPY] {
            let (node, _) = self.locate(claim)?;
            ensure(node == to, format!("{claim} is on {node}"))?;
            self.wait_for_backups(claim, to)?;
        }
        wait_until_no_volume_beside(&old)?;
        Ok(format!("{from} to {to}, running after {}", seconds(took)))
    }

    fn delete_claims(&self) -> Result<String, String> {
        let (node, directory) = self.locate(ORIGINAL)?;
        if !directory.join("note").exists() {
            return Err(format!("{} has no data", directory.display()));
        }
        let start = Instant::now();
        self.kubectl(&["delete", "deployments,pvc", "--all", "--wait=false"])?;
        wait_until_no_volume_beside(&directory)?;
        wait_for(|| {
            let left = self.kubectl(&["get", "pv", "--output=name"])?;
            ensure(left.trim().is_empty(), left)
        })?;
        Ok(format!("on {node}, after {}", seconds_since(start)))
    }

    fn restore_deleted_claim(&self) -> Result<String, String> {
        let name = format!("{NAMESPACE}/{ORIGINAL}");
        wait_for(|| {
            let status = self.0.master().volume_status(&name)?;
            let is_deleted = status["state"] == "deleted";
            ensure(is_deleted, status)
        })?;
        self.volume(&format!("restore {name} --into {ORIGINAL}"))?;
        self.deploy(ORIGINAL)?;
        self.check_contents(ORIGINAL, "third")?;
        Ok(format!("on {}", self.locate(ORIGINAL)?.0))
    }

    fn deploy(&self, claim: &str) -> Result<(), String> {
        let image = shell_image(self.0.master())?;
        pods::apply(self.0.master(), &[deployment(claim, &image)]).map(drop)
    }

    fn wait_for_backups(&self, claim: &str, primary: &str) -> Result<(), String> {
        let nodes = self.0.nodes.iter().map(|node| node.name());
        let others: Vec<&str> = nodes.filter(|name| *name != primary).collect();
        let name = format!("{NAMESPACE}/{claim}");
        wait_for(|| self.0.master().check_backups(&name, &others)).map(drop)
    }

    /// Compares the words in all files of a claim, as its pod reads them.
    fn check_contents(&self, claim: &str, expected: &str) -> Result<(), String> {
        let text = self.shell(claim, "cat /data/*")?;
        ensure(
            text.split_whitespace().eq(expected.split(' ')),
            format!("{claim} contains {text:?}, not {expected:?}"),
        )
    }

    /// Runs a script in a claim's pod, once that is running.
    fn shell(&self, claim: &str, script: &str) -> Result<String, String> {
        let deployment = format!("deployment/{claim}");
        let exec = ["exec", &deployment, "--", "sh", "-ec", script];
        let output = wait_for(|| self.kubectl(&exec));
        output.map_err(|error| error + &self.kubectl(&["events"]).unwrap_or_default())
    }

    fn kubectl(&self, arguments: &[&str]) -> Result<String, String> {
        let arguments = [&["--namespace", NAMESPACE], arguments].concat();
        self.0.master().kubectl(&arguments)
    }

    fn volume(&self, arguments: &str) -> Result<Value, String> {
        self.0.master().volume(arguments)
    }

    fn locate(&self, claim: &str) -> Result<(String, PathBuf), String> {
        homes::locate(self.0, NAMESPACE, claim)
    }
}

/// Returns the image of the provisioner's helper pods.
pub fn shell_image(master: &Node) -> Result<String, String> {
    let query = format!("get -n kube-system configmap/local-path-config -o {HELPER_POD}");
    let helper = wait_for(|| kubectl(master, &query))?;
    let mut lines = helper.lines();
    let image = lines.find_map(|line| line.trim().strip_prefix("image: "));
    let image = image.ok_or(format!("no image in {helper}"))?;
    Ok(image.trim_matches('"').into())
}

/// Waits until the parent of `directory` holds no volume, under any name.
fn wait_until_no_volume_beside(directory: &Path) -> Result<(), String> {
    let parent = directory.parent().ok_or("no parent")?;
    wait_for(|| {
        let entries = fs::read_dir(parent).map_err(|error| error.to_string())?;
        let mut names: Vec<_> = entries.flatten().map(|entry| entry.file_name()).collect();
        names.retain(|name| name != ".hepto");
        ensure(
            names.is_empty(),
            format!("{} still has {names:?}", parent.display()),
        )
    })
}

/// Builds a Deployment with the default update strategy, which mounts a claim.
pub fn deployment(claim: &str, image: &str) -> Value {
    let labels = json!({ "app": claim });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": { "name": claim, "namespace": NAMESPACE },
        "spec": {
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": {
                "containers": [{
                    "name": "shell", "image": image, "imagePullPolicy": "Never",
                    "command": ["sh", "-c", "trap exit TERM; sleep 86400 & wait"],
                    "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
                }],
                "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": claim } }],
            } },
        },
    })
}
