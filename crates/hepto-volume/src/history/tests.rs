use hepto_diagnostic::Code;
use hepto_restic::TRIGGERED_SUFFIX;

use super::*;

const START: u64 = 1_800_000_000;
const DAY: u64 = 24 * 3600;
const NOW: Timestamp = Timestamp(START + 5 * DAY);

/// Parses `CAPTURE@SECONDS`. A capture that starts with `t` is triggered, with `s` a safety backup,
/// and with `d` diverged. One that ends with `'` is from another primary.
fn snapshot(volume: usize, text: &str) -> Snapshot {
    let (capture, seconds) = text.split_once('@').unwrap();
    let (kind, suffix) = match &capture[..1] {
        "t" => (SnapshotKind::Regular, TRIGGERED_SUFFIX),
        "s" => (SnapshotKind::Safety, ""),
        "d" => (SnapshotKind::Diverged, ""),
        _ => (SnapshotKind::Regular, ""),
    };
    Snapshot {
        excluded: Vec::new(),
        id: format!("{volume}{capture}"),
        capture: format!("{capture}{suffix}"),
        time: Timestamp(START.saturating_add_signed(seconds.parse().unwrap())),
        captured: None,
        epoch: 1,
        primary: if capture.ends_with('\'') {
            "ceres"
        } else {
            "venus"
        }
        .into(),
        kind,
        is_consistent: true,
        size: 0,
        data_size: None,
        files: 0,
        label: None,
    }
}

/// Parses the snapshots of two nodes, separated by `|`.
fn per_node(volume: usize, text: &str) -> Vec<(String, Vec<Snapshot>)> {
    let parse = |list: &str| {
        list.split_whitespace()
            .map(|word| snapshot(volume, word))
            .collect()
    };
    ["mars", "pluto"]
        .map(String::from)
        .into_iter()
        .zip(text.split('|').map(parse))
        .collect()
}

fn selection(volumes: &[&str], selector: &Selector) -> Result<Selection, Diagnostic> {
    let volume = |(number, text): (usize, &&str)| {
        (format!("blog/{number}"), merge(per_node(number, text), NOW))
    };
    select(
        &volumes.iter().enumerate().map(volume).collect::<Vec<_>>(),
        selector,
    )
}

