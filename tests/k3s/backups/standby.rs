//! Standby copies, and the downtime of a failover with one.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hepto_tests::{NodeSpec, isolated_for, minutes, parameter, stdout, until};
use serde_json::json;

use super::application::{DATA, journal};
use super::fixture::{Cluster, NODES, OFFER, random_bytes, text};
use super::{OPERATION_TIMEOUT, TEST_TIMEOUT};

const ANNOTATION: &str = "hepto-node/standby";
const FILE_BYTES: usize = 1_000_000;

/// Waits until the copy on `node` equals its newest backup. Returns the copy's directory.
fn wait_for_copy(cluster: &Cluster, node: &str) -> PathBuf {
    let volume = cluster.wait_for_volume(DATA, "has a current standby copy", |volume| {
        let mut backups = volume["backups"].as_array().into_iter().flatten();
        backups.any(|backup| {
            backup["node"] == node
                && backup["snapshot"].is_string()
                && backup["standby"]["snapshot"] == backup["snapshot"]
        })
    });
    let directory = cluster
        .node(node)
        .volume_directory(&cluster.persistent_volume(DATA));
    directory
        .with_file_name(".hepto/staging")
        .join(text(&volume, "id"))
}

fn inode(path: &Path) -> u64 {
    fs::metadata(path).expect("inspect a file").ino()
}

#[test]
fn standby_copy_follows_the_backups_and_serves_a_failover() {
    isolated_for(minutes(3), || {
        let mut cluster = Cluster::start();
        cluster.deploy(&json!({ ANNOTATION: "pluto" }), &["data"]);
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        wait_for_copy(&cluster, "pluto");
        for name in ["kept", "deleted"] {
            fs::write(cluster.directory(DATA).join(name), name).unwrap();
        }
        let backed_up = cluster.acknowledged();
        cluster.run_with_retries("backup blog");
        let copy = wait_for_copy(&cluster, "pluto");
        let kept = inode(&copy.join("kept"));
        // As the machine's owner might.
        fs::remove_file(copy.join("deleted")).unwrap();
        cluster.annotate(DATA, ANNOTATION, "true");

        cluster.node_mut("venus").power_off();
        cluster.run_with_retries("failover blog --to pluto --yes");
        cluster.wait_for_write("pluto");
        let directory = cluster.directory(DATA);
        assert_eq!(inode(&directory.join("kept")), kept);
        assert_eq!(fs::read(directory.join("deleted")).unwrap(), b"deleted");
        assert_eq!(journal(&directory).check_contains(&backed_up), Ok(()));

        let copy = wait_for_copy(&cluster, "mars");
        assert!(copy.join("kept").exists());
        cluster.annotate(DATA, ANNOTATION, "false");
        until(OPERATION_TIMEOUT, "the copy is deleted", || !copy.exists());
        cluster.restart("venus");
        cluster.stop();
    });
}

/// Mounts an empty file system for a node. Its sparse image is freed when the test ends.
fn mount_disk(node: &str, kind: &str, gigabytes: usize) -> PathBuf {
    let point = hepto_tests::directory().join(format!("disk-of-{node}"));
    let image = tempfile::NamedTempFile::new().expect("a temporary file");
    let script = format!(
        r#"mkdir "$1"; truncate -s {gigabytes}G "$2"; mkfs.{kind} -q "$2"; mount -o loop "$2" "$1""#
    );
    stdout(
        Command::new("sh")
            .args(["-ec", &script, "sh"])
            .arg(&point)
            .arg(image.path()),
    )
    .expect("mount a disk");
    point
}

/// `make bench-backup` sets `standby-gb`. To save disk space, all files have the same random
/// content: the primary stores them as reflinks, and the repository once. The copy, on ext4, has the
/// full size. Its disk has no room for a second one.
#[test]
#[ignore = "a measurement: make bench-backup, and at a small size make test-slow"]
fn failover_downtime_with_a_standby_copy() {
    isolated_for(3 * TEST_TIMEOUT, || {
        let gigabytes: usize = parameter("standby-gb", 0);
        let files = (gigabytes * 1000).max(10);
        let kind = if gigabytes == 0 { "ext4" } else { "xfs" };
        let size = gigabytes * 3 / 2 + 1;
        let [venus, pluto] =
            [("venus", kind), ("pluto", "ext4")].map(|(node, kind)| mount_disk(node, kind, size));
        let mut cluster = Cluster::start_with(&NODES, |spec| match &*spec.name {
            "venus" => NodeSpec {
                storage: venus.clone(),
                ..spec
            },
            "pluto" => NodeSpec {
                storage: pluto.clone(),
                ..spec
            }
            .with("backup", &format!("space = \"{size}G\"")),
            _ => spec.with("backup", OFFER),
        });
        cluster.deploy(&json!({ ANNOTATION: "pluto" }), &["data"]);
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        let directory = cluster.directory(DATA);
        let file = |number: usize| directory.join(format!("{}/{number}", number / 100));
        fs::write(directory.join("template"), random_bytes(FILE_BYTES)).unwrap();
        for number in 0..files {
            fs::create_dir_all(file(number).parent().unwrap()).unwrap();
            fs::copy(directory.join("template"), file(number)).unwrap();
        }
        let back_up = || {
            cluster.run_with_retries("backup blog --no-wait");
            until(TEST_TIMEOUT, "the backup ends", || {
                cluster
                    .record()
                    .is_ok_and(|record| record["operation"].is_null())
            });
            wait_for_copy(&cluster, "pluto")
        };
        back_up();
        for number in (0..files).step_by(files / 10) {
            fs::write(file(number), random_bytes(FILE_BYTES)).unwrap();
        }
        let copy = back_up();
        assert_eq!(
            fs::read(copy.join("0/0")).unwrap(),
            fs::read(file(0)).unwrap()
        );
        let downtime = measure_failover(&mut cluster);
        if let Some(path) = std::env::var_os("HEPTO_OUTPUT") {
            fs::write(path, downtime.as_secs_f64().to_string()).unwrap();
        }
        cluster.restart("venus");
        cluster.stop();
    });
}

/// Returns the time between the last write before a power cut and the first one after the failover.
fn measure_failover(cluster: &mut Cluster) -> Duration {
    cluster.node_mut("venus").power_off();
    cluster.run_with_retries("failover blog --to pluto --yes");
    cluster.wait_for_write("pluto");
    let acknowledged = cluster.acknowledged();
    let (last, first) = acknowledged.last_handover().expect("two writers");
    first
        .time
        .duration_since(last.time)
        .expect("one writer at a time")
}
