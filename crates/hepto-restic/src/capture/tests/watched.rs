//! Captures that examine only what a simulated watch reports.

use std::cell::RefCell;
use std::os::unix::fs::MetadataExt;

use super::*;
use crate::watch::{Changes, Cursor};

pub(super) struct Watched {
    pub fixture: Fixture,
    /// The reported inodes. A cursor is a position in this list.
    events: RefCell<Vec<u64>>,
}

impl Watched {
    /// Captures files that contain their own names.
    pub fn new(names: &[&str]) -> Self {
        let fixture = Fixture::new();
        let events = RefCell::default();
        names.iter().for_each(|name| fixture.write(name, name));
        let watched = Self { fixture, events };
        watched.capture();
        watched
    }

    pub fn report(&self, name: &str) {
        let metadata = fs::symlink_metadata(self.fixture.path(name)).unwrap();
        self.events.borrow_mut().push(metadata.ino());
    }

    pub fn write(&self, name: &str, data: impl AsRef<[u8]>) {
        self.fixture.write(name, data);
        self.report(name);
    }

    fn changes(&self, since: Option<Cursor>) -> Changes {
        let events = self.events.borrow();
        Changes {
            cursor: Some(Cursor([events.len() as u64; 4])),
            inodes: since.map(|since| events[since.0[0] as usize..].iter().copied().collect()),
            written: None,
        }
    }

    fn hooks(&self) -> Hooks<'_> {
        Hooks {
            on_changes: Box::new(|since| self.changes(since)),
            ..Hooks::default()
        }
    }

    pub fn capture(&self) -> Snapshot {
        settle();
        self.hooks()
            .capture(&self.fixture.request())
            .unwrap()
            .snapshots
            .remove(0)
    }

    /// Compares a capture with one that has neither a watch nor a cache.
    pub fn assert_exact(&self) {
        let describe = |snapshot: Snapshot| {
            let root = &self.fixture.entries(&snapshot.id)[Path::new("")];
            (
                root.json.clone(),
                snapshot.files,
                snapshot.bytes,
                snapshot.data_bytes,
            )
        };
        let actual = describe(self.capture());
        let mut request = self.fixture.request();
        let cache = tempfile::tempdir().unwrap();
        request.volumes[0].cache = cache.path().into();
        let expected = Hooks::default()
            .capture(&request)
            .unwrap()
            .snapshots
            .remove(0);
        assert_eq!(actual, describe(expected));
    }
}

#[test]
fn only_a_change_needs_a_freeze() {
    let watched = Watched::new(&["a/file", "a/other"]);
    let request = watched.fixture.request();
    watched.report("a/file");
    for mut hooks in [watched.hooks(), Hooks::default()] {
        let result = hooks.capture(&request).unwrap();
        assert_eq!((hooks.freezes, result.consistency), (0, Consistency::Crash));
        assert_eq!(
            (result.snapshots[0].files, result.snapshots[0].bytes),
            (2, 13)
        );
    }
    watched.capture();
    fs::remove_file(watched.fixture.path("a/other")).unwrap();
    watched.report("a");
    let mut hooks = watched.hooks();
    assert_eq!(hooks.capture(&request).unwrap().snapshots[0].files, 1);
    assert_eq!(hooks.freezes, 1);
}

#[test]
fn unreported_change_is_found_and_named_by_the_periodic_full_scan() {
    let watched = Watched::new(&["a/missed", "a/racing", "a/reported"]);
    let fixture = &watched.fixture;
    fixture.write("a/missed", "new");
    watched.write("a/reported", "new");
    let files = fixture.files(&watched.capture());
    assert_eq!(files["a/missed"], b"a/missed");
    assert_eq!(files["a/reported"], b"new");

    let mut request = fixture.request();
    request.limits.full_scan_interval = Duration::ZERO;
    for expected in [Some(fixture.path("a/missed")), None] {
        watched.write("a/reported", "again");
        let mut hooks = watched.hooks();
        let mut racing = Some("a/racing");
        let watched = &watched;
        hooks.on_changes = Box::new(move |since| {
            let changes = watched.changes(since);
            if let Some(name) = racing.take() {
                watched.write(name, "between the query and the scan");
            }
            changes
        });
        let result = hooks.capture(&request).unwrap();
        assert_eq!(result.missed_change, expected);
        assert_eq!(fixture.files(&result.snapshots[0])["a/missed"], b"new");
    }
}

