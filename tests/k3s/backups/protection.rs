//! A lack of protection shows in `status` and in its exit code.

use std::fs;
use std::process::Command;

use hepto_tests::{Node, ensure, enter, isolated, local_path_volume, stdout, within};
use serde_json::json;

use super::OPERATION_TIMEOUT;
use super::application::{BLOG, DATA};
use super::fixture::{Cluster, NODES, OFFER};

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
