//! Under a random writer, a capture with change tracking stores the same tree as one that reads everything.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hepto_tests::parameter;

use super::{BTRFS, EXT4, Pod, XFS, pod_client};
use crate::cipher::Cipher;
use crate::format::read_snapshot;
use crate::repository::unlock;
use crate::*;

const SETTLE_TIME: Duration = Duration::from_millis(50);
/// The number of walks depends on timing. The writes must not, so that a seed reproduces.
const REQUESTS_PER_CAPTURE: usize = 4;

/// Lets the writer work during the walks that precede the freeze.
struct Tracked<'a> {
    pod: &'a mut Pod,
    watcher: &'a Watcher,
    client: ChangeClient,
    is_writing: bool,
    sent_requests: usize,
    pending_requests: usize,
    full_listings: usize,
    /// Fails the capture after its last walk.
    fails: bool,
}

impl Tracked<'_> {
    fn request_writes(&mut self) {
        if self.is_writing && self.sent_requests < REQUESTS_PER_CAPTURE {
            self.pod.send("8");
            self.sent_requests += 1;
            self.pending_requests += 1;
        }
    }

    fn stop_writer(&mut self) {
        (0..REQUESTS_PER_CAPTURE).for_each(|_| self.request_writes());
        self.is_writing = false;
        self.wait_for_writes();
    }

    fn wait_for_writes(&mut self) {
        (0..std::mem::take(&mut self.pending_requests)).for_each(|_| self.pod.wait());
    }
}

impl Freeze for Tracked<'_> {
    fn mapped_inodes(&mut self) -> Result<HashSet<u64>> {
        // A capture assumes that no write takes longer than the settle time, which is short here.
        self.wait_for_writes();
        mapped_inodes(&self.pod.cgroups)
    }

    fn changes(&mut self, volumes: &[(&Path, Option<Cursor>)]) -> Vec<Changes> {
        let send = &mut |query: &ChangeQuery| self.watcher.query(query);
        let changes = self.client.changes(&self.pod.cgroups, volumes, send);
        // A busy io_uring may be a reason for one.
        self.full_listings += usize::from(changes[0].inodes.is_none() && !self.is_writing);
        self.request_writes();
        changes
    }

    fn freeze(&mut self, _: Duration) -> Result<()> {
        self.stop_writer();
        Ok(())
    }

    fn thaw(&mut self) -> Result<bool> {
        if self.fails {
            return Err(Error::io("thaw", &self.pod.volume)(
                std::io::ErrorKind::Other,
            ));
        }
        Ok(true)
    }
}

/// Returns a function that captures the pod's volume with the named cache, and returns the tree and the bytes that it read.
fn capturer(pod: &Pod) -> impl Fn(&str, &mut dyn Freeze) -> Result<(Id, u64)> + use<> {
    let root = pod.root.path().to_owned();
    let directory = pod.volume.clone();
    let storage = Arc::new(Directory::new(root.join("repository")));
    let password = Password::generate();
    create_repository(&*storage, &password, 0).unwrap();
    let cipher = Cipher::new(&unlock(&*storage, &password).unwrap());
    move |cache: &str, freeze: &mut dyn Freeze| {
        let request = CaptureRequest {
            volumes: vec![Source {
                directory: directory.clone(),
                storage: storage.clone(),
                password: password.clone(),
                cache: root.join(cache),
                exclusions: Default::default(),
                max_data_bytes: None,
                reread_limit: None,
                staging: directory.with_file_name("staging"),
            }],
            hostname: "sleepy".into(),
            capture_id: "c1".into(),
            tags: Vec::new(),
            limits: CaptureLimits {
                freeze_timeout: Duration::from_secs(300),
                settle_time: SETTLE_TIME,
                ..CaptureLimits::default()
            },
        };
        let mut read_bytes = 0;
        let captured = capture(&request, freeze, &mut |progress| {
            read_bytes = progress.read_bytes
        })?;
        let tree = read_snapshot(&*storage, &cipher, &captured.snapshots[0].id).unwrap();
        Ok((tree, read_bytes))
    }
}

fn compare_methods(mount: &str) {
    let mut pod = Pod::start(mount);
    let watcher = Watcher::default();
    let capture_tree = capturer(&pod);
    // With few files in each directory, the event of one rarely hides a missed change of another.
    pod.run("for a in $(seq 30); do mkdir -p disk/volume/$a/0; seq 15000 >disk/volume/$a/0/0; truncate -s $(getconf PAGESIZE) disk/volume/$a/0/0; done");
    for round in 0..parameter("rounds", 15_u64) {
        pod.run("6");
        std::thread::sleep(2 * SETTLE_TIME);
        let mut tracked = Tracked {
            pod: &mut pod,
            watcher: &watcher,
            client: pod_client(),
            is_writing: round % 3 == 0,
            sent_requests: 0,
            pending_requests: 0,
            full_listings: 0,
            fails: round % 7 == 6,
        };
        let result = capture_tree("tracked", &mut tracked);
        // Without a freeze, the snapshot is from before the latest writes.
        let is_comparable = !tracked.is_writing && !tracked.fails;
        tracked.stop_writer();
        match result {
            Err(error) => assert!(tracked.fails, "{error}"),
            Ok((tree, _)) if is_comparable => {
                let expected = capture_tree(&format!("empty-{round}"), &mut NoFreeze);
                assert_eq!(tree, expected.unwrap().0, "round {round}");
            }
            Ok(_) => {}
        }
        assert_eq!(tracked.full_listings, 0, "round {round}");
    }
}

#[test]
fn as_root_both_methods_agree_on_ext4() {
    compare_methods(EXT4);
}

#[test]
fn as_root_both_methods_agree_on_xfs() {
    compare_methods(XFS);
}

#[test]
fn as_root_both_methods_agree_on_btrfs() {
    compare_methods(BTRFS);
}

#[test]
fn as_root_recursive_chown_reads_only_the_files_that_were_written() {
    let mut pod = Pod::start(XFS);
    let watcher = Watcher::default();
    let capture_tree = capturer(&pod);
    let limit = "cat /proc/sys/fs/fanotify/max_queued_events || echo 16384";
    pod.run(&format!("cd disk/outside; seq 0 $({limit}) | xargs touch"));
    let steps = [
        ("mkdir a; printf 1234 >a/kept; printf old >written", 7),
        ("chgrp -R 0 .", 0),
        ("chown -R 33:33 .; chmod -R g+rw .", 0),
        (
            "touch -r written ../time; printf new >written; touch -r ../time written; chgrp -R 33 .",
            3,
        ),
        // This overflows the queue of the metadata events.
        ("chgrp -R 34 ..", 0),
    ];
    for (round, (command, expected)) in steps.into_iter().enumerate() {
        watcher.while_stalled(|| pod.run(&format!("cd disk/volume; {command}")));
        std::thread::sleep(2 * SETTLE_TIME);
        let mut tracked = Tracked {
            pod: &mut pod,
            watcher: &watcher,
            client: pod_client(),
            is_writing: false,
            sent_requests: 0,
            pending_requests: 0,
            full_listings: 0,
            fails: false,
        };
        let actual = capture_tree("tracked", &mut tracked).unwrap();
        let (tree, _) = capture_tree(&format!("empty-{round}"), &mut NoFreeze).unwrap();
        assert_eq!(actual, (tree, expected), "{command}");
    }
}
