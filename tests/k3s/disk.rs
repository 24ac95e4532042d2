//! The disk limit for pods is reported, enforced and removed.

use std::fs;
use std::process::Command;

use hepto_tests::{Inventory, Node, isolated, isolated_for, minutes, within};

use crate::{PROGRAM, TIMEOUT, node_path, server, start_ready, stop_node};

const VOLUME_FILE: &str = "/var/lib/rancher/k3s/storage/pvc-1/note";

fn restart(node: &mut Node) {
    node.shut_down();
    start_ready(node);
    assert_eq!(node.exec(&["cat", VOLUME_FILE]).as_deref(), Ok("kept\n"));
}

/// Backs up the volumes and restores one, with the commands from the guide.
fn check_backup_and_restore(node: &Node) {
    let script = r#"inside="$0 exec --config $1 --"
        $inside tar -cz -C /var/lib/rancher/k3s storage | cat >"$1.backup"
        $inside rm "$2"
        cat "$1.backup" | $inside tar -xz -C /var/lib/rancher/k3s --wildcards 'storage/pvc-*'"#;
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", script, PROGRAM])
        .arg(&node.config)
        .arg(VOLUME_FILE);
    let mut shell = node.home().space().spawn(&mut shell).expect("a shell");
    assert!(shell.wait().expect("wait for the shell").success());
    assert_eq!(node.exec(&["cat", VOLUME_FILE]).as_deref(), Ok("kept\n"));
}

/// Waits until `status` reports this disk diagnostic, or none. Returns its text.
fn wait_for_disk_diagnostic(node: &Node, code: Option<&str>) -> String {
    const CODES: [&str; 4] = [
        "W-LIMITS-DISK-LATER",
        "W-LIMITS-DISK-FULL",
        "W-LIMITS-DISK-HOST",
        "E-LIMITS-DISK-FILE",
    ];
    let poll = || {
        let found = CODES.iter().find_map(|code| node.problem(code));
        let found_code = found.as_ref().and_then(|found| found["code"].as_str());
        if found_code == code {
            Ok(found.clone().unwrap_or_default()["what"].to_string())
        } else {
            Err(format!("{found:?}"))
        }
    };
    within::<_, String>(TIMEOUT, &format!("status reports {code:?}"), poll).0
}

#[test]
fn disk_limit_is_applied_and_removed_at_the_next_start() {
    isolated_for(minutes(4), || {
        let (_lab, mut node) = server();
        let before = Inventory::of(node.home());
        start_ready(&mut node);
        let write = "mkdir -p ${0%/*} && echo kept >$0";
        node.exec(&["sh", "-c", write, VOLUME_FILE])
            .expect("a volume");
        node.edit_config("[limits]\n", "[limits]\ndisk = \"2G\"\n");
        node.reload();
        wait_for_disk_diagnostic(&node, Some("W-LIMITS-DISK-LATER"));

        restart(&mut node);
        wait_for_disk_diagnostic(&node, None);
        let used = || {
            let disk = node.status()?["limits"]["disk_bytes"].clone();
            let is_reported = disk["limit"] == 2_u64 << 30 && disk["used"].as_u64() > Some(0);
            if is_reported {
                Ok(())
            } else {
                Err(disk.to_string())
            }
        };
        within::<_, String>(TIMEOUT, "status shows limit and use", used);
        let k3s_config = fs::read_to_string(node_path(&node, "etc-rancher/k3s/config.yaml"));
        let k3s_config = k3s_config.expect("k3s's config");
        let five_percent = format!("nodefs.available<{}", (2_u64 << 30) / 20);
        assert!(k3s_config.contains(&five_percent), "{k3s_config}");
        let outside = node_path(&node, "rancher/storage/pvc-1");
        assert!(!outside.exists(), "the volume is in the disk image");
        check_backup_and_restore(&node);
        // fallocate uses space inside the image, but none on the host.
        let fill = ["fallocate", "-l", "1750M", "/var/lib/kubelet/all"];
        node.exec(&fill).expect("fallocate");
        let what = wait_for_disk_diagnostic(&node, Some("W-LIMITS-DISK-FULL"));
        assert!(what.contains("2.0 GiB"), "{what}");
        node.exec(&["rm", "/var/lib/kubelet/all"])
            .expect("remove the file");
        wait_for_disk_diagnostic(&node, None);

        // The volume survives a supervisor crash.
        node.crash();
        start_ready(&mut node);
        assert_eq!(node.exec(&["cat", VOLUME_FILE]).as_deref(), Ok("kept\n"));

        node.edit_config("disk = \"2G\"\n", "");
        node.reload();
        wait_for_disk_diagnostic(&node, Some("W-LIMITS-DISK-LATER"));
        restart(&mut node);
        wait_for_disk_diagnostic(&node, None);
        assert!(outside.join("note").exists() && !node_path(&node, "disk.img").exists());
        node.shut_down();
        let left = Inventory::of(node.home()).added_since(&before);
        assert_eq!(left, Vec::<String>::new());
    });
}

#[test]
fn volume_image_and_bulk_storage_apply_at_the_next_start() {
    isolated_for(minutes(4), || {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        let write = "mkdir -p ${0%/*} && echo kept >$0";
        node.exec(&["sh", "-c", write, VOLUME_FILE])
            .expect("a volume");
        let bulk = hepto_tests::directory().join("unmounted");
        let settings = format!("[node]\nvolume_image = true\nbulk_storage = {bulk:?}\n");
        node.edit_config("[node]\n", &settings);
        restart(&mut node);
        assert!(!node_path(&node, "rancher/storage/pvc-1").exists());

        // The new process learns of the mounts from the sandbox that it adopts.
        node.reload();
        let problem = || node.problem("W-BULK-STORAGE").ok_or("no such problem");
        within(TIMEOUT, "status reports the missing disk", problem);
        assert!(!bulk.exists());

        node.edit_config(&settings, "[node]\n");
        restart(&mut node);
        assert!(node_path(&node, "rancher/storage/pvc-1/note").exists());
        stop_node(node);
    });
}

#[test]
fn full_host_disk_is_reported_without_a_limit() {
    isolated(|| {
        let (_lab, mut node) = server();
        start_ready(&mut node);
        node.shut_down();
        // The test's directory is a tmpfs: shrink it to leave 4 % free.
        let directory = hepto_tests::directory();
        let stat = nix::sys::statvfs::statvfs(&directory).expect("the tmpfs");
        let used = (stat.blocks() - stat.blocks_free()) * stat.fragment_size();
        let options = format!("remount,size={}", used * 100 / 96);
        let mut mount = Command::new("mount");
        let resized = mount.args(["-o", &options]).arg(&directory).status();
        assert!(resized.expect("mount runs").success());
        node.start();
        node.wait_until_running();
        wait_for_disk_diagnostic(&node, Some("W-LIMITS-DISK-HOST"));
        stop_node(node);
    });
}
