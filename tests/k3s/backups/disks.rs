//! An application on two disks, and disks that fail or are not mounted.

use std::fs;
use std::process::Command;

use hepto_tests::{
    Disk, Node, NodeSpec, Outcome, directory, ensure, isolated_for, local_path_volume, minutes,
    within,
};
use serde_json::{Value, json};

use super::OPERATION_TIMEOUT;
use super::application::{BLOG, DATA, STATEFUL_SETS, journal, stateful_set};
use super::fixture::{Cluster, NODES, OFFER, text};

/// The claim of class `bulk`.
const MEDIA: &str = "blog/media";
const FAILED_DISK: &str = "E-VOLUME-DISK";

/// Runs the application on venus, the only node with two disks. Returns its main and bulk disk.
fn start(has_images: bool) -> (Cluster, [Disk; 2]) {
    let [main, bulk] = ["ssd", "large"].map(|name| Disk::mount(&directory().join(name)));
    let cluster = Cluster::start_with(&NODES, |spec| {
        let spec = spec.with("backup", OFFER);
        if spec.name != "venus" {
            return spec;
        }
        let storage = main.path().into();
        NodeSpec { storage, ..spec }
            .with("node", &format!("bulk_storage = {:?}", bulk.path()))
            .with("node", &format!("volume_image = {has_images}"))
    });
    cluster.create_namespace(BLOG, &json!({}));
    cluster.create_volume(DATA, &json!({}));
    let [mut volume, mut claim] = local_path_volume(BLOG, "media", "venus");
    let source = &mut volume["spec"]["local"];
    source["path"] = text(source, "path")
        .replace("/storage/", "/storage/bulk/")
        .into();
    volume["spec"]["storageClassName"] = "bulk".into();
    claim["spec"]["storageClassName"] = "bulk".into();
    fs::create_dir(cluster.node("venus").volume_directory(&volume)).expect("a directory");
    for (path, object) in [
        ("/api/v1/namespaces/blog/persistentvolumeclaims", claim),
        ("/api/v1/persistentvolumes", volume),
        (STATEFUL_SETS, stateful_set("writer", &["media", "data"])),
    ] {
        cluster
            .api("POST", path, &object)
            .expect("the object is created");
    }
    cluster.wait_for_write("venus");
    for name in [DATA, MEDIA] {
        cluster.wait_for_backups(name, &["mars", "pluto"]);
    }
    cluster.run("backup blog");
    (cluster, [main, bulk])
}

fn problems(node: &Node) -> Vec<Value> {
    node.problems_about("").expect("a status")
}

/// Waits until a node has exactly one problem with this code, and returns it.
fn wait_for_code(node: &Node, code: &str) -> Value {
    let poll = || {
        let mut found = node.problems_about("")?;
        let all = format!("{found:#?}");
        found.retain(|problem| problem["code"] == code);
        ensure(found.len() == 1, all).map(|()| found.remove(0))
    };
    within(OPERATION_TIMEOUT, code, poll).0
}

fn unmount(node: &Node, disk: &Disk) {
    let mut command = Command::new("umount");
    Outcome::in_space(node.home().space(), command.arg("--lazy").arg(disk.path())).success();
}

fn assert_no_misleading_advice(node: &Node) {
    let all = format!("{:#?}", problems(node));
    println!("{}: {all}", node.name());
    for phrase in [
        "free ",
        "volume move",
        "W-VOLUME-MISSING",
        "E-BACKUP-",
        "W-BACKUP-DISK",
    ] {
        assert!(!all.contains(phrase), "{phrase}: {all}");
    }
}

