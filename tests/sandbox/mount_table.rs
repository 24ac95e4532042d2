//! The kubelet measures a device at its first mount point, so that one must not be covered.

use anyhow::Result;

use crate::host::{Node, mount_disk, on_host, shell};

/// Prints the size of the kubelet's file system as cAdvisor determines it.
const MEASURE: &str = r#"device=$(findmnt -nv -o SOURCE /var/lib/kubelet)
    first=$(awk -v device="$device" '$1 == device { print $2; exit }' /proc/self/mounts)
    stat -f -c %b "$first""#;

/// `layout` is a script that provides /srv from the disk at /mnt/disk.
async fn check(file_system: &str, layout: &str) -> Result<()> {
    mount_disk("main", file_system, "/mnt/disk")?;
    let size = shell("stat -f -c %b /mnt/disk")?;
    shell(&format!(
        "{layout}; umount /mnt/disk; mkdir -p /srv/data; echo data >/srv/data/file"
    ))?;
    shell("mount --make-rshared /")?;
    let host_mounts = shell("findmnt -R /srv")?;
    let (node, sandbox) = Node::running().await?;
    assert_eq!(node.shell(MEASURE)?, size);
    assert_eq!(node.shell("ls /srv; cat /srv/data/file")?, "data\ndata");
    assert_eq!(shell("findmnt -R /srv")?, host_mounts);
    node.stop(sandbox).await
}

#[test]
fn disk_at_the_storage_directory() {
    on_host(check("ext4", "mount --bind /mnt/disk /srv"));
}

#[test]
fn stacked_bind_mounts() {
    on_host(check(
        "ext4",
        "mount --bind /mnt/disk /srv; mkdir /srv/a; mount --bind /srv/a /srv",
    ));
}

#[test]
fn disk_at_the_node_directory() {
    on_host(check(
        "xfs",
        "mkdir /srv/grumpy; mount --bind /mnt/disk /srv/grumpy",
    ));
}

#[test]
fn btrfs_subvolumes_with_an_earlier_one_at_var_log() {
    let layout = "for path in /var/log /srv; do name=/mnt/disk/${path##*/}; \
        btrfs subvolume create $name; mount --bind $name $path; done";
    on_host(check("btrfs", layout));
}
