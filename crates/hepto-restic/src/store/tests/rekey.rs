//! Replacing a repository's keys.

use super::*;

fn rekey(fixture: &Fixture, password: &Password) -> Result<()> {
    let former = std::slice::from_ref(&fixture.password);
    fixture.store.rekey(VOLUME, former, password, Some(b"new"))
}

#[test]
fn history_survives_an_interruption_at_every_step() {
    let original = Fixture::new();
    original.write("a", noise(1, 20_000));
    let (first_id, first) = original.back_up(START);
    original.write("b", noise(2, 20_000));
    let (_, second) = original.back_up(START + HOUR);
    let label = Label {
        operation: 1,
        name: Some("kept".into()),
    };
    original.store.add_label(VOLUME, &first_id, &label).unwrap();
    let password = Password::generate();
    for fault in [Fault::Kill, Fault::DiskFull] {
        for step in 0.. {
            let mut fixture = original.fork();
            let (_, is_interrupted) = with_fault(fault, step, || rekey(&fixture, &password));
            rekey(&fixture, &password).unwrap();
            assert!(unlock(&fixture.files(), &original.password).is_err());
            fixture.password = password.clone();
            let report = fixture.maintain(START + 2 * HOUR).unwrap();
            assert_eq!(report.damaged_files, 0, "{fault:?} {step}");
            let ids = fixture.snapshots();
            assert_eq!(fixture.ids(FileType::Snapshot).len(), 2);
            fixture.assert_restores(&(ids[0], first.clone()));
            fixture.assert_restores(&(ids[1], second.clone()));
            assert_eq!(fixture.store.labels(VOLUME).unwrap()[&ids[0]], label);
            if !is_interrupted {
                break;
            }
        }
    }
}

#[test]
fn old_master_key_opens_nothing_and_backups_stay_incremental() {
    let mut fixture = Fixture::new();
    fixture.write("a", noise(1, 200_000));
    fixture.back_up(START);
    let old = fixture.cipher();
    let password = Password::generate();
    assert!(fixture.store.rekey(VOLUME, &[], &password, None).is_err());
    rekey(&fixture, &password).unwrap();
    fixture.password = password;
    fixture.write("b", "later");
    fixture.assert_restores(&fixture.back_up(START + HOUR));
    let mut bytes = 0;
    for kind in [
        FileType::Config,
        FileType::Index,
        FileType::Snapshot,
        FileType::Pack,
    ] {
        for id in fixture.ids(kind) {
            let data = fixture.files().read(kind, &id).unwrap();
            assert!(old.decrypt(&data).is_none());
            assert!(crate::format::verify_pack(&old, &id, &data).is_err());
            bytes += data.len();
        }
    }
    assert!(bytes < 300_000, "{bytes}");
}

#[test]
fn intact_blobs_of_a_damaged_pack_are_kept() {
    let mut fixture = Fixture::new();
    fixture.write("a", noise(1, 20_000));
    let (_, files) = fixture.back_up(START);
    for id in fixture.ids(FileType::Pack) {
        let path = fixture.files().path(FileType::Pack, &id);
        let data = fs::read(&path).unwrap();
        fs::write(path, &data[..data.len() - 1]).unwrap();
    }
    let password = Password::generate();
    rekey(&fixture, &password).unwrap();
    fixture.password = password;
    fixture.assert_restores(&(fixture.snapshots()[0], files));
}
