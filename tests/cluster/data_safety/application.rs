//! A small application: the Deployment `app`, with a shell and the claim `data` at `/data`.

use std::path::PathBuf;

use anyhow::{Error, Result, ensure};
use serde_json::{Value, json};

use crate::check::eventually;
use crate::cluster::Cluster;
use crate::objects::{deployment_of, kubectl};
use crate::pods;
use crate::replication::homes;
use crate::replication::provisioner::shell_image;

#[derive(Clone, Copy)]
pub struct Application<'a> {
    pub cluster: &'a Cluster,
    pub namespace: &'a str,
}

impl Application<'_> {
    /// Creates the namespace, the claim and the Deployment, and waits until the pod runs on `node`.
    /// `edit` adjusts the pod's spec.
    pub fn install(&self, node: &str, edit: impl FnOnce(&mut Value)) -> Result<()> {
        let metadata = json!({ "name": self.namespace });
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata });
        let mut spec = self.pod_spec()?;
        edit(&mut spec);
        let mut deployment = deployment_of("app", 1, &spec);
        deployment["spec"]["strategy"] = json!({ "type": "Recreate" });
        self.apply(&[namespace, claim("data", node), deployment])?;
        self.shell("true").map(drop)
    }

    /// Returns the spec of a pod that mounts the claim, and sleeps.
    pub fn pod_spec(&self) -> Result<Value> {
        let image = shell_image(self.cluster.master()).map_err(Error::msg)?;
        Ok(json!({
            "terminationGracePeriodSeconds": 2,
            "containers": [{
                "name": "shell", "image": image, "imagePullPolicy": "Never",
                "command": ["sh", "-c", "trap exit TERM; sleep 86400 & wait"],
                "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
            }],
            "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }],
        }))
    }

    /// Applies objects in the namespace.
    pub fn apply(&self, objects: &[Value]) -> Result<()> {
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects });
        let file = pods::write_file(self.cluster.master(), "objects.json", &list.to_string());
        let file = file.map_err(Error::msg)?;
        self.kubectl(&format!("apply --filename={file}")).map(drop)
    }

    /// Runs `kubectl` in the namespace, with space-separated arguments.
    pub fn kubectl(&self, arguments: &str) -> Result<String> {
        let arguments = format!("--namespace {} {arguments}", self.namespace);
        kubectl(self.cluster.master(), &arguments).map_err(Error::msg)
    }

    /// Waits for the pod, and runs a script in it once. Returns its trimmed output.
    pub fn shell(&self, script: &str) -> Result<String> {
        let run = |script: &str| {
            let exec = ["exec", "--namespace", self.namespace, "deployment/app"];
            let arguments = [exec, ["--", "sh", "-ec", script]].concat();
            let output = self.cluster.master().kubectl(&arguments);
            output.map_err(Error::msg)
        };
        eventually(|| run("true"))?;
        Ok(run(script)?.trim().to_owned())
    }

    /// Runs `hepto-node volume` on the master, with space-separated arguments and `--json`.
    pub fn volume(&self, arguments: &str) -> Result<Value> {
        self.cluster.master().volume(arguments).map_err(Error::msg)
    }

    /// Waits until the claim has two backup nodes, and takes a backup.
    pub fn back_up(&self) -> Result<Value> {
        let name = format!("{}/data", self.namespace);
        eventually(|| {
            let status = self.cluster.master().volume_status(&name);
            let status = status.map_err(Error::msg)?;
            ensure!(status["backups"][1].is_object(), "{status}");
            Ok(())
        })?;
        self.volume(&format!("backup {}", self.namespace))
    }

    /// Returns the node and the host path of a claim's directory.
    pub fn locate(&self, claim: &str) -> Result<(String, PathBuf)> {
        homes::locate(self.cluster, self.namespace, claim).map_err(Error::msg)
    }
}

/// Builds a local-path claim, which is provisioned on `node` without waiting for a pod.
pub fn claim(name: &str, node: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": { "name": name, "annotations": { "volume.kubernetes.io/selected-node": node } },
        "spec": {
            "accessModes": ["ReadWriteOnce"], "storageClassName": "local-path",
            "resources": { "requests": { "storage": "1Gi" } },
        },
    })
}
