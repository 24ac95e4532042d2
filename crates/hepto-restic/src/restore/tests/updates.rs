//! Updates of a copy that has a baseline.

use super::increments::{Breaking, overwrite};
use super::*;
use crate::id::Id;
use crate::restore::baseline::INSPECTION_INTERVAL;
use crate::restore::{RestoreReport, update_copy};

const FILE_BYTES: usize = 5000;
const UNBROKEN: i32 = i32::MAX;

fn baseline(fixture: &Fixture) -> PathBuf {
    fixture.root.path().join("baseline")
}

/// The connection breaks after `reads` reads from packs.
fn update(fixture: &Fixture, snapshot: Id, reads: i32) -> Result<RestoreReport, RestoreError> {
    let request = RestoreRequest {
        storage: &Breaking(fixture.files(), reads.into()),
        password: &fixture.password,
        snapshot,
        target: &target(fixture),
        path: None,
        baseline: Some(&baseline(fixture)),
        reserve: 0,
        exclusions: None,
    };
    update_copy(&request, &mut drop)
}

/// Returns a volume of six files with a current copy, and its snapshot.
fn copied() -> (Fixture, Id) {
    let fixture = Fixture::new();
    for (seed, name) in (1..).zip(["a/1", "a/2", "b/1", "b/2", "c/d/1", "e/1"]) {
        fixture.write(name, noise(seed, FILE_BYTES));
    }
    let (snapshot, _) = fixture.back_up(START);
    assert_eq!(update(&fixture, snapshot, UNBROKEN).unwrap().files, 6);
    (fixture, snapshot)
}

fn edit_baseline(fixture: &Fixture, edit: impl FnOnce(&mut serde_json::Value)) {
    let mut json = serde_json::from_slice(&fs::read(baseline(fixture)).unwrap()).unwrap();
    edit(&mut json);
    fs::write(baseline(fixture), json.to_string()).unwrap();
}

#[test]
fn update_visits_only_the_entries_that_differ() {
    let (fixture, _) = copied();
    let path = |name: &str| fixture.data.join(name);
    overwrite(&path("a/1"), 0, b"same size and time");
    fs::remove_file(path("b/1")).unwrap();
    fs::rename(path("c/d"), path("b/1")).unwrap();
    set_mode(&path("e"), 0o711);
    let (snapshot, expected) = fixture.back_up(START + SECOND);
    let report = update(&fixture, snapshot, UNBROKEN).unwrap();
    assert_eq!((report.files, report.compared_bytes), (2, 0));
    assert_eq!(listing(&target(&fixture)), expected);
}

#[test]
fn restore_repairs_what_was_changed_in_the_copy_before_an_update() {
    let (fixture, _) = copied();
    let copy = target(&fixture);
    overwrite(&copy.join("a/2"), 0, b"same size and time");
    set_mode(&copy.join("b/1"), 0o700);
    fs::remove_dir_all(copy.join("c/d")).unwrap();
    fs::write(copy.join("e/surplus"), "").unwrap();
    fixture.write("a/1", "new");
    let (snapshot, expected) = fixture.back_up(START + SECOND);
    assert_eq!(update(&fixture, snapshot, UNBROKEN).unwrap().files, 1);

    let report = fixture
        .restore(snapshot, &copy, None, Some(&baseline(&fixture)))
        .unwrap();
    assert_eq!(
        (report.files, report.compared_bytes),
        (3, 2 * FILE_BYTES as u64)
    );
    assert_eq!(listing(&copy), expected);
}

#[test]
fn update_inspects_the_copy_periodically() {
    let (fixture, snapshot) = copied();
    fs::remove_file(target(&fixture).join("a/1")).unwrap();
    edit_baseline(&fixture, |json| {
        json["periods"] = vec![json["periods"][0].clone(); INSPECTION_INTERVAL - 1].into();
    });
    let visited = [(); 2].map(|()| update(&fixture, snapshot, UNBROKEN).unwrap().files);
    assert_eq!(visited, [0, 1]);
}

#[test]
fn moved_name_stays_linked_to_one_in_an_unchanged_directory() {
    let (fixture, _) = copied();
    fs::hard_link(fixture.data.join("a/1"), fixture.data.join("c/d/link")).unwrap();
    update(&fixture, fixture.back_up(START + SECOND).0, UNBROKEN).unwrap();
    fs::rename(fixture.data.join("c/d"), fixture.data.join("moved")).unwrap();
    update(&fixture, fixture.back_up(START + 2 * SECOND).0, UNBROKEN).unwrap();
    let inode = |name: &str| target(&fixture).join(name).metadata().unwrap().ino();
    assert_eq!(inode("moved/link"), inode("a/1"));
}

#[test]
fn baseline_survives_an_interruption_but_no_reboot_or_clock_step_after_it() {
    type Edit = fn(&mut serde_json::Value);
    let cases: [(Edit, u64); 3] = [
        (|_| {}, 1),
        (|json| json["interrupted"] = "another boot".into(), 6),
        (|json| json["periods"][0][1][0] = i64::MAX.into(), 6),
    ];
    for (edit, visited) in cases {
        let (fixture, first) = copied();
        let expected = listing(&target(&fixture));
        fixture.write("a/1", noise(9, 2 * FILE_BYTES));
        // It reads the trees of both snapshots, but no data.
        update(&fixture, fixture.back_up(START + SECOND).0, 2).unwrap_err();
        assert_ne!(listing(&target(&fixture)), expected);
        edit_baseline(&fixture, edit);
        assert_eq!(update(&fixture, first, UNBROKEN).unwrap().files, visited);
        assert_eq!(listing(&target(&fixture)), expected);
    }
}
