//! Captures that several repositories share, and seeds.

use std::sync::mpsc;

use super::*;

/// Two repositories of one volume.
fn pair() -> [Fixture; 2] {
    let first = Fixture::new();
    let mut second = Fixture::new();
    second.source.directory = first.source.directory.clone();
    [first, second]
}

fn join(
    request: &CaptureRequest,
    peer: &Fixture,
    directory: &Path,
    hooks: &mut Hooks<'_>,
) -> Result<Capture> {
    let round = Round {
        directory: directory.to_owned(),
        peers: vec![vec![peer.source.cache.clone()]],
    };
    capture_shared(request, &round, hooks, &mut drop)
}

/// Runs a round with a spool of 2 MiB, checks both snapshots, and returns the number of freezes.
fn round(leader: &Fixture, follower: &Fixture) -> u32 {
    // Without a change, even separate captures would not freeze.
    leader.write("log", Id::random().to_hex());
    settle();
    let directory = tempfile::tempdir().unwrap();
    let mut hooks = Hooks::default();
    for (own, peer) in [(leader, follower), (follower, leader)] {
        let mut request = own.request();
        request.limits.max_staging_bytes = 4 * MIB as u64;
        let result = join(&request, peer, directory.path(), &mut hooks).unwrap();
        assert_eq!(result.consistency, Consistency::Crash);
        let files = own.files(&result.snapshots[0]);
        assert_eq!(files.len(), fs::read_dir(own.path("")).unwrap().count());
        for (name, content) in files {
            assert!(content == fs::read(own.path(&name)).unwrap(), "{name}");
        }
    }
    hooks.freezes
}

fn indexes(fixture: &Fixture) -> Vec<(Id, u32)> {
    fixture.storage.list(FileType::Index).unwrap()
}

fn remove_indexes(fixture: &Fixture, files: Vec<(Id, u32)>) {
    for (id, _) in files {
        fixture
            .storage
            .directory
            .remove(FileType::Index, &id)
            .unwrap();
    }
}

#[test]
fn repositories_with_different_chunk_sizes_share_one_freeze_under_either_leader() {
    let [first, second] = pair();
    fs::remove_dir_all(second.storage.directory.root()).unwrap();
    create_repository(&*second.storage, &second.source.password, 200 << 30).unwrap();
    first.write("database", noise(1, MIB / 2));
    first.write("large", noise(2, 2 * MIB));
    first.capture();
    fs::create_dir(&second.source.cache).unwrap();
    inherit_cache(&second.source.cache, &first.source.cache);
    second.capture();
    assert_eq!([round(&first, &second), round(&second, &first)], [1, 1]);
    assert_eq!(first.capture().1, 0, "the follower has the leader's cache");
    second.check();
}

#[test]
fn follower_gets_the_frozen_content_and_the_id_although_the_leaders_upload_fails() {
    let [first, second] = pair();
    let directory = tempfile::tempdir().unwrap();
    first.write("file", "frozen");
    first.storage.bytes_left.store(0, Ordering::Relaxed);
    let hooks = &mut Hooks::default();
    assert!(join(&first.request(), &second, directory.path(), hooks).is_err());
    first.write("file", "later");
    let mut request = second.request();
    request.capture_id = format!("c2{}", crate::TRIGGERED_SUFFIX);
    let result = join(&request, &first, directory.path(), hooks).unwrap();
    assert_eq!(second.files(&result.snapshots[0])["file"], b"frozen");
    assert_eq!(
        (hooks.freezes, result.id),
        (1, request.capture_id.replace("c2", "c1"))
    );
    first.storage.bytes_left.store(u64::MAX, Ordering::Relaxed);
    assert_eq!(round(&first, &second), 1);
}

#[test]
fn repository_that_missed_backups_shares_the_freeze_unless_it_is_far_behind() {
    let [first, second] = pair();
    assert_eq!(round(&first, &second), 1);
    for (seed, size, freezes) in [(1, MIB / 2, 1), (2, MIB + 1, 2)] {
        first.write("missed", noise(seed, size));
        first.capture();
        assert_eq!(
            [round(&first, &second), round(&first, &second)],
            [freezes, 1]
        );
    }
}

#[test]
fn follower_checks_the_snapshot_after_its_repository_lost_blobs() {
    let [first, second] = pair();
    round(&first, &second);
    let obsolete = indexes(&second);
    first.write("file", noise(1, MIB / 4));
    round(&first, &second);
    remove_indexes(&second, obsolete);
    assert_eq!(round(&first, &second), 1);
    remove_indexes(&second, indexes(&second));
    assert_eq!([round(&first, &second), round(&first, &second)], [2, 1]);
}