/// Follows the advice of the problem about a disk of venus, and returns that problem.
fn fail_over(cluster: &Cluster, disk: &Disk) -> Value {
    let problem = wait_for_code(cluster.master(), FAILED_DISK);
    assert_eq!(wait_for_code(cluster.node("venus"), FAILED_DISK), problem);
    assert!(
        text(&problem, "what").contains(disk.path().to_str().expect("UTF-8")),
        "{problem}"
    );
    assert!(
        text(&problem, "fix").contains("`hepto-node volume failover blog`"),
        "{problem}"
    );
    cluster.nodes.iter().for_each(assert_no_misleading_advice);
    for command in [
        "move blog pluto --yes",
        "backup blog --force",
        "restore blog --yes",
    ] {
        cluster.assert_refused(command, FAILED_DISK);
    }
    cluster.run("failover blog --to pluto --yes");
    cluster.wait_for_write("pluto");
    assert_eq!(cluster.acknowledged().writers(), ["venus", "pluto"]);
    let [data, media] = [DATA, MEDIA].map(|name| {
        journal(&cluster.directory(name))
            .last_on("venus")
            .expect("a journal entry")
            .number
    });
    assert!(media == data || media == data + 1, "{media} and {data}");
    cluster.nodes.iter().for_each(assert_no_misleading_advice);
    cluster.assert_refused("move blog venus --yes", FAILED_DISK);
    problem
}

fn wait_for_diverged_copies(cluster: &Cluster) {
    for name in [DATA, MEDIA] {
        cluster.wait_for_volume(name, "has diverged", |volume| {
            volume["diverged"] == json!(["venus"])
        });
    }
    cluster.wait_for_problem("the disk ", false);
    assert_eq!(cluster.acknowledged().writers(), ["venus", "pluto"]);
}

#[test]
fn claims_on_two_disks_enter_images_and_are_moved_and_restored() {
    isolated_for(minutes(8), || {
        let (mut cluster, [_, bulk]) = start(false);
        cluster.node_mut("venus").shut_down();
        cluster
            .node("venus")
            .edit_config("volume_image = false", "volume_image = true");
        cluster.restart("venus");
        cluster.assert_nothing_lost("venus");
        let bulk_directory = format!("{}.venus", cluster.master().spec.cluster);
        assert!(
            bulk.path()
                .join(bulk_directory)
                .join("volumes.img")
                .exists()
        );
        for node in ["pluto", "venus"] {
            cluster.run(&format!("move blog {node} --yes"));
            cluster.assert_nothing_lost(node);
        }
        let photo = cluster.directory(MEDIA).join("photo");
        fs::write(&photo, "sunset").unwrap();
        cluster.run("backup blog");
        fs::remove_file(&photo).unwrap();
        cluster.run("restore blog --yes");
        assert_eq!(fs::read(&photo).unwrap(), b"sunset");
        cluster.run("restore blog/media --into copy");
        let copy = cluster.directory("blog/copy");
        assert!(copy.join("photo").exists() && copy.parent().unwrap().ends_with("bulk"));
        cluster.stop();
    });
}

#[test]
fn unmounted_bulk_disk_is_no_empty_volume() {
    isolated_for(minutes(8), || {
        let (mut cluster, [_, bulk]) = start(false);
        let restart = |cluster: &mut Cluster, is_mounted: bool| {
            cluster.node_mut("venus").shut_down();
            if is_mounted {
                bulk.attach(cluster.node("venus").home());
            } else {
                unmount(cluster.node("venus"), &bulk);
            }
            cluster.restart("venus");
        };
        restart(&mut cluster, false);
        wait_for_code(cluster.master(), FAILED_DISK);
        restart(&mut cluster, true);
        cluster.assert_nothing_lost("venus");
        cluster.wait_for_state(MEDIA, "protected");

        restart(&mut cluster, false);
        cluster.wait_until_ready();
        assert!(text(&fail_over(&cluster, &bulk), "fix").starts_with("mount it"));
        restart(&mut cluster, true);
        wait_for_diverged_copies(&cluster);
        cluster.stop();
    });
}

#[test]
fn read_only_disk_is_one_problem_whose_failover_works() {
    isolated_for(minutes(6), || {
        let (mut cluster, [main, _]) = start(false);
        // The pod does not sync its acknowledgements, which must survive the power cut.
        Outcome::of(Command::new("sync").arg("-f").arg(main.path())).success();
        main.fail();
        fail_over(&cluster, &main);
        cluster.node_mut("venus").power_off();
        cluster.restart("venus");
        wait_for_diverged_copies(&cluster);
        cluster.stop();
    });
}

