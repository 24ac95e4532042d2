//! `takeover` after the loss of the only master, which is also the only anchor and runs the pod.

mod guide;
mod new_keys;
mod old_snapshot;

use std::fs;
use std::path::Path;
use std::process::Command;

use hepto_lab::{Home, LAN};
use hepto_tests::{
    Filter, Machine, Node, Outcome, Transactions, assert_contains, isolated_for, minutes,
    serve_dns, shell, until, wait_for_mesh, within,
};
use serde_json::json;

use super::application::{DATA, journal, selected_node};
use super::fixture::{Cluster, NODES, OFFER, text};
use super::{OPERATION_TIMEOUT, TEST_TIMEOUT};
use crate::k3s_node::{generate_operator_key, node_path, with_k3s};
use crate::master_snapshot::{create_master_snapshot, wait_for_copies};

/// A machine on which the master is taken over.
struct Site {
    master: Node,
}

impl Site {
    fn new(cluster: &Cluster, name: &str, home: &std::sync::Arc<Home>) -> Site {
        shell(
            home.space(),
            &format!("ip route replace default via 192.168.77.254 dev {LAN}"),
        );
        let master = Machine::new(&cluster.lab, name, home.clone()).node("mars");
        Site { master }
    }

    fn command(&self, key: &Path, options: &[&str]) -> Command {
        let mut command = self.master.command(&["takeover", "--identity"]);
        command.arg(key).args(options);
        command
            .arg("--out")
            .arg(self.master.config.parent().expect("a directory"));
        command.arg("--storage").arg(&self.master.spec.storage);
        command
    }

    fn run(&self, key: &Path, options: &[&str]) -> Outcome {
        Outcome::in_space(self.master.home().space(), &mut self.command(key, options))
    }

    #[track_caller]
    fn assert_no_change(&self, key: &Path, options: &[&str], code: i32, output: &[&str]) {
        self.run(key, options).assert(code, output);
        assert!(!self.master.config.parent().expect("a directory").exists());
        assert_eq!(
            fs::read_dir(&self.master.spec.storage)
                .expect("a directory")
                .count(),
            0
        );
    }

    /// Kills a takeover as soon as `has_reached` is true.
    fn kill_when(&self, key: &Path, step: &str, mut has_reached: impl FnMut() -> bool) {
        let mut command = self.command(key, &["--yes"]);
        let mut child = self
            .master
            .home()
            .space()
            .spawn(&mut command)
            .expect("the command starts");
        until(OPERATION_TIMEOUT, step, || {
            let status = child.try_wait().expect("the child process exists");
            assert!(
                status.is_none_or(|status| status.success()),
                "{step}: {status:?}"
            );
            has_reached()
        });
        child.kill().expect("the child process exists");
        child.wait().expect("the child process exists");
        // A master that it has spawned survives, and the next run finds it only once it responds.
        let mut pgrep = Command::new("pgrep");
        let directory = self.master.config.parent().expect("a directory");
        pgrep.arg("-f").arg(directory);
        until(OPERATION_TIMEOUT, "no master is starting", || {
            Outcome::of(&mut pgrep).code == 1 || self.master.status().is_ok()
        });
    }

    fn shell(&self, script: &str) {
        shell(self.master.home().space(), script);
    }
}

