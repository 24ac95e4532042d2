//! The disk limit: pods cannot exceed it, and changing it loses no data.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hepto_sandbox::can_lower_oom_score;
use hepto_sandbox::disk::{DiskSettings, DiskStatus, DiskUsage, Progress, enforce_limit, prepare};
use hepto_sandbox::{Sandbox, Status};

use crate::host::{
    GRACE, Node, expect_exit, helper_process, on_host, run, script, spawn, stop, wait_until,
};

const MIB: u64 = 1 << 20;

/// Fills the disk like a pod, without the privileges that let k3s use the reserved blocks.
const FILL: &str = "setpriv --clear-groups --inh-caps=-sys_resource --bounding-set=-sys_resource \
                    dd if=/dev/zero of=/var/lib/rancher/k3s/storage/all bs=1M";

async fn start_with_limit(mebibytes: u64) -> Result<(Node, Sandbox)> {
    let mut node = new_node()?;
    node.settings.limits.disk = Some(mebibytes * MIB);
    prepare_disk(&node)?;
    let sandbox = node.start().await?;
    Ok((node, sandbox))
}

/// Loop devices are global, and are told apart only by a path that contains the node's name.
fn new_node() -> Result<Node> {
    Node::new(&hepto_tests::cluster_name())
}

fn prepare_disk(node: &Node) -> Result<()> {
    let settings = &node.settings;
    fs::create_dir_all(&settings.directory)?;
    prepare_limit(&settings.directory, settings.limits.disk)
}

fn prepare_limit(directory: &Path, limit: Option<u64>) -> Result<()> {
    let settings = DiskSettings {
        directory: directory.into(),
        limit,
        ..DiskSettings::default()
    };
    prepare(&settings, &Progress::default())?;
    Ok(())
}

fn usage(node: &Node) -> Result<DiskUsage> {
    let settings = &node.settings;
    match enforce_limit(
        &settings.run_directory,
        &settings.directory,
        settings.limits.disk,
    )? {
        DiskStatus::Limited(usage) => Ok(usage),
        other => Err(anyhow::anyhow!("{other:?}")),
    }
}

/// Returns the space that the image occupies on the host's disk.
fn allocated_bytes(node: &Node) -> Result<u64> {
    Ok(fs::metadata(node.settings.directory.join("disk.img"))?.blocks() * 512)
}

/// Loop devices that use a file of this node.
fn loop_devices(node: &Node) -> Result<Vec<String>> {
    let own = node.settings.directory.display().to_string();
    let loop_devices = fs::read_dir("/sys/block")?.flatten();
    let files = loop_devices
        .filter_map(|device| fs::read_to_string(device.path().join("loop/backing_file")).ok());
    Ok(files.filter(|file| file.contains(&own)).collect())
}

async fn stop_and_verify(node: &Node, sandbox: Sandbox) -> Result<()> {
    stop(sandbox, GRACE).await?;
    let left = loop_devices(node)?;
    ensure!(left.is_empty(), "left: {left:?}");
    node.ensure_cleaned_up()
}

#[test]
fn full_disk_stops_pods_but_not_k3s() {
    on_host(async {
        let (node, mut sandbox) = start_with_limit(256).await?;
        ensure!(
            loop_devices(&node)?.len() == 1,
            "{:?}",
            loop_devices(&node)?
        );
        let filled = node.exec(&["--", "sh", "-c", FILL])?;
        let stderr = String::from_utf8_lossy(&filled.stderr);
        ensure!(stderr.contains("No space left on device"), "{stderr}");
        let full = usage(&node)?;
        ensure!(full.free < MIB && full.used > 200 * MIB, "{full:?}");
        ensure!(
            allocated_bytes(&node)? <= 256 * MIB,
            "{}",
            allocated_bytes(&node)?
        );
        // k3s must still be able to write in order to evict pods. Its datastore is outside the
        // image.
        let write = "dd if=/dev/zero of=/var/lib/kubelet/note bs=1M count=4 && echo well > /var/lib/rancher/k3s/datastore";
        let pid = spawn(&mut sandbox, script("k3s", write)).await?;
        let exited = expect_exit(&mut sandbox, pid, Status::Code(0)).await;
        exited.with_context(|| node.log("k3s"))?;

        node.shell("rm /var/lib/rancher/k3s/storage/all; sync")?;
        wait_until("the space is returned to the host", || {
            allocated_bytes(&node).is_ok_and(|allocated_bytes| allocated_bytes < 64 * MIB)
        })
        .await?;
        stop_and_verify(&node, sandbox).await
    });
}

