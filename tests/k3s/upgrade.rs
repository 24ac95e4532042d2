//! Another k3s takes the place of the one that runs; pods live on, and there is a way back.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use hepto_tests::{
    Lab, Node, Recipe, isolated, isolated_for, replace_file, sha256, stand_in, stored, until,
    within, write_etcd_database,
};
use rusqlite::Connection;
use serde_json::Value;

use crate::{PROGRAM, SOON, control, end, folder, k3s, pid_in, problem, reaches, reloaded, starts};

/// What a new k3s may take, in the tests that have to wait for it.
const TIMEOUT: &str = "upgrade_timeout = \"10s\"";

/// A server alone whose k3s is a file of its own; ready, with a pod.
struct Server {
    node: Node,
    /// What its config names: below the storage, which is hidden from the node.
    program: PathBuf,
    pod: u32,
    _lab: Lab,
}

impl Server {
    fn new() -> Server {
        let lab = Lab::new(PROGRAM);
        let recipe = lab.recipe(1, "mars").without("k3s");
        let folder = recipe.storage.join("bin");
        let program = folder.join("k3s");
        let binary = format!("binary = {program:?}");
        let recipe = recipe.with("k3s", &binary).with("k3s", TIMEOUT);
        let mut node = lab.node(&lab.home(1), recipe);
        fs::create_dir(&folder).expect("a folder");
        fs::copy(stand_in(PROGRAM), &program).expect("a copy of the stand-in");
        node.start();
        reaches(&node, "ready");
        control(&node, "leave-children\n");
        let pod = pid_in(&node, "pod");
        Server {
            node,
            program,
            pod,
            _lab: lab,
        }
    }

    /// Another version in the program's place, as a package puts it there.
    fn replace(&self, version: &str) {
        // What follows an ELF file's sections is nobody's.
        let mut content = fs::read(stand_in(PROGRAM)).expect("the stand-in");
        content.extend_from_slice(version.as_bytes());
        replace_file(&self.program, &content);
    }

    /// Has the program that lies there now, and no other, misbehave by this word.
    fn spoil(&self, word: &str) {
        let digest = sha256(&self.program);
        control(&self.node, &format!("leave-children\n{word} {digest}\n"));
    }

    /// Where the program that lies there now has to be started from.
    fn stored(&self) -> PathBuf {
        stored(&self.node.recipe.storage, &self.program)
    }

    /// `reload --wait`: whether it went well, and what was said.
    fn reload(&self) -> (bool, String) {
        let output = self.node.ask(&["reload", "--wait"]);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.success(), said)
    }

    /// The program that k3s runs from.
    fn runs(&self, k3s: &Value) -> PathBuf {
        let link = format!("/proc/{}/exe", k3s["pid"]);
        fs::read_link(link).expect("k3s runs")
    }

    fn pod_lives(&self) {
        assert_eq!(pid_in(&self.node, "pod"), self.pod, "the pod lives on");
    }

    /// Whether status names a failed upgrade.
    fn failed(&self) -> bool {
        let status = self.node.status().expect("it runs");
        let problems = status["problems"].as_array().expect("a list");
        problems
            .iter()
            .any(|problem| problem["code"] == "E-K3S-UPGRADE")
    }

    fn gives_up(&self) -> Value {
        let ask = || match (k3s(&self.node)?, self.failed()) {
            (k3s, true) if k3s["ready"] == true => Ok(k3s),
            (k3s, _) => Err(format!("{k3s}\n{}", self.node.log())),
        };
        let patience = 2 * SOON;
        within::<_, String>(patience, "the earlier k3s is ready again", ask).0
    }
}

