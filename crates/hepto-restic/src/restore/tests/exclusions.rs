//! A restore in place leaves excluded paths alone.

use super::*;
use crate::Exclusions;

const TAG: &str = "Signature: 8a477f597d28d172789f06886806bc55";

fn exclusions(patterns: &str) -> Exclusions {
    Exclusions {
        patterns: Exclusions::parse_patterns(patterns).unwrap(),
        excludes_caches: true,
    }
}

fn try_restore(
    fixture: &Fixture,
    snapshot: crate::Id,
    path: Option<&str>,
    rules: &Exclusions,
) -> std::result::Result<(), RestoreError> {
    in_place(fixture, snapshot, path, |request| {
        let request = RestoreRequest {
            exclusions: Some(rules),
            ..*request
        };
        let is_accepted = check_restore(&request).is_ok();
        let result = restore(&request, &mut drop).map(drop);
        assert_eq!(result.is_ok(), is_accepted);
        result
    })
}

fn restore_with(fixture: &Fixture, snapshot: crate::Id, path: Option<&str>, patterns: &str) {
    try_restore(fixture, snapshot, path, &exclusions(patterns)).expect("restore");
}

fn read(fixture: &Fixture, path: &str) -> Option<String> {
    fs::read_to_string(fixture.data.join(path)).ok()
}

#[test]
fn paths_that_are_excluded_now_stay_even_below_a_surplus_directory() {
    let fixture = Fixture::new();
    for path in ["data", "remote/a", "tagged/a"] {
        fixture.write(path, "old");
    }
    let (snapshot, _) = fixture.back_up(START);
    let kept = [
        "remote/a",
        "remote/b",
        "app.log",
        "tagged/a",
        "tagged/new.jpg",
        "new/remote/a",
        "new/cache/a",
    ];
    for path in kept.iter().chain(&["data", "new/surplus", "deep/a/b/c"]) {
        fixture.write(path, "new");
    }
    fixture.write("new/cache/CACHEDIR.TAG", TAG);
    fixture.write("tagged/CACHEDIR.TAG", TAG);
    let patterns = "remote,*/remote,*.log";
    restore_with(&fixture, snapshot, None, patterns);
    for path in kept {
        assert_eq!(read(&fixture, path).as_deref(), Some("new"), "{path}");
    }
    assert_eq!(read(&fixture, "new/surplus"), None);
    assert_eq!(read(&fixture, "data").as_deref(), Some("old"));
}

#[test]
fn paths_that_the_snapshot_has_excluded_stay_only_in_a_restore_in_place() {
    let mut fixture = Fixture::new();
    fixture.exclusions = exclusions("remote");
    fixture.write("remote/a", "old");
    fixture.write("cache/a", "old");
    fixture.write("cache/CACHEDIR.TAG", TAG);
    set_mode(&fixture.data.join("remote"), 0o751);
    let (snapshot, before) = fixture.back_up(START);
    for path in [None, Some("remote"), Some("cache")] {
        restore_with(&fixture, snapshot, path, "");
        assert_eq!(listing(&fixture.data), before);
    }

    in_place(&fixture, snapshot, None, |request| {
        restore(request, &mut drop)
    })
    .unwrap();
    assert_eq!(
        [read(&fixture, "remote/a"), read(&fixture, "cache/a")],
        [None, None]
    );
    assert_eq!(read(&fixture, "cache/CACHEDIR.TAG").as_deref(), Some(TAG));
    let mode = fs::metadata(fixture.data.join("remote"))
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o751);
}

#[test]
fn directory_with_only_a_tag_is_emptied_only_if_the_snapshot_includes_caches() {
    for excludes_caches in [true, false] {
        let mut fixture = Fixture::new();
        fixture.exclusions.excludes_caches = excludes_caches;
        fixture.write("photos/CACHEDIR.TAG", TAG);
        let (snapshot, _) = fixture.back_up(START);
        for path in [None, Some("photos")] {
            fs::remove_dir_all(fixture.data.join("photos")).unwrap();
            fixture.write("photos/new.jpg", "new");
            try_restore(&fixture, snapshot, path, &Exclusions::default()).unwrap();
            assert_eq!(read(&fixture, "photos/new.jpg").is_some(), excludes_caches);
        }
    }
}

