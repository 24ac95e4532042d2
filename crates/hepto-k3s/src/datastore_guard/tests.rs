use hepto_tests::{BoltValue, Damage, releases, write_bolt_database, write_etcd_member};
use rusqlite::Connection;

use super::*;

fn is_admitted(directory: &Path, join: &Join) -> bool {
    admit(directory, join, find_damage(directory)).is_ok()
}

fn write_kine(directory: &Path, key: &str) -> PathBuf {
    let path = datastore::path(directory);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let statements = format!(
        "CREATE TABLE kine (name, value); INSERT INTO kine VALUES ('{key}', randomblob(50000))"
    );
    Connection::open(&path)
        .unwrap()
        .execute_batch(&statements)
        .unwrap();
    path
}

#[test]
fn damaged_sqlite_is_refused_and_left_unchanged() {
    for damage in Damage::ALL {
        let node = tempfile::tempdir().unwrap();
        let path = write_kine(node.path(), "/registry/namespaces/kube-system");
        record_ready(node.path()).unwrap();
        assert!(is_admitted(node.path(), &Join::Implicit));
        damage.apply(&path);
        let wal = path.with_extension("db-wal");
        fs::write(&wal, "the last writes").unwrap();
        let before = fs::read(&path).ok();
        for join in [Join::Implicit, Join::Bootstrap, Join::Reset { from: None }] {
            assert!(!is_admitted(node.path(), &join), "{damage:?} {join:?}");
        }
        assert!(wal.exists() && fs::read(&path).ok() == before, "{damage:?}");
    }
}

#[test]
fn only_an_interrupted_first_start_continues_without_a_cluster() {
    let node = tempfile::tempdir().unwrap();
    assert!(is_admitted(node.path(), &Join::Implicit));
    write_kine(node.path(), "compact_rev_key");
    assert!(is_admitted(node.path(), &Join::Implicit));
    for release in releases() {
        fs::copy(
            release.join("stored/k3s.toml"),
            node.path().join("k3s.toml"),
        )
        .unwrap();
        assert!(!is_admitted(node.path(), &Join::Implicit), "{release:?}");
    }
    fs::create_dir_all(node.path().join("etc-rancher/k3s")).unwrap();
    for emptied in ["k3s.toml", "etc-rancher/k3s/config.yaml"] {
        fs::write(node.path().join(emptied), "").unwrap();
    }
    assert!(!is_admitted(node.path(), &Join::Implicit));
}

#[test]
fn damaged_etcd_is_moved_aside_only_while_another_master_serves() {
    let via = Join::Via("venus".parse().unwrap());
    let database = Damage::ALL.map(|damage| ("snap/db", damage));
    let log = [
        ("wal", Damage::Missing),
        ("wal/0.wal", Damage::Missing),
        ("wal/0.wal", Damage::Zeroed),
    ];
    for (file, damage) in database.into_iter().chain(log) {
        let node = tempfile::tempdir().unwrap();
        let member = member_directory(node.path());
        write_etcd_member(&member);
        record_ready(node.path()).unwrap();
        assert!(is_admitted(node.path(), &via) && is_admitted(node.path(), &Join::Implicit));
        damage.apply(&member.join(file));
        assert!(
            !is_admitted(node.path(), &Join::Implicit),
            "{file} {damage:?}"
        );
        assert!(member.exists());
        assert!(is_admitted(node.path(), &via) && !member.exists());
        assert!(!is_admitted(node.path(), &Join::Bootstrap));
    }
}

#[test]
fn member_name_comes_back_from_the_database() {
    let node = tempfile::tempdir().unwrap();
    write_etcd_member(&member_directory(node.path()));
    let member = |name| BoltValue::Bytes(format!(r#"{{"name":"{name}"}}"#).into());
    let members = vec![
        ("1", member("mars-2-00000000")),
        ("2", member("mars-1a2b3c4d")),
    ];
    let database = etcd_version::database(node.path());
    write_bolt_database(&database, &[("members", BoltValue::Bucket(members))]);
    for damage in Damage::ALL {
        let file = ha::data(node.path(), ha::MEMBER_NAME_FILE);
        fs::write(&file, "mars-1a2b3c4d").unwrap();
        damage.apply(&file);
        repair_member_name(node.path(), "mars").unwrap();
        assert_eq!(ha::member_name(node.path()), "mars-1a2b3c4d");
    }
}