/// The stand-in ends when it is told what a k3s of its version does not know, or not told what it needs.
#[test]
fn each_k3s_is_told_what_its_version_needs() {
    isolated_for(3 * SOON, || {
        let server = Server::new();
        server.replace("\nk3s=v1.33.4+k3s1");
        let (well, said) = server.reload();
        assert!(well, "{said}\n{}", server.node.log());
        let nodes = server.node.ask(&["kubectl", "get", "nodes"]);
        let nodes = String::from_utf8_lossy(&nodes.stdout).into_owned();
        assert!(nodes.contains("v1.33.4+k3s1"), "{nodes}");

        // Of what each has unpacked, that of the last two stays, and that of the first, from which pods run.
        let unpacked = || {
            let entries = fs::read_dir(folder(&server.node, "rancher/data")).expect("a folder");
            let names = entries.flatten().map(|entry| entry.file_name());
            names.filter(|name| name.len() == 64).count()
        };
        for version in ["v1.34.1", "v1.34.2"] {
            server.replace(&format!("\nk3s={version}+k3s1"));
            let (well, said) = server.reload();
            assert!(well, "{said}\n{}", server.node.log());
            until(SOON, "the others are gone", || unpacked() == 3);
        }
        end(server.node);
    });
}

/// No kubelet may be newer than the API server that it asks.
#[test]
fn an_agent_gets_a_newer_kubernetes_after_its_master() {
    isolated_for(5 * SOON, || {
        let lab = Lab::new(PROGRAM);
        let node = |(number, name): (u8, &str)| {
            let program = lab.directory.join(format!("k3s-{name}"));
            fs::copy(stand_in(PROGRAM), &program).expect("a copy of the stand-in");
            let recipe = Recipe {
                master: "mars".into(),
                ..lab.recipe(number, name).without("k3s")
            };
            let recipe = recipe.with("k3s", &format!("binary = {program:?}"));
            let mut node = lab.node(&lab.home(number), recipe);
            node.start();
            (node, program)
        };
        let nodes = [(1, "mars"), (2, "venus")].map(node);
        let [(mars, _), (venus, _)] = &nodes;
        reaches(mars, "ready");
        reaches(venus, "ready");
        let upgrade = |(node, program): &(Node, PathBuf)| {
            let mut content = fs::read(stand_in(PROGRAM)).expect("the stand-in");
            content.extend_from_slice(b"\nk3s=v1.37.0+k3s1");
            replace_file(program, &content);
            reloaded(node);
        };
        upgrade(&nodes[1]);
        until(SOON, "venus says for whom it waits", || {
            k3s(venus).is_ok_and(|k3s| {
                let detail = k3s["detail"].to_string();
                k3s["ready"] == true && detail.contains("mars has Kubernetes 1.37 too")
            })
        });
        assert_eq!(starts(venus), 1);
        upgrade(&nodes[0]);
        until(SOON, "venus follows", || starts(venus) == 2);
        reaches(venus, "ready");
        for (node, _) in nodes.into_iter().rev() {
            end(node);
        }
    });
}

#[test]
fn a_new_k3s_takes_over_and_pods_live_on() {
    isolated_for(2 * SOON, || {
        let server = Server::new();
        let before = reaches(&server.node, "ready");
        assert_eq!(server.runs(&before), server.stored());
        server.replace("second");
        let (well, said) = server.reload();
        assert!(well, "{said}\n{}", server.node.log());
        let after = k3s(&server.node).expect("it runs");
        assert_ne!(after["pid"], before["pid"]);
        assert_eq!(
            (&after["ready"], &after["upgrade"]),
            (&true.into(), &Value::Null)
        );
        assert_eq!(
            (starts(&server.node), server.runs(&after)),
            (2, server.stored())
        );
        server.pod_lives();
        assert!(!server.failed());
        assert!(server.reload().0);
        assert_eq!(starts(&server.node), 2, "once");
        end(server.node);
    });
}

