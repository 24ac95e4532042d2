//! The volume image and the bulk disk: moves, full disks, power cuts and missing disks lose no data.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hepto_diagnostic::Code;
use hepto_sandbox::disk::{
    self, BULK_VOLUMES, DiskSettings, DiskStatus, Progress, VOLUMES, is_placeholder, path_via_init,
};
use hepto_sandbox::{Error, Sandbox};

use crate::host::{Node, helper_process, mount_disk, on_host, run, shell, wait_until};

const MIB: u64 = 1 << 20;
pub const STORAGE: &str = "/srv/grumpy/rancher/storage";
pub const IMAGE: &str = "/srv/grumpy/rancher/storage/volumes.img";
const BULK: &str = "/mnt/large/acides.grumpy";

const WRITE: &str = "for volume in pvc-1 pvc-2 bulk/pvc-3; do mkdir -p $volume; \
    head -c 3000000 /dev/urandom >$volume/data; chown 1000:7 $volume/data; ln $volume/data $volume/twin; done; sync -f .; sync -f bulk";
const SUM: &str = "find . -path '*pvc*' -printf '%p %y %m %U %G %T@\\n' | sort; find . -type f | sort | xargs cksum";
const CLONE: &str = "trap 'rm -f clone bulk/clone' EXIT; \
    cp --reflink=always pvc-1/data clone; cp --reflink=always bulk/pvc-3/data bulk/clone";

/// Parses words such as `image bulk limit`.
fn settings(layout: &str) -> DiskSettings {
    DiskSettings {
        directory: "/srv/grumpy".into(),
        limit: layout.contains("limit").then_some(256 * MIB),
        volume_image: layout.contains("image"),
        bulk: layout.contains("bulk").then(|| BULK.into()),
    }
}

/// A node whose storage is a disk of 512 MiB.
fn node_on(file_system: &str) -> Result<Node> {
    mount_disk("main", file_system, "/srv")?;
    shell("mkdir /srv/data /srv/grumpy")?;
    Node::new("grumpy")
}

pub async fn start(node: &mut Node, layout: &str) -> Result<Sandbox> {
    let settings = settings(layout);
    node.settings.limits.disk = settings.limit;
    node.settings.volumes = disk::prepare(&settings, &Progress::default())?;
    node.start().await
}

/// Writes the volumes, stops the node, and returns their checksums.
pub async fn populate(node: &mut Node, layout: &str) -> Result<String> {
    let sandbox = start(node, layout).await?;
    let sum = in_volumes(node, &format!("{WRITE}; {SUM}"))?;
    node.stop(sandbox).await?;
    Ok(sum)
}

pub async fn verify(node: &mut Node, layout: &str, sum: &str) -> Result<()> {
    let sandbox = start(node, layout).await?;
    assert_eq!(node.settings.volumes.problems, [], "{layout}");
    assert_eq!(in_volumes(node, SUM)?, sum, "{layout}");
    assert_eq!(
        in_volumes(node, CLONE).is_ok(),
        layout.contains("image"),
        "{layout}"
    );
    node.stop(sandbox).await
}

pub fn in_volumes(node: &Node, script: &str) -> Result<String> {
    node.shell(&format!(
        "set -e; mkdir -p {VOLUMES}; cd {VOLUMES}; {script}"
    ))
}

fn problem_codes(node: &Node) -> Vec<Code> {
    let problems = node.settings.volumes.problems.iter();
    problems.map(|problem| problem.code()).collect()
}

pub fn refusal(layout: &str) -> Result<Error> {
    let result = disk::prepare(&settings(layout), &Progress::default());
    result.err().context("the preparation succeeded")
}

fn free_bytes(path: &Path) -> u64 {
    let stat = nix::sys::statvfs::statvfs(path).expect("a file system");
    stat.blocks_available() * stat.fragment_size()
}

#[test]
#[ignore = "the process that interrupted_changes_of_the_layout_lose_no_data kills"]
fn mover_process() -> Result<()> {
    disk::prepare(&settings(&std::env::var("LAYOUT")?), &Progress::default())?;
    Ok(())
}

/// Kills the preparation later each time, until it finishes. Returns the number of kills.
fn prepare_with_kills(layout: &str) -> Result<u32> {
    let mut delay = Duration::from_millis(8);
    for kills in 0..25 {
        let mut mover = helper_process("volumes::mover_process")?
            .env("LAYOUT", layout)
            .spawn()?;
        std::thread::sleep(delay);
        mover.kill()?;
        if let Some(code) = mover.wait()?.code() {
            ensure!(code == 0, "the move to {layout} failed");
            return Ok(kills);
        }
        delay = delay.mul_f32(1.5);
    }
    anyhow::bail!("the move to {layout} does not end")
}