#[test]
fn disk_limit_changes_while_pods_run() {
    on_host(async {
        let (mut node, sandbox) = start_with_limit(256).await?;
        node.shell("dd if=/dev/urandom of=/var/lib/kubelet/kept bs=1M count=100")?;
        let sum = node.shell("cksum /var/lib/kubelet/kept")?;
        node.settings.limits.disk = Some(1024 * MIB);
        let raised = usage(&node)?;
        // Without CAP_SYS_RESOURCE, the higher limit applies at the next start.
        let grows = can_lower_oom_score();
        ensure!(
            raised.needs_restart != grows && (raised.free > 700 * MIB) == grows,
            "{raised:?}"
        );
        node.settings.limits.disk = Some(200 * MIB);
        let lowered = usage(&node)?;
        ensure!(
            lowered.free < 100 * MIB && lowered.used > 100 * MIB,
            "{lowered:?}"
        );
        let filled = node.exec(&["--", "sh", "-c", FILL])?;
        ensure!(
            !filled.status.success() && allocated_bytes(&node)? <= 200 * MIB,
            "{}",
            allocated_bytes(&node)?
        );
        ensure!(node.shell("cksum /var/lib/kubelet/kept")? == sum);
        stop_and_verify(&node, sandbox).await?;
        // The limit still applies after a restart.
        prepare_disk(&node)?;
        let sandbox = node.start().await?;
        let same = usage(&node)?;
        ensure!(same.free < 16 * MIB, "{same:?}");
        stop_and_verify(&node, sandbox).await?;
        node.settings.limits.disk = Some(2048 * MIB);
        prepare_disk(&node)?;
        let sandbox = node.start().await?;
        let raised = usage(&node)?;
        ensure!(
            raised.free > 1500 * MIB && !raised.needs_restart,
            "{raised:?}"
        );
        ensure!(node.shell("cksum /var/lib/kubelet/kept")? == sum);
        stop_and_verify(&node, sandbox).await
    });
}

#[test]
fn pods_cannot_fill_host_disk_smaller_than_limit() {
    on_host(async {
        // Pods must leave 1 GiB of this free.
        run("mount", &["-o", "remount,size=1280M", "/srv"])?;
        let (node, sandbox) = start_with_limit(1024).await?;
        let before = usage(&node)?;
        ensure!(before.host_is_low && before.free < 256 * MIB, "{before:?}");
        let filled = node.exec(&["--", "sh", "-c", FILL])?;
        let stderr = String::from_utf8_lossy(&filled.stderr);
        ensure!(stderr.contains("No space left on device"), "{stderr}");
        let disk = nix::sys::statvfs::statvfs("/srv")?;
        let left = disk.blocks_available() * disk.fragment_size();
        ensure!(left > 960 * MIB, "{left}");

        // The host uses more than its reserve: pods get no space until it is freed again.
        node.shell("rm /var/lib/rancher/k3s/storage/all; sync")?;
        fs::write("/srv/own", vec![1; 256 << 20])?;
        wait_until("pods have no free space", || {
            usage(&node).is_ok_and(|usage| usage.free < 16 * MIB)
        })
        .await?;
        fs::remove_file("/srv/own")?;
        let after = usage(&node)?;
        ensure!(after.free > 100 * MIB, "{after:?}");
        stop_and_verify(&node, sandbox).await
    });
}

/// Creates files with varied metadata in each pod directory; `SUM` checksums both.
const WRITE: &str = "for place in /var/lib/kubelet/pods /var/lib/rancher/k3s/agent/containerd /var/lib/rancher/k3s/storage /var/log/pods; do \
    for folder in a b c; do mkdir -p $place/$folder; for file in 1 2 3 4 5 6 7 8 9; do \
    head -c 400000 /dev/urandom >$place/$folder/$file; done; chown 1000:7 $place/$folder/1; chmod 4711 $place/$folder/2; \
    ln $place/$folder/3 $place/$folder/twin; ln -s 4 $place/$folder/link; mknod $place/$folder/whiteout c 0 0; done; done";
