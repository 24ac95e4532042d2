//! Restoring a master in another home, after a loss or as a planned move.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use hepto_tests::{Lab, Node, NodeSpec, isolated, isolated_for, until};

use crate::common::{generate_operator_key, ready_nodes};
use crate::{
    PROGRAM, TIMEOUT, k3s_log, node_path, server, start_count, stop_node, wait_for_state, with_k3s,
};

/// Runs `hepto-node` in the node's home, with its config.
pub(crate) fn run_with_config(node: &Node, arguments: &[&str]) -> Output {
    let mut command = node.command(arguments);
    command
        .arg("--config")
        .arg(&node.config)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let child = node.home().space().spawn(&mut command);
    let child = child.expect("hepto-node starts");
    child.wait_with_output().expect("wait for the child")
}

pub(crate) fn stderr_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs `restore`. Returns its stderr on failure.
pub(crate) fn restore(
    node: &Node,
    from: &Path,
    key: &Path,
    extra_args: &[&str],
) -> Result<(), String> {
    let (from, key) = (from.display().to_string(), key.display().to_string());
    let arguments = [
        &["restore", "--from", &from, "--identity", &key],
        extra_args,
    ]
    .concat();
    let output = run_with_config(node, &arguments);
    if output.status.success() {
        Ok(())
    } else {
        Err(stderr_of(&output))
    }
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
        let (storage, config) = (lab.directory.join("next"), lab.directory.join("next.toml"));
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

    /// Runs `restore` with `--from` or `--from-agent`. Returns its stderr on failure.
    fn restore(&self, from: &[&str], extra_args: &[&str]) -> Result<(), String> {
        let (config, key) = (
            self.config.display().to_string(),
            self.key.display().to_string(),
        );
        let args = [
            &["restore", "--config", &config, "--identity", &key],
            from,
            extra_args,
        ]
        .concat();
        let mut command = self.host.command(&args);
        command.stderr(Stdio::piped());
        let child = self
            .host
            .home()
            .space()
            .spawn(&mut command)
            .expect("hepto-node starts");
        let output = child.wait_with_output().expect("wait for the child");
        if output.status.success() {
            Ok(())
        } else {
            Err(stderr_of(&output))
        }
    }

    fn assert_refused(&self, from: &[&str], extra_args: &[&str], expected: &[&str]) {
        let before = self.created_files();
        let stderr = self.restore(from, extra_args).expect_err("refused");
        assert!(
            expected.iter().all(|part| stderr.contains(part)),
            "{expected:?}: {stderr}"
        );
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

/// Starts a master and two agents, with these lines in `[snapshot]`, and waits until they are
/// ready.
fn cluster(lab: &Lab, lines: &[&str]) -> Vec<Node> {
    let node = |(number, name): (u8, &&str)| {
        let spec = NodeSpec {
            master: "mars".to_owned(),
            ..lab.spec(number, name)
        };
        let spec = lines
            .iter()
            .fold(with_k3s(spec), |spec, line| spec.with("snapshot", line));
        lab.node(&lab.home(number), spec)
    };
    let mut nodes: Vec<Node> = (1..).zip(&["mars", "venus", "pluto"]).map(node).collect();
    nodes.iter_mut().for_each(Node::start);
    for node in &nodes {
        wait_for_state(node, "ready");
    }
    nodes
}

#[test]
fn lost_master_is_restored_in_another_home_from_an_agents_copy() {
    isolated_for(6 * TIMEOUT, || {
        let lab = Lab::new(PROGRAM);
        let (key, recipient) = generate_operator_key(&lab, "operator.key");
        let mut nodes = cluster(&lab, &[&recipient, "every = \"never\""]);
        let mars = nodes.remove(0);

        // Take the snapshot while k3s writes 100 times per second.
        let before = committed(&mars);
        let created = run_with_config(&mars, &["snapshot", "now"]);
        assert!(created.status.success(), "{}", stderr_of(&created));
        let path = String::from_utf8(created.stdout).expect("UTF-8");
        let path = Path::new(path.trim());
        let holders = || mars.status().unwrap_or_default()["snapshot"]["on"].clone();
        until(TIMEOUT, "both agents store the snapshot", || {
            holders() == serde_json::json!(["pluto", "venus"])
        });
        let name = path.file_name().expect("file access");
        let copies = [0, 1].map(|agent: usize| node_path(&nodes[agent], "snapshots").join(name));
        let bytes = fs::read(path).expect("the snapshot");
        assert!(
            copies
                .iter()
                .all(|copy| fs::read(copy).expect("a copy") == bytes)
        );
        for secret in ["PRIVATE KEY", "ClusterKeyClusterKey"] {
            let found = bytes
                .windows(secret.len())
                .any(|part| part == secret.as_bytes());
            assert!(!found, "the snapshot must not contain {secret}");
        }

        check_restore_on_an_agent_host(&lab, &mars, &nodes[0], &key, path);
        let (overlay, identity_before) = (mars.overlay(), identity(&mars));
        let pids: Vec<_> = nodes
            .iter()
            .map(|node| wait_for_state(node, "ready")["pid"].clone())
            .collect();
        let storage = mars.spec.storage.clone();
        stop_node(mars);
        fs::remove_dir_all(&storage).expect("remove the data");

        let spec = NodeSpec {
            uplink: lab.spec(4, "mars").uplink,
            ..with_k3s(lab.spec(4, "mars"))
        };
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
            let refusal = restore(&mars, from, key, &[]).expect_err("refused");
            assert!(refusal.contains(code), "{code}: {refusal}");
            let left: Vec<_> = fs::read_dir(&mars.spec.storage)
                .expect("the storage")
                .collect();
            assert!(
                left.is_empty(),
                "{code} must leave no partial state: {left:?}"
            );
        }
        restore(&mars, &copies[0], &key, &[]).expect("restored");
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
        let again = restore(&mars, &copies[0], &key, &[]).expect_err("refused");
        assert!(again.contains("E-RESTORE-OCCUPIED"), "{again}");

        mars.start();
        wait_for_state(&mars, "ready");
        let restored = rows(&mars);
        assert!(
            restored >= before && before > 0,
            "{restored} rows after {before} were committed"
        );
        assert_eq!(
            (mars.overlay(), identity(&mars)),
            (overlay, identity_before)
        );
        until(TIMEOUT, "the agents follow the name", || {
            ready_nodes(&mars) == ["mars", "pluto", "venus"]
        });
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
    let (from, from_agent) = (["--from", &created], ["--from-agent", agent.name()]);
    next.assert_refused(&from, &[], &["E-KEY"]);
    let cluster = format!("name = {:?}", master.spec.cluster);
    next.edit_config(&cluster, "name = \"elsewhere\"");
    // The keys extracted from the snapshot are removed again.
    next.assert_refused(&from, &["--unproved"], &["E-RESTORE-OTHER", "elsewhere"]);
    next.edit_config("name = \"elsewhere\"", &cluster);
    next.assert_refused(&from, &["--unproved"], &["E-RESTORE-ALIVE", agent.name()]);
    next.restore(&from, &["--unproved", "--old-is-gone"])
        .expect("restored");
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
    next.restore(&from_agent, &["--old-is-gone"])
        .expect("restored");
    assert_eq!(restored_identity(), identity(master));
}

/// Stop, snapshot, restore, start. Here the restore replaces the data in the same home.
#[test]
fn planned_move_archives_the_existing_data() {
    isolated_for(3 * TIMEOUT, || {
        let (lab, node) = server();
        let (key, recipient) = generate_operator_key(&lab, "operator.key");
        let spec = node
            .spec
            .clone()
            .with("snapshot", &recipient)
            .with("snapshot", "agents = 0");
        let home = node.home().clone();
        drop(node);
        let mut node = lab.node(&home, spec);
        node.start();
        wait_for_state(&node, "ready");
        until(TIMEOUT, "the first scheduled snapshot exists", || {
            node.status().unwrap_or_default()["snapshot"]["kept"] == 1
        });
        assert!(node.stop(TIMEOUT).success(), "{}", node.log());
        let out = lab.directory.join("move.age");
        let out_arg = out.display().to_string();
        let created = run_with_config(&node, &["snapshot", "now", "--out", &out_arg]);
        assert!(created.status.success(), "{}", stderr_of(&created));
        let listed = run_with_config(&node, &["snapshot", "list", "--json"]);
        let listed: serde_json::Value = serde_json::from_slice(&listed.stdout).expect("JSON");
        assert_eq!(hepto_tests::validate("snapshot-list", &listed), Ok(()));
        assert_eq!(listed.as_array().map(Vec::len), Some(2), "{listed}");
        restore(&node, &out, &key, &["--force"]).expect("restored");
        let archived = fs::read_dir(&node.spec.storage)
            .expect("the storage")
            .flatten();
        let archived = archived.filter(|entry| {
            entry
                .file_name()
                .to_string_lossy()
                .starts_with("mars.before-")
        });
        assert_eq!(archived.count(), 1);
        node.start();
        wait_for_state(&node, "ready");
        // The start counter is not part of the snapshot.
        assert_eq!(start_count(&node), 1);
        assert!(rows(&node) > 0);
        let twice = restore(&node, &out, &key, &["--force"]).expect_err("node is running");
        assert!(twice.contains("E-RUN-TWICE"), "{twice}");
        node.crash();
        let orphaned = restore(&node, &out, &key, &["--force"]).expect_err("k3s is still running");
        assert!(orphaned.contains("E-RESTORE-RUNS"), "{orphaned}");
        node.start();
        wait_for_state(&node, "ready");
        assert_eq!(start_count(&node), 1);
        stop_node(node);
    });
}

#[test]
fn no_snapshot_without_an_operator_key_and_status_gives_the_fix() {
    isolated(|| {
        let (_lab, mut node) = server();
        node.start();
        wait_for_state(&node, "ready");
        let status = node.status().expect("node is running");
        let problems = status["problems"].as_array().expect("JSON array");
        let is_reported = |diagnostic: &serde_json::Value| {
            diagnostic["code"] == "W-SNAPSHOT-RECIPIENT"
                && diagnostic["fix"]
                    .as_str()
                    .is_some_and(|fix| fix.contains("keys generate operator"))
        };
        assert!(problems.iter().any(is_reported), "{status}");
        let refused = run_with_config(&node, &["snapshot", "now"]);
        assert!(
            stderr_of(&refused).contains("W-SNAPSHOT-RECIPIENT"),
            "{}",
            stderr_of(&refused)
        );
        assert!(!node_path(&node, "snapshots").exists());
        stop_node(node);
    });
}

#[test]
fn agent_that_rejoins_without_its_copy_gets_the_snapshot_again() {
    isolated_for(4 * TIMEOUT, || {
        let lab = Lab::new(PROGRAM);
        let (_, recipient) = generate_operator_key(&lab, "operator.key");
        let mut nodes = cluster(&lab, &[&recipient, "every = \"never\""]);
        let (mars, mut venus) = (nodes.remove(0), nodes.remove(0));
        let created = run_with_config(&mars, &["snapshot", "now"]);
        assert!(created.status.success(), "{}", stderr_of(&created));
        let reported_on = |holders: &[&str]| {
            until(TIMEOUT, &format!("the copies are on {holders:?}"), || {
                mars.status().unwrap_or_default()["snapshot"]["on"] == serde_json::json!(holders)
            });
        };
        reported_on(&["pluto", "venus"]);

        assert!(venus.stop(TIMEOUT).success());
        fs::remove_dir_all(node_path(&venus, "snapshots")).expect("its copies are lost");
        until(TIMEOUT, "venus is forgotten", || {
            run_with_config(&mars, &["node", "forget", "venus", "--yes"])
                .status
                .success()
        });
        reported_on(&["pluto"]);
        venus.start();
        reported_on(&["pluto", "venus"]);
        let name = mars.status().expect("node is running")["snapshot"]["last"].clone();
        let copy = |node: &Node| {
            fs::read(node_path(node, "snapshots").join(name.as_str().unwrap())).unwrap()
        };
        assert!(copy(&venus) == copy(&mars));
        nodes.into_iter().chain([venus, mars]).for_each(stop_node);
    });
}
