//! The disk of the copies damages their files.

use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use hepto_restic::SnapshotPath;

use super::*;
use crate::archive::link_or_renew;

/// Flips a bit in place, so in every copy that links the file.
fn flip(file: &Path) {
    fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
    let mut data = fs::read(file).unwrap();
    data[20] ^= 1;
    fs::write(file, data).unwrap();
}

fn verify(fixture: &Fixture, extent: Extent) -> Vec<Diagnostic> {
    let archive = fixture.open();
    let verification = archive.verify(extent, &mut |_, _, _| ()).unwrap();
    verification.diagnostics(&archive)
}

fn codes(diagnostics: &[Diagnostic]) -> Vec<Code> {
    diagnostics.iter().map(Diagnostic::code).collect()
}

/// Returns the files of the newest backup after a rebuild.
fn imported_files(rebuild: &Rebuild) -> Vec<String> {
    let storage = tempfile::tempdir().unwrap();
    let backups = storage.path().join("backups");
    rebuild.import("mars", &backups).unwrap();
    let id = VolumeId::of_claim("data");
    let catalog = Store::new(backups.clone(), 0).catalog(&id.to_string());
    let source = SnapshotPath {
        storage: &Directory::new(repository(&backups)),
        password: &Keys::new(KEY.to_owned().into()).password(id),
        snapshot: catalog.unwrap().pop().unwrap().snapshot,
        path: Path::new(""),
    };
    let mut exported = Vec::new();
    source.export(&mut exported, &mut |_| ()).unwrap();
    let mut archive = tar::Archive::new(&exported[..]);
    let entries = archive.entries().unwrap().map(Result::unwrap);
    let files = entries.filter(|entry| entry.header().entry_type().is_file());
    let names = files.map(|file| {
        file.path()
            .unwrap()
            .file_name()
            .unwrap()
            .display()
            .to_string()
    });
    names.collect()
}

#[test]
fn next_pull_repairs_any_damaged_or_missing_file_in_every_copy() {
    let damages: [fn(&Path); 2] = [flip, |file| fs::remove_file(file).unwrap()];
    let mut fixture = Fixture::new();
    let first = repository(&fixture.complete_pull());
    let second = repository(&fixture.complete_pull());
    let intact = read_all(&first);
    for path in intact.keys() {
        for damage in damages {
            damage(&first.join(path));
            let new = repository(&fixture.complete_pull());
            assert_eq!(codes(&fixture.damage), [Code::W_PULL_REPAIRED], "{path}");
            assert!(fixture.damage[0].message().contains("blog/data"));
            for copy in [&first, &second, &new] {
                assert!(read_all(copy) == intact, "{path} in {copy:?}");
            }
        }
    }
    assert_eq!(verify(&fixture, Extent::All), []);
}

#[test]
fn damage_that_the_cluster_cannot_repair_is_an_error_until_its_copy_expires() {
    let mut fixture = Fixture::new();
    fixture.complete_pull();
    let (path, data) = garbage("index");
    fixture.on("pluto").insert(path.clone(), data);
    let copy = fixture.complete_pull();
    flip(&repository(&copy).join(&path));
    let errors = verify(&fixture, Extent::All);
    assert_eq!(codes(&errors), [Code::E_PULL_DAMAGED]);
    let message = errors[0].message();
    assert!(
        message.contains("blog/data") && message.contains("20260102T"),
        "{message}"
    );

    // The node's own file is damaged too, so this pull is incomplete and is not recorded.
    fixture.on("pluto").insert(path.clone(), vec![0; 32]);
    assert_eq!(
        codes(&fixture.pull().unwrap().errors),
        [Code::E_PULL_INCOMPLETE]
    );
    assert!(!fixture.log.contains(&"done".into()));
    fixture.on("pluto").remove(&path);
    fixture.complete_pull();
    assert_eq!(fixture.damage, errors);
    fs::remove_dir_all(copy).unwrap();
    assert_eq!(verify(&fixture, Extent::All), []);
}

#[test]
fn shares_of_a_month_find_what_a_whole_verification_does() {
    let mut fixture = Fixture::new();
    let copy = repository(&fixture.complete_pull());
    let index = copy.join("index");
    flip(&index.join(&names(&index).unwrap()[0]));
    let is_found = || !verify(&fixture, Extent::Shares(1)).is_empty();
    assert_eq!(verify(&fixture, Extent::Shares(0)), []);
    assert!((0..31).any(|_| is_found()));
    assert!(is_found(), "known damage is read every time");
}

#[test]
fn intact_copy_does_not_expire_while_the_newest_is_damaged() {
    let mut fixture = Fixture::new();
    fixture.complete_pull();
    let intact = fixture.complete_pull();
    let (path, data) = garbage("index");
    fixture.on("pluto").insert(path.clone(), data);
    flip(&repository(&fixture.complete_pull()).join(&path));
    fixture.keep_days = Some(1);
    fixture.on("pluto").insert(path.clone(), vec![0; 32]);
    fixture.pull().unwrap();
    assert!(intact.exists());
    fixture.on("pluto").remove(&path);
    fixture.complete_pull();
    assert!(!intact.exists());
}

#[test]
fn master_without_a_snapshot_is_only_a_warning() {
    let mut fixture = Fixture::new();
    fixture.keep_days = Some(1);
    fixture.complete_pull();
    let with_snapshot = fixture.complete_pull();
    fixture.parts.insert(None, BTreeMap::new());
    fixture.complete_pull();
    let pulled = fixture.pull().unwrap();
    assert_eq!(pulled.errors, []);
    assert!(with_snapshot.exists());
    assert_eq!(codes(&pulled.warnings), [Code::W_PULL_NO_SNAPSHOT]);
    assert_eq!(
        read_all(&repository(&pulled.copy.unwrap())),
        *fixture.on("pluto")
    );
}

