//! The `volume` commands, and the Kubernetes objects of a local-path volume.

use std::path::PathBuf;

use serde_json::{Value, json};

use crate::Node;

/// k3s's data directory inside a node.
const DATA: &str = "/var/lib/rancher/k3s";

impl Node {
    /// Runs `hepto-node volume` with these space-separated arguments and `--json`.
    ///
    /// # Errors
    /// The exit status and the standard error, if it fails.
    ///
    /// # Panics
    /// If the command cannot be spawned, or succeeds without printing JSON.
    pub fn volume(&self, arguments: &str) -> Result<Value, String> {
        let line = format!("volume {arguments} --json");
        let outcome = self.run(&line.split_whitespace().collect::<Vec<_>>());
        let code = outcome.code;
        let stderr = outcome.stderr;
        if code != 0 {
            return Err(format!("volume {arguments}: exit status: {code}: {stderr}"));
        }
        Ok(serde_json::from_str(&outcome.stdout).expect("JSON"))
    }

    /// Returns a volume's entry in `volume list`.
    ///
    /// # Errors
    /// If the command fails or does not list it.
    pub fn volume_status(&self, name: &str) -> Result<Value, String> {
        let list = self.volume("list")?;
        let mut volumes = list["volumes"].as_array().into_iter().flatten();
        let found = volumes.find(|volume| volume["name"] == name).cloned();
        found.ok_or_else(|| format!("{name} is not in {list}"))
    }

    /// Returns a volume's history, newest first.
    ///
    /// # Errors
    /// If the command fails.
    pub fn volume_history(&self, name: &str) -> Result<Vec<Value>, String> {
        let history = self.volume(&format!("history {name}"))?;
        serde_json::from_value(history).map_err(|error| error.to_string())
    }

    /// Checks that exactly these backup nodes are assigned to a volume, and that each has a backup.
    /// Returns the volume's status.
    ///
    /// # Errors
    /// The volume's status otherwise.
    pub fn check_backups(&self, name: &str, nodes: &[&str]) -> Result<Value, String> {
        let volume = self.volume_status(name)?;
        let backups = volume["backups"].as_array().map_or(&[][..], Vec::as_slice);
        let has_backup = |node: &&str| {
            let mut backups = backups.iter();
            backups.any(|backup| backup["node"] == *node && backup["snapshot"].is_string())
        };
        match backups.len() == nodes.len() && nodes.iter().all(has_backup) {
            true => Ok(volume),
            false => Err(format!("expected backups on {nodes:?}: {volume}")),
        }
    }

    /// Returns the problems in `status` that mention `text`.
    ///
    /// # Errors
    /// If the command fails.
    pub fn problems_about(&self, text: &str) -> Result<Vec<Value>, String> {
        let status = self.status()?;
        let problems = status["problems"].as_array().into_iter().flatten();
        let matching = problems.filter(|problem| problem["what"].to_string().contains(text));
        Ok(matching.cloned().collect())
    }

    /// Returns the default `backup.directory`.
    #[must_use]
    pub fn backup_directory(&self) -> PathBuf {
        self.spec.storage.join(self.name()).join("backups")
    }

    /// Returns a host path for an absolute path in the sandbox. It is valid until k3s exits.
    ///
    /// # Errors
    /// If k3s is not running.
    pub fn host_path(&self, path: &str) -> Result<PathBuf, String> {
        let status = self.status()?;
        let pid = status["k3s"]["pid"].as_u64().ok_or("k3s is not running")?;
        Ok(format!("/proc/{pid}/root{path}").into())
    }

    /// Returns the host path of a `PersistentVolume`'s directory on this node.
    ///
    /// # Panics
    /// If it is not a local volume in k3s's data directory, or if it is mounted only in the sandbox
    /// and k3s is not running.
    #[must_use]
    pub fn volume_directory(&self, volume: &Value) -> PathBuf {
        let spec = &volume["spec"];
        let path = spec.get("local").unwrap_or(&spec["hostPath"])["path"].as_str();
        let relative = path.and_then(|path| path.strip_prefix(DATA));
        let relative = relative.unwrap_or_else(|| panic!("not a local-path volume: {volume}"));
        let directory = self.spec.storage.join(self.name());
        let has_image = directory.join("rancher/storage/volumes.img").exists();
        let config = std::fs::read_to_string(&self.config).unwrap_or_default();
        if has_image || config.contains("\nbulk_storage") {
            let path = self.host_path(&format!("{DATA}{relative}"));
            return path.expect("the sandbox is running");
        }
        directory.join(format!("rancher{relative}"))
    }
}

/// Builds a `PersistentVolume` on `node` and its claim, as k3s's local-path provisioner leaves them.
#[must_use]
pub fn local_path_volume(namespace: &str, claim: &str, node: &str) -> [Value; 2] {
    let name = format!("pvc-{namespace}-{claim}");
    let size = json!({ "storage": "1Gi" });
    let hostname = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] });
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": { "name": name, "annotations": {
            "pv.kubernetes.io/provisioned-by": "rancher.io/local-path",
            "local.path.provisioner/selected-node": node,
        } },
        "spec": {
            "capacity": size, "accessModes": ["ReadWriteOnce"], "volumeMode": "Filesystem",
            "storageClassName": "local-path", "persistentVolumeReclaimPolicy": "Delete",
            "claimRef": {
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "namespace": namespace, "name": claim,
            },
            "local": { "path": format!("{DATA}/storage/{name}_{namespace}_{claim}") },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [hostname] }] } },
        },
    });
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": { "name": claim, "namespace": namespace, "annotations": {
            "volume.kubernetes.io/selected-node": node,
            "volume.kubernetes.io/storage-provisioner": "rancher.io/local-path",
        } },
        "spec": {
            "accessModes": ["ReadWriteOnce"], "volumeMode": "Filesystem", "volumeName": name,
            "storageClassName": "local-path", "resources": { "requests": size },
        },
    });
    [volume, claim]
}