#[test]
fn one_that_is_not_ready_in_time_gives_its_place_back_with_the_data() {
    isolated_for(4 * SOON, || {
        let server = Server::new();
        let data = Data::of(&server.node);
        data.write("before");
        let first = server.stored();
        server.replace("hangs");
        server.spoil("hang");
        let node = &server.node;
        std::thread::scope(|scope| {
            let reload = scope.spawn(|| server.reload());
            until(SOON, "the new k3s is started", || starts(node) == 2);
            data.write("by the new one");
            let (well, said) = reload.join().expect("the reload ends");
            assert!(!well && said.contains("[E-K3S-UPGRADE]"), "{said}");
            assert!(said.contains("not ready within 10 s"), "{said}");
        });
        let back = server.gives_up();
        assert_eq!(server.runs(&back), first);
        assert_eq!((starts(node), data.read()), (3, vec!["before".to_owned()]));
        server.pod_lives();
        // Never a loop: neither by a reload nor by a crash of the supervisor.
        assert!(server.reload().0, "what failed before is no news");
        assert_eq!((starts(node), server.failed()), (3, true));
        // Another setting may be what it lacked.
        control(node, "leave-children\n");
        let text = fs::read_to_string(&node.config).expect("the config file");
        let text = text.replace(
            TIMEOUT,
            &format!("{TIMEOUT}\nargs = [\"--node-label=a=b\"]"),
        );
        fs::write(&node.config, text).expect("the config file");
        let (well, said) = server.reload();
        assert!(well, "{said}\n{}", node.log());
        let after = k3s(node).expect("it runs");
        assert_eq!(server.runs(&after), server.stored());
        assert!(!server.failed());
        server.pod_lives();
        end(server.node);
    });
}

#[test]
fn one_that_ends_again_and_again_gives_its_place_back_at_once() {
    isolated_for(4 * SOON, || {
        let mut server = Server::new();
        // Longer than the ends take.
        let text = fs::read_to_string(&server.node.config).expect("the config file");
        fs::write(&server.node.config, text.replace(TIMEOUT, "")).expect("the config file");
        let first = server.stored();
        server.replace("crashes");
        server.spoil("crash-loop");
        let node = &server.node;
        let asked = node.ask(&["reload"]);
        assert!(
            asked.status.success(),
            "{}",
            String::from_utf8_lossy(&asked.stderr)
        );
        until(SOON, "the new k3s is started", || starts(node) == 2);
        // Before that, the program from before the reload would take over.
        until(SOON, "the reload is over", || {
            node.status()
                .is_ok_and(|status| status["on_trial"] == false)
        });
        // A supervisor that dies in the middle is none the wiser, and neither is its next one.
        server.node.crash();
        server.node.start();
        let back = server.gives_up();
        assert_eq!(server.runs(&back), first);
        assert!(
            server.node.log().contains("ended 5 times"),
            "{}",
            server.node.log()
        );
        server.pod_lives();
        end(server.node);
    });
}

#[test]
fn a_program_that_was_replaced_while_the_node_was_stopped_is_tried_too() {
    isolated_for(4 * SOON, || {
        let mut server = Server::new();
        assert!(server.node.stop(SOON).success(), "{}", server.node.log());
        let first = server.stored();
        server.replace("hangs");
        server.spoil("hang");
        server.node.start();
        let back = server.gives_up();
        assert_eq!(server.runs(&back), first);
        end(server.node);
    });
}

#[test]
fn a_program_that_was_replaced_is_not_started_before_a_reload_though_k3s_crashes() {
    isolated_for(2 * SOON, || {
        let server = Server::new();
        let first = server.stored();
        server.replace("second");
        let copy = folder(&server.node, "upgrade/state.db");
        control(&server.node, "leave-children\ncrash\n");
        until(SOON, "k3s is started again", || starts(&server.node) == 2);
        let after = reaches(&server.node, "ready");
        assert_eq!((server.runs(&after), copy.exists()), (first, false));
        // Then it is tried, with the datastore from before it kept.
        let (well, said) = server.reload();
        assert!(well, "{said}\n{}", server.node.log());
        let after = k3s(&server.node).expect("it runs");
        assert_eq!(
            (server.runs(&after), copy.exists()),
            (server.stored(), true)
        );
        server.pod_lives();
        end(server.node);
    });
}

