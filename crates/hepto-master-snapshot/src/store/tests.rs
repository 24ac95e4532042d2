//! Naming, listing and rotation of stored snapshots.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;

use super::*;

const UNLIMITED: Retention = Retention {
    keep: 100,
    space: u64::MAX,
};

fn store() -> (tempfile::TempDir, MasterSnapshotStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = MasterSnapshotStore::for_node(dir.path());
    store.create_dir().unwrap();
    (dir, store)
}

fn put(store: &MasterSnapshotStore, second: u64, size: usize, retention: Retention) -> String {
    let name = name(
        &"grumpy".parse().unwrap(),
        Timestamp(1_800_000_000 + second),
    );
    let mut temp = store.open_temp(".draft", true).unwrap();
    temp.write_all(&vec![0; size]).unwrap();
    store.commit(".draft", &name, retention).unwrap();
    name
}

fn names(store: &MasterSnapshotStore) -> Vec<String> {
    store
        .list()
        .into_iter()
        .map(|snapshot| snapshot.name)
        .collect()
}

#[test]
fn name_encodes_master_and_time() {
    let master: NodeName = "big-grumpy-7".parse().unwrap();
    let name = name(&master, Timestamp(1_795_539_620));
    assert_eq!(name, "big-grumpy-7-20261124T170020Z.age");
    assert_eq!(parse_name(&name), Some((master, Timestamp(1_795_539_620))));
    for other in [
        ".draft",
        "grumpy.age",
        "grumpy-2026.age",
        "../x-20261124T170020Z.age",
        "x-20261124T170020Z",
    ] {
        assert_eq!(parse_name(other), None, "{other}");
    }
}

#[test]
fn rotation_deletes_oldest_and_keeps_newest() {
    let (_dir, store) = store();
    let all: Vec<String> = (0..4)
        .map(|second| put(&store, second, 10, UNLIMITED))
        .collect();
    assert_eq!(names(&store), all);
    let newest = put(
        &store,
        4,
        10,
        Retention {
            keep: 3,
            space: u64::MAX,
        },
    );
    assert_eq!(
        names(&store),
        [all[2].clone(), all[3].clone(), newest.clone()]
    );
    let larger = put(&store, 5, 15, Retention { keep: 3, space: 25 });
    assert_eq!(names(&store), [newest, larger]);
    let huge = put(&store, 6, 50, Retention { keep: 3, space: 25 });
    assert_eq!(names(&store), [huge]);
}

/// After the clock is set back, the newest snapshot has an older name, and must still be kept.
#[test]
fn new_snapshot_survives_clock_rollback() {
    let (_dir, store) = store();
    let later = put(&store, 100, 10, UNLIMITED);
    let back = put(
        &store,
        0,
        10,
        Retention {
            keep: 1,
            space: u64::MAX,
        },
    );
    assert_eq!(names(&store), [back]);
    assert!(!store.path(&later).exists());
}

#[test]
fn failed_commit_keeps_older_snapshots() {
    let (_dir, store) = store();
    let older = put(&store, 0, 10, UNLIMITED);
    // The temporary file is missing, as on a full disk.
    let result = store.commit(
        ".draft",
        "grumpy-20271124T170020Z.age",
        Retention { keep: 1, space: 1 },
    );
    assert!(result.is_err());
    assert_eq!(names(&store), [older]);
}

#[test]
fn temp_files_are_private_unlisted_and_cleaned_up() {
    let (_dir, store) = store();
    let snapshot = put(&store, 0, 3, UNLIMITED);
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&store.path(&snapshot)), 0o600);
    assert_eq!(mode(&store.dir), 0o700);
    for name in [".one.part", ".two.part", ".own"] {
        store.open_temp(name, true).unwrap();
    }
    assert_eq!(names(&store), [snapshot.as_str()]);
    store.remove_partial(Some(".two.part"));
    let is_left = [".one.part", ".two.part", ".own"].map(|name| store.path(name).exists());
    assert_eq!(is_left, [false, true, true]);
    assert_eq!(names(&store), [snapshot]);
}

#[test]
fn digest_is_sha256() {
    let abc = digest(&mut &b"abc"[..]).unwrap();
    assert_eq!(
        abc,
        "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
    );
}

#[test]
fn retention_is_per_master_and_keeps_each_latest() {
    let (_dir, store) = store();
    let retention = Retention { keep: 2, space: 60 };
    let put = |master: &str, second: u64| {
        let name = name(&master.parse().unwrap(), Timestamp(1_800_000_000 + second));
        let mut temp = store.open_temp(".draft", true).unwrap();
        temp.write_all(&[0; 10]).unwrap();
        store.commit(".draft", &name, retention).unwrap();
        name
    };
    let gone = [put("mars", 0), put("mars", 1)];
    let left = (2..9)
        .map(|second| put("venus", second))
        .collect::<Vec<_>>();
    let two_of_each = [&gone[..], &left[5..]].concat();
    assert_eq!(names(&store), two_of_each);
    let tight = Retention { keep: 2, space: 25 };
    store.open_temp(".draft", true).unwrap();
    let last = name(&"venus".parse().unwrap(), Timestamp(1_800_000_009));
    store.commit(".draft", &last, tight).unwrap();
    assert_eq!(names(&store), [gone[1].clone(), left[6].clone(), last]);

    // A master that returns with an old snapshot does not displace a newer one.
    let newest = put("venus", 20);
    let stale = name(&"mars".parse().unwrap(), Timestamp(1_800_000_010));
    store.open_temp(".draft", true).unwrap();
    store
        .commit(".draft", &stale, Retention { keep: 2, space: 5 })
        .unwrap();
    assert_eq!(names(&store), [stale, newest]);
}

fn put_labeled(store: &MasterSnapshotStore, second: u64, generation: u64, interim: bool) -> String {
    let master = "grumpy".parse().unwrap();
    let name = name(&master, Timestamp(1_800_000_000 + second));
    store
        .set_label(
            &master,
            &name,
            &Label {
                generation,
                interim,
            },
        )
        .unwrap();
    put(store, second, 10, Retention { keep: 2, space: 20 })
}

#[test]
fn interim_snapshot_replaces_only_its_predecessor() {
    let (_dir, store) = store();
    let all = [0, 1, 2, 4].map(|second| put_labeled(&store, second, 0, second > 1));
    assert_eq!(names(&store), [&*all[0], &all[1], &all[3]]);
    let late = put_labeled(&store, 3, 0, false);
    assert_eq!(names(&store), [&*all[1], &late, &all[3]]);
    let scheduled = put_labeled(&store, 5, 0, false);
    assert_eq!(names(&store), [late, scheduled]);
    assert_eq!(
        fs::read_dir(&store.dir).unwrap().count(),
        2,
        "no label is left"
    );
}

#[test]
fn loser_with_a_fast_clock_does_not_displace_the_winner() {
    let (_dir, store) = store();
    for second in [900, 901, 902] {
        put_labeled(&store, second, 7, second == 902);
    }
    let winner = [1, 2].map(|second| put_labeled(&store, second, 8, false));
    assert_eq!(names(&store), winner);
    let new_identity = put_labeled(&store, 3, 0, false);
    assert_eq!(names(&store), [&*winner[1], &new_identity]);
}