const SUM: &str = "cd /; find var/lib/kubelet var/lib/rancher/k3s/agent/containerd var/lib/rancher/k3s/storage var/log/pods \
    -path '*/[abc]*' -printf '%p %y %m %U %G %n %l %T@\\n' | sort | cksum; \
    find var/lib/kubelet/pods var/lib/rancher/k3s/agent/containerd var/lib/rancher/k3s/storage var/log/pods -type f | sort | xargs cat | cksum";

/// Runs `prepare` on `$DIRECTORY` with a limit of `$MEBIBYTES`, or with none if that is 0.
#[test]
#[ignore = "the process that interrupted_disk_move_loses_no_data kills"]
fn mover_process() -> Result<()> {
    let directory = std::env::var("DIRECTORY")?;
    let limit = std::env::var("MEBIBYTES")?.parse::<u64>()? * MIB;
    let limit = (limit > 0).then_some(limit);
    prepare_limit(Path::new(&directory), limit)
}

#[test]
fn interrupted_disk_move_loses_no_data() {
    on_host(async {
        let mut node = new_node()?;
        let sandbox = node.start().await?;
        node.shell(WRITE)?;
        let sum = node.shell(SUM)?;
        stop_and_verify(&node, sandbox).await?;

        let mut killed = 0;
        for limit in [256, 0, 256, 0] {
            // Kill it later each time until it finishes. Exponential, so a slow machine needs few
            // attempts too.
            for delay in
                (0..).map(|attempt| Duration::from_millis(4).mul_f32(1.4_f32.powi(attempt)))
            {
                let mut mover = helper_process("disk::mover_process")?
                    .env("DIRECTORY", &node.settings.directory)
                    .env("MEBIBYTES", limit.to_string())
                    .spawn()?;
                std::thread::sleep(delay);
                mover.kill()?;
                if mover.wait()?.success() {
                    break;
                }
                killed += 1;
            }
            node.settings.limits.disk = (limit > 0).then_some(limit * MIB);
            let sandbox = node.start().await?;
            let now = node.shell(SUM)?;
            ensure!(now == sum, "{limit}: {now} instead of {sum}");
            stop_and_verify(&node, sandbox).await?;
            let left: Vec<_> = fs::read_dir(&node.settings.directory)?
                .flatten()
                .filter_map(|entry| entry.file_name().into_string().ok())
                .filter(|name| name.starts_with("disk") && name != "disk.img.txt")
                .collect();
            ensure!(left.len() == usize::from(limit > 0), "{left:?}");
        }
        // A single move can finish early, if this process stalls before it kills the mover.
        ensure!(killed > 3, "it was killed {killed} times only");
        Ok(())
    });
}

#[test]
fn image_keeps_timestamps_although_the_host_defaults_to_small_inodes() {
    on_host(async {
        let defaults = "[fs_types]\next4 = {\nfeatures = has_journal,extent\ninode_size = 128\n}\n";
        fs::write("/etc/mke2fs.conf", defaults)?;
        let (node, sandbox) = start_with_limit(256).await?;
        // A time in 2040.
        node.shell("touch --date=@2208988800.123456789 /var/lib/kubelet/file")?;
        let time = node.shell("stat --format=%.9Y /var/lib/kubelet/file")?;
        ensure!(time == "2208988800.123456789", "{time}");
        stop_and_verify(&node, sandbox).await
    });
}

#[test]
fn disk_limit_below_usage_is_rejected_without_data_loss() {
    on_host(async {
        let mut node = new_node()?;
        let sandbox = node.start().await?;
        node.shell("dd if=/dev/zero of=/var/lib/kubelet/large bs=1M count=100")?;
        stop_and_verify(&node, sandbox).await?;
        node.settings.limits.disk = Some(64 * MIB);
        let error = prepare_disk(&node)
            .err()
            .context("a limit below the usage was accepted")?;
        ensure!(error.to_string().contains("too small"), "{error}");
        // The sandbox must not start without its data either.
        ensure!(node.start().await.is_err());
        node.settings.limits.disk = None;
        prepare_disk(&node)?;
        let sandbox = node.start().await?;
        node.shell("test -s /var/lib/kubelet/large")?;
        stop_and_verify(&node, sandbox).await
    });
}
