//! Locked entries, full disks and lost data refuse a restore beforehand, and never fail its rollback.

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount};

use super::*;
use crate::storage::Storage;

const FLAGS: [(IFlags, Lock); 2] = [
    (IFlags::IMMUTABLE, Lock::Immutable),
    (IFlags::APPEND, Lock::AppendOnly),
];

/// Dropping it clears the flag.
struct Flagged(File, IFlags);

impl Flagged {
    fn new(path: &Path, flag: IFlags) -> Self {
        let file = File::open(path).unwrap();
        let before = ioctl_getflags(&file).unwrap();
        ioctl_setflags(&file, before | flag).unwrap();
        Self(file, before)
    }
}

impl Drop for Flagged {
    fn drop(&mut self) {
        ioctl_setflags(&self.0, self.1).unwrap();
    }
}

#[track_caller]
fn assert_restores(
    fixture: &Fixture,
    (snapshot, expected): &(crate::Id, crate::store::tests::Listing),
) {
    in_place(fixture, *snapshot, None, check_restore).unwrap();
    fixture
        .restore(*snapshot, &fixture.data, None, None)
        .unwrap();
    assert_eq!(listing(&fixture.data), *expected);
}

/// Calls `test` with a volume on a file system of 4 MiB and 32 inodes.
fn on_small_disk(test: impl FnOnce(&Fixture)) {
    in_mount_namespace(|| {
        let fixture = Fixture::new();
        mount(
            "tmpfs",
            &fixture.data,
            "tmpfs",
            MountFlags::empty(),
            c"size=4m,nr_inodes=32",
        )
        .unwrap();
        test(&fixture);
        unmount(&fixture.data, UnmountFlags::DETACH).unwrap();
    });
}

#[test]
fn as_root_unchanged_flagged_entries_do_not_hinder_a_restore() {
    let fixture = on_disk();
    let path = |name| fixture.data.join(name);
    for name in ["directory/changed", "plain", "linked"] {
        fixture.write(name, "old");
    }
    fs::hard_link(path("linked"), path("directory/link")).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(path("socket")).unwrap();
    let flagged = ["", "directory", "plain", "linked"].map(path);
    flagged
        .iter()
        .for_each(|path| set_xattr(path, "user.note", b"1"));
    let backup = fixture.back_up(START);
    for (flag, _) in FLAGS {
        let _flags = flagged.each_ref().map(|path| Flagged::new(path, flag));
        fixture.write("directory/changed", "newer");
        assert_restores(&fixture, &backup);
    }
}

#[test]
fn as_root_changed_flagged_entry_is_refused_by_name_and_does_not_fail_the_rollback() {
    type Change = fn(&Fixture);
    let delete: Change = |fixture| fs::remove_file(fixture.data.join("d/file")).unwrap();
    let cases: [(&str, Option<&str>, Change); 7] = [
        ("d/file", None, |fixture| fixture.write("d/file", "new")),
        ("d/file", Some("d"), |fixture| {
            set_mode(&fixture.data.join("d/file"), 0o400)
        }),
        ("extra/deep/file", None, |fixture| {
            fixture.write("extra/deep/file", "")
        }),
        ("d", None, |fixture| fixture.write("d/extra", "")),
        ("d", None, delete),
        ("d", Some("d/file"), delete),
        ("linked", None, |fixture| {
            fs::remove_file(fixture.data.join("second")).unwrap()
        }),
    ];
    for (name, path, change) in cases {
        let fixture = on_disk();
        for name in ["a", "d/file", "linked"] {
            fixture.write(name, "old");
        }
        fs::hard_link(fixture.data.join("linked"), fixture.data.join("second")).unwrap();
        let (snapshot, _) = fixture.back_up(START);
        fixture.write("a", "new");
        change(&fixture);
        let safety = fixture.back_up(START + SECOND);
        let culprit = fixture.data.join(name);
        for (flag, expected) in FLAGS {
            let _flag = Flagged::new(&culprit, flag);
            let error = refusal(&fixture, snapshot, path);
            assert!(
                matches!(&error, RestoreError::Locked(path, lock) if (path, *lock) == (&culprit, expected)),
                "{name}: {error}"
            );
            assert_restores(&fixture, &safety);
        }
    }
}

#[test]
fn as_root_read_only_disk_and_mount_are_refused_and_do_not_fail_the_rollback() {
    on_small_disk(|fixture| {
        fixture.write("d/file", "old");
        let (snapshot, _) = fixture.back_up(START);
        mount(
            "tmpfs",
            fixture.data.join("d"),
            "tmpfs",
            MountFlags::empty(),
            c"size=1m",
        )
        .unwrap();
        fixture.write("d/file", "new");
        let safety = fixture.back_up(START + SECOND);
        for path in [None, Some("d/file")] {
            assert!(matches!(
                refusal(fixture, snapshot, path),
                RestoreError::Locked(_, Lock::Mount)
            ));
        }
        assert_restores(fixture, &safety);
        mount_remount(&fixture.data, MountFlags::RDONLY, "").unwrap();
        assert!(matches!(
            refusal(fixture, snapshot, None),
            RestoreError::Locked(_, Lock::ReadOnly)
        ));
        assert_restores(fixture, &safety);
    });
}

