//! `node move-storage` and `node adopt`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use hepto_tests::{
    Disk, Families, Lab, Lan, Node, Outcome, assert_contains, isolated, shell, until, wait_for_mesh,
};

use crate::{
    PAIR, PROGRAM, TIMEOUT, add_setting, cluster, node_path, server, start_all, start_ready,
    wait_for_ready_nodes,
};

/// One directory in each image, and one outside.
const PLACES: &str = "storage/pvc-1_blog_data agent/containerd/layer other";
const CREATE: &str = "head -c 20M /dev/zero >large; touch -d yesterday large; truncate -s 100M sparse; \
    echo data >file; chown 33:33 file; chmod 4750 file; ln file link; mknod whiteout c 0 0";
const DESCRIBE: &str = "stat -c '%n %F %a %u %h %s %Y %t:%T' *; stat -c %b sparse; cat file";

fn in_each_place(node: &Node, script: &str) -> String {
    let script = format!(
        "for place in {PLACES}; do cd /var/lib/rancher/k3s; mkdir -p $place; cd $place; {script}; done"
    );
    node.exec(&["sh", "-ec", &script])
        .expect("the script succeeds")
}

fn new_disk(lab: &Lab, node: &Node, size: &str) -> PathBuf {
    let path = lab.directory.join(size);
    Disk::with_size(&path, size).attach(node.home());
    path
}

fn run(node: &Node, verb: &str, directory: &Path, options: &[&str]) -> Outcome {
    node.run(
        &[
            &["node", verb, &directory.to_string_lossy(), "--yes"],
            options,
        ]
        .concat(),
    )
}

/// Kills a move once it has printed `text`.
fn kill_move_at(node: &Node, storage: &Path, text: &str) {
    let mut command = node.command(&["node", "move-storage", "--yes"]);
    kill_at(node, command.arg(storage), text);
}

fn kill_at(node: &Node, command: &mut Command, text: &str) {
    command.stderr(Stdio::piped());
    let mut child = node
        .home()
        .space()
        .spawn(command)
        .expect("the command starts");
    let mut lines = BufReader::new(child.stderr.take().expect("a pipe"))
        .lines()
        .map_while(Result::ok);
    let is_reached = lines
        .by_ref()
        .inspect(|line| println!("{line}"))
        .any(|line| line.contains(text));
    child.kill().expect("it is a child");
    child.wait().expect("it is a child");
    assert!(is_reached, "the command ended before: {text}");
}

#[test]
fn killed_move_continues_and_the_old_copy_starts_only_on_request() {
    isolated(|| {
        let (lab, mut node) = server();
        add_setting(&node, "limits", "disk = \"2G\"");
        add_setting(&node, "node", "volume_image = true");
        start_ready(&mut node);
        in_each_place(&node, CREATE);
        let old = node.spec.storage.clone();
        let old_config = fs::read(&node.config).unwrap();
        let new = new_disk(&lab, &node, "8G");
        let unmounted = lab.directory.join("unmounted");
        run(&node, "move-storage", &unmounted, &[]).assert_fails(&["not a directory"]);
        fs::create_dir(&unmounted).unwrap();
        run(&node, "move-storage", &unmounted, &[]).assert_fails(&["may not be mounted"]);
        run(&node, "move-storage", &new_disk(&lab, &node, "64M"), &[])
            .assert_fails(&["the copy needs"]);
        run(&node, "move-storage", &new, &["--dry-run"]).success();
        assert_eq!(fs::read_dir(&new).unwrap().count(), 1, "only lost+found");

        kill_move_at(&node, &new, "while the node runs");
        kill_move_at(&node, &new, "Verified");
        in_each_place(&node, "echo more >>file; rm large");
        let expected = in_each_place(&node, DESCRIBE);
        kill_move_at(&node, &new, "is stopping");
        kill_move_at(&node, &new, "while the node is stopped");
        run(&node, "move-storage", &new, &[]).assert(0, &["while the node runs", "rm -r"]);
        assert_eq!(in_each_place(&node, DESCRIBE), expected);
        assert!(new.join("mars/rancher/storage/volumes.img").exists());

        // The states before and after the edit of the config, which are too short for a signal.
        let staging = new.join(format!(".hepto-move.{}.mars", lab.cluster));
        for is_edited in [false, true] {
            node.run(&["stop"]).success();
            fs::create_dir(&staging).unwrap();
            fs::rename(new.join("mars"), staging.join("copy.verified")).unwrap();
            let mut code = "E-STORAGE-ABSENT";
            if !is_edited {
                fs::write(&node.config, &old_config).unwrap();
                code = "E-STORAGE-MOVED";
            }
            node.run(&["run"]).assert_fails(&[code]);
            let other_run = File::open(staging.join("copy.verified/identity")).unwrap();
            other_run.lock().unwrap();
            run(&node, "move-storage", &new, &[]).assert_fails(&["E-MOVE-BUSY"]);
            drop(other_run);
            run(&node, "move-storage", &new, &[]).assert(0, &["Finish the move"]);
        }
        // Another run has renamed the copy, and is starting the node.
        let other_run = File::open(new.join("mars/identity")).unwrap();
        other_run.lock().unwrap();
        run(&node, "move-storage", &new, &[]).assert_fails(&["E-MOVE-BUSY"]);
        drop(other_run);
        node.run(&["uninstall", "--purge", "--dry-run"])
            .assert(0, &["storage1/mars (an old copy"]);
        run(&node, "move-storage", &old, &["--force"]).assert_fails(&["already exists"]);

        run(&node, "adopt", &old, &["--old-copy"]).assert_fails(&["E-ADOPT-RUNNING"]);
        node.run(&["stop"]).success();
        run(&node, "adopt", &old, &[]).assert_fails(&["E-ADOPT-SUPERSEDED"]);
        run(&node, "adopt", &old, &["--old-copy", "--force"]).success();
        assert_eq!(in_each_place(&node, DESCRIBE), expected);
        node.run(&["stop"]).success();
        run(&node, "adopt", &new, &[]).assert_fails(&["E-ADOPT-SUPERSEDED"]);
    });
}

