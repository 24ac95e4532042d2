//! Labels, the stored retention, and what remains on the disk of a deleted backup.

use super::*;
use crate::format::verify_pack;

const SECRET: &[u8] = b"a former member's address";

/// The first backup has the secret, as a tiny part of a pack that the others use too.
fn with_secret(count: u64, interval: Duration) -> (Fixture, Vec<(Id, Listing)>) {
    let fixture = Fixture::new();
    fixture.write("photo", noise(0, 60_000));
    fixture.write("members", SECRET);
    let mut backups = Vec::new();
    for round in 0..count {
        backups.push(fixture.back_up(START + interval * round as u32));
        fixture.write("members", round.to_string());
    }
    (fixture, backups)
}

/// Reads every file of the store as a pack, including the trash.
fn has_secret(fixture: &Fixture) -> bool {
    let root = &fixture.store.space.directory;
    let cipher = fixture.cipher();
    let files = listing(root)
        .into_keys()
        .filter_map(|path| fs::read(root.join(path)).ok());
    let packs = files.filter_map(|data| verify_pack(&cipher, &content_id(&data), &data).ok());
    packs
        .flat_map(|pack| pack.blobs)
        .any(|blob| blob.id == content_id(SECRET))
}

fn label(name: Option<&str>) -> Label {
    Label {
        operation: 7,
        name: name.map(str::to_owned),
    }
}

fn retention(days: u16, revision: u64) -> Retention {
    Retention {
        revision,
        ..Retention::new(days, 0)
    }
}

#[test]
fn named_backup_outlasts_the_retention_and_its_data_goes_with_the_name() {
    let (fixture, backups) = with_secret(52, DAY);
    let store = &fixture.store;
    store
        .add_label(VOLUME, &backups[0].0, &label(Some("before-v2.1")))
        .unwrap();
    store
        .add_label(VOLUME, &backups[1].0, &label(None))
        .unwrap();
    store.set_retention(VOLUME, &retention(60, 1)).unwrap();
    assert_eq!(fixture.maintain(START).unwrap().expired_snapshots, 0);

    store.set_retention(VOLUME, &retention(30, 2)).unwrap();
    assert_eq!(fixture.maintain(START).unwrap().expired_snapshots, 3);
    assert_eq!(store.labels(VOLUME).unwrap().len(), 1);
    fixture.assert_restores(&backups[0]);
    assert!(has_secret(&fixture));

    store.remove_name(VOLUME, "before-v2.1").unwrap();
    assert_eq!(fixture.maintain(START).unwrap().expired_snapshots, 1);
    assert!(!has_secret(&fixture));
}

#[test]
fn scheduled_backups_do_not_displace_a_requested_one() {
    let (fixture, backups) = with_secret(7, SECOND);
    fixture
        .store
        .add_label(VOLUME, &backups[1].0, &label(None))
        .unwrap();
    assert_eq!(fixture.maintain(START).unwrap().expired_snapshots, 1);
    fixture.assert_restores(&backups[1]);
}

#[test]
fn erasure_removes_the_data_after_a_fault_at_any_step() {
    let (original, backups) = with_secret(2, SECOND);
    original.store.pin(VOLUME, backups[0].0).unwrap();
    assert!(has_secret(&original));
    for fault in [Fault::Kill, Fault::DiskFull] {
        for step in 0.. {
            let fixture = original.fork();
            let erase = || {
                fixture
                    .store
                    .erase(VOLUME, &fixture.password, &[backups[0].0], START)
            };
            let (result, is_reached) = with_fault(fault, step, erase);
            result.or_else(|_| erase()).unwrap();
            assert!(!has_secret(&fixture), "{fault:?} at {step}");
            assert_eq!(fixture.snapshots(), [backups[1].0]);
            fixture.assert_restores(&backups[1]);
            if !is_reached {
                break;
            }
        }
    }
}

#[test]
fn neither_a_stale_revision_nor_damage_shortens_the_retention() {
    let fixture = Fixture::new();
    let store = &fixture.store;
    let long = retention(90, 5);
    for delivered in [
        &long,
        &retention(7, 4),
        &retention(7, 5),
        &Retention::default(),
    ] {
        store.set_retention(VOLUME, delivered).unwrap();
        assert_eq!(store.retention(VOLUME).unwrap(), long);
    }
    for damaged in ["", "{}", r#"{"days":0,"months":0,"revision":9}"#] {
        fs::write(fixture.layout().path("retention.json"), damaged).unwrap();
        assert!(store.retention(VOLUME).unwrap().covers(&long));
        store.set_retention(VOLUME, &long).unwrap();
        assert_eq!(store.retention(VOLUME).unwrap(), long);
    }
}

#[test]
fn name_is_neither_a_path_nor_the_start_of_an_id() {
    let fixture = Fixture::new();
    let add = |name| {
        fixture
            .store
            .add_label(VOLUME, &Id::random(), &label(Some(name)))
    };
    let long = "x".repeat(64);
    for name in [
        "", "../x", "x/y", "Before", "x y", "-x", "x-", "été", "cafe", "2027", &long,
    ] {
        assert!(add(name).is_err(), "{name}");
    }
    for name in ["v2", "before_v2.1", "2027-01-01", &long[1..]] {
        add(name).unwrap();
    }
}

#[test]
fn expensive_repack_is_deferred_for_a_week_but_not_by_an_erasure() {
    let mut fixture = Fixture::new();
    for round in 0..10 {
        fixture.write("members", round.to_string());
        if round == 1 {
            fixture.write("members", SECRET);
        }
        if round < 6 {
            fixture.write(format!("photo{round}"), noise(round, 300_000));
        }
        fixture.back_up(START + Duration::from_secs(round));
    }
    // Not enough to rewrite all five packs at once.
    fixture.store.space.offered = fixture.store.usage().unwrap().used + 800_000;
    for _ in 0..6 {
        fixture.maintain(START).unwrap();
        assert!(has_secret(&fixture));
    }
    let erased = fixture.fork();
    Health::update(&erased.layout(), |health| health.partial_prunes = None).unwrap();
    erased
        .store
        .erase(VOLUME, &erased.password, &[], START)
        .unwrap();
    assert!(!has_secret(&erased));
    fixture.maintain(START).unwrap();
    assert!(!has_secret(&fixture));
}