#[test]
fn as_root_full_disk_is_refused_unless_the_restore_frees_the_space() {
    on_small_disk(|fixture| {
        fixture.write("a/large", vec![1; 3 << 20]);
        fixture.write("z/log", "");
        let backup = fixture.back_up(START);
        for filler in ["z/extra", "z/log"] {
            fs::remove_file(fixture.data.join("a/large")).unwrap();
            fixture.write(filler, vec![2; 3 << 20]);
            assert!(matches!(
                refusal(fixture, backup.0, Some("a")),
                RestoreError::NoSpace { .. }
            ));
            assert_restores(fixture, &backup);
        }
        fs::remove_file(fixture.data.join("a/large")).unwrap();
        (0..32).for_each(|number| drop(File::create(fixture.data.join(format!("z/{number}")))));
        assert!(
            refusal(fixture, backup.0, Some("a"))
                .to_string()
                .contains("inodes")
        );
        assert_restores(fixture, &backup);
    });
}

#[test]
fn lost_data_is_found_by_the_check_and_its_only_copy_survives_the_restore() {
    let damages: [fn(&Path); 3] = [
        |pack| fs::remove_file(pack).unwrap(),
        |pack| fs::write(pack, "short").unwrap(),
        |pack| fs::write(pack, vec![0; pack.metadata().unwrap().len() as usize]).unwrap(),
    ];
    for damage in damages {
        let fixture = on_disk();
        fixture.write("photo", noise(1, 50_000));
        let (snapshot, _) = fixture.back_up(START);
        fs::rename(fixture.data.join("photo"), fixture.data.join("renamed")).unwrap();
        let safety = fixture.back_up(START + SECOND);
        let files = fixture.files();
        let packs = files.list(crate::FileType::Pack).unwrap();
        damage(&files.path(
            crate::FileType::Pack,
            &packs.iter().max_by_key(|pack| pack.1).unwrap().0,
        ));

        let error = in_place(&fixture, snapshot, None, check_restore).unwrap_err();
        assert!(
            error.is_damage() && error.to_string().contains("/photo"),
            "{error}"
        );
        fixture
            .restore(snapshot, &fixture.data, None, None)
            .unwrap_err();
        assert_restores(&fixture, &safety);
    }
}

#[test]
fn as_root_deletion_of_a_former_directory_does_not_enter_a_mount() {
    on_small_disk(|fixture| {
        let path = fixture.data.join("former");
        fs::create_dir_all(path.join("disk")).unwrap();
        mount(
            "tmpfs",
            path.join("disk"),
            "tmpfs",
            MountFlags::empty(),
            c"size=1m",
        )
        .unwrap();
        fixture.write("former/disk/file", "not the volume's");
        let exclusions = crate::Exclusions {
            patterns: Vec::new(),
            excludes_caches: true,
        };
        let former = crate::FormerDirectory { path, exclusions };
        assert!(matches!(former.trim(), Err(RestoreError::Conflict(_))));
        assert!(former.path.join("disk/file").exists());
        unmount(former.path.join("disk"), UnmountFlags::DETACH).unwrap();
    });
}

#[test]
fn as_root_an_earlier_writeback_error_does_not_fail_a_restore() {
    in_mount_namespace(|| {
        let fixture = Fixture::new();
        let run = |script: &str| {
            let mut shell = std::process::Command::new("sh");
            shell.args(["-ec", script]).current_dir(&fixture.data);
            assert!(shell.status().unwrap().success(), "{script}");
        };
        run("head -c 1M /dev/urandom >file");
        let (snapshot, _) = fixture.back_up(START);
        let restore_to = |path| fixture.restore(snapshot, &fixture.data.join(path), None, None);
        run("mkdir host volumes; mount -t tmpfs -o size=32m tmpfs host
             truncate -s 64M host/image; mkfs.ext4 -q -b 4096 -O ^has_journal host/image
             mount -o loop,errors=continue host/image volumes");
        let fill_host = "! cat /dev/zero >host/filler";

        run(fill_host);
        run("cp file volumes/other; ! sync volumes/other");
        run("rm host/filler");
        restore_to("volumes/after").unwrap();

        run(fill_host);
        restore_to("volumes/during").unwrap_err();
        run("rm host/filler; umount volumes; umount --lazy host");
    });
}
