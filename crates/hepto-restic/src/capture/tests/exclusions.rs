//! Excluded paths and tagged caches, and the limit on a volume's growth.

use super::watched::Watched;
use super::*;
use crate::error::Error;

const TAG: &str = "Signature: 8a477f597d28d172789f06886806bc55\n# A cache.\n";

/// Captures the volume, and returns the paths in the snapshot, and what it names as excluded.
fn capture_paths(watched: &Watched) -> (String, Vec<String>) {
    let snapshot = watched.capture();
    let entries = watched.fixture.entries(&snapshot.id).into_keys();
    let paths: Vec<_> = entries.map(|path| path.display().to_string()).collect();
    (paths.join(" ").trim().into(), snapshot.excluded)
}

#[test]
fn changed_patterns_apply_to_directories_that_have_not_changed() {
    let mut watched = Watched::new(&["media/local/a", "media/remote_1/b", "media/remote_log"]);
    let (all, _) = capture_paths(&watched);
    watched.fixture.source.exclusions.patterns = vec!["media/remote_*".into()];
    let (paths, excluded) = capture_paths(&watched);
    assert_eq!(paths, "media media/local media/local/a media/remote_1");
    assert_eq!(excluded, ["media/remote_*"]);
    watched.write("media/remote_1/b", "changed");
    watched.report("media");
    watched.assert_exact();

    watched.fixture.source.exclusions.patterns.clear();
    assert_eq!(capture_paths(&watched), (all, Vec::new()));
}

#[test]
fn cache_is_excluded_while_its_tag_is_valid() {
    let mut watched = Watched::new(&["a/CACHEDIR.TAG", "a/file", "b/file"]);
    watched.write("CACHEDIR.TAG", TAG);
    std::os::unix::fs::symlink("../CACHEDIR.TAG", watched.fixture.path("b/CACHEDIR.TAG")).unwrap();
    watched.report("");
    watched.report("b");
    let (all, _) = capture_paths(&watched);
    watched.fixture.source.exclusions.excludes_caches = true;
    assert_eq!(capture_paths(&watched), (all.clone(), Vec::new()));

    watched.write("a/CACHEDIR.TAG", TAG);
    let expected = (all.replace(" a/file", ""), vec!["a".to_owned()]);
    assert_eq!(capture_paths(&watched), expected);
    // This capture does not visit the cache.
    assert_eq!(capture_paths(&watched), expected);

    watched.write("a/CACHEDIR.TAG", "");
    assert_eq!(capture_paths(&watched), (all, Vec::new()));
}

#[test]
fn capture_stops_before_it_reads_a_volume_above_its_limit() {
    let mut fixture = Fixture::new();
    fixture.write("file", "12345");
    fixture.source.max_data_bytes = Some(5);
    fixture.capture();
    fixture.write("import", "6");
    fixture.storage.bytes_left.store(0, Ordering::Relaxed);
    let error = capture(&fixture.request(), &mut NoFreeze, &mut drop).unwrap_err();
    assert!(
        matches!(
            error,
            Error::Grown {
                index: 0,
                data_bytes: 6
            }
        ),
        "{error}"
    );
}