#[test]
fn move_lets_a_starting_node_mount_its_images_first() {
    isolated(|| {
        let (lab, mut node) = server();
        add_setting(&node, "node", "volume_image = true");
        start_ready(&mut node);
        node.shut_down();
        let new = new_disk(&lab, &node, "8G");
        let image = File::open(node_path(&node, "rancher/storage/volumes.img")).unwrap();
        image.lock().unwrap();
        node.start();
        until(TIMEOUT, "the node responds", || node.status().is_ok());
        kill_move_at(&node, &new, "Waiting for mars");

        drop(image);
        run(&node, "move-storage", &new, &[]).assert(0, &["while the node runs"]);
        node.run(&["stop"]).success();
    });
}

#[test]
fn move_waits_for_a_node_that_has_only_locked_its_storage() {
    isolated(|| {
        let (lab, mut node) = server();
        start_ready(&mut node);
        node.shut_down();
        let new = new_disk(&lab, &node, "8G");
        let lock = File::open(node_path(&node, "lock")).unwrap();
        lock.lock().unwrap();
        let mut command = node.command(&["node", "move-storage", "--yes", "--config"]);
        command.arg(&node.config).arg(&new);
        kill_at(&node, &mut command, "Waiting for process");

        drop(lock);
        run(&node, "move-storage", &new, &[]).success();
        node.run(&["stop"]).success();
    });
}

