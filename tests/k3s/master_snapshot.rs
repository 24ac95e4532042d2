//! Restoring a master in another home, after a loss or as a planned move.

use std::fs;
use std::path::{Path, PathBuf};

use hepto_tests::{Lab, Node, Outcome, assert_lacks, isolated, isolated_for, minutes, until};

use crate::k3s_node::generate_operator_key;
use crate::{
    PROGRAM, TIMEOUT, TRIO, add_setting, entries_with_prefix, k3s_log, node_path, server,
    start_all, start_count, start_ready, stop_node, wait_for_problem_with, wait_for_ready_nodes,
    wait_for_state, with_k3s,
};

/// Takes a snapshot on a master and returns its path.
pub(crate) fn create_master_snapshot(master: &Node) -> PathBuf {
    master.run(&["snapshot", "now"]).success().trim().into()
}

/// Waits until a master reports copies of its latest snapshot on exactly these nodes.
pub(crate) fn wait_for_copies(master: &Node, holders: &[&str]) {
    master.wait_for_field("/snapshot/on", holders);
}

/// Runs `restore`.
pub(crate) fn restore(node: &Node, from: &Path, key: &Path, extra_args: &[&str]) -> Outcome {
    let from = from.display().to_string();
    let key = key.display().to_string();
    let arguments = ["restore", "--from", &from, "--identity", &key];
    node.run(&[&arguments, extra_args].concat())
}

/// A replacement for the master on the machine of `host`, with an empty storage and its own config
/// file.
struct Successor<'a> {
    host: &'a Node,
    storage: PathBuf,
    config: PathBuf,
    key: &'a Path,
}

impl<'a> Successor<'a> {
    fn new(master: &Node, host: &'a Node, lab: &Lab, key: &'a Path) -> Self {
        let storage = lab.directory.join("next");
        let config = lab.directory.join("next.toml");
        fs::create_dir(&storage).expect("a storage");
        let text = fs::read_to_string(&master.config).expect("the master's config");
        let quoted = |path: &Path| format!("{path:?}");
        let text = text.replace(&quoted(&master.spec.storage), &quoted(&storage));
        fs::write(&config, text).expect("a config");
        let next = Successor {
            host,
            storage,
            config,
            key,
        };
        next.edit_config(
            &lab.directory.join("overlay.key").display().to_string(),
            &next.keys()[0],
        );
        next.edit_config(
            &lab.directory.join("cluster.key").display().to_string(),
            &next.keys()[1],
        );
        next
    }

    /// Returns the paths of its key files, which do not exist initially.
    fn keys(&self) -> [String; 2] {
        ["overlay.key", "cluster.key"].map(|name| {
            self.storage
                .with_file_name(format!("next-{name}"))
                .display()
                .to_string()
        })
    }

    fn edit_config(&self, from: &str, to: &str) {
        let text = fs::read_to_string(&self.config).expect("the config");
        assert!(text.contains(from), "{from} in {text}");
        fs::write(&self.config, text.replace(from, to)).expect("the config");
    }

    /// Counts the entries in its storage, and the key files that exist.
    fn created_files(&self) -> (usize, usize) {
        let keys = self.keys();
        let existing = keys.iter().filter(|path| Path::new(path).exists());
        (
            fs::read_dir(&self.storage).expect("the storage").count(),
            existing.count(),
        )
    }

    /// Runs `restore` with `--from` or `--from-agent`.
    fn restore(&self, from: &[&str], extra_args: &[&str]) -> Outcome {
        let mut command = self.host.command(&["restore", "--config"]);
        command.arg(&self.config).arg("--identity").arg(self.key);
        command.args(from).args(extra_args);
        Outcome::in_space(self.host.home().space(), &mut command)
    }

    fn assert_refused(&self, from: &[&str], extra_args: &[&str], expected: &[&str]) {
        let before = self.created_files();
        self.restore(from, extra_args).assert_fails(expected);
        assert_eq!(
            self.created_files(),
            before,
            "{expected:?} must leave no partial state"
        );
    }
}

/// Returns the row count that the stand-in logged when it last opened and checked the datastore.
fn rows(node: &Node) -> u64 {
    let log = k3s_log(node);
    let line = log.lines().rfind(|line| line.starts_with("datastore: "));
    let rows = line.and_then(|line| line.split(' ').nth(1)?.parse().ok());
    rows.unwrap_or_else(|| panic!("no datastore was opened:\n{log}"))
}

