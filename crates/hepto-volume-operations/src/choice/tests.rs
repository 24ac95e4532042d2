use hepto_base::Timestamp;
use hepto_volume::history::select;
use hepto_volume::model::Label;

use super::*;
use crate::claim_history::tests::history;

fn choose<T>(histories: &[&History], selector: &Selector, decide: impl FnOnce(Choice) -> T) -> T {
    let candidates: Vec<_> = histories
        .iter()
        .map(|history| history.candidates(selector))
        .collect();
    let points = select(&candidates, selector).map(|selection| selection.points);
    let command = CommandLine {
        namespace: Some("blog".into()),
        options: " --yes".into(),
    };
    decide(Choice {
        histories,
        points: &points.unwrap_or_default(),
        selector,
        command: &command,
        has_intact_claims: true,
    })
}

fn check(histories: &[&History], selector: &Selector) -> Result<(), Diagnostic> {
    choose(histories, selector, |choice| choice.check())
}

/// Returns the subject and the snapshot of each command in a text.
fn offered(text: &str) -> Vec<String> {
    let commands = text.lines().filter_map(|line| {
        line.trim()
            .strip_prefix("hepto-node volume restore ")?
            .strip_suffix(". --yes")
    });
    commands
        .map(|command| command.replace(" --snapshot", ""))
        .collect()
}

#[test]
fn several_deleted_claims_are_listed_whatever_their_sizes() {
    let real: [&[(u64, u64)]; 4] = [
        &[(200, 10)],
        &[(200, 1)],
        &[(200, 9000)],
        &[(210, 0), (200, 10)],
    ];
    for backups in real {
        let claims = [
            (None, &[][..]),
            (Some(250), backups),
            (Some(150), &[(100, 6)]),
        ];
        for claims in [&claims[..], &claims[1..]] {
            let history = history("a", "venus", claims, 2);
            for selector in [Selector::BeforeDeletion, Selector::Newest] {
                let error = check(&[&history], &selector).unwrap_err();
                assert_eq!(offered(&error.fix_or_default()), ["a a200", "a a100"]);
            }
            check(&[&history], &Selector::Id("a200.".into())).unwrap();
        }
    }
}

#[test]
fn unreachable_claim_is_a_candidate_but_an_empty_one_is_not() {
    let is_clear = |backups: &'static [(u64, u64)]| {
        let claims = [
            (None, &[][..]),
            (Some(250), backups),
            (Some(150), &[(100, 6)]),
        ];
        check(
            &[&history("a", "venus", &claims, 2)],
            &Selector::BeforeDeletion,
        )
        .is_ok()
    };
    assert!(is_clear(&[(200, 0)]));
    assert!(!is_clear(&[]));
}

#[test]
fn claim_that_was_started_afresh_is_not_replaced_after_a_later_accident() {
    let mut fresh = history(
        "a",
        "venus",
        &[(None, &[(900, 5)]), (Some(150), &[(100, 6)])],
        1,
    );
    let lost = history(
        "b",
        "venus",
        &[(None, &[]), (Some(950), &[(900, 9), (100, 9)])],
        1,
    );
    let error = check(&[&fresh, &lost], &Selector::BeforeDeletion).unwrap_err();
    assert_eq!(offered(&error.fix_or_default()), ["a a100", "b b900"]);
    fresh.snapshots[0].1.time = Timestamp(1000);
    check(&[&fresh, &lost], &Selector::BeforeDeletion).unwrap();
}

#[test]
fn ambiguous_prefix_lists_its_matches() {
    let history = history("a", "venus", &[(None, &[(200, 1), (110, 1), (100, 1)])], 1);
    let error = check(&[&history], &Selector::Id("a1".into())).unwrap_err();
    assert_eq!(offered(&error.fix_or_default()), ["blog a110", "blog a100"]);
}

#[test]
fn requested_backup_stops_a_rollback_and_warns_otherwise() {
    let label = |operation, name: Option<&str>| {
        Some(Label {
            operation,
            name: name.map(str::to_owned),
        })
    };
    let requested = |history: &History, is_rollback| {
        choose(&[history], &Selector::Newest, |choice| {
            choice.check_requested(is_rollback)
        })
    };
    let mut history = history("a", "venus", &[(None, &[(300, 1), (200, 1), (100, 1)])], 1);
    assert_eq!(requested(&history, true), Ok(None));

    history.snapshots[2].1.label = label(1, None);
    let error = requested(&history, true).unwrap_err();
    assert_eq!(offered(&error.fix_or_default()), ["blog a100", "blog a300"]);
    assert_eq!(
        offered(&requested(&history, false).unwrap().unwrap()),
        ["blog a100"]
    );
    let explicit = choose(&[&history], &Selector::At(Timestamp(300)), |choice| {
        choice.check_requested(true)
    });
    assert_eq!(explicit, Ok(None));

    history.snapshots[0].1.label = label(2, None);
    assert_eq!(requested(&history, false), Ok(None));
    assert!(requested(&history, true).unwrap().is_some());
    history.snapshots[2].1.label = label(1, Some("before-v2"));
    assert!(
        requested(&history, true)
            .unwrap_err()
            .fix_or_default()
            .contains("before-v2")
    );
    history.snapshots[0].1.time = Timestamp(101) + RECENT_PERIOD;
    assert_eq!(requested(&history, true), Ok(None));
}

#[test]
fn fresh_installation_is_not_selected_by_accident() {
    let claims = [
        (None, &[(400, 1), (300, 0)][..]),
        (Some(250), &[(200, 1)]),
        (Some(150), &[(100, 9)]),
    ];
    let history = history("files", "venus", &claims, 2);
    let is_accepted = |time| check(&[&history], &Selector::At(Timestamp(time))).is_ok();
    assert_eq!(
        [100, 200, 300, 400].map(is_accepted),
        [true, false, false, true]
    );
    check(&[&history], &Selector::Newest).unwrap_err();
    check(&[&history], &Selector::Id("files200.".into())).unwrap();
}

#[test]
fn empty_backup_is_the_default_only_while_no_data_has_arrived() {
    let mut history = history("files", "venus", &[(None, &[(200, 9), (100, 0)])], 1);
    history.snapshots[0].1.capture += hepto_restic::TRIGGERED_SUFFIX;
    check(&[&history], &Selector::Newest).unwrap_err();
    history.snapshots.remove(0);
    check(&[&history], &Selector::Newest).unwrap();
    history.latest.as_mut().unwrap().has_unsaved_data = true;
    check(&[&history], &Selector::Newest).unwrap_err();
}

#[test]
fn last_data_of_an_emptied_claim_is_pointed_out() {
    let history = history("a", "venus", &[(Some(250), &[(200, 0), (100, 6)])], 1);
    let warning = choose(&[&history], &Selector::BeforeDeletion, |choice| {
        choice.emptied_claims()
    });
    assert_eq!(offered(&warning.unwrap()), ["blog a100"]);
}
