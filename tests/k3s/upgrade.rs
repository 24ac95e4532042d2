//! k3s upgrades keep pods running, and roll back on failure.

use std::fs;
use std::path::PathBuf;

use hepto_tests::{
    Lab, Node, find_by, isolated, isolated_for, minutes, replace_file, sha256, stand_in,
    stored_path, until, write_etcd_database,
};
use rusqlite::Connection;
use serde_json::Value;

use crate::{
    PROGRAM, TIMEOUT, add_setting, inject_faults, k3s, node_path, start_count, start_with_pod,
    stop_node, wait_for_pid, wait_for_start, wait_for_state,
};

/// A short upgrade timeout, for tests that wait for it to expire.
const UPGRADE_TIMEOUT: &str = "upgrade_timeout = \"15s\"";

/// A single ready server with a pod, running a private copy of the stand-in.
struct Server {
    node: Node,
    /// The configured binary. It is in the storage directory, which is hidden from the node.
    program: PathBuf,
    pod: u32,
    _lab: Lab,
}

impl Server {
    fn new() -> Server {
        let lab = Lab::new(PROGRAM);
        let spec = lab.spec(1, "mars");
        let dir = spec.storage.join("bin");
        let program = dir.join("k3s");
        let mut node = lab.node(&lab.home(1), spec.with_k3s(&program));
        fs::create_dir(&dir).expect("directory");
        fs::copy(stand_in(PROGRAM), &program).expect("a copy of the stand-in");
        let pod = start_with_pod(&mut node);
        Server {
            node,
            program,
            pod,
            _lab: lab,
        }
    }

    /// Replaces the binary with another version, as a package manager does.
    fn replace(&self, version: &str) {
        // Bytes after the sections of an ELF file are ignored.
        let mut content = fs::read(stand_in(PROGRAM)).expect("the stand-in");
        content.extend_from_slice(version.as_bytes());
        replace_file(&self.program, &content);
    }

    /// Injects a fault that applies only to the currently installed binary.
    fn inject_fault(&self, word: &str) {
        let digest = sha256(&self.program);
        inject_faults(&self.node, &format!("leave-children\n{word} {digest}\n"));
    }

    /// Returns the path in the store from which the installed binary must run.
    fn stored(&self) -> PathBuf {
        stored_path(&self.node.spec.storage, &self.program)
    }

    /// Installs a k3s that never becomes ready, and shortens the wait for it.
    fn install_hanging_k3s(&self) {
        add_setting(&self.node, "k3s", UPGRADE_TIMEOUT);
        self.replace("hangs");
        self.inject_fault("hang");
    }

    /// Returns the executable of the running k3s.
    fn running_binary(&self, k3s: &Value) -> PathBuf {
        let link = format!("/proc/{}/exe", k3s["pid"]);
        fs::read_link(link).expect("k3s runs")
    }

    fn assert_pod_survived(&self) {
        assert_eq!(
            wait_for_pid(&self.node, "pod"),
            self.pod,
            "the pod keeps running"
        );
    }

    /// Whether `status` reports a failed upgrade.
    fn upgrade_failed(&self) -> bool {
        self.node.problem("E-K3S-UPGRADE").is_some()
    }

    fn wait_for_rollback(&self) -> Value {
        let mut status = self.node.wait_for_status(TIMEOUT, "rollback", |status| {
            let failure = find_by(&status["problems"], "code", "E-K3S-UPGRADE");
            failure.is_some() && status["k3s"]["ready"] == true
        });
        status["k3s"].take()
    }
}

/// The stand-in exits if it gets a setting that its version does not know, or lacks one that it
/// needs.
#[test]
fn each_k3s_version_gets_the_settings_it_needs() {
    isolated(|| {
        let server = Server::new();
        server.replace("\nk3s=v1.33.4+k3s1");
        server.node.reload();
        let nodes = server.node.kubectl(&["get", "nodes"]).unwrap();
        assert!(nodes.contains("v1.33.4+k3s1"), "{nodes}");

        // The unpacked files of the last two versions stay, and those of the first, which pods
        // still use.
        let unpacked = || {
            let entries = fs::read_dir(node_path(&server.node, "rancher/data")).expect("directory");
            let names = entries.flatten().map(|entry| entry.file_name());
            names.filter(|name| name.len() == 64).count()
        };
        for version in ["v1.34.1", "v1.34.2"] {
            server.replace(&format!("\nk3s={version}+k3s1"));
            server.node.reload();
            until(TIMEOUT, "older unpacked versions are removed", || {
                unpacked() == 3
            });
        }
        stop_node(server.node);
    });
}

