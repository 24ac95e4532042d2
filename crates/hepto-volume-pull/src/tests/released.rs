//! The pulled copies of earlier releases (`tests/released`) can be continued and restored.

use hepto_restic::SnapshotPath;
use hepto_tests::{RepositoryCopy, files_under, releases_with, unpack};
use tempfile::TempDir;

use super::*;

const ARCHIVE: &str = "volumes/pulled.tar.gz";
const CLUSTER_KEY: &str = "ClusterKeyClusterKeyClusterKey02";

fn archives() -> impl Iterator<Item = TempDir> {
    releases_with(ARCHIVE).into_iter().map(|release| {
        let root = tempfile::tempdir().unwrap();
        unpack(&release.join(ARCHIVE), root.path());
        root
    })
}

/// Returns a file of the newest snapshot in a repository.
fn read_newest(repository: &Path, volume: VolumeId, path: &str) -> String {
    let catalog = hepto_restic::decode_catalog(&fs::read(repository.join(CATALOG)).unwrap());
    let source = SnapshotPath {
        storage: &Directory::new(repository),
        password: &Keys::new(CLUSTER_KEY.to_owned().into()).password(volume),
        snapshot: catalog.last().unwrap().snapshot,
        path: Path::new(path),
    };
    let mut exported = Vec::new();
    source.export(&mut exported, &mut |_| ()).unwrap();
    let mut archive = tar::Archive::new(&exported[..]);
    let mut entries = archive.entries().unwrap().map(Result::unwrap);
    let file = entries.find(|entry| entry.header().entry_type().is_file());
    std::io::read_to_string(file.unwrap()).unwrap()
}

#[test]
fn copy_of_a_release_is_verified_and_imported() {
    for root in archives() {
        let copies = Copies::find(root.path()).unwrap();
        assert_eq!(copies.snapshots().count(), 1);
        let rebuild = copies.select(CLUSTER_KEY.to_owned().into(), &mut |_| ());
        let rebuild = rebuild.unwrap();
        assert_eq!(rebuild.warnings, []);
        assert_eq!(rebuild.volumes.len(), 1);
        let assignment = &rebuild.volumes[0].assignment;
        assert_eq!(assignment.volume.name(), "blog/data");
        assert_eq!(assignment.primary, "pluto");

        let storage = tempfile::tempdir().unwrap();
        let backups = storage.path().join("backups");
        assert!(rebuild.import("mars", &backups).unwrap());
        let id = assignment.id();
        let repository = backups.join(id.to_string());
        assert_eq!(read_newest(&repository, id, "note"), "regular");
        assert_eq!(read_newest(&repository, id, "files/post"), "first\n");
    }
}

#[test]
fn password_file_of_a_release_opens_its_repository() {
    for release in releases_with(ARCHIVE) {
        let root = tempfile::tempdir().unwrap();
        unpack(&release.join(ARCHIVE), root.path());
        let files = files_under(root.path());
        let config = files.iter().find(|path| path.ends_with("config")).unwrap();
        let key = release.join("volumes/operator.key");
        let copy = RepositoryCopy::new(config.parent().unwrap(), root.path(), &key);
        let volume = copy.restore("latest", &root.path().join("restored"));
        let post = fs::read_to_string(volume.unwrap().join("files/post"));
        assert_eq!(post.unwrap(), "first\n");
    }
}

#[test]
fn directory_of_a_release_accepts_the_next_pull() {
    for root in archives() {
        let before = read_all(root.path());
        let pulled_at = times(root.path()).unwrap()[0];
        let archive = Archive::open(root.path(), pulled_at + DAY).unwrap();
        archive.prepare(&"labo".parse().unwrap()).unwrap();
        let error = archive.prepare(&"acides".parse().unwrap()).unwrap_err();
        assert_eq!(error.code(), Code::E_PULL_DIRECTORY);
        archive.clean_up(Some(1), true).unwrap();
        assert!(read_all(root.path()) == before);
    }
}

/// A manifest that cannot be read is ignored, so no other test would notice.
#[test]
fn manifest_of_a_release_lists_and_identifies_every_file() {
    let mut checked = 0;
    for root in archives() {
        let copies = fs::read_dir(root.path()).unwrap();
        let mut copies = copies.map(|entry| entry.unwrap().path());
        let Some(copy) = copies.find(|path| path.join("manifest").exists()) else {
            continue;
        };
        let entries = crate::manifest::read(&copy).unwrap();
        assert_eq!(entries.len() + 1, files_under(&copy).len());
        for entry in entries {
            let data = fs::read(copy.join(&entry.part).join(&entry.path)).unwrap();
            assert_eq!(entry.size, Some(data.len() as u64), "{entry:?}");
            assert!(entry.is_replacement(&data), "{entry:?}");
        }
        checked += 1;
    }
    assert!(checked > 0, "no release has a manifest");
}
