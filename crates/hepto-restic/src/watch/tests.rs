//! Change tracking on the real kernel. The parameters `seed` and `rounds` select other or longer sequences.

mod captures;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use hepto_tests::parameter;
use tempfile::TempDir;

use super::*;
use crate::freezer::Cgroup;

const EXT4: &str = "truncate -s 64M image; mkfs.ext4 -q -b 4096 image; mount -o loop image disk";
const XFS: &str = "truncate -s 300M image; mkfs.xfs -q image; mount -o loop image disk";
const BTRFS: &str = "truncate -s 300M image; mkfs.btrfs -q image; mount -o loop image disk";
const TMPFS: &str = "mount -t tmpfs tmpfs disk";

/// `writer.py`, with a file system of its own in another mount namespace.
struct Pod {
    process: Child,
    output: BufReader<ChildStdout>,
    /// An imitation, which only lists the process.
    cgroups: Vec<Cgroup>,
    volume: PathBuf,
    root: TempDir,
}

impl Pod {
    fn start(mount: &str) -> Pod {
        let root = tempfile::tempdir().unwrap();
        let disk = root.path().join("disk");
        let mut process = Command::new("unshare")
            .args(["--mount", "python3", "-c", include_str!("tests/writer.py")])
            .arg(&disk)
            .arg(parameter("seed", 1_u64).to_string())
            .current_dir(&root)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        fs::write(root.path().join("cgroup.freeze"), "0").unwrap();
        fs::write(root.path().join("cgroup.procs"), process.id().to_string()).unwrap();
        let mut pod = Pod {
            output: BufReader::new(process.stdout.take().unwrap()),
            cgroups: vec![Cgroup::open(root.path()).unwrap()],
            volume: format!("/proc/{}/root{}/volume", process.id(), disk.display()).into(),
            process,
            root,
        };
        pod.run(&format!(
            "mkdir disk; {mount}; mkdir disk/volume disk/outside"
        ));
        pod
    }

    fn send(&mut self, request: &str) {
        writeln!(self.process.stdin.as_ref().unwrap(), "{request}").unwrap();
    }

    fn wait(&mut self) {
        let mut line = String::new();
        let length = self.output.read_line(&mut line).unwrap();
        assert_ne!(length, 0, "the writer has failed");
        print!("{line}");
    }

    fn run(&mut self, request: &str) {
        self.send(request);
        self.wait();
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        // This closes its input.
        let _ = self.process.wait();
    }
}

/// Returns a client that ignores the host's processes, whose inode numbers could hide a missed change.
fn pod_client() -> ChangeClient {
    ChangeClient {
        has_host_files: true,
        ..ChangeClient::default()
    }
}

#[derive(Default)]
struct Tracker {
    watcher: Watcher,
    cursor: Option<Cursor>,
}

impl Tracker {
    fn next(&mut self, pod: &Pod) -> Result<Inodes, FullListing> {
        let mut reason = None;
        // Without cgroups, the writer is a process of the host.
        let mut client = if pod.cgroups.is_empty() {
            ChangeClient::default()
        } else {
            pod_client()
        };
        let mut send = |query: &ChangeQuery| {
            let response = self.watcher.query(query);
            reason = response.inodes.clone().err();
            response
        };
        let volumes = [(pod.volume.as_path(), self.cursor)];
        let changes = client.changes(&pod.cgroups, &volumes, &mut send).remove(0);
        self.cursor = changes.cursor;
        changes.inodes.ok_or_else(|| reason.unwrap())
    }

    fn assert_one_full_listing(&mut self, pod: &Pod, reason: FullListing) {
        assert_eq!(self.next(pod), Err(reason));
        self.next(pod).unwrap();
    }
}

/// Returns the ctime and the content of each inode.
fn versions(path: &Path) -> BTreeMap<u64, (i64, i64, Option<Vec<u8>>)> {
    let status = fs::symlink_metadata(path).unwrap();
    let content = status.is_file().then(|| fs::read(path).unwrap());
    let mut found =
        BTreeMap::from([(status.ino(), (status.ctime(), status.ctime_nsec(), content))]);
    if status.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            found.extend(versions(&entry.unwrap().path()));
        }
    }
    found
}

