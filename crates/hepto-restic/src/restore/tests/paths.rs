//! A restore of one path changes nothing else.

use super::*;

const WANTED: &str = "uploads/2026/logo.png";

fn backed_up() -> (Fixture, crate::Id) {
    let fixture = Fixture::new();
    fixture.write(WANTED, "old");
    fixture.write("index", "old");
    set_mode(&fixture.data.join("uploads/2026"), 0o751);
    let (snapshot, _) = fixture.back_up(START);
    (fixture, snapshot)
}

#[test]
fn unknown_path_gets_suggestions() {
    let (fixture, snapshot) = backed_up();
    for (path, expected) in [
        ("uplaods/2026/logo.png", &[WANTED][..]),
        ("uploads/2026/Logo.png", &[WANTED]),
        ("/var/www/uploads/2026/logo.png", &[WANTED]),
        ("index/below", &["index"]),
        ("zzz", &["index", "uploads"]),
    ] {
        let RestoreError::UnknownPath { suggestions, .. } = refusal(&fixture, snapshot, Some(path))
        else {
            panic!("{path}")
        };
        assert_eq!(
            suggestions,
            expected.iter().map(Path::new).collect::<Vec<_>>()
        );
    }
}

#[test]
fn parent_that_is_no_longer_a_directory_is_refused() {
    let makers: [fn(&Path); 3] = [
        |path| fs::write(path, "new").unwrap(),
        |path| symlink("moved", path).unwrap(),
        |path| mknod(path, FileType::Fifo, 0),
    ];
    for make in makers {
        let (fixture, snapshot) = backed_up();
        let parent = fixture.data.join("uploads");
        fs::rename(&parent, fixture.data.join("moved")).unwrap();
        make(&parent);
        assert!(
            matches!(refusal(&fixture, snapshot, Some(WANTED)), RestoreError::ParentReplaced(path) if path == parent)
        );
    }
}

#[test]
fn empty_parent_keeps_its_attributes_and_a_missing_one_gets_those_of_the_backup() {
    let (fixture, snapshot) = backed_up();
    let mut expected = listing(&fixture.data);
    let parent = fixture.data.join("uploads");
    fs::remove_dir_all(parent.join("2026")).unwrap();
    set_mode(&parent, 0o700);
    set_mtime(&parent, 1234, 5);
    expected.extend(listing(&fixture.data));
    fixture
        .restore(snapshot, &fixture.data, Some(WANTED), None)
        .unwrap();
    assert_eq!(listing(&fixture.data), expected);
}

#[test]
fn hard_link_outside_the_path_keeps_its_content_and_is_separated_only_by_a_change() {
    let (fixture, snapshot) = backed_up();
    let outside = fixture.data.join("link");
    fs::hard_link(fixture.data.join(WANTED), &outside).unwrap();
    let restore = || {
        fixture
            .restore(snapshot, &fixture.data, Some("uploads"), None)
            .unwrap()
    };
    restore();
    assert_eq!(outside.metadata().unwrap().nlink(), 2);
    fixture.write(WANTED, "newer");
    restore();
    assert_eq!(fs::read(outside).unwrap(), b"newer");
    assert_eq!(fs::read(fixture.data.join(WANTED)).unwrap(), b"old");
}

#[test]
fn check_sees_a_change_that_keeps_size_and_time() {
    let (fixture, snapshot) = backed_up();
    let is_unchanged = |path| in_place(&fixture, snapshot, path, check_restore).unwrap();
    assert!(is_unchanged(None));
    let before = fixture.data.join(WANTED).metadata().unwrap();
    fixture.write(WANTED, "new");
    set_mtime(
        &fixture.data.join(WANTED),
        before.mtime(),
        before.mtime_nsec(),
    );
    assert_eq!(
        [None, Some("uploads"), Some("index")].map(is_unchanged),
        [false, false, true]
    );
}
