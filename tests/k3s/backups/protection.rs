//! A lack of protection shows in `status` and in its exit code.

use std::fs;
use std::process::Command;

use hepto_tests::{
    Families, Lab, Lan, Node, Outcome, ensure, enter, isolated, isolated_for, local_path_volume,
    minutes, stand_in, stdout, within,
};
use serde_json::json;

use super::OPERATION_TIMEOUT;
use super::application::{BLOG, DATA};
use super::fixture::{Cluster, NODES, OFFER, random_bytes};
use crate::PROGRAM;
use crate::master_snapshot::create_master_snapshot;

/// Runs a script on a node's host.
fn shell(node: &Node, script: &str) -> String {
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", script])
        .env_clear()
        .env("PATH", "/usr/bin:/bin");
    let output = node.home().space().run(|| stdout(&mut command));
    output.expect("enter the home").expect(script)
}

/// Waits until a strict check fails with `expected` in its output, or passes for `None`.
fn wait_for_check(node: &Node, expected: Option<&str>) {
    let what = format!("{} reports {expected:?}", node.name());
    within(OPERATION_TIMEOUT, &what, || {
        let check = node.run(&["status", "--check", "--strict"]);
        let has_failed_with = |text| check.code != 0 && check.text.contains(text);
        ensure(
            expected.map_or(check.code == 0, has_failed_with),
            &check.text,
        )
    });
}

fn assert_only_strict_check_fails(node: &Node, code: &str) {
    wait_for_check(node, Some(code));
    within(OPERATION_TIMEOUT, "only --strict fails", || {
        let commands = [
            &["status", "--check"][..],
            &["status", "--check", "--strict"],
        ];
        let codes = commands.map(|arguments| node.cli(arguments).status.code());
        ensure(codes == [Some(0), Some(5)], format!("{codes:?}"))
    });
}

#[test]
fn strict_check_reports_claims_without_backups_and_a_stopped_node() {
    isolated(|| {
        let mut cluster = Cluster::start_with(&NODES, |spec| spec);
        for node in &cluster.nodes {
            wait_for_check(node, None);
        }
        let exclude = |name: &str| {
            cluster.annotate(name, "hepto-node/backup", "false");
            wait_for_check(cluster.master(), None);
        };
        cluster.create_namespace(BLOG, &json!({}));
        cluster.create_volume(DATA, &json!({}));
        assert_only_strict_check_fails(cluster.master(), "problem  [W-SNAPSHOT-NONE]");
        create_master_snapshot(cluster.master());
        assert_only_strict_check_fails(cluster.master(), "W-VOLUME-NO-SPACE");
        exclude(DATA);

        let [mut volume, claim] = local_path_volume(BLOG, "static", "venus");
        volume["metadata"]["annotations"] = json!({});
        volume["spec"]["local"]["path"] = json!("/srv/photos");
        let claims = "/api/v1/namespaces/blog/persistentvolumeclaims";
        cluster
            .api("POST", "/api/v1/persistentvolumes", &volume)
            .unwrap();
        cluster.api("POST", claims, &claim).unwrap();
        assert_only_strict_check_fails(cluster.master(), "W-VOLUME-UNCOVERED");
        assert_eq!(cluster.run("list")["uncovered"], json!(["blog/static"]));
        exclude("blog/static");

        let mut pluto = cluster.nodes.pop().unwrap();
        pluto.shut_down();
        wait_for_check(&pluto, Some("[E-"));
        cluster.stop();
    });
}

#[test]
fn backup_disk_that_is_not_mounted_after_a_reboot_is_reported() {
    isolated(|| {
        let [disk, point] = ["disk", "usb"].map(|name| hepto_tests::directory().join(name));
        let mount = format!("mkdir -p {disk:?} {point:?} && mount --bind {disk:?} {point:?}");
        stdout(Command::new("sh").args(["-c", &mount])).unwrap();
        let directory = format!("directory = {point:?}");
        let mut cluster = Cluster::start_with(&NODES, |spec| match spec.name.as_str() {
            "pluto" => spec.with("backup", OFFER).with("backup", &directory),
            _ => spec.with("backup", OFFER),
        });
        create_master_snapshot(cluster.master());
        cluster.create_namespace(BLOG, &json!({ "hepto-node/backup-interval": "1h" }));
        cluster.create_volume(DATA, &json!({}));
        cluster.wait_for_backups(DATA, &["mars", "pluto"]);
        let before = cluster.master().volume_history(DATA).unwrap();

        cluster.node_mut("pluto").shut_down();
        shell(cluster.node("pluto"), &format!("umount {point:?}"));
        cluster.restart("pluto");
        let pluto = cluster.node("pluto");
        assert_only_strict_check_fails(pluto, "W-BACKUP-DISK");
        assert_only_strict_check_fails(cluster.master(), "W-VOLUME-DEGRADED");
        cluster.wait_for_state(DATA, "degraded");
        assert_eq!(
            enter(pluto.home().space(), || fs::read_dir(&point)).count(),
            0
        );

        shell(pluto, &mount);
        cluster.wait_for_state(DATA, "protected");
        let after = cluster.master().volume_history(DATA).unwrap();
        for old in before {
            assert!(after.iter().any(|new| new["snapshot"] == old["snapshot"]));
        }
        for node in &cluster.nodes {
            wait_for_check(node, None);
        }
        cluster.stop();
    });
}

