//! The kubelet measures the disk that holds a node's storage, however that is mounted.

use std::path::Path;
use std::process::Command;

use hepto_tests::{Disk, Node, NodeSpec, Outcome, directory, ensure, stdout};
use nix::sys::statvfs::statvfs;
use serde_json::json;

use crate::check::{seconds, time_until, verdict};
use crate::cluster::Cluster;
use crate::disk_pressure::await_eviction;
use crate::objects::get;
use crate::pods;
use crate::report::Report;

/// Each node's home, and its name, which describes its storage.
const LAYOUT: [(u8, &str); 5] = [
    (1, LIMITED),
    (2, "mount-point"),
    (2, "same-disk"),
    (3, "bind-mount"),
    (4, "subvolume"),
];
/// The master. Its pods fill `disk.img`, which leaves room for the datastore.
const LIMITED: &str = "limited";
const LIMIT_BYTES: u64 = 2 << 30;
const NO_ADD_ONS: &str =
    r#"args = ["--disable=traefik,servicelb,coredns,local-storage,metrics-server"]"#;
/// The kubelet evicts below 5 %.
const FREE_PERCENT_WHEN_FULL: u64 = 3;
const MOUNT_SCRIPT: &str = r#"mkdir other/srv bind-mount btrfs subvolume
    mount --bind other/srv bind-mount
    truncate -s 7G "$1"
    mkfs.btrfs -q "$1"
    mount -o loop "$1" btrfs
    btrfs subvolume create btrfs/srv
    mount -o subvol=srv "$(findmnt -no SOURCE btrfs)" subvolume
    umount btrfs"#;

/// Runs all checks.
pub fn check(report: &mut Report) {
    let mut cluster = create();
    cluster.start(report);
    let master = cluster.master();
    for node in &cluster.nodes {
        let mut pod = pods::pod(node.name(), None);
        pod["spec"]["containers"][0]["resources"] =
            json!({ "requests": { "ephemeral-storage": "50Mi" } });
        pods::create(master, &[pod]);
    }
    for node in &cluster.nodes {
        let what = format!("{}: ephemeral-storage is the disk's size", node.name());
        report.check(&what, || check_capacity(master, node));
        let what = format!("{}: a pod that requests 50Mi runs", node.name());
        report.check(&what, || wait_for_pod(master, node));
    }
    for node in &cluster.nodes {
        fill_disk(node).expect("fill the disk");
    }
    for node in &cluster.nodes {
        let what = format!("{}: a full disk evicts the pod", node.name());
        report.check(&what, || {
            await_eviction(master, &pods::name(node.name())).map(seconds)
        });
    }
    cluster.stop(report);
}

/// The sizes differ, so that a capacity identifies its disk.
fn create() -> Cluster {
    let shared = Disk::with_size(&directory().join("mount-point"), "5G");
    Disk::with_size(&directory().join("other"), "6G");
    let image = tempfile::NamedTempFile::new().expect("a temporary file");
    let mut shell = Command::new("sh");
    shell.args(["-ec", MOUNT_SCRIPT, "sh"]).arg(image.path());
    Outcome::of(shell.current_dir(directory())).success();
    Cluster::with_layout(&LAYOUT, |_, spec| {
        if spec.name == LIMITED {
            let limit = format!("disk = \"{}G\"", LIMIT_BYTES >> 30);
            return spec.with("limits", &limit).with("k3s", NO_ADD_ONS);
        }
        let storage = match spec.name.as_str() {
            "same-disk" => shared.path().to_owned(),
            name => directory().join(name),
        };
        NodeSpec { storage, ..spec }
    })
}

fn check_capacity(master: &Node, node: &Node) -> Result<String, String> {
    let object = get(master, &format!("node {}", node.name()))?;
    let capacity = object["status"]["capacity"]["ephemeral-storage"].as_str();
    let capacity = capacity.ok_or("the node has no capacity")?;
    let bytes = parse_quantity(capacity).ok_or(capacity)?;
    let expected = if node.name() == LIMITED {
        // The file system's metadata takes a part of the image.
        LIMIT_BYTES * 9 / 10..=LIMIT_BYTES
    } else {
        let size = space(&node.spec.storage)?.total;
        size..=size
    };
    verdict(expected.contains(&bytes), capacity.to_owned())
        .map_err(|capacity| format!("{capacity}, instead of {expected:?} bytes"))
}

fn parse_quantity(text: &str) -> Option<u64> {
    let units = [("Gi", 30), ("Mi", 20), ("Ki", 10), ("", 0)];
    units.into_iter().find_map(|(unit, shift)| {
        let number: u64 = text.strip_suffix(unit)?.parse().ok()?;
        Some(number << shift)
    })
}

fn wait_for_pod(master: &Node, node: &Node) -> Result<String, String> {
    time_until(|| {
        let pod = get(master, &format!("pod {}", pods::name(node.name())))?;
        ensure(pod["status"]["phase"] == "Running", &pod["status"])
    })
}

/// In bytes.
struct Space {
    total: u64,
    available: u64,
}

fn space(path: &Path) -> Result<Space, String> {
    let stat = statvfs(path).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(Space {
        total: stat.blocks() * stat.fragment_size(),
        available: stat.blocks_available() * stat.fragment_size(),
    })
}

/// Allocates blocks without writing them, so the disk's image stays sparse.
fn fill_disk(node: &Node) -> Result<(), String> {
    let directory = if node.name() == LIMITED {
        node.host_path("/var/lib/kubelet")?
    } else {
        node.spec.storage.clone()
    };
    let filler = directory.join("filler");
    if filler.exists() {
        // The other node on this disk has filled it.
        return Ok(());
    }
    let space = space(&directory)?;
    let length = space.available - space.total * FREE_PERCENT_WHEN_FULL / 100;
    let mut fallocate = Command::new("fallocate");
    stdout(fallocate.arg(format!("--length={length}")).arg(filler)).map(drop)
}
