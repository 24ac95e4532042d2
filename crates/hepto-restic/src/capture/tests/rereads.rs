//! Files that get a new status without new content.

use std::fs::{File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};

use super::*;
use crate::capture::file_cache::FileCache;
use crate::watch::Inodes;

const SIZE: u64 = 1000;

fn captured_file() -> Fixture {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, SIZE as usize));
    capture_watched(&fixture, &fixture.request(), None);
    fixture
}

fn chmod(fixture: &Fixture, mode: u32) {
    fs::set_permissions(fixture.path("file"), Permissions::from_mode(mode)).unwrap();
}

fn write_with_old_mtime(fixture: &Fixture) {
    let file = File::options()
        .write(true)
        .open(fixture.path("file"))
        .unwrap();
    let mtime = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"new", 0).unwrap();
    file.set_modified(mtime).unwrap();
}

/// Returns the bytes that were read. `is_written` is what the watch reports about the file, if anything.
fn capture_watched(fixture: &Fixture, request: &CaptureRequest, is_written: Option<bool>) -> u64 {
    settle();
    let inode = fs::metadata(fixture.path("file")).unwrap().ino();
    let mut hooks = Hooks {
        on_changes: Box::new(|_| Changes {
            cursor: Some(Cursor([1; 4])),
            inodes: is_written.map(|_| [inode].into_iter().collect::<Inodes>()),
            written: is_written
                .map(|is_written| is_written.then_some(inode).into_iter().collect::<Inodes>()),
        }),
        ..Hooks::default()
    };
    let mut read_bytes = 0;
    capture(request, &mut hooks, &mut |progress| {
        read_bytes = progress.read_bytes
    })
    .unwrap();
    read_bytes
}

#[test]
fn reused_content_survives_a_restart_but_not_a_late_event() {
    let fixture = captured_file();
    let request = &fixture.request();
    chmod(&fixture, 0o660);
    assert_eq!(capture_watched(&fixture, request, Some(false)), 0);
    assert_eq!(capture_watched(&fixture, request, None), 0);
    write_with_old_mtime(&fixture);
    assert_eq!(capture_watched(&fixture, request, Some(false)), 0);
    assert_eq!(capture_watched(&fixture, request, Some(true)), SIZE);
    assert!(fixture.files(&fixture.capture().0)["file"].starts_with(b"new"));
}

#[test]
fn unsettled_status_is_reused_only_while_the_watch_continues() {
    for (is_written, expected) in [(Some(false), 0), (Some(true), SIZE), (None, SIZE)] {
        let fixture = captured_file();
        chmod(&fixture, 0o660);
        let mut request = fixture.request();
        request.limits.settle_time = Duration::from_secs(3600);
        assert_eq!(capture_watched(&fixture, &request, Some(false)), 0);
        assert_eq!(
            capture_watched(&fixture, &fixture.request(), is_written),
            expected
        );
    }
}

#[test]
fn content_that_the_repository_lacks_is_not_reused() {
    let fixture = captured_file();
    chmod(&fixture, 0o660);
    capture_watched(&fixture, &fixture.request(), Some(false));
    for (id, _) in fixture.storage.list(FileType::Index).unwrap() {
        fixture
            .storage
            .directory
            .remove(FileType::Index, &id)
            .unwrap();
    }
    assert_eq!(
        capture_watched(&fixture, &fixture.request(), Some(false)),
        SIZE
    );
}

#[test]
fn new_device_number_causes_no_read() {
    let fixture = captured_file();
    let directory = &fixture.source.cache;
    let mut cache = FileCache::open(directory);
    cache.root.stat.device += 1;
    let walked = cache.walk(directory, |_| true, &mut |listed, _| {
        listed.children[0].stat.device += 1;
        listed.record = None;
        Ok(())
    });
    walked.unwrap();
    cache.save(directory).unwrap();
    assert_eq!(fixture.capture().1, 0);
}

#[test]
fn reread_is_reported_only_if_it_would_delay_another_volume() {
    for cause in ["ctime", "inode", "cache", "write"] {
        let fixture = captured_file();
        let other = Fixture::new();
        let mut request = other.request();
        request.volumes.push(Source {
            reread_limit: Some(RereadLimit {
                modified_before: SystemTime::now(),
                bytes: SIZE - 1,
            }),
            ..fixture.source.clone()
        });
        settle();
        match cause {
            "ctime" => chmod(&fixture, 0o660),
            "inode" => {
                let mut copy = Command::new("sh");
                copy.args(["-c", "mv data old && cp -a old data"]);
                assert!(copy.current_dir(&fixture.root).status().unwrap().success());
            }
            "cache" => fs::write(fixture.source.cache.join("files"), "").unwrap(),
            _ => fixture.write("file", noise(2, SIZE as usize)),
        }
        match Hooks::default().capture(&request) {
            Err(Error::Reread {
                index: 1,
                reread_bytes: SIZE,
                touched_bytes,
                ..
            }) if cause != "write" => {
                assert_eq!(touched_bytes == SIZE, cause == "ctime");
            }
            result => assert!(result.is_ok() && cause == "write", "{cause}: {result:?}"),
        }
        request.volumes.remove(0);
        Hooks::default().capture(&request).unwrap();
    }
}

#[test]
fn reread_takes_turns_although_it_uploads_nothing() {
    for (can_save, expected) in [(true, vec![false, true]), (false, vec![true])] {
        let fixture = captured_file();
        fixture.write("second", "content");
        fixture.capture();
        fs::remove_file(fixture.source.cache.join("files")).unwrap();
        if !can_save {
            fs::create_dir(fixture.source.cache.join("files.tmp")).unwrap();
        }
        let slice = Slice {
            time: Duration::ZERO,
            bytes: SIZE,
        };
        for is_last in expected {
            assert_eq!(
                seed(&fixture.request(), 0, slice, &mut NoFreeze, &mut drop).unwrap(),
                is_last
            );
        }
    }
}