fn assert_each_change_is_reported(mut pod: Pod, operations: u64) {
    let mut tracker = Tracker::default();
    let mut before = versions(&pod.volume);
    tracker.assert_one_full_listing(&pod, FullListing::Started);
    for _ in 0..operations {
        pod.run("1");
        let reported = tracker.next(&pod).unwrap();
        let after = versions(&pod.volume);
        for (inode, version) in &after {
            let has_changed = before.get(inode).is_some_and(|old| old != version);
            assert!(!has_changed || reported.contains(*inode), "missed {inode}");
        }
        before = after;
    }
}

#[test]
fn as_root_each_kind_of_change_is_reported() {
    let inode32 = XFS.replace("loop", "loop,inode32");
    for mount in [EXT4, XFS, &inode32, BTRFS] {
        assert_each_change_is_reported(Pod::start(mount), 10 * parameter("rounds", 10_u64));
    }
}

/// This needs Linux 5.13.
#[test]
fn as_root_changes_on_tmpfs_are_reported() {
    assert_each_change_is_reported(Pod::start(TMPFS), 100);
}

#[test]
fn as_root_files_that_the_host_holds_are_reported() {
    let mut pod = Pod::start(EXT4);
    let mut tracker = Tracker::default();
    pod.run("register");
    pod.cgroups.clear();
    let file = fs::File::create(pod.volume.join("held")).unwrap();
    tracker.assert_one_full_listing(&pod, FullListing::Started);
    assert!(
        tracker
            .next(&pod)
            .unwrap()
            .contains(file.metadata().unwrap().ino())
    );
}

#[test]
fn as_root_any_doubt_causes_a_full_listing() {
    let mut pod = Pod::start(EXT4);
    let mut tracker = Tracker::default();
    tracker.assert_one_full_listing(&pod, FullListing::Started);

    pod.run("mkdir disk/volume/a; mount --bind disk/outside disk/volume/a");
    assert_eq!(tracker.next(&pod), Err(FullListing::NestedMount));
    pod.run("umount disk/volume/a");
    tracker.assert_one_full_listing(&pod, FullListing::Started);

    pod.run("mv disk/volume disk/old; mkdir disk/volume");
    tracker.assert_one_full_listing(&pod, FullListing::Started);

    // Until its exec, a child of another test may hold a copy of a descriptor.
    pod.run("exec 3<$(findmnt -no SOURCE disk); timeout 120 sh -c 'until umount disk; do sleep 0.1; done'; mount $(readlink /proc/self/fd/3) disk");
    tracker.assert_one_full_listing(&pod, FullListing::Started);

    tracker.watcher.stop_unused(true);
    tracker.next(&pod).unwrap();
    tracker.watcher.stop_unused(false);
    tracker.assert_one_full_listing(&pod, FullListing::Started);

    pod.run("mount -t ramfs ramfs disk/volume");
    assert_eq!(tracker.next(&pod), Err(FullListing::Unsupported));
    pod.run("umount --lazy disk/volume");
    tracker.assert_one_full_listing(&pod, FullListing::Started);

    pod.run("register");
    assert_eq!(tracker.next(&pod), Err(FullListing::RegisteredFiles));
}

#[test]
fn as_root_queue_overflow_causes_a_full_listing() {
    let mut pod = Pod::start(XFS);
    let mut tracker = Tracker::default();
    tracker.assert_one_full_listing(&pod, FullListing::Started);
    let limit = "cat /proc/sys/fs/fanotify/max_queued_events || echo 16384";
    let flood = format!("cd disk/outside; seq 0 $({limit}) | xargs touch");
    tracker.watcher.while_stalled(|| pod.run(&flood));
    tracker.assert_one_full_listing(&pod, FullListing::Overflow);
}

#[test]
fn as_root_btrfs_subvolume_is_not_tracked() {
    let mut pod = Pod::start(BTRFS);
    pod.run("rmdir disk/volume; btrfs subvolume create disk/volume");
    assert_eq!(Tracker::default().next(&pod), Err(FullListing::Unsupported));
}