#[test]
fn interrupted_changes_of_the_layout_lose_no_data() {
    on_host(async {
        let mut node = node_on("ext4")?;
        mount_disk("large", "ext4", "/mnt/large")?;
        let sum = populate(&mut node, "plain").await?;
        let mut kills = 0;
        for layout in [
            "image",
            "image bulk limit",
            "bulk limit",
            "limit",
            "image bulk",
            "plain",
        ] {
            kills += prepare_with_kills(layout)?;
            verify(&mut node, layout, &sum).await?;
            assert_eq!(Path::new(IMAGE).exists(), layout.contains("image"));
            let on_bulk_disk = shell("find /mnt/large -type f")?;
            assert_eq!(!on_bulk_disk.is_empty(), layout.contains("bulk"));
            let listed =
                disk::volume_directories(&node.settings.run_directory, &node.settings.directory)?;
            ensure!(
                listed.iter().eq(["bulk/pvc-3", "pvc-1", "pvc-2"]),
                "{layout}: {listed:?}"
            );
        }
        ensure!(kills > 3, "it was killed {kills} times only");
        Ok(())
    });
}

#[test]
fn disks_with_reflinks_get_no_image() {
    on_host(async {
        let mut node = node_on("btrfs")?;
        mount_disk("large", "xfs", "/mnt/large")?;
        let sum = populate(&mut node, "image bulk").await?;
        verify(&mut node, "image bulk", &sum).await?;
        assert_eq!(shell("find /srv /mnt/large -name 'volumes.img*'")?, "");
        Ok(())
    });
}

#[test]
fn volumes_stay_usable_without_room_for_the_move() {
    on_host(async {
        let mut node = node_on("ext4")?;
        let sum = populate(&mut node, "plain").await?;
        shell("fallocate -l 300M /srv/other")?;
        let sandbox = start(&mut node, "image").await?;
        assert_eq!(problem_codes(&node), [Code::W_VOLUME_IMAGE]);
        assert_eq!(in_volumes(&node, SUM)?, sum);
        node.stop(sandbox).await?;
        fs::remove_file("/srv/other")?;
        verify(&mut node, "image", &sum).await
    });
}

#[test]
fn unmounted_bulk_disk_accepts_no_writes() {
    on_host(async {
        let mut node = node_on("ext4")?;
        // At first, the mount point is an empty directory on the main disk.
        shell("mkdir /srv/large; ln -s /srv/large /mnt/large")?;
        expect_placeholder(&mut node).await?;
        mount_disk("large", "ext4", "/srv/large")?;
        let sum = populate(&mut node, "image bulk").await?;
        // Later, it is one on a third disk.
        shell("umount /srv/large; rm /mnt/large; mkdir /mnt/large")?;
        expect_placeholder(&mut node).await?;
        let without_the_setting = disk::prepare(&settings("image"), &Progress::default())?;
        assert_eq!(without_the_setting.bulk, Some(disk::BulkMount::Unavailable));
        shell("mount -o loop /mnt/large.img /mnt/large")?;
        verify(&mut node, "image bulk", &sum).await
    });
}

async fn expect_placeholder(node: &mut Node) -> Result<()> {
    let sandbox = start(node, "image bulk").await?;
    assert_eq!(problem_codes(node), [Code::W_BULK_STORAGE]);
    let bulk = path_via_init(&node.settings.run_directory, Path::new(BULK_VOLUMES));
    assert!(is_placeholder(&bulk.context("a running sandbox")?));
    in_volumes(node, "mkdir new; rmdir new; ! mkdir bulk/new")?;
    assert_eq!(fs::read_dir("/mnt/large")?.count(), 0);
    node.stop(sandbox).await
}

#[test]
fn full_host_disk_damages_nothing() {
    on_host(async {
        let mut node = node_on("ext4")?;
        let sum = populate(&mut node, "image").await?;
        let sandbox = start(&mut node, "image").await?;
        let output = in_volumes(&node, "! dd if=/dev/zero of=all bs=1M 2>&1; sync all")?;
        ensure!(output.contains("No space left on device"), "{output}");
        let left = free_bytes(Path::new("/srv"));
        ensure!((8 * MIB..64 * MIB).contains(&left), "{left}");
        in_volumes(&node, "rm all")?;
        let is_returned =
            || in_volumes(&node, "sync -f .").is_ok() && free_bytes(Path::new("/srv")) > 300 * MIB;
        wait_until("the space is returned to the host", is_returned).await?;

        // Root fills the disk, including its reserved blocks, before the node can react.
        shell("! dd if=/dev/zero of=/srv/other bs=1M conv=fsync")?;
        in_volumes(&node, "! dd if=/dev/zero of=late bs=1M count=64 conv=fsync")?;
        node.settings
            .volumes
            .limit_free_space(&node.settings.run_directory, None)?;
        in_volumes(&node, "! fallocate -l 32M more")?;
        shell("rm /srv/other; sync -f /srv")?;
        node.settings
            .volumes
            .limit_free_space(&node.settings.run_directory, None)?;
        in_volumes(
            &node,
            "dd if=/dev/zero of=late bs=1M count=128 conv=fsync; rm -f late more",
        )?;
        node.stop(sandbox).await?;
        run("xfs_repair", &["-n", "-f", IMAGE])?;
        verify(&mut node, "image", &sum).await
    });
}