/// Counts the rows committed so far, while k3s keeps writing.
fn committed(node: &Node) -> u64 {
    let path = node_path(node, "rancher").join("server/db/state.db");
    let store = rusqlite::Connection::open(path).expect("the datastore");
    store.busy_timeout(TIMEOUT).expect("set the busy timeout");
    let rows = store.query_row("SELECT count(*) FROM event", [], |row| row.get::<_, i64>(0));
    let rows = rows.expect("it has its table");
    rows.try_into().expect("a count")
}

fn identity(node: &Node) -> Vec<u8> {
    fs::read(node_path(node, "identity").join("node.key")).expect("an identity")
}

/// Starts a master and two agents, without scheduled snapshots, and waits until they are ready.
fn start_cluster(lab: &Lab, recipient: &str) -> Vec<Node> {
    let lines = format!("{recipient}\nevery = \"never\"");
    let mut nodes = lab.nodes_with(&TRIO, |spec| with_k3s(spec).with("snapshot", &lines));
    start_all(&mut nodes);
    nodes
}

#[test]
fn lost_master_is_restored_in_another_home_from_an_agents_copy() {
    isolated_for(minutes(5), || {
        let lab = Lab::new(PROGRAM);
        let (key, recipient) = generate_operator_key(&lab, "operator.key");
        let mut nodes = start_cluster(&lab, &recipient);
        let mars = nodes.remove(0);

        // Take the snapshot while k3s writes 100 times per second.
        let before = committed(&mars);
        let path = &create_master_snapshot(&mars);
        wait_for_copies(&mars, &["pluto", "venus"]);
        let name = path.file_name().expect("file access");
        let copies = [0, 1].map(|agent: usize| node_path(&nodes[agent], "snapshots").join(name));
        let bytes = fs::read(path).expect("the snapshot");
        assert!(
            copies
                .iter()
                .all(|copy| fs::read(copy).expect("a copy") == bytes)
        );
        let secrets = ["PRIVATE KEY", "ClusterKeyClusterKey"];
        assert_lacks(String::from_utf8_lossy(&bytes), &secrets);

        check_restore_on_an_agent_host(&lab, &mars, &nodes[0], &key, path);
        let overlay = mars.overlay();
        let identity_before = identity(&mars);
        let pids: Vec<_> = nodes
            .iter()
            .map(|node| wait_for_state(node, "ready")["pid"].clone())
            .collect();
        let storage = mars.spec.storage.clone();
        stop_node(mars);
        fs::remove_dir_all(&storage).expect("remove the data");

        let spec = with_k3s(lab.spec(4, "mars"));
        let mut mars = lab.node(&lab.home(4), spec.with("snapshot", &recipient));
        let _ = fs::remove_file(mars.config.with_extension("toml.identity"));
        let (other, _) = generate_operator_key(&lab, "other.key");
        let truncated = lab.directory.join("short.age");
        fs::write(&truncated, &bytes[..bytes.len() / 2]).expect("half a snapshot");
        for (from, key, code) in [
            (&copies[0], &other, "E-RESTORE-KEY"),
            (&truncated, &key, "E-RESTORE-DAMAGED"),
            (&mars.config, &key, "E-RESTORE-FORM"),
        ] {
            restore(&mars, from, key, &[]).assert_fails(&[code]);
            let left = entries_with_prefix(&mars.spec.storage, "");
            assert!(
                left.is_empty(),
                "{code} must leave no partial state: {left:?}"
            );
        }
        restore(&mars, &copies[0], &key, &[]).success();
        let timestamp = fs::read_to_string(node_path(&mars, "mesh").join("restored"));
        let timestamp: u64 = timestamp
            .expect("restore marker")
            .trim()
            .parse()
            .expect("seconds");
        assert!(
            timestamp > 1_700_000_000,
            "the restore time must supersede the old machine: {timestamp}"
        );
        restore(&mars, &copies[0], &key, &[]).assert_fails(&["E-RESTORE-OCCUPIED"]);

        start_ready(&mut mars);
        let restored = rows(&mars);
        assert!(
            restored >= before && before > 0,
            "{restored} rows after {before} were committed"
        );
        assert_eq!(
            (mars.overlay(), identity(&mars)),
            (overlay, identity_before)
        );
        wait_for_ready_nodes(&mars, &["mars", "pluto", "venus"]);
        for (node, pid) in nodes.iter().zip(pids) {
            let k3s = wait_for_state(node, "ready");
            assert_eq!(
                (&k3s["pid"], start_count(node)),
                (&pid, 1),
                "the agent's k3s was not restarted"
            );
            for refusal in ["E-MESH-IDENTITY", "E-MESH-TUNNEL-KEY", "E-MESH-NAME-TAKEN"] {
                assert!(!node.log().contains(refusal), "{}", node.log());
            }
            assert!(!k3s_log(node).contains("Node password rejected"));
        }
        stop_node(mars);
        nodes.into_iter().for_each(stop_node);
    });
}