#[test]
fn follower_notices_a_loss_that_its_own_seed_has_already_handled() {
    let [first, second] = pair();
    let directory = tempfile::tempdir().unwrap();
    first.write("file", "content");
    round(&first, &second);
    remove_indexes(&second, indexes(&second));
    first.write("log", "new");
    let hooks = &mut Hooks::default();
    join(&first.request(), &second, directory.path(), hooks).unwrap();
    seed(&second.request(), 0, Slice::MEASURE, hooks, &mut drop).unwrap();
    let result = join(&second.request(), &first, directory.path(), hooks).unwrap();
    assert_eq!(second.files(&result.snapshots[0])["file"], b"content");
}

#[test]
fn full_or_unwritable_spool_only_costs_a_second_freeze() {
    let [first, second] = pair();
    first.write("file", noise(1, 3 * MIB));
    assert_eq!([round(&first, &second), round(&first, &second)], [2, 1]);
    let hooks = &mut Hooks::default();
    let result = join(&first.request(), &second, &first.path("file"), hooks).unwrap();
    assert_eq!(first.files(&result.snapshots[0]).len(), 2);
}

#[test]
fn damaged_spool_creates_no_snapshot() {
    let [first, second] = pair();
    let directory = tempfile::tempdir().unwrap();
    first.write("file", "content");
    let hooks = &mut Hooks::default();
    join(&first.request(), &second, directory.path(), hooks).unwrap();
    let path = directory.path().join("shared/0.blobs");
    let good = fs::read(&path).unwrap();
    for position in 0..=spool::HEADER_BYTES {
        let mut damaged = good.clone();
        damaged[position] ^= 0x40;
        fs::write(&path, damaged).unwrap();
        assert!(join(&second.request(), &first, directory.path(), hooks).is_err());
    }
    assert_eq!(second.snapshot_count(), 0);
}

/// Calls a function before each upload.
struct Observed<F>(Directory, F);

impl<F: Fn() + Send + Sync> Storage for Observed<F> {
    fn list(&self, kind: FileType) -> io::Result<Vec<(Id, u32)>> {
        self.0.list(kind)
    }

    fn read(&self, kind: FileType, id: &Id) -> io::Result<Vec<u8>> {
        self.0.read(kind, id)
    }

    fn read_range(&self, kind: FileType, id: &Id, offset: u32, length: u32) -> io::Result<Vec<u8>> {
        self.0.read_range(kind, id, offset, length)
    }

    fn create(&self, kind: FileType, id: &Id, data: &[u8]) -> io::Result<()> {
        self.1();
        self.0.create(kind, id, data)
    }
}

#[test]
fn leader_never_uploads_while_the_others_wait() {
    // The second size overflows the spool.
    for size in [MIB / 4, 5 * MIB] {
        let [first, second] = pair();
        let directory = tempfile::tempdir().unwrap();
        first.write("file", noise(1, size));
        settle();
        let lock = directory.path().join("lock");
        let (sender, observations) = mpsc::channel();
        let observe = move || {
            let file = fs::File::open(&lock).unwrap();
            sender.send(file.try_lock_shared().is_ok()).unwrap();
        };
        let mut request = first.request();
        request.limits.max_staging_bytes = MIB as u64;
        request.volumes[0].storage = Arc::new(Observed(first.storage.directory.clone(), observe));
        join(&request, &second, directory.path(), &mut Hooks::default()).unwrap();
        assert_eq!(observations.try_iter().min(), Some(true));
    }
}

#[test]
fn seed_continues_its_progress_across_slices_and_without_its_cache() {
    let fixture = Fixture::new();
    let mut hooks = Hooks::default();
    for (number, name) in (0..).zip(["a", "b", "c"]) {
        fixture.write(name, noise(number, 4 * MIB));
    }
    settle();
    let mut run = |bytes| {
        let time = Duration::ZERO;
        let mut reports = Vec::new();
        let record = &mut |progress: CaptureProgress| {
            assert_eq!(progress.total_bytes >> 20, 12);
            reports.push(progress.read_bytes >> 20);
        };
        let is_last = seed(
            &fixture.request(),
            0,
            Slice { time, bytes },
            &mut hooks,
            record,
        );
        (reports[0], reports[reports.len() - 1], is_last.unwrap())
    };
    assert_eq!([run(0), run(1)], [(0, 0, false), (0, 4, false)]);
    fs::remove_dir_all(&fixture.source.cache).unwrap();
    // This slice only reads the first file again.
    assert_eq!(run(1), (4, 4, false));
    assert_eq!([run(1), run(1)], [(4, 8, false), (8, 12, true)]);
    assert_eq!((hooks.freezes, fixture.snapshot_count()), (0, 0));
    let (snapshot, read_bytes) = fixture.capture();
    assert_eq!((fixture.files(&snapshot).len(), read_bytes), (3, 0));
}
