//! Captures of files that change meanwhile.

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::sync_channel;
use std::{ptr, thread};

use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use super::*;

fn number_at(data: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(data[offset..offset + 8].try_into().unwrap())
}

#[test]
fn volumes_under_concurrent_writes_are_from_one_instant() {
    let first = Fixture::new();
    let second = Fixture::new();
    first.write("database", noise(1, 2 * MIB));
    let database = File::options()
        .write(true)
        .open(first.path("database"))
        .unwrap();
    second.write("0", "");
    let transaction = |number: u64| {
        for offset in [0, 2 * MIB as u64 - 8] {
            database
                .write_all_at(&number.to_le_bytes(), offset)
                .unwrap();
        }
        fs::rename(
            second.path((number - 1).to_string()),
            second.path(number.to_string()),
        )
        .unwrap();
    };
    transaction(1);
    let mut request = first.request();
    request.volumes.push(second.source.clone());

    // A message of `false` pauses the writer until the next one.
    let (control, commands) = sync_channel::<bool>(0);
    let committed = AtomicU64::new(1);
    thread::scope(|scope| {
        let committed = &committed;
        scope.spawn(move || {
            loop {
                match commands.try_recv() {
                    Ok(_) => drop(commands.recv()),
                    Err(std::sync::mpsc::TryRecvError::Disconnected) => return,
                    Err(_) => {}
                }
                transaction(committed.fetch_add(1, Ordering::SeqCst) + 1);
                sleep(Duration::from_micros(200));
            }
        });
        let control = control;
        for _ in 0..5 {
            let frozen_at = Cell::new(0);
            let mut hooks = Hooks {
                on_freeze: Box::new(|| {
                    control.send(false).unwrap();
                    frozen_at.set(committed.load(Ordering::SeqCst));
                    Ok(())
                }),
                on_thaw: Box::new(|| {
                    control.send(true).unwrap();
                    while committed.load(Ordering::SeqCst) < frozen_at.get() + 2 {
                        sleep(Duration::from_millis(1));
                    }
                    true
                }),
                ..Hooks::default()
            };
            let result = hooks.capture(&request).unwrap();
            assert_eq!((result.consistency, hooks.freezes), (Consistency::Crash, 1));
            let data = &first.files(&result.snapshots[0])["database"];
            assert_eq!(
                [number_at(data, 0), number_at(data, 2 * MIB - 8)],
                [frozen_at.get(); 2]
            );
            assert_eq!(
                second
                    .files(&result.snapshots[1])
                    .into_keys()
                    .collect::<Vec<_>>(),
                [frozen_at.get().to_string()]
            );
        }
    });
}

#[test]
fn large_files_that_change_just_before_the_freeze_are_captured_exactly() {
    let fixture = Fixture::new();
    let names = ["cut", "grown", "hole", "overwritten", "replaced", "zeroed"];
    for (seed, name) in (0..).zip(names) {
        fixture.write(name, noise(seed, 2 * MIB + 100));
    }
    fs::hard_link(fixture.path("overwritten"), fixture.path("link")).unwrap();
    let open = |name| File::options().write(true).open(fixture.path(name));
    let write_at = |name, data: &[u8], offset: usize| {
        let file = open(name).unwrap();
        file.write_all_at(data, offset as u64).unwrap();
    };
    let mut hooks = Hooks {
        on_freeze: Box::new(|| {
            open("cut").unwrap().set_len(MIB as u64 + 1).unwrap();
            write_at("grown", &noise(10, 9 * MIB), 2 * MIB);
            write_at("hole", b"end", 6 * MIB);
            for offset in [0, 4095, MIB, 2 * MIB + 98] {
                write_at("overwritten", b"xy", offset);
            }
            fs::remove_file(fixture.path("replaced")).unwrap();
            fixture.write("replaced", noise(11, 2 * MIB));
            write_at("zeroed", &vec![0; 2 * MIB], MIB);
            Ok(())
        }),
        ..Hooks::default()
    };
    let mut request = fixture.request();
    // No file settles, so all are left for the freeze.
    request.limits.settle_time = Duration::from_secs(3600);
    request.limits.attempts = 1;
    let result = hooks.capture(&request).unwrap();
    assert_eq!(result.consistency, Consistency::Crash);
    let files = fixture.files(&result.snapshots[0]);
    for name in names.into_iter().chain(["link"]) {
        assert!(
            files[name] == fs::read(fixture.path(name)).unwrap(),
            "{name}"
        );
    }
}