/// A restore refuses to duplicate a running master, or to restore into another cluster. Otherwise
/// it works from the copy of an agent on the same host, even if the key files are lost.
fn check_restore_on_an_agent_host(
    lab: &Lab,
    master: &Node,
    agent: &Node,
    key: &Path,
    created: &Path,
) {
    let next = Successor::new(master, agent, lab, key);
    let created = created.display().to_string();
    let from = ["--from", &created];
    let from_agent = ["--from-agent", agent.name()];
    next.assert_refused(&from, &[], &["E-KEY"]);
    let cluster = format!("name = {:?}", master.spec.cluster);
    next.edit_config(&cluster, "name = \"elsewhere\"");
    // The keys extracted from the snapshot are removed again.
    next.assert_refused(&from, &["--unproved"], &["E-RESTORE-OTHER", "elsewhere"]);
    next.edit_config("name = \"elsewhere\"", &cluster);
    next.assert_refused(&from, &["--unproved"], &["E-RESTORE-ALIVE", agent.name()]);
    next.restore(&from, &["--unproved", "--old-is-gone"])
        .success();
    let text = |path: &str| fs::read_to_string(path).expect("a key").trim().to_owned();
    let keys = ["overlay.key", "cluster.key"]
        .map(|name| text(&lab.directory.join(name).display().to_string()));
    assert_eq!(next.keys().map(|path| text(&path)), keys);
    let restored_identity =
        || fs::read(next.storage.join("mars/identity/node.key")).expect("an identity");
    assert_eq!(restored_identity(), identity(master));
    fs::remove_dir_all(next.storage.join("mars")).expect("directory");
    next.assert_refused(&from_agent, &[], &["E-RESTORE-ALIVE", agent.name()]);
    next.assert_refused(
        &["--from-agent", "pluto"],
        &["--old-is-gone"],
        &["E-RESTORE-AGENT", "pluto"],
    );
    next.restore(&from_agent, &["--old-is-gone"]).success();
    assert_eq!(restored_identity(), identity(master));
}

/// Stop, snapshot, restore, start. Here the restore replaces the data in the same home.
#[test]
fn planned_move_archives_the_existing_data() {
    isolated_for(minutes(5), || {
        let (lab, mut node) = server();
        let (key, recipient) = generate_operator_key(&lab, "operator.key");
        add_setting(&node, "snapshot", &format!("{recipient}\nagents = 0"));
        start_ready(&mut node);
        // The first snapshot is a scheduled one.
        node.wait_for_field("/snapshot/kept", 1);
        node.shut_down();
        let out = lab.directory.join("move.age");
        let out_arg = out.display().to_string();
        node.run(&["snapshot", "now", "--out", &out_arg]).success();
        let listed = node.run(&["snapshot", "list", "--json"]);
        let listed = listed.json("snapshot-list");
        assert_eq!(listed.as_array().map(Vec::len), Some(2), "{listed}");
        restore(&node, &out, &key, &["--force"]).success();
        let archived = entries_with_prefix(&node.spec.storage, "mars.before-");
        assert_eq!(archived.len(), 1);
        start_ready(&mut node);
        // The start counter is not part of the snapshot.
        assert_eq!(start_count(&node), 1);
        assert!(rows(&node) > 0);
        restore(&node, &out, &key, &["--force"]).assert_fails(&["E-RUN-TWICE"]);
        node.crash();
        restore(&node, &out, &key, &["--force"]).assert_fails(&["E-RESTORE-RUNS"]);
        start_ready(&mut node);
        assert_eq!(start_count(&node), 1);
        stop_node(node);
    });
}