#[test]
fn change_just_before_the_freeze_reaches_every_hard_link() {
    let watched = Watched::new(&["a/deep/file", "b/deep/other", "log"]);
    let fixture = &watched.fixture;
    fs::hard_link(fixture.path("a/deep/file"), fixture.path("b/deep/link")).unwrap();
    watched.report("a/deep/file");
    watched.report("b/deep");
    watched.capture();
    watched.write("log", "1");
    let mut hooks = watched.hooks();
    hooks.on_freeze = Box::new(|| {
        watched.write("a/deep/file", "new");
        Ok(())
    });
    let files = fixture.files(&hooks.capture(&fixture.request()).unwrap().snapshots[0]);
    assert_eq!([&files["a/deep/file"], &files["b/deep/link"]], [b"new"; 2]);
    watched.capture();
    assert_eq!(watched.capture().data_bytes, 3 + 12 + 1);
}

#[test]
fn moved_directories_are_listed_without_events_for_their_contents() {
    let watched = Watched::new(&["a/x/file", "a/x/gone", "b/x/file", "d"]);
    let fixture = &watched.fixture;
    for name in [
        "../outside/x/file",
        "../outside/x/a",
        "../outside/x/g",
        "../outside/x/z",
    ] {
        fixture.write(name, name);
    }
    for (from, to) in [("b", "c"), ("a", "b"), ("../outside", "a")] {
        fs::rename(fixture.path(from), fixture.path(to)).unwrap();
    }
    watched.report("");
    watched.assert_exact();
    for name in ["a/x/file", "b/x/gone", "c/x/file"] {
        watched.write(name, "changed in its new place");
    }
    watched.assert_exact();
}

#[test]
fn file_is_followed_into_a_directory_that_replaced_its_parent() {
    let watched = Watched::new(&["a/file"]);
    let fixture = &watched.fixture;
    fs::create_dir(fixture.path("new")).unwrap();
    fs::rename(fixture.path("a/file"), fixture.path("new/file")).unwrap();
    fs::rename(fixture.path("new"), fixture.path("a")).unwrap();
    watched.report("");
    watched.capture();
    watched.write("a/file", "new");
    watched.assert_exact();
}

#[test]
fn failed_captures_forget_no_change() {
    let names: Vec<_> = (0..24)
        .map(|number| format!("{}/{number}", number % 6))
        .collect();
    let watched = Watched::new(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let fixture = &watched.fixture;
    // The upload fails after a freeze that succeeded, and after freezes whose walks ended early.
    for timeout in [300, 0] {
        watched.write("0/0", "before");
        let mut hooks = watched.hooks();
        let mut request = fixture.request();
        request.limits.freeze_timeout = Duration::from_secs(timeout);
        request.limits.attempts = 1;
        hooks.on_freeze = Box::new(|| {
            for name in &names {
                watched.write(name, format!("{name} {timeout}"));
            }
            settle();
            Ok(())
        });
        fixture.storage.bytes_left.store(0, Ordering::Relaxed);
        assert!(hooks.capture(&request).is_err());
        fixture
            .storage
            .bytes_left
            .store(u64::MAX, Ordering::Relaxed);
        watched.assert_exact();
    }
    fixture.check();
}

#[test]
fn lost_blobs_of_unchanged_directories_are_stored_again() {
    let watched = Watched::new(&["a/b/file"]);
    fs::create_dir(watched.fixture.path("empty")).unwrap();
    watched.report("");
    watched.capture();
    let storage = &watched.fixture.storage.directory;
    for kind in [FileType::Snapshot, FileType::Index, FileType::Pack] {
        for (id, _) in storage.list(kind).unwrap() {
            storage.remove(kind, &id).unwrap();
        }
    }
    watched.assert_exact();
}
