//! What earlier releases offered on the command line and in files works as it did: `tests/released` holds it.

mod schema;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use hepto_tests::{fits, listed, releases, releases_with};
use rusqlite::Connection;

use super::documents::{explained_codes, read, root};
use super::schema::{every_setting_of, value};
use super::{Place, hepto, said, text};

/// The keys of the cluster whose nodes and snapshot are kept there.
const KEYS: [(&str, &str); 2] = [
    ("overlay.key", "aB3dE6gH9jK2mN5pQ8sT1vW4xY7zA0cD"),
    ("cluster.key", "Zz9Yy8Xx7Ww6Vv5Uu4Tt3Ss2Rr1Qq0Pp"),
];

fn secret(path: &Path, content: &[u8]) {
    fs::write(path, content).expect("a file");
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("a mode");
}

/// The config of the master of that cluster, with nothing but what has no default.
fn master(place: &Place) -> std::path::PathBuf {
    for (name, key) in KEYS {
        secret(&place.path(name), key.as_bytes());
    }
    let path = place.path("grumpy.toml");
    let config = format!(
        "[node]\nname = \"grumpy\"\nstorage = {:?}\n\
         [network]\ninterface = \"lan\"\naddresses = [\"192.0.2.1/24\", \"2001:db8::1/64\"]\n\
         gateways = [\"192.0.2.254\", \"2001:db8::fe\"]\ndns = [\"192.0.2.254\"]\n\
         [cluster]\nname = \"labo\"\nmaster = \"grumpy\"\nanchors = [\"192.0.2.1\"]\n\
         overlay_key_file = {:?}\ncluster_key_file = {:?}\n[k3s]\nbinary = {:?}\n",
        place.path("srv"),
        place.path("overlay.key"),
        place.path("cluster.key"),
        place.path("k3s"),
    );
    fs::write(&path, config).expect("a config");
    path
}

#[test]
fn every_message_code_is_still_there() {
    // Another test holds them and the source to one another.
    let now = explained_codes();
    for release in releases() {
        let codes = listed(&release, "codes.txt");
        let gone: Vec<_> = codes.iter().filter(|code| !now.contains(code)).collect();
        assert!(
            gone.is_empty(),
            "gone since {}: {gone:?}",
            release.display()
        );
    }
}

#[test]
fn a_commented_config_of_then_passes_with_every_setting() {
    let place = Place::new();
    for release in releases() {
        let default = listed(&release, "default.toml").join("\n");
        for config in [default.clone(), every_setting_of(&default)] {
            fits("config", &value(&config)).unwrap_or_else(|wrong| panic!("{wrong}\n{config}"));
        }
        // Only its placeholders are wrong: files and a disk that are not here.
        let path = place.path("default.toml");
        fs::write(&path, default).expect("a file");
        let (_, _, errors) = said(&hepto(&["config", "check", text(&path)]));
        let absent = ["E-KEY-ABSENT", "E-STORAGE-ABSENT"];
        let errors = errors.lines().filter(|line| line.starts_with("error["));
        let others: Vec<_> = errors
            .filter(|line| !absent.iter().any(|code| line.contains(code)))
            .collect();
        assert!(others.is_empty(), "{}: {others:?}", release.display());
    }
}

/// Each setting of a config file by its section and key.
fn settings(config: &str) -> BTreeMap<String, String> {
    let table: toml::Table = config
        .parse()
        .unwrap_or_else(|error| panic!("{error}:\n{config}"));
    let sections = table
        .iter()
        .filter_map(|(name, section)| Some((name, section.as_table()?)));
    sections
        .flat_map(|(name, section)| {
            let setting = move |(key, value): (&String, &toml::Value)| {
                (format!("{name}.{key}"), value.to_string())
            };
            section.iter().map(setting)
        })
        .collect()
}

#[test]
fn every_variable_of_an_inventory_becomes_what_it_became() {
    for release in releases() {
        let place = Place::new();
        let (inventory, out) = (release.join("inventory.ini"), place.path("out"));
        let arguments = [
            "import-inventory",
            text(&inventory),
            "--out",
            text(&out),
            "--keys-at",
            "/etc/hepto",
        ];
        let (code, _, errors) = said(&hepto(&arguments));
        assert_eq!(code, Some(0), "{errors}");
        let imported = fs::read_dir(release.join("imported")).expect("imported configs");
        let files = imported.map(|entry| entry.expect("an entry").file_name());
        let files = files.map(|name| name.into_string().expect("text"));
        let configs: Vec<String> = files.filter(|name| name.ends_with(".toml")).collect();
        assert!(configs.len() >= 3, "{configs:?}");
        for node in configs {
            let then = settings(&read(&release.join("imported").join(&node)));
            let now = settings(&read(&out.join(&node)));
            assert!(then.len() > 15, "{then:?}");
            for (setting, value) in then {
                assert_eq!(now.get(&setting), Some(&value), "{setting} of {node}");
            }
        }
        let agent = listed(&release, "imported/labo.agent.key");
        assert_eq!(read(&out.join("labo.agent.key")).trim(), agent[0]);
    }
}