#[test]
fn disk_limit_includes_the_volume_image() {
    on_host(async {
        let mut node = Node::new("grumpy")?;
        let sandbox = start(&mut node, "image limit").await?;
        in_volumes(&node, "! fallocate -l 300M large")?;
        in_volumes(
            &node,
            "rm large; sync -f .; fallocate -l 100M volume; fallocate -l 100M /var/lib/kubelet/pod",
        )?;
        let run_directory = &node.settings.run_directory;
        let status = disk::enforce_limit(run_directory, &node.settings.directory, Some(256 * MIB))?;
        let DiskStatus::Limited(usage) = status else {
            anyhow::bail!("{status:?}");
        };
        ensure!(usage.used > 200 * MIB && usage.free < 56 * MIB, "{usage:?}");
        node.settings
            .volumes
            .limit_free_space(run_directory, Some(usage.free))?;
        in_volumes(&node, "! fallocate -l 60M more")?;
        node.stop(sandbox).await
    });
}

#[test]
fn synced_data_survives_a_power_cut() {
    on_host(async {
        let mut node = node_on("ext4")?;
        let sandbox = start(&mut node, "image").await?;
        let sum = in_volumes(&node, &format!("{WRITE}; {SUM}"))?;
        // Both file systems have this ioctl. It drops whatever is not on the disk.
        run("xfs_io", &["-x", "-c", "shutdown", "/srv"])?;
        node.stop(sandbox).await?;
        wait_until("the disk is released", || shell("umount /srv").is_ok()).await?;
        shell("cp /mnt/main.img /mnt/rebooted.img; mount -o loop /mnt/rebooted.img /srv")?;
        verify(&mut node, "image", &sum).await
    });
}

#[test]
fn image_follows_a_larger_disk() {
    on_host(async {
        shell("mount -o remount,size=1G /srv")?;
        let mut node = Node::new("grumpy")?;
        populate(&mut node, "image").await?;
        shell("mount -o remount,size=8G /srv")?;
        let sandbox = start(&mut node, "image").await?;
        in_volumes(&node, "fallocate -l 7G large")?;
        node.stop(sandbox).await
    });
}

#[test]
fn person_can_read_the_image_and_the_node_does_not_mount_it_twice() {
    on_host(async {
        let mut node = Node::new("grumpy")?;
        let sum = populate(&mut node, "image").await?;
        let note = fs::read_to_string(format!("{IMAGE}.txt"))?;
        let commands: Vec<_> = note.lines().filter(|line| line.starts_with(' ')).collect();
        let follow = |step: usize| shell(&format!("cd {STORAGE}; {}", commands[step]));
        follow(0)?;
        assert_eq!(follow(1)?, "bulk\npvc-1\npvc-2");
        assert_eq!(refusal("image")?.code(), Code::E_VOLUME_STORAGE);
        follow(2)?;
        verify(&mut node, "image", &sum).await
    });
}

#[test]
fn missing_or_damaged_image_is_not_replaced() {
    on_host(async {
        let mut node = node_on("ext4")?;
        let sum = populate(&mut node, "image").await?;
        let follow_fix = |program: &str| {
            let fix = refusal("image")?.diagnostic().fix().context("a fix")?;
            let command = fix.split('`').find(|part| part.starts_with(program));
            shell(command.context(fix.clone())?)
        };
        shell(&format!(
            "dd if=/dev/zero of={IMAGE} bs=4k count=1 conv=notrunc"
        ))?;
        follow_fix("xfs_repair ")?;
        verify(&mut node, "image", &sum).await?;

        fs::remove_file(IMAGE)?;
        assert_eq!(refusal("plain")?.code(), Code::E_VOLUME_STORAGE);
        fs::write(IMAGE, "")?;
        follow_fix("rm ")?;
        populate(&mut node, "image").await.map(drop)
    });
}

#[test]
fn lost_disk_image_is_recreated_only_if_it_held_no_volumes() {
    on_host(async {
        let mut node = Node::new("grumpy")?;
        let sum = populate(&mut node, "image limit").await?;
        fs::write("/srv/grumpy/disk.img", "")?;
        verify(&mut node, "limit", &sum).await?;
        fs::remove_file("/srv/grumpy/disk.img")?;
        assert_eq!(refusal("limit")?.code(), Code::E_VOLUME_STORAGE);
        Ok(())
    });
}
