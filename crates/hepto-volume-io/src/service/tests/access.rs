//! Who may send which request.

use hepto_base::Timestamp;
use hepto_restic::{FileType, Storage, content_id};
use hepto_volume::model::Epoch;
use hepto_volume::repository::client::Remote;
use hepto_volume::repository::message::{Append, Commit, Open};

use super::*;

fn open(cluster: &Cluster, from: &str, epoch: Option<Epoch>) -> Result<Arc<Remote>, Error> {
    let open = Open {
        volume: cluster.assignment.id(),
        known: None,
        append: epoch.map(|epoch| Append {
            kind: SnapshotKind::Regular,
            epoch,
            password: cluster.password.clone(),
        }),
    };
    Remote::open(cluster.route(from, "happy"), &open)
}

#[test]
fn requests_are_authorized_by_role_and_epoch() {
    let mut cluster = Cluster::new();
    let happy = cluster.start("happy");
    assert!(!cluster.path("happy", "volumes/state.json").exists());
    let response = cluster.call("sleepy", "happy", &cluster.delivery());
    assert!(response.unwrap_err().is(Reason::Denied));
    let response = cluster.call("nobody", "happy", &cluster.delivery());
    assert!(matches!(response, Err(Error::Io(_))));
    assert!(happy.report().volumes.is_empty());

    cluster.assign(&["happy"], |_| ());
    for (node, epoch) in [
        ("grumpy", None),
        ("grumpy", Some(1)),
        ("master", Some(1)),
        ("sleepy", Some(2)),
    ] {
        let result = open(&cluster, node, epoch);
        assert!(result.err().unwrap().is(Reason::Denied), "{node}");
    }
    // A new session replaces the one that a partition has left behind.
    let stale = open(&cluster, "sleepy", Some(1)).unwrap();
    let session = open(&cluster, "sleepy", Some(1)).unwrap();
    assert!(stale.list(FileType::Key).is_err());
    let reader = open(&cluster, "master", None).unwrap();
    let keys = reader.list(FileType::Key).unwrap();
    let [(key, size)] = keys[..] else {
        panic!("{keys:?}")
    };
    assert_eq!(content_id(&reader.read(FileType::Key, &key).unwrap()), key);
    assert!(reader.read_range(FileType::Key, &key, 1, size).is_err());
    let missing = reader.read(FileType::Pack, &key).unwrap_err();
    assert_eq!(missing.kind(), std::io::ErrorKind::NotFound);
    assert!(
        reader
            .create(FileType::Index, &content_id(b"x"), b"x")
            .is_err()
    );

    assert_eq!(session.list(FileType::Key).unwrap(), keys);
    cluster.set_phase(&["happy"], Phase::Revoked);
    assert!(session.list(FileType::Key).is_err());
    stop(happy);
    let happy = cluster.start("happy");
    let result = open(&cluster, "sleepy", Some(1));
    assert!(result.err().unwrap().is(Reason::Denied));
    stop(happy);
}

#[test]
fn garbage_never_reaches_the_history() {
    let mut cluster = Cluster::new();
    let happy = cluster.start("happy");
    cluster.assign(&["happy"], |_| ());
    let garbage = b"garbage";
    let id = content_id(b"garbage");
    let session = open(&cluster, "sleepy", Some(1)).unwrap();
    // The pack is not acknowledged at once, but nothing that follows it is stored.
    session.create(FileType::Pack, &id, b"another").unwrap();
    assert!(session.create(FileType::Index, &id, garbage).is_err());

    let session = open(&cluster, "sleepy", Some(1)).unwrap();
    assert_eq!(session.list(FileType::Index).unwrap(), []);
    session.create(FileType::Snapshot, &id, garbage).unwrap();
    let result = session.commit(Commit {
        excluded: Vec::new(),
        data_size: None,
        snapshot: id,
        capture: "1".into(),
        is_consistent: true,
        captured: Timestamp(0),
        size: 0,
        files: 0,
    });
    assert!(
        result
            .unwrap_err()
            .to_string()
            .contains("snapshot rejected")
    );
    assert_eq!(cluster.history("happy"), []);
    stop(happy);
}