#[test]
fn clone_is_refused_while_its_original_runs_and_then_supersedes_it() {
    isolated(|| {
        let (lab, mut nodes) = cluster(&PAIR);
        start_all(&mut nodes);
        nodes[0].run(&["cluster", "lock", "--yes"]).success();
        add_setting(&nodes[1], "node", "# reloaded");
        nodes[1].reload();
        let key = lab.directory.join("overlay.key");
        let old_key = fs::read_to_string(&key).unwrap();
        nodes[0].run(&["keys", "rotate", "--yes"]).success();
        until(TIMEOUT, "the new key is saved", || {
            let saved = fs::read_to_string(node_path(&nodes[1], "saved-config.json")).unwrap();
            !saved.contains(old_key.trim())
        });
        fs::create_dir(lab.directory.join("etc")).unwrap();
        let clone = lab.node_at(
            &lab.home(3),
            lab.spec(3, "venus"),
            lab.directory.join("etc/venus.toml"),
        );
        fs::remove_file(&clone.config).unwrap();
        // The refusal leaves the original's address in the ARP cache.
        shell(
            clone.home().space(),
            "for link in /proc/sys/net/ipv4/neigh/*; do echo 500 >$link/base_reachable_time_ms; done",
        );
        let storage = &clone.spec.storage;
        run(&clone, "adopt", storage, &[]).assert_fails(&["E-ADOPT-STORAGE"]);
        Outcome::of(
            Command::new("cp")
                .arg("-a")
                .arg(nodes[1].spec.storage.join("venus"))
                .arg(storage),
        )
        .success();
        run(&clone, "adopt", storage, &[]).assert_fails(&["E-ADOPT-RUNNING"]);

        // The original is on another machine, where it cannot be marked.
        nodes[1].shut_down();
        let hidden = lab.directory.join("hidden");
        fs::rename(&nodes[1].spec.storage, &hidden).unwrap();
        fs::remove_file(&key).unwrap();
        run(&clone, "adopt", storage, &["--force", "--dry-run"]).success();
        assert!(!key.exists() && !clone.config.exists());
        let mut adopt = clone.command(&["node", "adopt", "--force", "--yes", "--config"]);
        kill_at(
            &clone,
            adopt.arg(&clone.config).arg(storage),
            "Starting venus",
        );
        for _ in 0..2 {
            run(&clone, "adopt", storage, &["--force"]).success();
        }
        assert_contains(fs::read_to_string(&clone.config).unwrap(), &["# reloaded"]);
        wait_for_ready_nodes(&nodes[0], &PAIR);
        clone.run(&["stop"]).success();
        fs::rename(&hidden, &nodes[1].spec.storage).unwrap();
        nodes[1].start();
        nodes[1].wait_for_log("E-MESH-MOVED", TIMEOUT);
        nodes[1].wait_for_exit(TIMEOUT);
        nodes[0].shut_down();
    });
}

#[test]
fn adoption_waits_for_a_node_that_starts_during_its_prompt() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        node.shut_down();
        let line = format!(
            "{PROGRAM} node adopt {} --config {}",
            node.spec.storage.display(),
            node.config.display()
        );
        let mut script = Command::new("script");
        script.args(["-qec", &line, "/dev/null"]);
        script.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut adopt = node.home().space().spawn(&mut script).unwrap();
        let mut lines = BufReader::new(adopt.stdout.take().unwrap())
            .lines()
            .map_while(Result::ok)
            .inspect(|line| println!("{line}"));
        assert!(lines.any(|line| line.contains("Start mars")));

        start_ready(&mut node);
        let mut input = adopt.stdin.take().unwrap();
        input.write_all(b"y\ny\n").unwrap();
        let output: String = lines.collect();
        assert!(adopt.wait().unwrap().success());
        assert_contains(output, &["already runs from this storage"]);
        node.shut_down();
    });
}

#[test]
fn storage_without_a_saved_config_starts_in_another_lan() {
    isolated(|| {
        let lab = Lab::new(PROGRAM);
        lab.serve_dns_roots();
        let mut nodes = lab.nodes_with(&PAIR, crate::with_k3s);
        start_all(&mut nodes);
        nodes[0].shut_down();
        fs::remove_file(node_path(&nodes[0], "saved-config.json")).unwrap();
        let lan = Lan::new(&lab, 1, "192.168.1");
        let machine = lan.machine(&lab, 2, Families::Ipv4);
        let master = machine.node("mars");
        let storage = &nodes[0].spec.storage;
        run(&master, "adopt", storage, &[]).assert_fails(&["--from FILE"]);
        let from = format!("--from={}", nodes[1].config.display());
        run(&master, "adopt", storage, &[&from, "--force"]).assert(0, &["W-ADOPT-SETTINGS"]);
        assert_contains(machine.config("mars"), &["192.168.1.254"]);
        wait_for_mesh([&master, &nodes[1]]);
        wait_for_ready_nodes(&master, &PAIR);
        nodes[1].shut_down();
        master.run(&["stop"]).success();
    });
}

#[test]
fn node_moves_off_a_disk_that_has_become_read_only() {
    isolated(|| {
        let lab = Lab::new(PROGRAM).with_disks();
        let mut node = lab.nodes_with(&["mars"], crate::with_k3s).remove(0);
        start_ready(&mut node);
        in_each_place(&node, "echo data >file; sync -f .");
        Disk::at(&node.spec.storage).unwrap().fail();
        let new = new_disk(&lab, &node, "8G");
        run(&node, "move-storage", &new, &[]).assert(0, &["W-MOVE-MARK"]);
        assert_eq!(in_each_place(&node, "cat file").matches("data").count(), 3);
        node.run(&["stop"]).success();
    });
}
