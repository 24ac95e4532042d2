//! A lack of protection shows in `status`, in its exit code, and in the guide's email alerts.

use std::fs;
use std::process::Command;

use hepto_tests::{Node, ensure, enter, isolated_for, local_path_volume, stdout, within};
use serde_json::json;

use super::application::{BLOG, DATA};
use super::fixture::{Cluster, NODES, OFFER};
use super::{OPERATION_TIMEOUT, TEST_TIMEOUT};
use crate::PROGRAM;

const GUIDE: &str = include_str!("../../../docs/guide/monitoring.md");

/// Runs a script on a node's host, with cron's environment.
fn shell(node: &Node, script: &str) -> String {
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", script])
        .env_clear()
        .env("PATH", "/usr/bin:/bin");
    let output = node.home().space().run(|| stdout(&mut command));
    output.expect("enter the home").expect(script)
}

/// Installs the binary where `make install` does.
fn install(node: &Node) {
    shell(
        node,
        &format!("mount -t tmpfs tmpfs /usr/local/bin && ln -s {PROGRAM} /usr/local/bin"),
    );
}

/// Waits until the output of the guide's crontab contains `expected`, or is empty for `None`.
fn wait_for_mail(node: &Node, expected: Option<&str>) {
    let crontab = GUIDE.split("```").find(|block| block.contains("MAILTO="));
    let crontab = crontab.expect("the guide has a crontab");
    assert!(!crontab.contains('%'), "cron ends a command there");
    let script = format!("exec 2>&1{}", crontab.replace("*/15 * * * * root ", ""));
    within(
        OPERATION_TIMEOUT,
        &format!("{} mails {expected:?}", node.name()),
        || {
            let mail = shell(node, &script);
            let is_expected = expected.map_or(mail.is_empty(), |text| mail.contains(text));
            is_expected.then_some(()).ok_or(mail)
        },
    );
}

fn assert_only_strict_check_fails(node: &Node, code: &str) {
    wait_for_mail(node, Some(code));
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
fn email_recipe_reports_claims_without_backups_and_offline_nodes() {
    isolated_for(TEST_TIMEOUT, || {
        let mut cluster = Cluster::start_with(&NODES, |spec| spec);
        for node in &cluster.nodes {
            install(node);
            wait_for_mail(node, None);
        }
        let exclude = |name: &str| {
            cluster.annotate(name, "hepto-node/backup", "false");
            wait_for_mail(cluster.master(), None);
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
        wait_for_mail(&pluto, Some("[E-"));
        wait_for_mail(cluster.node("venus"), Some("pluto: offline"));
        cluster.stop();
    });
}

#[test]
fn backup_disk_that_is_not_mounted_after_a_reboot_is_reported() {
    isolated_for(TEST_TIMEOUT, || {
        let [disk, point] = ["disk", "usb"].map(|name| hepto_tests::directory().join(name));
        let mount = format!("mkdir -p {disk:?} {point:?} && mount --bind {disk:?} {point:?}");
        stdout(Command::new("sh").args(["-c", &mount])).unwrap();
        let directory = format!("directory = {point:?}");
        let mut cluster = Cluster::start_with(&NODES, |spec| match spec.name.as_str() {
            "pluto" => spec.with("backup", OFFER).with("backup", &directory),
            _ => spec.with("backup", OFFER),
        });
        cluster.nodes.iter().for_each(install);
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
            wait_for_mail(node, None);
        }
        cluster.stop();
    });
}