#[test]
fn every_variable_of_the_play_is_still_there() {
    let role = root().join("dist/ansible/collections/ansible_collections/acides/hepto/roles/node");
    let defaults = read(&role.join("defaults/main.yml"));
    let now: BTreeSet<&str> = defaults
        .lines()
        .filter(|line| !line.starts_with([' ', '#']))
        .filter_map(|line| Some(line.split_once(':')?.0))
        .collect();
    for release in releases() {
        let play = listed(&release, "play.txt");
        let gone: Vec<_> = play
            .iter()
            .filter(|name| !now.contains(name.as_str()))
            .collect();
        assert!(
            gone.is_empty(),
            "gone since {}: {gone:?}",
            release.display()
        );
    }
}

/// Nodes of one cluster have different versions: what one leaves out must mean the same to all.
#[test]
fn a_node_without_settings_agrees_with_one_of_then() {
    let place = Place::new();
    let config = master(&place);
    for release in releases() {
        let fingerprint = release.join("fingerprint.toml");
        let (code, output, errors) = said(&hepto(&[
            "config",
            "diff",
            text(&config),
            text(&fingerprint),
        ]));
        assert_eq!(code, Some(0), "{output}{errors}");
    }
}

#[test]
fn a_snapshot_of_then_is_restored_whole() {
    for release in releases() {
        let place = Place::new();
        let (config, key) = (master(&place), place.path("operator.key"));
        secret(
            &key,
            &fs::read(release.join("operator.key")).expect("a key"),
        );
        // Format 2 holds etcd, which only one of several masters restores.
        let is_etcd = read(&release.join("restored.txt")).contains("restored-etcd");
        if is_etcd {
            let masters = r#"masters = ["grumpy", "sleepy", "happy"]"#;
            let text = read(&config).replace(r#"master = "grumpy""#, masters);
            fs::write(&config, text).expect("a config");
        }
        let snapshot = release.join("master.age");
        let restore = [
            "restore",
            "--config",
            text(&config),
            "--from",
            text(&snapshot),
            "--identity",
            text(&key),
        ];
        let (code, output, errors) = said(&hepto(&restore));
        assert_eq!(code, Some(0), "{output}{errors}");

        let node = place.path("srv/grumpy");
        for line in listed(&release, "restored.txt") {
            let [mode, digest, path] = line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("{line} is no mode, digest and path");
            };
            let file = node.join(path);
            let found =
                fs::symlink_metadata(&file).unwrap_or_else(|error| panic!("{path}: {error}"));
            assert_eq!(
                format!("{:o}", found.permissions().mode() & 0o777),
                mode,
                "{path}"
            );
            assert_eq!(hepto_tests::sha256(&file), digest, "{path}");
        }
        if !is_etcd {
            assert_sqlite_is_complete(&node);
        }
    }
}

/// SQLite's backup is not the same file each time, so its rows are compared instead of a digest.
fn assert_sqlite_is_complete(node: &Path) {
    let token = fs::read_link(node.join("rancher/server/node-token")).expect("a link");
    assert_eq!(token, Path::new("/var/lib/rancher/k3s/server/token"));

    let store = Connection::open(node.join("rancher/server/db/state.db")).expect("the datastore");
    let count = "SELECT count(*), max(id) FROM kine WHERE id <= 269";
    let rows = store.query_row(count, [], |row| Ok((row.get(0)?, row.get(1)?)));
    assert_eq!(rows.expect("k3s's table"), (269, 269));
    let kept = "SELECT value FROM kine WHERE name = '/registry/configmaps/default/kept'";
    let kept: Vec<u8> = store
        .query_row(kept, [], |row| row.get(0))
        .expect("the configmap");
    assert!(String::from_utf8_lossy(&kept).contains("e9b63ff"));
}

#[test]
fn configs_written_by_create_and_join_are_valid_and_agree() {
    for release in releases_with("created") {
        let (place, created) = (Place::new(), release.join("created"));
        for purpose in ["overlay", "cluster", "agent"] {
            let name = format!("labo.{purpose}.key");
            secret(&place.path(&name), read(&created.join(&name)).as_bytes());
        }
        let configs = ["grumpy.toml", "sleepy.toml"].map(|name| {
            let config = read(&created.join(name))
                .replace("/srv/disk", "/srv")
                .replace("/srv", text(&place.path("srv")))
                .replace("/etc/hepto/", text(&place.path("")))
                .replace("/usr/local/bin/k3s", text(&place.path("k3s")));
            fs::write(place.path(name), config).expect("a config");
            let (code, output, errors) =
                said(&hepto(&["config", "check", text(&place.path(name))]));
            assert_eq!(code, Some(0), "{output}{errors}");
            place.path(name)
        });
        let diff = ["config", "diff", text(&configs[0]), text(&configs[1])];
        let (code, output, errors) = said(&hepto(&diff));
        assert_eq!(code, Some(0), "{output}{errors}");
    }
}