#[test]
fn links_of_older_copies_are_checked_with_their_share() {
    let mut fixture = Fixture::new();
    let older = repository(&fixture.complete_pull()).join("index");
    let newest = repository(&fixture.complete_pull()).join("index");
    let name = &names(&older).unwrap()[0];
    fs::remove_file(newest.join(name)).unwrap();
    assert_eq!(
        codes(&verify(&fixture, Extent::Shares(0))),
        [Code::W_PULL_REPAIRED]
    );
    assert_eq!(verify(&fixture, Extent::All), []);
    fs::remove_file(older.join(name)).unwrap();
    assert_eq!(verify(&fixture, Extent::Shares(0)), []);
    assert!((0..31).any(|_| !verify(&fixture, Extent::Shares(1)).is_empty()));
    assert!(older.join(name).exists());
}

#[test]
fn truncated_file_is_found_on_any_day() {
    let mut fixture = Fixture::new();
    let index = repository(&fixture.complete_pull()).join("index");
    let file = index.join(&names(&index).unwrap()[0]);
    flip(&file);
    fs::write(file, "").unwrap();
    assert!((0..31).all(|_| !verify(&fixture, Extent::Shares(1)).is_empty()));
}

#[test]
fn rebuild_prefers_a_complete_backup_only_if_it_is_recent() {
    for (days, expected) in [(0, [1, 0]), (7, [2, 1])] {
        let mut fixture = Fixture::new();
        let first = read_all(&repository(&fixture.complete_pull()));
        fixture.now += DAY * days;
        fixture.back_up("data");
        let mut packs = fixture.on("pluto").clone();
        packs.retain(|path, _| path.starts_with("data/") && !first.contains_key(path));
        // The smaller pack has the new file, and the other one its tree.
        let (pack, _) = packs
            .into_iter()
            .min_by_key(|(_, data)| data.len())
            .unwrap();
        fixture.back_up("data");
        flip(&repository(&fixture.complete_pull()).join(pack));
        let rebuild = select(&fixture.root());
        assert_eq!(
            [imported_files(&rebuild).len(), rebuild.errors.len()],
            expected
        );
        assert_eq!(rebuild.warnings.len() + rebuild.errors.len(), 1);
    }
}

#[test]
fn damaged_manifest_is_reported_once() {
    let mut fixture = Fixture::new();
    flip(&fixture.complete_pull().join("manifest"));
    assert_eq!(
        codes(&verify(&fixture, Extent::All)),
        [Code::W_PULL_REPAIRED]
    );
    assert_eq!(verify(&fixture, Extent::All), []);
}

#[test]
fn damaged_manifest_that_cannot_be_replaced_is_an_error() {
    let mut fixture = Fixture::new();
    let manifest = fixture.complete_pull().join("manifest");
    // No file can be renamed onto a directory.
    fs::remove_file(&manifest).unwrap();
    fs::create_dir(&manifest).unwrap();
    for _ in 0..2 {
        assert_eq!(
            codes(&verify(&fixture, Extent::All)),
            [Code::E_PULL_DAMAGED]
        );
    }
}

#[test]
fn rebuild_recovers_the_readable_files_and_names_the_others() {
    let mut fixture = Fixture::new();
    fixture.back_up("data");
    let copy = repository(&fixture.complete_pull());
    let all = imported_files(&select(&fixture.root()));
    assert_eq!(all.len(), 2);
    let mut outcomes = Vec::new();
    let mut paths = files(&copy).unwrap();
    paths.retain(|path| path.starts_with("data") || path.starts_with("index"));
    for path in paths {
        flip(&copy.join(&path));
        let rebuild = select(&fixture.root());
        let recovered = rebuild.volumes.first().map(|_| imported_files(&rebuild));
        let errors: String = rebuild.errors.iter().map(Diagnostic::message).collect();
        assert_eq!(
            errors.contains("blog/data"),
            recovered.as_ref() != Some(&all)
        );
        if let Some(recovered) = &recovered {
            for name in &all {
                assert_ne!(recovered.contains(name), errors.contains(name), "{errors}");
            }
        }
        assert!(path.starts_with("data") || errors.is_empty(), "{errors}");
        outcomes.push(recovered.map(|files| files.len()));
        flip(&copy.join(&path));
    }
    for outcome in [None, Some(1), Some(2)] {
        assert!(outcomes.contains(&outcome), "{outcomes:?}");
    }
}

#[test]
fn pool_is_kept_although_its_files_have_one_link() {
    let mut fixture = Fixture::new();
    fixture.complete_pull();
    let pool = fixture.root().join(".pool");
    for (name, data) in read_all(&pool) {
        fs::remove_file(pool.join(&name)).unwrap();
        fs::write(pool.join(name), data).unwrap();
    }
    fixture.complete_pull();
    assert_eq!(fixture.log, ["config", CATALOG, METADATA]);
}

#[test]
fn file_at_the_link_limit_is_copied() {
    let directory = tempfile::tempdir().unwrap();
    let [pooled, old, new] = ["pooled", "old", "new"].map(|name| directory.path().join(name));
    fs::write(&pooled, "pack").unwrap();
    fs::hard_link(&pooled, old).unwrap();
    let mut link = || match pooled.metadata()?.nlink() {
        1 => fs::hard_link(&pooled, &new),
        _ => Err(ErrorKind::TooManyLinks.into()),
    };
    link_or_renew(&pooled, &mut link).unwrap();
    assert_eq!(fs::read_to_string(new).unwrap(), "pack");
}
