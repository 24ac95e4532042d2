//! Checks that the host's sysctls are unchanged and that no secret leaks.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use hepto_tests::{Node, ensure, find_exposed};

use crate::cluster::Cluster;
use crate::node::{data_dir, k3s_log};

/// Counters and samples that change on their own.
const VOLATILE: [&str; 12] = [
    "fs/aio-nr",
    "fs/dentry-state",
    "fs/file-nr",
    "fs/inode-nr",
    "fs/inode-state",
    "fs/quota",
    "kernel/ns_last_pid",
    "kernel/pty/nr",
    "kernel/random",
    "kernel/tainted",
    "kernel/cad_pid",
    "net/netfilter/nf_conntrack_count",
];

/// A copy of all values in `/proc/sys`.
pub struct Sysctls(BTreeMap<String, String>);

impl Sysctls {
    /// Reads the current values, in the test's network namespace.
    pub fn now() -> Sysctls {
        let mut settings = BTreeMap::new();
        read(Path::new("/proc/sys"), &mut settings);
        Sysctls(settings)
    }

    /// Checks that no value has changed since they were read.
    pub fn unchanged(&self) -> Result<String, String> {
        let now = Sysctls::now().0;
        let changed: Vec<String> = self
            .0
            .iter()
            .filter(|(name, value)| now.get(*name).is_some_and(|now| now != *value))
            .map(|(name, value)| format!("{name} was {value} and is {}", now[name]))
            .collect();
        ensure(changed.is_empty(), changed.join("; "))?;
        let kubelet_sysctls = [
            "vm/overcommit_memory",
            "kernel/panic",
            "kernel/panic_on_oops",
        ];
        if let Some(missing) = kubelet_sysctls
            .iter()
            .find(|name| !self.0.contains_key(**name))
        {
            return Err(format!("{missing} could not be read"));
        }
        Ok(format!("{} settings", self.0.len()))
    }
}

fn read(dir: &Path, settings: &mut BTreeMap<String, String>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = path
            .strip_prefix("/proc/sys")
            .unwrap_or(&path)
            .display()
            .to_string();
        if VOLATILE.iter().any(|prefix| name.starts_with(prefix)) {
            continue;
        }
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            read(&path, settings);
        } else if let Ok(value) = fs::read_to_string(&path) {
            // Write-only files are skipped.
            settings.insert(name, value.trim().to_owned());
        }
    }
}

/// Checks that no token or key appears in a command line, an environment, a log or a world-readable
/// file.
pub fn secrets(cluster: &Cluster) -> Result<String, String> {
    let mut secrets = Vec::new();
    for node in &cluster.nodes {
        let etc = data_dir(node).with_file_name("etc-rancher").join("k3s");
        for name in ["token", "agent-token"] {
            // An agent has only one token.
            secrets.extend(fs::read_to_string(etc.join(name)).ok());
        }
        secrets.extend(fs::read_to_string(&node.spec.overlay_key).ok());
    }
    if secrets.len() < 2 * cluster.nodes.len() + 1 || secrets.iter().any(|secret| secret.len() < 32)
    {
        return Err(format!("{} secrets were found", secrets.len()));
    }
    let storages: Vec<&Path> = cluster.nodes.iter().map(storage).collect();
    let mut leaks = find_exposed(&secrets, &[&storages[..], &[Path::new("/run")]].concat());
    for node in &cluster.nodes {
        // Only root can read the logs, but they get shared.
        let texts = [node.log(), k3s_log(node)];
        if secrets
            .iter()
            .any(|secret| texts.iter().any(|text| text.contains(secret.as_str())))
        {
            leaks.push(format!("a log of {}", node.name()));
        }
    }
    if leaks.is_empty() {
        Ok(format!("searched for {} secrets", secrets.len()))
    } else {
        Err(leaks.join(", "))
    }
}

fn storage(node: &Node) -> &Path {
    &node.spec.storage
}