#[test]
fn changes_after_the_pre_copy_are_included_and_those_after_the_thaw_are_not() {
    let fixture = Fixture::new();
    fixture.write("large", noise(1, 5 * MIB));
    fixture.write("deleted", "old");
    fixture.write("changed", "old");
    settle();
    let mut hooks = Hooks {
        on_freeze: Box::new(|| {
            fs::remove_file(fixture.path("deleted")).unwrap();
            fixture.write("changed", "new");
            fixture.write("created", "new");
            Ok(())
        }),
        on_thaw: Box::new(|| {
            fixture.write("changed", "too late");
            ["large", "created"]
                .iter()
                .all(|name| fs::remove_file(fixture.path(name)).is_ok())
        }),
        ..Hooks::default()
    };
    let mut request = fixture.request();
    request.limits.max_staging_bytes = MIB as u64;
    let files = fixture.files(&hooks.capture(&request).unwrap().snapshots[0]);
    assert!(
        files
            == [
                ("changed".into(), "new".into()),
                ("created".into(), "new".into()),
                ("large".into(), noise(1, 5 * MIB))
            ]
            .into()
    );
    assert_eq!(
        fixture.files(&fixture.capture().0),
        [("changed".into(), "too late".into())].into()
    );
}

#[test]
#[allow(unsafe_code)]
fn writes_through_a_mapping_are_captured_although_the_timestamps_stay() {
    let fixture = Fixture::new();
    fixture.write("mapped", [0; 4096]);
    let file = File::options()
        .read(true)
        .write(true)
        .open(fixture.path("mapped"))
        .unwrap();
    // SAFETY: the kernel chooses the address.
    let address = unsafe {
        mmap(
            ptr::null_mut(),
            4096,
            ProtFlags::READ | ProtFlags::WRITE,
            MapFlags::SHARED,
            &file,
            0,
        )
    }
    .unwrap();
    // SAFETY: it is called only while the page is mapped, and nothing holds a reference to the page.
    let write = |value| unsafe { address.cast::<u8>().write_volatile(value) };
    let mut hooks = Hooks {
        on_mapped: Box::new(|| [file.metadata().unwrap().ino()].into()),
        ..Hooks::default()
    };
    for value in 1..=2 {
        write(value);
        settle();
        assert_eq!(
            fixture.files(&hooks.capture(&fixture.request()).unwrap().snapshots[0])["mapped"][0],
            value
        );
    }
    // The last write leaves no trace once the process is gone.
    write(3);
    // SAFETY: this is the mapping from above, which is not used again.
    unsafe { munmap(address, 4096) }.unwrap();
    assert_eq!(fixture.files(&fixture.capture().0)["mapped"][0], 3);
}

#[test]
fn file_that_was_seen_mapped_is_read_again_by_the_next_capture() {
    let fixture = Fixture::new();
    fixture.write("file", "content");
    fixture.capture();
    let inode = fs::metadata(fixture.path("file")).unwrap().ino();
    let mut hooks = Hooks {
        on_mapped: Box::new(|| [inode].into()),
        ..Hooks::default()
    };
    hooks.capture(&fixture.request()).unwrap();
    assert_eq!(fixture.capture().1, 7);
}

#[test]
fn recently_changed_file_is_read_again_by_the_next_capture() {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, MIB));
    let mut request = fixture.request();
    request.limits.settle_time = Duration::from_secs(3600);
    Hooks::default().capture(&request).unwrap();
    assert_eq!(fixture.capture().1, MIB as u64);
    assert_eq!(fixture.capture().1, 0);
}

#[test]
fn write_during_the_freeze_is_detected() {
    let fixture = Fixture::new();
    fixture.write("file", "old");
    let mut volume = Volume::open(&fixture.source, Writer::open(&fixture.source).unwrap()).unwrap();
    let detection = ChangeDetection::new(SystemTime::now(), SETTLE_TIME, HashSet::new());
    let mut staging = Staging::new(&fixture.source.staging, false, 0, u64::MAX)
        .ok()
        .unwrap();
    let period = &FreezePeriod::new(Instant::now() + Duration::from_secs(300));
    let mut visitor = Stage {
        staging: &mut staging,
        period,
    };
    assert!(volume.scan(&detection, &mut visitor).is_ok());
    fixture.write("file", "new");
    assert!(matches!(
        volume.scan(&detection, &mut visitor),
        Err(Abort::Retry(LiveReason::UnfrozenWriter))
    ));
}

#[test]
fn live_copy_tolerates_vanishing_files_and_never_follows_a_symlink() {
    let fixture = Fixture::new();
    let outside = fixture.root.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "secret").unwrap();
    fixture.write("stable", "stable");
    let mut request = fixture.request();
    request.limits.attempts = 0;
    let stop = AtomicBool::new(false);
    let results: Vec<_> = thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                fixture.write("dir/file", [0; 40_000]);
                fixture.write("dir/file", "short");
                fs::remove_file(fixture.path("dir/file")).unwrap();
                symlink(outside.join("file"), fixture.path("dir/file")).unwrap();
                fs::remove_dir_all(fixture.path("dir")).unwrap();
                symlink(&outside, fixture.path("dir")).unwrap();
                fs::remove_file(fixture.path("dir")).unwrap();
            }
        });
        let results = (0..20)
            .map(|_| capture(&request, &mut NoFreeze, &mut |_| {}))
            .collect();
        stop.store(true, Ordering::Relaxed);
        results
    });
    for result in results {
        let files = fixture.files(&result.unwrap().snapshots[0]);
        assert_eq!(files["stable"], b"stable");
        assert!(files.values().all(|content| content != b"secret"));
    }
    fixture.check();
}