#[test]
fn no_snapshot_without_an_operator_key_and_status_gives_the_fix() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        let code = "W-SNAPSHOT-RECIPIENT";
        wait_for_problem_with(&node, code, "fix", &["keys generate operator"]);
        node.run(&["snapshot", "now"]).assert_fails(&[code]);
        assert!(!node_path(&node, "snapshots").exists());
        stop_node(node);
    });
}

#[test]
fn agent_that_rejoins_without_its_copy_gets_the_snapshot_again() {
    isolated_for(minutes(3), || {
        let lab = Lab::new(PROGRAM);
        let (_, recipient) = generate_operator_key(&lab, "operator.key");
        let mut nodes = start_cluster(&lab, &recipient);
        let mars = nodes.remove(0);
        let mut venus = nodes.remove(0);
        create_master_snapshot(&mars);
        wait_for_copies(&mars, &["pluto", "venus"]);

        venus.shut_down();
        fs::remove_dir_all(node_path(&venus, "snapshots")).expect("its copies are lost");
        until(TIMEOUT, "venus is forgotten", || {
            mars.run(&["node", "forget", "venus", "--yes"]).code == 0
        });
        wait_for_copies(&mars, &["pluto"]);
        venus.start();
        wait_for_copies(&mars, &["pluto", "venus"]);
        let name = mars.field("/snapshot")["last"].clone();
        let copy = |node: &Node| {
            fs::read(node_path(node, "snapshots").join(name.as_str().unwrap())).unwrap()
        };
        assert!(copy(&venus) == copy(&mars));
        nodes.into_iter().chain([venus, mars]).for_each(stop_node);
    });
}

#[test]
#[ignore = "waits for several polls of the datastore: make test-slow"]
fn changes_reach_the_agents_in_interim_snapshots() {
    let deadline = std::time::Duration::from_secs(120);
    isolated_for(5 * deadline, || {
        let lab = Lab::new(PROGRAM);
        let settings = generate_operator_key(&lab, "operator.key").1 + "\nkeep = 1";
        let mut nodes = lab.nodes_with(&TRIO, |spec| with_k3s(spec).with("snapshot", &settings));
        start_all(&mut nodes);
        let mars = nodes.remove(0);
        let venus = nodes.remove(0);
        let mut pluto = nodes.remove(0);
        // The stand-in does not have kine's table.
        let kine = rusqlite::Connection::open(node_path(&mars, "rancher/server/db/state.db"));
        let kine = kine.expect("the datastore");
        let execute = |statement| {
            kine.execute_batch(statement)
                .expect("write to the datastore")
        };
        execute(
            "CREATE TABLE kine (id INTEGER PRIMARY KEY, name, created, deleted, prev_revision, value, old_value);
             INSERT INTO kine (name, created) VALUES ('/registry/namespaces/kube-system', 1)",
        );
        let scheduled = create_master_snapshot(&mars);
        let interim = || mars.status().expect("the status")["snapshot"]["interim"].take();
        let wait_for_next = |previous: &serde_json::Value, copies| {
            until(deadline, "the agents have a new interim snapshot", || {
                let interim = interim();
                interim["name"] != *previous
                    && interim["on"].as_array().map(Vec::len) == Some(copies)
            });
            let directory = node_path(&venus, "snapshots");
            assert_eq!(entries_with_prefix(&directory, "mars-").len(), 2);
            assert!(
                directory
                    .join(scheduled.file_name().expect("a name"))
                    .exists()
            );
            interim()["name"].take()
        };

        execute("INSERT INTO kine (name, created) VALUES ('/registry/secrets/a/b', 1)");
        let first = wait_for_next(&serde_json::Value::Null, 2);
        execute("INSERT INTO kine (name, created) VALUES ('/registry/leases/a/b', 1)");
        pluto.shut_down();
        std::thread::sleep(deadline / 2);
        assert_eq!(interim()["name"], first);
        mars.run(&["node", "revoke", "pluto", "--yes"]).success();
        wait_for_next(&first, 1);
        [mars, venus].into_iter().for_each(stop_node);
    });
}