#[test]
fn agent_takes_over_despite_kills_and_the_old_master_stops() {
    isolated_for(minutes(11), || {
        let mut cluster = Cluster::start_with(&NODES, |spec| {
            spec.with("backup", OFFER).with("limits", "pids = 3000")
        });
        cluster.lab.serve_dns_roots();
        serve_dns(cluster.lab.internet.space(), &["192.168.77.254"]);
        cluster.deploy_on("mars", &json!({}), &["data"]);
        cluster.wait_for_backups(DATA, &["pluto", "venus"]);
        create_master_snapshot(cluster.master());
        wait_for_copies(cluster.master(), &["pluto", "venus"]);
        // The key and the backup are newer than the snapshot.
        cluster.master().run(&["keys", "rotate", "--yes"]).success();
        cluster.wait_until_ready();
        let acknowledged = cluster.acknowledged();
        cluster.run_with_retries("backup blog");
        let old_directory = cluster.directory(DATA);
        let offline = Filter::offline(&cluster.lab.internet, cluster.master().home());

        let venus = cluster.node("venus");
        let key = &cluster.key;
        let site = Site::new(&cluster, "next", venus.home());
        let agent_config = || fs::read_to_string(&venus.config).unwrap();
        let peer_store = node_path(venus, "mesh/book");
        let stale_store = fs::read(&peer_store).unwrap();
        let preflight = format!("ip -n hepto-{}.mars.preflight address", cluster.lab.cluster);
        site.kill_when(key, "preflight holds the address", || {
            // On a busy machine, preflight can pass between two polls.
            shell(venus.home().space(), &format!("{preflight} || true")).contains("192.168.77.")
                || agent_config().contains("pids = 2000")
        });
        site.kill_when(key, "the limits are divided", || {
            agent_config().contains("pids = 2000")
        });
        // The reload that it has requested would close the connections of the next run.
        within(OPERATION_TIMEOUT, "no reload is pending", || {
            venus.run(&["reload"]).into_result()
        });
        wait_for_mesh(&cluster.nodes[1..]);
        site.kill_when(key, "the snapshot is restored", || {
            node_path(&site.master, "identity").exists()
        });
        wait_for_mesh(&cluster.nodes[1..]);
        site.kill_when(key, "the failover has started", || {
            let volumes = site.master.run(&["volume", "list", "--json"]).stdout;
            volumes.contains("\"step\"")
                || volumes.contains("\"primary\"") && !volumes.contains("\"primary\": \"mars\"")
        });
        let outcome = site.run(key, &["--yes"]);
        println!("{}", outcome.text);
        outcome.assert(0, &["blog", "reaches 3 of 3 nodes", "backup.space"]);
        assert_contains(agent_config(), &["pids = 2000"]);
        assert_contains(
            fs::read_to_string(&site.master.config).unwrap(),
            &["pids = 1000", "recipient"],
        );
        // Without --node, it selects the master among the two nodes.
        Outcome::in_space(
            venus.home().space(),
            &mut venus.command(&["kubectl", "get", "nodes"]),
        )
        .assert(0, &["pluto"]);

        let mut old = std::mem::replace(&mut cluster.nodes[0], site.master);
        let primary = selected_node(&cluster.persistent_volume(DATA)).to_owned();
        cluster.wait_for_write(&primary);
        assert_eq!(
            journal(&cluster.directory(DATA)).check_contains(&acknowledged),
            Ok(())
        );

        let late_writes = journal(&old_directory);
        drop(offline);
        assert!(!old.wait_for_exit(OPERATION_TIMEOUT).success());
        assert_contains(old.log(), &["E-MESH-MOVED"]);
        cluster.wait_until_ready();
        cluster.run_with_retries("backup blog");
        check_diverged_upload(&mut cluster, &old, &late_writes);

        // An agent with a full disk has not stored the new generation.
        let site = Site {
            master: cluster.nodes.remove(0),
        };
        site.master.run(&["stop"]).success();
        let stale = cluster.lab.directory.join("stale");
        fs::write(&stale, stale_store).unwrap();
        site.shell(&format!("mount --no-mtab --bind {stale:?} {peer_store:?}"));
        site.run(&cluster.key, &["--yes"])
            .assert(1, &["E-TAKEOVER-ALIVE", "has the data"]);
        cluster.nodes.iter_mut().for_each(Node::shut_down);
    });
}

/// Starts an agent in the storage of the old master.
fn check_diverged_upload(cluster: &mut Cluster, old: &Node, writes: &Transactions) {
    let mut spec = with_k3s(cluster.lab.spec(5, "ceres").with_master("mars"));
    spec.storage.clone_from(&old.spec.storage);
    spec.anchors = vec!["2001:db8:77::1:2".into()];
    let node = cluster.lab.node(old.home(), spec);
    cluster.nodes.push(node);
    cluster.restart("ceres");
    let (entry, _) = within(OPERATION_TIMEOUT, "ceres uploads the last writes", || {
        let mut history = cluster.master().volume_history(DATA)?.into_iter();
        let found =
            history.find(|entry| entry["kind"] == "diverged" && entry["primary"] == "ceres");
        found.ok_or("no diverged snapshot".to_owned())
    });
    let exported = cluster.extract(&format!("{DATA} --snapshot {}", text(&entry, "snapshot")));
    assert_eq!(journal(&exported).check_contains(writes), Ok(()));
}

