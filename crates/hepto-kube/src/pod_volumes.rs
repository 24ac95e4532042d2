//! The volumes of a pod that are not claims, but may hold data.

use std::collections::BTreeSet;
use std::path::Path;

use k8s_openapi::api::core::v1::{PodSpec, Volume};

/// Every machine has its own version of what is in and below these.
const SYSTEM_PATHS: [&str; 21] = [
    "/dev",
    "/etc/ca-certificates",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/pki",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/usr/lib/modules",
    "/usr/share/ca-certificates",
    "/usr/share/zoneinfo",
    "/var/run",
];
/// The same, unless the pod can write there.
const READ_ONLY_SYSTEM_PATHS: [&str; 11] = [
    "/bin",
    "/lib",
    "/lib64",
    "/sbin",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/sbin",
    "/usr/share/fonts",
    "/usr/src",
    "/var/log",
];
/// Like [`READ_ONLY_SYSTEM_PATHS`], but a path below these may be an application's.
const SYSTEM_ROOTS: [&str; 4] = ["/", "/etc", "/etc/ssl", "/usr"];
/// udisks mounts removable disks here.
const REMOVABLE_MEDIA: &str = "/run/media";
/// Their pods manage the machines, and belong to no application.
const SYSTEM_NAMESPACES: [&str; 2] = ["kube-system", "hepto-ingress"];

/// What a pod mounts besides claims, Kubernetes objects and system files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodVolumes {
    /// The paths of its `hostPath` volumes.
    pub host_paths: BTreeSet<String>,
    /// The names of its `emptyDir` and generic ephemeral volumes.
    pub ephemeral: BTreeSet<String>,
    /// The names of its NFS, iSCSI, Fibre Channel and writable CSI volumes.
    pub external: BTreeSet<String>,
}

impl PodVolumes {
    pub(crate) fn of(spec: &PodSpec) -> PodVolumes {
        let mut volumes = PodVolumes::default();
        for volume in spec.volumes.iter().flatten() {
            if let Some(source) = &volume.host_path {
                let kind = source.type_.as_deref();
                let is_special = matches!(kind, Some("Socket" | "CharDevice"));
                let is_system = is_system_path(&source.path, is_read_only(spec, volume));
                if kind == Some("BlockDevice") || !(is_special || is_system) {
                    volumes.host_paths.insert(source.path.clone());
                }
            } else if volume.empty_dir.is_some() || volume.ephemeral.is_some() {
                volumes.ephemeral.insert(volume.name.clone());
            } else if is_external(volume) {
                volumes.external.insert(volume.name.clone());
            }
        }
        volumes
    }
}

/// Returns whether a host path belongs to the operating system, and holds no application's data.
pub fn is_system_path(path: &str, is_read_only: bool) -> bool {
    let path = Path::new(path);
    let is_in = |parents: &[&str]| parents.iter().any(|parent| path.starts_with(parent));
    if is_in(&SYSTEM_PATHS) {
        return !path.starts_with(REMOVABLE_MEDIA);
    }
    is_read_only && (is_in(&READ_ONLY_SYSTEM_PATHS) || SYSTEM_ROOTS.map(Path::new).contains(&path))
}

/// Returns whether the host paths of a workload of this kind are meant to differ on each node.
pub fn is_node_agent(namespace: &str, kind: &str) -> bool {
    kind == "DaemonSet" || SYSTEM_NAMESPACES.contains(&namespace)
}

/// Returns the name under which a host path is listed beside claims.
pub fn host_path_name(namespace: &str, path: &str) -> String {
    format!("{namespace} (hostPath {})", hepto_base::plain_text(path))
}

fn is_read_only(spec: &PodSpec, volume: &Volume) -> bool {
    let containers = spec
        .init_containers
        .iter()
        .flatten()
        .chain(&spec.containers);
    let mut mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    mounts.all(|mount| mount.name != volume.name || mount.read_only == Some(true))
}

fn is_external(volume: &Volume) -> bool {
    let is_writable_csi = volume
        .csi
        .as_ref()
        .is_some_and(|csi| csi.read_only != Some(true));
    is_writable_csi || volume.nfs.is_some() || volume.iscsi.is_some() || volume.fc.is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn host_path_is_data_unless_it_belongs_to_the_system() {
        for (path, kind, is_read_only, is_data) in [
            ("/etc/localtime", "", false, false),
            ("/usr/share/zoneinfo/Europe/Paris", "File", false, false),
            ("/dev/dri", "", false, false),
            ("/opt/agent.sock", "Socket", false, false),
            ("/usr/", "", true, false),
            ("/var/log/pods", "", true, false),
            ("/var/log/blog", "", false, true),
            ("/usr/share/nginx/html", "", true, true),
            ("/etc/blog", "", true, true),
            ("/mnt/films", "Directory", true, true),
            ("/tmp/uploads", "", false, true),
            ("/run/media/disk", "", true, true),
            ("/development", "", false, true),
            ("/dev/sdb", "BlockDevice", false, true),
        ] {
            let spec = json!({
                "initContainers": [{ "volumeMounts": [{ "name": "host", "readOnly": is_read_only }] }],
                "volumes": [{ "name": "host", "hostPath": { "path": path, "type": kind } }],
            });
            let volumes = PodVolumes::of(&from_value(spec).unwrap());
            assert_eq!(volumes.host_paths.contains(path), is_data, "{path}");
        }
    }
}