/// A kubelet must not be newer than its API server.
#[test]
fn agent_upgrades_after_its_master() {
    isolated(|| {
        let lab = Lab::new(PROGRAM);
        let node = |(number, name): (u8, &str)| {
            let program = lab.directory.join(format!("k3s-{name}"));
            fs::copy(stand_in(PROGRAM), &program).expect("a copy of the stand-in");
            let spec = lab.spec(number, name).with_master("mars");
            let mut node = lab.node(&lab.home(number), spec.with_k3s(&program));
            node.start();
            (node, program)
        };
        let nodes = [(1, "mars"), (2, "venus")].map(node);
        let [(mars, _), (venus, _)] = &nodes;
        wait_for_state(mars, "ready");
        wait_for_state(venus, "ready");
        let upgrade = |(node, program): &(Node, PathBuf)| {
            let mut content = fs::read(stand_in(PROGRAM)).expect("the stand-in");
            content.extend_from_slice(b"\nk3s=v1.37.0+k3s1");
            replace_file(program, &content);
            node.reload();
        };
        upgrade(&nodes[1]);
        until(TIMEOUT, "venus reports that it waits for mars", || {
            k3s(venus).is_ok_and(|k3s| {
                let detail = k3s["detail"].to_string();
                k3s["ready"] == true && detail.contains("mars has Kubernetes 1.37 too")
            })
        });
        assert_eq!(start_count(venus), 1);
        upgrade(&nodes[0]);
        wait_for_start(venus, 2);
        wait_for_state(venus, "ready");
        for (node, _) in nodes.into_iter().rev() {
            stop_node(node);
        }
    });
}

#[test]
fn upgrade_keeps_pods_running() {
    isolated(|| {
        let server = Server::new();
        let before = wait_for_state(&server.node, "ready");
        assert_eq!(server.running_binary(&before), server.stored());
        server.replace("second");
        server.node.reload();
        let after = server.node.field("/k3s");
        assert_ne!(after["pid"], before["pid"]);
        assert_eq!(
            (&after["ready"], &after["upgrade"]),
            (&true.into(), &Value::Null)
        );
        assert_eq!(
            (start_count(&server.node), server.running_binary(&after)),
            (2, server.stored())
        );
        server.assert_pod_survived();
        assert!(!server.upgrade_failed());
        server.node.reload();
        assert_eq!(start_count(&server.node), 2, "once");
        stop_node(server.node);
    });
}

#[test]
fn upgrade_timeout_rolls_back_binary_and_datastore() {
    isolated_for(minutes(3), || {
        let server = Server::new();
        let data = Data::new(&server.node);
        data.write("before");
        let first = server.stored();
        server.install_hanging_k3s();
        let node = &server.node;
        std::thread::scope(|scope| {
            let reload = scope.spawn(|| node.run(&["reload", "--wait"]));
            wait_for_start(node, 2);
            data.write("by the new one");
            let outcome = reload.join().expect("join the reload thread");
            outcome.assert_fails(&["[E-K3S-UPGRADE]", " 15 s"]);
        });
        let rolled_back = server.wait_for_rollback();
        assert_eq!(server.running_binary(&rolled_back), first);
        assert_eq!(
            (start_count(node), data.read()),
            (3, vec!["before".to_owned()])
        );
        server.assert_pod_survived();
        // Neither a reload nor a supervisor crash retries the failed upgrade.
        // A known failure does not fail the reload.
        node.reload();
        assert_eq!((start_count(node), server.upgrade_failed()), (3, true));
        // A changed setting may fix the failure, so it triggers a retry.
        inject_faults(node, "leave-children\n");
        node.edit_config(UPGRADE_TIMEOUT, "args = [\"--node-label=a=b\"]");
        server.node.reload();
        let after = node.field("/k3s");
        assert_eq!(server.running_binary(&after), server.stored());
        assert!(!server.upgrade_failed());
        server.assert_pod_survived();
        stop_node(server.node);
    });
}

#[test]
fn crash_loop_rolls_back_before_the_timeout() {
    isolated(|| {
        let mut server = Server::new();
        // The default timeout is longer than the crash loop takes.
        let first = server.stored();
        server.replace("crashes");
        server.inject_fault("crash-loop");
        let node = &server.node;
        node.run(&["reload"]).success();
        wait_for_start(node, 2);
        // A crash before this point would roll back the supervisor's reload.
        node.wait_for_field("/on_trial", false);
        // A supervisor crash during the upgrade does not affect the rollback.
        server.node.crash();
        server.node.start();
        let rolled_back = server.wait_for_rollback();
        assert_eq!(server.running_binary(&rolled_back), first);
        let is_crash_loop = |line: &str| line.contains("E-K3S-UPGRADE") && line.contains("5 times");
        let log = server.node.log();
        assert!(log.lines().any(is_crash_loop), "{log}");
        server.assert_pod_survived();
        stop_node(server.node);
    });
}

#[test]
fn binary_replaced_while_stopped_is_also_rolled_back() {
    isolated(|| {
        let mut server = Server::new();
        server.node.shut_down();
        let first = server.stored();
        server.install_hanging_k3s();
        server.node.start();
        let rolled_back = server.wait_for_rollback();
        assert_eq!(server.running_binary(&rolled_back), first);
        stop_node(server.node);
    });
}