#[test]
fn small_or_full_second_home_ends_no_backups() {
    isolated_for(minutes(6), || {
        let cluster = Cluster::start_with(&NODES[..2], |spec| match spec.name.as_str() {
            "mars" => spec.with("backup", OFFER),
            _ => spec.with("backup", "space = \"0\""),
        });
        for name in ["a", "b"] {
            let volume = &format!("{name}/data");
            cluster.create_namespace(name, &json!({ "hepto-node/backup-interval": "5s" }));
            let directory = cluster.create_volume_on("mars", volume, &json!({}));
            fs::write(directory.join("file"), random_bytes(3 << 20)).unwrap();
            cluster.wait_for_backups(volume, &["mars"]);
            cluster.run(&format!("backup {name}"));
        }
        let venus = cluster.node("venus");
        venus.edit_config("space = \"0\"", "space = \"6M\"");
        venus.reload();
        // Namespaces are reconciled concurrently, so either may get the room.
        let (moved, _) = within(OPERATION_TIMEOUT, "venus has one application", || {
            let check = |moved: &'static str, other: &str| {
                cluster.master().check_backups(moved, &["venus"])?;
                cluster.master().check_backups(other, &["mars"])?;
                Ok::<_, String>(moved)
            };
            check("a/data", "b/data").or_else(|_| check("b/data", "a/data"))
        });

        let grown = cluster.directory(moved).join("more");
        fs::write(grown, random_bytes(4 << 20)).unwrap();
        cluster.wait_for_volume(moved, "is backed up again", |volume| {
            volume["size"].as_u64() >= Some(7 << 20)
        });
        for name in ["a", "b"] {
            cluster.run(&format!("restore {name} --yes"));
        }
        cluster.stop();
    });
}

#[test]
fn create_protects_the_cluster_in_a_dialog_and_warns_a_script() {
    isolated_for(minutes(4), || {
        let lab = &Lab::new(PROGRAM);
        lab.serve_dns_roots();
        let lans = [1, 2].map(|number| Lan::new(lab, number, "192.168.1"));
        let [first, second] = &lans
            .each_ref()
            .map(|lan| lan.machine(lab, 2, Families::Ipv4));
        let k3s = &format!("--k3s={}", stand_in(PROGRAM).display());
        first
            .create("mars", &[k3s])
            .assert(0, &["NO SNAPSHOTS", "NO BACKUP SPACE"]);

        let directory = second.directory.display();
        let create = format!(
            "{PROGRAM} create {} --name venus {k3s} --out={directory}/etc --storage={directory}/srv",
            lab.cluster
        );
        let script = format!(r"printf '1G\n\n' | script -qec '{create}' /dev/null");
        let dialog = Outcome::in_space(
            second.home.space(),
            Command::new("sh").args(["-c", &script]),
        );
        println!("{}", dialog.text);
        dialog.assert(0, &["How much disk space", "KEEP THE OPERATOR KEY"]);
        assert!(!dialog.text.contains("W-SETUP-UNPROTECTED"));
        let mut venus = second.start("venus");
        let status = venus.wait_for_status(OPERATION_TIMEOUT, "a snapshot exists", |status| {
            status["snapshot"]["last"].is_string()
        });
        assert!(
            status["problems"]
                .to_string()
                .contains("W-SNAPSHOT-KEY-ON-NODE")
        );
        let key = format!("--identity={directory}/etc/{}.operator.key", lab.cluster);
        let mut check = Command::new(PROGRAM);
        check.args(["takeover", "--dry-run", &key, "--from"]);
        check.arg(create_master_snapshot(&venus));
        Outcome::in_space(second.home.space(), &mut check).assert(0, &["intact"]);
        venus.shut_down();
    });
}
