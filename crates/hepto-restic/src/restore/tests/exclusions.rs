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

fn restore_with(fixture: &Fixture, snapshot: crate::Id, path: Option<&str>, patterns: &str) {
    in_place(fixture, snapshot, path, |request| {
        let request = RestoreRequest {
            exclusions: Some(&exclusions(patterns)),
            ..*request
        };
        check_restore(&request).unwrap();
        restore(&request, &mut drop).unwrap();
    });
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
        "new/remote/a",
        "new/cache/a",
    ];
    for path in kept.iter().chain(&["data", "tagged/a", "new/surplus"]) {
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
    // It was no cache at the time of the backup.
    assert_eq!(read(&fixture, "tagged/a").as_deref(), Some("old"));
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