#[test]
fn failed_bulk_disk_below_an_image_is_one_problem_whose_failover_works() {
    isolated_for(minutes(6), || {
        let (mut cluster, [_, bulk]) = start(true);
        let mut shutdown = Command::new("xfs_io");
        shutdown.args(["-x", "-c", "shutdown -f"]);
        let volume = cluster.directory(MEDIA);
        let mut file_system = Command::new("stat");
        assert_eq!(
            Outcome::of(file_system.args(["-f", "-c%T"]).arg(&volume))
                .success()
                .trim(),
            "xfs"
        );
        Outcome::of(shutdown.arg(volume)).success();
        let problem = wait_for_code(cluster.node("venus"), FAILED_DISK);
        assert!(text(&problem, "fix").contains("xfs_repair"), "{problem}");

        bulk.shut_down();
        cluster.wait_for_problem("the disk ", true);
        fail_over(&cluster, &bulk);
        cluster.node_mut("venus").shut_down();
        bulk.remount(cluster.node("venus").home());
        cluster.restart("venus");
        wait_for_diverged_copies(&cluster);
        cluster.stop();
    });
}

#[test]
fn failed_disks_of_a_backup_node_and_of_the_only_master_advise_no_failover() {
    isolated_for(minutes(5), || {
        let disk = |name: &str| directory().join(format!("disk-of-{name}"));
        let [mars, _, pluto] = NODES.map(|name| Disk::mount(&disk(name)));
        let cluster = Cluster::start_with(&NODES, |spec| {
            let storage = disk(&spec.name);
            NodeSpec { storage, ..spec }.with("backup", OFFER)
        });
        cluster.deploy(&json!({}), &["data"]);
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        pluto.fail();
        let problem = wait_for_code(cluster.master(), FAILED_DISK);
        assert!(text(&problem, "fix").starts_with("on pluto,"), "{problem}");
        cluster.wait_for_state(DATA, "degraded");
        mars.fail();
        cluster.wait_for_problem("of mars has failed", true);
        let own = cluster
            .master()
            .problems_about("of mars has failed")
            .unwrap();
        assert!(
            own.len() == 1 && text(&own[0], "fix").contains("hepto-node master takeover"),
            "{own:?}"
        );
        cluster.nodes.iter().for_each(assert_no_misleading_advice);
        cluster.stop();
    });
}

#[test]
fn first_fix_for_an_included_directory_is_to_mount_its_disk() {
    isolated_for(minutes(4), || {
        // The test's own directory has keys, so `node.data` must not be inside it.
        let parent = tempfile::tempdir().unwrap();
        let disk = Disk::mount(&parent.path().join("usb"));
        let photos = disk.path().join("photos");
        fs::create_dir(&photos).unwrap();
        fs::write(photos.join("album"), "sunset").unwrap();
        let mut cluster = Cluster::start_with(&NODES[..2], |spec| match spec.name.as_str() {
            "venus" => spec
                .with("node", &format!("data = [{photos:?}]"))
                .with("backup", &format!("include = [{photos:?}]")),
            _ => spec.with("backup", OFFER),
        });
        let name = format!("venus:{}", photos.display());
        cluster.wait_for_state(&name, "protected");
        unmount(cluster.node("venus"), &disk);
        let problem = wait_for_code(cluster.node("venus"), "W-VOLUME-MISSING");
        let fix = text(&problem, "fix");
        assert!(
            fix.starts_with("mount its disk") && !fix.contains("failover"),
            "{fix}"
        );
        cluster.node_mut("venus").shut_down();
        cluster.restart("venus");
        let problem = wait_for_code(cluster.node("venus"), "E-DATA-ABSENT");
        assert!(
            text(&problem, "fix").starts_with("mount its disk"),
            "{problem}"
        );
        disk.attach(cluster.node("venus").home());
        cluster.wait_until_ready();
        cluster.run(&format!("backup {name}"));
        cluster.stop();
        Outcome::of(Command::new("umount").arg(disk.path())).success();
    });
}