/// Upgrades to a k3s that hangs. `while_trying` runs after it has started; `misbehaviour` is for the previous k3s from then on.
fn failed_upgrade(server: &Server, misbehaviour: &str, while_trying: impl FnOnce()) {
    let node = &server.node;
    let previous = sha256(&server.program);
    server.replace("hangs");
    server.spoil("hang");
    assert!(node.ask(&["reload"]).status.success());
    until(SOON, "the new k3s is started", || starts(node) == 2);
    let new = sha256(&server.program);
    control(node, &format!("hang {new}\n{misbehaviour} {previous}\n"));
    while_trying();
    until(2 * SOON, "the rollback is refused", || {
        problem(node, "E-K3S-ROLLBACK").is_some()
    });
}

/// The new k3s stays, and the diagnostic goes when it becomes ready.
fn recovers_with_the_new_k3s(server: Server, total_starts: u64) {
    let node = &server.node;
    control(node, "");
    let k3s = reaches(node, "ready");
    assert_eq!(
        (server.runs(&k3s), starts(node)),
        (server.stored(), total_starts)
    );
    assert_eq!(problem(node, "E-K3S-ROLLBACK"), None);
    assert!(!server.failed());
    end(server.node);
}

#[test]
fn no_rollback_after_etcd_has_upgraded_its_data() {
    isolated_for(4 * SOON, || {
        let server = Server::new();
        let database = folder(&server.node, "rancher/server/db/etcd/member/snap/db");
        write_etcd_database(&database, "3.6.0");
        failed_upgrade(&server, "crash-loop", || {
            write_etcd_database(&database, "3.7.0")
        });
        let refusal = problem(&server.node, "E-K3S-ROLLBACK").expect("reported");
        assert!(
            refusal["what"].to_string().contains("3.6 to 3.7"),
            "{refusal}"
        );
        recovers_with_the_new_k3s(server, 3);
    });
}

#[test]
fn rollback_that_etcd_rejects_does_not_crash_loop() {
    isolated_for(4 * SOON, || {
        let server = Server::new();
        failed_upgrade(&server, "old-etcd", || ());
        recovers_with_the_new_k3s(server, 4);
    });
}

#[test]
fn rollback_that_etcd_rejects_is_abandoned_when_k3s_hangs() {
    isolated_for(4 * SOON, || {
        let server = Server::new();
        failed_upgrade(&server, "old-etcd-hangs", || ());
        recovers_with_the_new_k3s(server, 4);
    });
}

/// A table of ours in k3s's datastore.
struct Data(PathBuf);

impl Data {
    fn of(node: &Node) -> Data {
        let folder = folder(node, "rancher").join("server/db");
        fs::create_dir_all(&folder).expect("the datastore's folder");
        let data = Data(folder.join("state.db"));
        let made = data
            .open()
            .execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE mark (word TEXT NOT NULL);");
        made.expect("a table");
        data
    }

    fn open(&self) -> Connection {
        let connection = Connection::open(&self.0).expect("the datastore");
        let patient = connection.busy_timeout(Duration::from_secs(10));
        patient.expect("a time limit");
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
        let words = rows.query_map([], |row| row.get(0)).expect("rows");
        words.collect::<Result<_, _>>().expect("words")
    }
}

#[test]
fn a_k3s_that_is_the_same_is_left_alone() {
    isolated(|| {
        let server = Server::new();
        let before = k3s(&server.node).expect("it runs");
        // The same content in a file of its own.
        let content = fs::read(&server.program).expect("the program");
        replace_file(&server.program, &content);
        assert!(server.reload().0);
        assert_eq!(k3s(&server.node).expect("it runs")["pid"], before["pid"]);
        end(server.node);
    });
}