#[test]
fn refusals_change_nothing_and_a_new_machine_takes_over() {
    isolated_for(minutes(11), || {
        let mut cluster = Cluster::start();
        cluster.lab.serve_dns_roots();
        let key = &cluster.key.clone();
        wait_for_mesh(&cluster.nodes);
        let agent = Site::new(&cluster, "agent", cluster.node("venus").home());
        agent.assert_no_change(key, &["--dry-run"], 1, &["E-TAKEOVER-SNAPSHOT"]);
        create_application(&cluster, "shop");
        cluster.create_namespace("cache", &json!({ "hepto-node/backup": "false" }));
        cluster.create_volume_on("mars", "cache/data", &json!({}));
        let snapshot = create_master_snapshot(cluster.master());
        wait_for_copies(cluster.master(), &["pluto", "venus"]);
        agent.assert_no_change(key, &["--dry-run"], 0, &["intact", "still responds"]);
        agent.assert_no_change(
            key,
            &["--yes", "--force"],
            1,
            &["E-TAKEOVER-ALIVE", "pluto"],
        );
        let new = Site::new(&cluster, "new", &cluster.lab.home(4));
        let from = &format!("--from={}", snapshot.display());
        new.assert_no_change(
            key,
            &[from, "--dry-run"],
            0,
            &["intact", "no key to verify"],
        );
        new.assert_no_change(
            key,
            &[from, "--yes", "--unproved"],
            1,
            &["E-TAKEOVER-ALIVE"],
        );
        check_bad_snapshots(&cluster, &agent, &snapshot);
        check_resources(key, &agent);
        // The snapshot lacks this one.
        create_application(&cluster, "wiki");

        cluster.nodes[2].shut_down();
        let offline = Filter::offline(&cluster.lab.internet, cluster.master().home());
        agent.assert_no_change(key, &["--yes"], 1, &["E-TAKEOVER-UNREACHABLE", "pluto"]);
        agent.assert_no_change(key, &["--force"], 2, &["E-TAKEOVER-ASK"]);
        cluster.nodes[2].start();
        new.assert_no_change(key, &["--yes"], 1, &["E-TAKEOVER-SNAPSHOT", "--from"]);
        new.assert_no_change(
            key,
            &[from, "--yes"],
            1,
            &["E-TAKEOVER-SNAPSHOT", "--unproved"],
        );
        check_disk_chosen_in_the_dialog(key, &new, from);
        new.run(key, &[from, "--yes", "--unproved"]).assert(
            0,
            &[
                "W-TAKEOVER-SYSTEMD",
                "shop: restored",
                "wiki: restored",
                "[W-VOLUME-LOST] cache/data",
            ],
        );
        let config = fs::read_to_string(&new.master.config).unwrap();
        for anchor in &cluster.master().spec.anchors {
            assert!(!config.contains(&format!("{anchor:?}")), "{config}");
        }
        let mut old = std::mem::replace(&mut cluster.nodes[0], new.master);
        cluster.wait_until_ready();
        for name in ["shop/data", "wiki/data"] {
            assert_eq!(
                fs::read_to_string(cluster.directory(name).join("file")).unwrap(),
                name
            );
        }
        // A second administrator comes too late.
        agent.assert_no_change(key, &["--yes"], 1, &["E-TAKEOVER-ALIVE"]);
        drop(offline);
        assert!(!old.wait_for_exit(OPERATION_TIMEOUT).success());
        stop(cluster);
    });
}

/// Creates a volume on the master, and backs it up.
fn create_application(cluster: &Cluster, namespace: &str) {
    let name = format!("{namespace}/data");
    cluster.create_namespace(namespace, &json!({}));
    fs::write(
        cluster
            .create_volume_on("mars", &name, &json!({}))
            .join("file"),
        &name,
    )
    .expect("write the file");
    cluster.wait_for_backups(&name, &["pluto", "venus"]);
    cluster.run_with_retries(&format!("backup {namespace}"));
}

