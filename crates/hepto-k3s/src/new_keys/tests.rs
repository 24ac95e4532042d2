use hepto_tests::{BoltValue, write_bolt_database};
use sha2::{Digest, Sha256};

use super::*;

/// An empty value is a deletion.
fn write(key: &str, value: &str) -> BoltValue<'static> {
    let mut message = [&[0x0a, key.len() as u8], key.as_bytes()].concat();
    if !value.is_empty() {
        message.extend([&[0x2a, value.len() as u8], value.as_bytes()].concat());
    }
    BoltValue::Bytes(message)
}

#[test]
fn etcd_snapshot_keeps_its_objects_and_loses_its_credentials() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    let revisions = vec![
        ("1", write("/bootstrap/0123", "CAs")),
        ("2", write("/registry/secrets/blog/database", "old")),
        ("3", write("/registry/pods/blog/deleted", "pod")),
        ("4", write("/registry/secrets/blog/database", "new")),
        ("5", write("/registry/pods/blog/deleted", "")),
        (
            "6",
            write("/registry/configmaps/blog/kube-root-ca.crt", "CA"),
        ),
        (
            "7",
            write(
                "/registry/secrets/kube-system/mars.node-password.k3s",
                "hash",
            ),
        ),
    ];
    let etcd = etcd_snapshot::restore_path(directory);
    write_bolt_database(&etcd, &[("key", BoltValue::Bucket(revisions))]);
    let mut bytes = fs::read(&etcd).unwrap();
    bytes.extend(Sha256::digest(&bytes));
    fs::write(&etcd, bytes).unwrap();
    let providers = json!([{ "aescbc": { "keys": [{ "name": "old" }] } }, { "identity": {} }]);
    let config = json!({ "resources": [{ "providers": providers }] });
    let removed = [
        "server/tls/service.key",
        "server/cred/passwd",
        "server/token",
    ];
    for name in removed.into_iter().chain([ENCRYPTION_CONFIG]) {
        let path = ha::data(directory, name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, config.to_string()).unwrap();
    }

    reset_server(directory, &[7; 32]).unwrap();

    assert!(!etcd.exists());
    assert!(
        removed
            .iter()
            .all(|name| !ha::data(directory, name).exists())
    );
    let database = rusqlite::Connection::open(datastore::path(directory)).unwrap();
    let query = "SELECT group_concat(name || '=' || value) FROM kine WHERE name GLOB '/*'";
    let objects: String = database.query_row(query, [], |row| row.get(0)).unwrap();
    assert_eq!(objects, "/registry/secrets/blog/database=new");
    let config = fs::read(ha::data(directory, ENCRYPTION_CONFIG)).unwrap();
    let config: Value = serde_json::from_slice(&config).unwrap();
    let keys = &config["resources"][0]["providers"][0]["aescbc"]["keys"];
    assert_eq!(keys[0]["secret"], STANDARD.encode([7; 32]));
    assert_eq!(keys[1]["name"], "old");
}