#[test]
fn restore_that_would_have_to_overwrite_excluded_files_is_refused() {
    let fixture = Fixture::new();
    for path in ["media/a", "media/deleted", "parent"] {
        fixture.write(path, "old");
    }
    let (snapshot, _) = fixture.back_up(START);
    for path in ["media/deleted", "parent"] {
        fs::remove_file(fixture.data.join(path)).unwrap();
    }
    fixture.write("media/a", "new");
    fixture.write("parent/media/a", "new");
    let before = listing(&fixture.data);
    for path in [None, Some("media"), Some("media/a")] {
        let result = try_restore(&fixture, snapshot, path, &exclusions("media,*/media"));
        assert!(matches!(
            result,
            Err(RestoreError::Locked(_, crate::Lock::Excluded))
        ));
        assert_eq!(listing(&fixture.data), before);
    }
    restore_with(&fixture, snapshot, Some("media/deleted"), "media");
    assert_eq!(read(&fixture, "media/deleted").as_deref(), Some("old"));
}

#[test]
fn tag_in_the_snapshot_does_not_prevent_the_rollback() {
    let mut fixture = Fixture::new();
    fixture.write("photos/a", "old");
    fixture.write("photos/CACHEDIR.TAG", TAG);
    let (snapshot, _) = fixture.back_up(START);
    fs::remove_file(fixture.data.join("photos/CACHEDIR.TAG")).unwrap();
    fixture.write("photos/a", "newer");
    fixture.exclusions = exclusions("");
    let (safety, before) = fixture.back_up(START);
    restore_with(&fixture, snapshot, None, "");
    assert_eq!(read(&fixture, "photos/a").as_deref(), Some("old"));
    restore_with(&fixture, safety, None, "");
    assert_eq!(listing(&fixture.data), before);
}

#[test]
fn former_directory_keeps_its_excluded_files_until_all_have_returned() {
    let fixture = Fixture::new();
    let returning = ["media/a/b", "app/x.log", "cache/a"];
    let staying = ["cache/taken", "deleted/x.log", "link/x.log"];
    for path in returning.iter().chain(&staying).chain(&["app/data"]) {
        fixture.write(format!("former/{path}"), "old");
    }
    fixture.write("former/cache/CACHEDIR.TAG", TAG);
    for path in ["live/media/a/c", "live/app/other", "live/cache/taken"] {
        fixture.write(path, "new");
    }
    let directory = fixture.data.join("former");
    let live = fixture.data.join("live");
    std::os::unix::fs::symlink("media", live.join("link")).unwrap();
    let former = crate::FormerDirectory {
        path: directory.clone(),
        exclusions: exclusions("media,*/*.log"),
    };
    assert!(former.trim().unwrap());
    assert!(!directory.join("app/data").exists());
    for _ in 0..2 {
        former.return_to(&live).unwrap();
        assert!(former.trim().unwrap());
    }
    for path in returning {
        assert_eq!(fs::read(live.join(path)).unwrap(), b"old");
    }
    assert_eq!(fs::read(live.join("cache/taken")).unwrap(), b"new");
    for path in staying {
        fs::remove_file(directory.join(path)).unwrap();
    }
    assert!(!former.trim().unwrap() && !directory.exists());
}

#[test]
fn excluded_files_return_from_below_the_depth_of_their_pattern() {
    let fixture = Fixture::new();
    fixture.write("former/media/album/old.jpg", "old");
    fixture.write("live/media/album/new.jpg", "new");
    let former = crate::FormerDirectory {
        path: fixture.data.join("former"),
        exclusions: Exclusions {
            excludes_caches: false,
            ..exclusions("media")
        },
    };
    former.return_to(&fixture.data.join("live")).unwrap();
    assert_eq!(
        read(&fixture, "live/media/album/old.jpg").as_deref(),
        Some("old")
    );
}
