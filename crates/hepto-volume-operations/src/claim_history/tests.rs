use hepto_volume::history::select;
use hepto_volume::model::{Volume, fixtures};
use serde_json::json;

use super::*;

/// One claim of a name: when it was deleted, and the time and size of each backup, newest first.
type Generation = (Option<u64>, &'static [(u64, u64)]);

/// Takes the claims newest first, and the position of the predecessor. The claims of a primary are
/// captured together.
pub fn history(name: &str, primary: &str, claims: &[Generation], predecessor: usize) -> History {
    let mut history = History {
        name: name.into(),
        ..History::default()
    };
    for (index, (deletion, backups)) in claims.iter().enumerate() {
        let id = VolumeId::of_claim(&format!("{name}{index}"));
        let volume = Volume {
            id,
            ..fixtures::claim(name)
        };
        let mut entry = Entry::new(Assignment::new(volume, primary), None);
        match deletion {
            Some(time) => entry.assignment.lifecycle = Lifecycle::Deleted(Timestamp(*time)),
            None => history.present = Some(id),
        }
        history.entries.push(entry);
        for (time, size) in *backups {
            let snapshot = json!({
                "id": format!("{name}{time}."), "capture": format!("{primary}{time}"), "time": Timestamp(*time),
                "epoch": 1, "primary": primary, "kind": "regular", "is_consistent": true, "size": size, "files": size,
            });
            let snapshot: Snapshot = serde_json::from_value(snapshot).unwrap();
            history.volumes.insert(snapshot.id.clone(), id);
            history.snapshots.push(("mars".into(), snapshot));
        }
    }
    history.latest = history.entries.first().cloned();
    history.predecessor = history.entries.get(predecessor).cloned();
    for entry in history.entries.clone() {
        if Some(entry.assignment.id()) != history.present {
            history.add_last_backup(&entry.assignment);
        }
    }
    history
}

/// Returns the time of each claim's selected backup.
fn selected<const N: usize>(mut histories: [History; N], selector: &Selector) -> Vec<Option<u64>> {
    align(&mut histories, selector);
    let candidates = histories.map(|history| history.candidates(selector));
    let points = select(&candidates, selector).unwrap().points.into_iter();
    points.map(|point| Some(point?.1.time.0)).collect()
}

#[test]
fn claims_come_from_the_installation_of_the_largest() {
    let files = [
        (None, &[][..]),
        (Some(250), &[(200, 9000)]),
        (Some(150), &[(100, 1)]),
    ];
    let database = [
        (None, &[][..]),
        (Some(250), &[(200, 50)]),
        (Some(150), &[(100, 40)]),
    ];
    let histories = [
        history("files", "venus", &files, 1),
        history("db", "venus", &database, 2),
    ];
    assert_eq!(
        selected(histories, &Selector::BeforeDeletion),
        [Some(200); 2]
    );
}

#[test]
fn snapshot_is_not_combined_with_a_closer_one_of_the_next_installation() {
    let files = [(None, &[][..]), (Some(1010), &[(1000, 9)])];
    let database = [(None, &[(1300, 1)][..]), (Some(1010), &[(400, 9)])];
    let histories = [
        history("files", "venus", &files, 1),
        history("db", "pluto", &database, 1),
    ];
    let selector = Selector::Id("files1000.".into());
    assert_eq!(selected(histories, &selector), [Some(1000), Some(400)]);
}

#[test]
fn claim_that_was_deleted_at_that_time_does_not_pull_the_others_back() {
    let files = [(None, &[(900, 9), (100, 9)][..])];
    let other = [(None, &[(2000, 1)][..]), (Some(150), &[(100, 9)])];
    let histories = [
        history("files", "venus", &files, 1),
        history("other", "venus", &other, 1),
    ];
    assert_eq!(
        selected(histories, &Selector::At(Timestamp(1000))),
        [Some(900), None]
    );
}

#[test]
fn members_of_a_stateful_set_must_be_from_one_instant() {
    let check = |names: [&str; 2], primaries: [&str; 2]| {
        let claims = [(None, &[(100, 1)][..])];
        let histories = [0, 1].map(|index| history(names[index], primaries[index], &claims, 1));
        let points = histories
            .each_ref()
            .map(|history| history.snapshots.first().cloned());
        crate::instants::check(&histories.each_ref(), &points).is_ok()
    };
    assert!(!check(["data-db-0", "data-db-1"], ["venus", "pluto"]));
    assert!(check(["data-db-0", "data-db-1"], ["venus", "venus"]));
    assert!(check(["data-db-0", "data-cache-0"], ["venus", "pluto"]));
}

#[test]
fn database_continues_the_history_of_earlier_primary_instances_until_its_deletion() {
    let claims = [
        (None, &[(400, 1)][..]),
        (Some(300), &[]),
        (Some(250), &[(200, 9)]),
    ];
    let mut database = history("db-1", "venus", &claims, 1);
    database.database = Some("db".into());
    assert_eq!(selected([database], &Selector::BeforeDeletion), [Some(200)]);
}