fn names<'a>(points: impl IntoIterator<Item = Option<&'a Point>>) -> String {
    let names = points
        .into_iter()
        .map(|point| point.map_or("-", |point| &point.1.id[1..]));
    names.collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn check(volumes: &[&str], selector: &Selector, expected: &str) {
    let points = selection(volumes, selector).unwrap().points;
    assert_eq!(names(points.iter().map(Option::as_ref)), expected);
}

fn at(seconds: u64) -> Selector {
    Selector::At(Timestamp(START + seconds))
}

fn id(text: &str) -> Selector {
    Selector::Id(text.into())
}

#[test]
fn restores_do_not_change_the_default() {
    check(&["a@0 b@900 s@910 t@920 d@930"], &Selector::Newest, "b");
    check(&["a@0 b@0 s@0 t@0"], &Selector::Newest, "b");
    check(&["t1@0 s@10 t2@20"], &Selector::Newest, "t1");
    check(&["a@0 | t@20"], &Selector::Newest, "a");
    check(&["t1@0 t2@9", "t1@0 t2@9"], &Selector::Newest, "t1 t1");
}

#[test]
fn time_selects_any_regular_backup_up_to_it() {
    for (seconds, expected) in [(0, "a"), (19, "a"), (20, "t"), (99, "t")] {
        check(&["a@0 s@10 t@20 d@30"], &at(seconds), expected);
    }
}

#[test]
fn missing_and_ambiguous_snapshots_are_errors() {
    for (history, selector) in [
        ("", Selector::Newest),
        ("s@0 d@1", Selector::Newest),
        ("a@10", at(9)),
        ("a@0", id("0b")),
        ("a@0", id("")),
        ("a1@0 a2@1", id("0a")),
    ] {
        let error = selection(&[history], &selector).unwrap_err();
        assert_eq!(error.code(), Code::E_VOLUME_NO_SNAPSHOT, "{selector:?}");
    }
}

#[test]
fn volumes_of_one_primary_get_one_capture() {
    // The second volume's part of `c` is damaged, or was never committed.
    let volumes = ["a@0 c@901 | b@900", "a@0 | b@900"];
    check(&volumes, &Selector::Newest, "b b");
    check(&volumes, &at(901), "b b");
    check(&volumes, &id("1A"), "a a");
    check(&volumes, &id("0c"), "c b");
    check(&["a@0 |", "| b@5"], &Selector::Newest, "a b");
}

#[test]
fn later_claim_is_left_alone() {
    for selector in [Selector::Newest, at(5), id("1a")] {
        check(&["t@10", "a@0 t@10", ""], &selector, "- a -");
    }
    check(&["a@0 b@10", "b@10"], &id("0a"), "a -");
    check(&["a@0", "b'@900"], &id("0a"), "a -");
}

#[test]
fn other_primaries_get_the_closest_captures() {
    let volumes = ["a@0 b@900", "e'@5 f'@800 t'@910"];
    check(&volumes, &Selector::Newest, "b f'");
    check(&volumes, &at(850), "a f'");
    check(&volumes, &id("0a"), "a e'");
    check(&volumes, &id("0b"), "b f'");
    check(&["a@900", "t1'@0 t2'@950"], &Selector::Newest, "a t1'");
}

#[test]
fn safety_and_diverged_ids_select_only_what_the_operation_replaced() {
    let volumes = ["a@0 s1@10", "a@0 s1@10", "a@0 s2@20", "b'@0 s'@12"];
    check(&volumes, &id("1s1"), "s1 s1 - s'");
    check(&["a@0 d1@10", "a@0 d2@90", "a@0"], &id("0d"), "d1 d2 -");
}

#[test]
fn neighbours_are_other_backups() {
    let history = "a1@0 b1@900 s@910 t1@920 | a2@1 c@500 b2@901 t2@921";
    for (selector, expected) in [
        (Selector::Newest, "c t2 t2"),
        (id("0b1"), "c t1"),
        (id("0s"), "b1 t1"),
        (at(0), "- c"),
    ] {
        let found = selection(&[history], &selector)
            .unwrap()
            .alternatives
            .remove(0);
        let neighbours = [found.older.as_ref(), found.newer.as_ref()].into_iter();
        assert_eq!(
            names(neighbours.chain(found.skipped.iter().map(Some))),
            expected
        );
    }
}

#[test]
fn first_backup_after_a_restore_refers_to_the_one_before() {
    for (history, expected) in [("a@0 s@1 t@2 b@902", "a"), ("a@0 s@1 b@902 c@1802", "-")] {
        let found = selection(&[history], &Selector::Newest).unwrap();
        assert_eq!(
            names([found.alternatives[0].before_restore.as_ref()]),
            expected
        );
    }
}

#[test]
fn backup_with_a_wrong_time_is_not_the_newest() {
    for history in [
        "mon@157680000 fri@345600",
        "mon@157680000 m2@157680900 fri@345600",
        "mon@0 fri@-157680000",
        "a@0 mon@157680000 | b@0 fri@345600",
        "mon@157680000 | fri@345600",
    ] {
        check(&[history], &Selector::Newest, "fri");
    }
    check(&["a@0 mon@157680000 b@172800"], &at(DAY), "mon");
}

#[test]
fn wrong_clock_of_the_master_changes_nothing() {
    let merged = |now| merge(per_node(0, "a@0 c@300000 | b@1 e@400000"), Timestamp(now));
    for now in [0, START, 2 * START] {
        assert_eq!(merged(now), merged(NOW.0));
    }
}

#[test]
fn epoch_precedes_time_except_for_diverged_snapshots() {
    let mut lists = per_node(0, "a@20 | b@10 d@30");
    lists[1].1[0].epoch = 2;
    assert_eq!(names(merge(lists, NOW).iter().map(Some)), "d b a");
}

#[test]
fn name_selects_one_capture_and_nothing_else() {
    use crate::model::{Label, fixtures};

    let named = |node: &str, capture, operation| {
        let mut snapshot = fixtures::snapshot(capture, 100);
        let name = Some("before-v2".into());
        snapshot.label = Some(Label { operation, name });
        (node.to_owned(), snapshot)
    };
    let scheduled = |time| ("happy".to_owned(), fixtures::snapshot("c1", time));
    let complete = named("happy", "a1", 1);
    let mut volumes = [
        (
            "data".to_owned(),
            vec![scheduled(200), named("grumpy", "b1", 1), complete.clone()],
        ),
        ("db".to_owned(), vec![scheduled(200), complete.clone()]),
        ("other".to_owned(), vec![scheduled(99)]),
    ];
    let by_name = |volumes: &[_], name: &str| super::select(volumes, &Selector::Id(name.into()));
    let points = by_name(&volumes, "before-v2").unwrap().points;
    assert_eq!(points, [Some(complete.clone()), Some(complete), None]);
    assert!(by_name(&volumes, "before").is_err());
    volumes[1].1.push(named("doc", "d1", 2));
    let error = by_name(&volumes, "before-v2").unwrap_err();
    assert_eq!(error.code(), hepto_diagnostic::Code::E_BACKUP_NAME);
}