fn check_bad_snapshots(cluster: &Cluster, site: &Site, snapshot: &Path) {
    let key = &cluster.key;
    let dry_run = &["--dry-run"];
    let (other_key, _) = generate_operator_key(&cluster.lab, "other.key");
    site.assert_no_change(&other_key, dry_run, 1, &["E-RESTORE-KEY"]);

    let name = snapshot
        .file_name()
        .expect("a UTF-8 path")
        .to_str()
        .expect("a UTF-8 path");
    let bytes = fs::read(snapshot).expect("read the file");
    let [local, remote] = ["venus", "pluto"].map(|node| node_path(cluster.node(node), "snapshots"));
    let newer = remote.join("mars-20990101T000000Z.age");
    for (content, error) in [
        (&bytes[..bytes.len() / 2], "E-RESTORE-DAMAGED"),
        (&bytes, "renamed"),
    ] {
        fs::write(&newer, content).expect("write the file");
        site.assert_no_change(key, dry_run, 1, &[error, &format!("--snapshot {name}")]);
    }

    // A complete snapshot of the same master, made with another cluster key.
    let forger = cluster.lab.directory.join("forger");
    fs::create_dir(&forger).expect("a directory");
    let master = cluster.master();
    cluster.lab.secret("forged.key", &"f".repeat(32));
    let config = fs::read_to_string(&master.config)
        .expect("read the file")
        .replace("/cluster.key", "/forged.key");
    let config = config.replace(
        master.spec.storage.to_str().expect("a UTF-8 path"),
        forger.to_str().expect("a UTF-8 path"),
    );
    fs::write(forger.join("mars.toml"), config).expect("write the file");
    site.shell(&format!(
        "cd {forger:?} && mkdir mars && age -d -i {key:?} {snapshot:?} | tar xz -C mars --strip-components=1 node && \
         {} snapshot now --config mars.toml --out forged.age",
        crate::PROGRAM
    ));
    let forged = forger.join("forged.age");
    fs::copy(&forged, &newer).expect("write the file");
    site.assert_no_change(key, dry_run, 1, &["E-RESTORE-PROOF"]);
    // The key is rejected before the datastore is read, so the damage at the end goes unnoticed.
    site.shell(&format!("truncate --size=-1 {forged:?}"));
    let from = format!("--from={}", forged.display());
    site.assert_no_change(
        key,
        &["--dry-run", "--unproved", &from],
        1,
        &["E-RESTORE-PROOF"],
    );

    // One intact copy suffices.
    fs::write(local.join(name), &bytes[..bytes.len() / 2]).expect("write the file");
    site.assert_no_change(key, &["--dry-run", "--snapshot", name], 0, &["intact"]);
    fs::write(local.join(name), &bytes).expect("write the file");
    fs::remove_file(newer).expect("remove the file");
}

fn check_resources(key: &Path, site: &Site) {
    let storage = &site.master.spec.storage;
    site.shell(&format!(
        "mount --no-mtab -t tmpfs -o size=1G tmpfs {storage:?}"
    ));
    site.assert_no_change(
        key,
        &["--dry-run"],
        1,
        &["E-TAKEOVER-RESOURCES", "--storage"],
    );
    let meminfo = storage.with_file_name("meminfo");
    site.shell(&format!(
        "umount --no-mtab {storage:?} && sed 's/^MemAvailable:.*/MemAvailable: 500000 kB/' /proc/meminfo >{meminfo:?} && \
         mount --no-mtab --bind {meminfo:?} /proc/meminfo"
    ));
    site.assert_no_change(key, &["--dry-run"], 1, &["E-TAKEOVER-RESOURCES", "memory"]);
    site.shell("umount --no-mtab /proc/meminfo");
}

fn check_disk_chosen_in_the_dialog(key: &Path, site: &Site, from: &str) {
    let small = site.master.spec.storage.with_file_name("small");
    site.shell(&format!(
        "mkdir {small:?} && mount --no-mtab -t tmpfs -o size=1G tmpfs {small:?}"
    ));
    let out = small.join("config");
    let line = format!(
        "{} takeover --identity {key:?} {from} --unproved --out {out:?}",
        crate::PROGRAM
    );
    let input = format!("yes\n4\n{}\n\n", small.display());
    let mut script = Command::new("sh");
    script.args([
        "-c",
        r#"printf %s "$0" | script -qec "$1" /dev/null"#,
        &input,
        &line,
    ]);
    let refusal = Outcome::in_space(site.master.home().space(), &mut script);
    refusal.assert(1, &["E-TAKEOVER-RESOURCES", &small.display().to_string()]);
    site.shell(&format!(
        "test ! -e {small:?}/mars/identity && umount --no-mtab {small:?}"
    ));
}

/// Stops a cluster whose master is not a child of the test.
fn stop(mut cluster: Cluster) {
    let master = cluster.nodes.remove(0);
    cluster.nodes.iter_mut().for_each(Node::shut_down);
    master.run(&["stop"]).success();
}
