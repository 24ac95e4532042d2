//! The kubelet's pods: mounts their local volumes, starts and restarts their container, and stops
//! them. The directories and cgroups are laid out as by the real kubelet.
//!
//! Like the real one, it keeps restarting containers while the API is unreachable, and starts none
//! before its first response from the API.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use crate::config::Config;
use crate::container::{self, Container, VolumeMount};
use crate::pod::hierarchies;

/// Has one directory per pod, named after its UID.
const PODS: &str = "/var/lib/kubelet/pods";
/// Has the mount points of a pod's local volumes, in its directory.
const LOCAL_VOLUMES: &str = "volumes/kubernetes.io~local-volume";

/// The desired state of a node.
#[derive(Debug, Serialize, Deserialize)]
pub struct Assignment {
    pub pods: Vec<PodSpec>,
    /// The directories of released volumes with the reclaim policy `Delete`.
    pub released: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PodSpec {
    pub uid: String,
    pub namespace: String,
    /// `None` while a claim is not bound to a volume on this node.
    pub mounts: Option<Vec<VolumeMount>>,
}

/// The actual state of a node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NodeReport {
    /// By UID: whether the pod's container runs.
    pub pods: BTreeMap<String, bool>,
    /// The released directories that no longer exist.
    pub removed: Vec<String>,
}

/// Makes the node match its assignment, as far as that is possible without waiting.
pub fn sync(config: &Config, assignment: &Assignment) -> NodeReport {
    let mut report = NodeReport::default();
    let wanted: BTreeSet<&str> = assignment.pods.iter().map(|pod| pod.uid.as_str()).collect();
    for entry in fs::read_dir(PODS).into_iter().flatten().flatten() {
        let uid = entry.file_name().to_string_lossy().into_owned();
        if !wanted.contains(uid.as_str())
            && let Err(error) = stop(&uid)
        {
            eprintln!("pod {uid} is terminating: {error:#}");
            report.pods.insert(uid, false);
        }
    }
    for pod in &assignment.pods {
        let is_running = !processes(&pod.uid).is_empty();
        if !is_running && let Err(error) = start(config, pod) {
            eprintln!("cannot start pod {}: {error:#}", pod.uid);
        }
        report.pods.insert(pod.uid.clone(), is_running);
    }
    for directory in &assignment.released {
        if fs::remove_dir_all(directory).is_ok() || !Path::new(directory).exists() {
            report.removed.push(directory.clone());
        }
    }
    report
}

fn start(config: &Config, pod: &PodSpec) -> anyhow::Result<()> {
    let directory = Path::new(PODS).join(&pod.uid);
    let mut mounts = pod.mounts.clone().context("a claim is not bound")?;
    for volume in &mut mounts {
        let point = directory.join(LOCAL_VOLUMES).join(&volume.volume);
        fs::create_dir_all(&point)?;
        // A restarted container gets the existing mount, wherever the directory is by now.
        if !is_mount_point(&point)? {
            let none = None::<&str>;
            mount(Some(&volume.source), &point, none, MsFlags::MS_BIND, none)
                .with_context(|| format!("mount {}", volume.source.display()))?;
        }
        volume.source = point;
    }
    let container = Container {
        node: config.node.clone(),
        root: directory.join("rootfs"),
        acknowledgements: config
            .data
            .join(format!("stand-in.acknowledged.{}", pod.namespace)),
        mounts,
    };
    let log = fs::File::options()
        .create(true)
        .append(true)
        .open(config.data.join("stand-in.containers"))?;
    let mut child = Command::new(std::env::current_exe()?)
        .args([container::RUN, &serde_json::to_string(&container)?])
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()?;
    let moved = crate::pod::move_into(&container_cgroup(&pod.uid), child.id());
    if moved.is_err() {
        child.kill()?;
    }
    // `wait` closes the standard input, which starts the container.
    std::thread::spawn(move || child.wait());
    moved
}

/// Fails until the pod's processes, mounts and cgroups are gone. Like containerd, it does not thaw
/// a frozen pod.
fn stop(uid: &str) -> anyhow::Result<()> {
    let remaining = processes(uid);
    for pid in &remaining {
        // It may have exited.
        let _ = kill(*pid, Signal::SIGTERM);
    }
    anyhow::ensure!(remaining.is_empty(), "its container still runs");
    for hierarchy in hierarchies() {
        let cgroup = hierarchy.join(container_cgroup(uid));
        for directory in cgroup.ancestors().take(2).filter(|path| path.exists()) {
            fs::remove_dir(directory)?;
        }
    }
    let directory = Path::new(PODS).join(uid);
    let volumes = fs::read_dir(directory.join(LOCAL_VOLUMES));
    for point in volumes.into_iter().flatten().flatten() {
        while umount2(&point.path(), MntFlags::MNT_DETACH).is_ok() {}
        // Never recursive: a mount that remains still holds the volume's data.
        fs::remove_dir(point.path())?;
    }
    Ok(fs::remove_dir_all(directory)?)
}

fn container_cgroup(uid: &str) -> PathBuf {
    format!("kubepods/besteffort/pod{uid}/writer").into()
}

fn processes(uid: &str) -> Vec<Pid> {
    let text = hierarchies().first().and_then(|hierarchy| {
        fs::read_to_string(hierarchy.join(container_cgroup(uid)).join("cgroup.procs")).ok()
    });
    let pids = text.iter().flat_map(|text| text.lines());
    let pids = pids.filter_map(|line| line.parse().ok());
    pids.filter(|pid| *pid > 0).map(Pid::from_raw).collect()
}

fn is_mount_point(path: &Path) -> anyhow::Result<bool> {
    let table = fs::read_to_string("/proc/self/mountinfo")?;
    Ok(hepto_base::mountinfo::parse(&table).any(|mount| mount.point == path))
}