#[test]
fn replaced_binary_is_not_used_before_a_reload_even_after_a_crash() {
    isolated(|| {
        let server = Server::new();
        let first = server.stored();
        server.replace("second");
        let copy = node_path(&server.node, "upgrade/state.db");
        inject_faults(&server.node, "leave-children\ncrash\n");
        wait_for_start(&server.node, 2);
        let after = wait_for_state(&server.node, "ready");
        assert_eq!(
            (server.running_binary(&after), copy.exists()),
            (first, false)
        );
        // The reload starts the upgrade, and backs up the datastore first.
        server.node.reload();
        let after = server.node.field("/k3s");
        assert_eq!(
            (server.running_binary(&after), copy.exists()),
            (server.stored(), true)
        );
        server.assert_pod_survived();
        stop_node(server.node);
    });
}

/// Upgrades to a k3s that hangs. `while_trying` runs after it has started; `misbehaviour` is for
/// the previous k3s from then on.
fn failed_upgrade(server: &Server, misbehaviour: &str, while_trying: impl FnOnce()) {
    let node = &server.node;
    let previous = sha256(&server.program);
    server.install_hanging_k3s();
    node.run(&["reload"]).success();
    wait_for_start(node, 2);
    let new = sha256(&server.program);
    inject_faults(node, &format!("hang {new}\n{misbehaviour} {previous}\n"));
    while_trying();
    node.wait_for_problem("E-K3S-ROLLBACK", TIMEOUT);
}

/// Checks that the new k3s stays, and that the diagnostic clears once it is ready.
fn recovers_with_the_new_k3s(server: Server, total_starts: u64) {
    let node = &server.node;
    inject_faults(node, "");
    let k3s = wait_for_state(node, "ready");
    assert_eq!(
        (server.running_binary(&k3s), start_count(node)),
        (server.stored(), total_starts)
    );
    assert_eq!(node.problem("E-K3S-ROLLBACK"), None);
    assert!(!server.upgrade_failed());
    stop_node(server.node);
}

#[test]
fn no_rollback_after_etcd_has_upgraded_its_data() {
    isolated(|| {
        let server = Server::new();
        let database = node_path(&server.node, "rancher/server/db/etcd/member/snap/db");
        write_etcd_database(&database, "3.6.0");
        failed_upgrade(&server, "crash-loop", || {
            write_etcd_database(&database, "3.7.0")
        });
        let refusal = server.node.problem("E-K3S-ROLLBACK").expect("reported");
        let what = refusal["what"].to_string();
        assert!(what.contains("3.6") && what.contains("3.7"), "{refusal}");
        recovers_with_the_new_k3s(server, 3);
    });
}

#[test]
fn rollback_that_etcd_rejects_does_not_crash_loop() {
    isolated(|| {
        let server = Server::new();
        failed_upgrade(&server, "old-etcd", || ());
        recovers_with_the_new_k3s(server, 4);
    });
}

#[test]
fn rollback_that_etcd_rejects_is_abandoned_when_k3s_hangs() {
    isolated(|| {
        let server = Server::new();
        failed_upgrade(&server, "old-etcd-hangs", || ());
        recovers_with_the_new_k3s(server, 4);
    });
}

/// A test table in k3s's datastore.
struct Data(PathBuf);

impl Data {
    fn new(node: &Node) -> Data {
        let dir = node_path(node, "rancher").join("server/db");
        fs::create_dir_all(&dir).expect("datastore directory");
        let data = Data(dir.join("state.db"));
        let created = data
            .open()
            .execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE mark (word TEXT NOT NULL);");
        created.expect("a table");
        data
    }

    fn open(&self) -> Connection {
        let connection = Connection::open(&self.0).expect("the datastore");
        let result = connection.busy_timeout(TIMEOUT);
        result.expect("set the busy timeout");
        connection
    }

    fn write(&self, word: &str) {
        let written = self.open().execute("INSERT INTO mark VALUES (?1)", [word]);
        written.expect("a row");
    }

    fn read(&self) -> Vec<String> {
        let connection = self.open();
        let mut rows = connection
            .prepare("SELECT word FROM mark")
            .expect("the table is there");
        let args = rows.query_map([], |row| row.get(0)).expect("rows");
        args.collect::<Result<_, _>>().expect("words")
    }
}

#[test]
fn identical_binary_does_not_restart_k3s() {
    isolated(|| {
        let server = Server::new();
        let before = server.node.field("/k3s");
        // Same contents, new inode.
        let content = fs::read(&server.program).expect("the program");
        replace_file(&server.program, &content);
        server.node.reload();
        assert_eq!(server.node.field("/k3s/pid"), before["pid"]);
        stop_node(server.node);
    });
}
