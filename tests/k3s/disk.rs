//! What the host's owner grants pods on his disk: said, held, and taken back.

use std::fs;
use std::process::Command;

use hepto_tests::{Inventory, Node, isolated, isolated_for, within};

use crate::{PROGRAM, SOON, folder, problem, reaches, reloaded, server};

const NOTE: &str = "/var/lib/rancher/k3s/storage/pvc-1/note";

fn configured(node: &Node, from: &str, to: &str) {
    let text = fs::read_to_string(&node.config).expect("the config file");
    fs::write(&node.config, text.replace(from, to)).expect("the config file");
}

fn restarted(node: &mut Node) {
    assert!(node.stop(SOON).success(), "{}", node.log());
    node.start();
    reaches(node, "ready");
    assert_eq!(node.exec(&["cat", NOTE]).as_deref(), Ok("kept\n"));
}

/// As the guide backs volumes up, and restores one.
fn comes_back_from_a_backup(node: &Node) {
    let script = r#"inside="$0 exec --config $1 --"
        $inside tar -cz -C /var/lib/rancher/k3s storage | cat >"$1.backup"
        $inside rm "$2"
        cat "$1.backup" | $inside tar -xz -C /var/lib/rancher/k3s --wildcards 'storage/pvc-*'"#;
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", script, PROGRAM])
        .arg(&node.config)
        .arg(NOTE);
    let mut shell = node.home().space().spawn(&mut shell).expect("a shell");
    assert!(shell.wait().expect("it ends").success());
    assert_eq!(node.exec(&["cat", NOTE]).as_deref(), Ok("kept\n"));
}

/// Waits until `status` says so of the disk, or that nothing is wrong with it.
fn says(node: &Node, code: Option<&str>) -> String {
    const CODES: [&str; 4] = [
        "W-LIMITS-DISK-LATER",
        "W-LIMITS-DISK-FULL",
        "W-LIMITS-DISK-HOST",
        "E-LIMITS-DISK-FILE",
    ];
    let said = || {
        let said = CODES.iter().find_map(|code| problem(node, code));
        let found = said.as_ref().and_then(|said| said["code"].as_str());
        (found == code)
            .then(|| said.clone().unwrap_or_default()["what"].to_string())
            .ok_or_else(|| format!("{said:?}"))
    };
    within::<_, String>(SOON, &format!("status says {code:?}"), said).0
}

#[test]
fn the_disk_of_pods_is_limited_from_the_next_start_on_and_given_back() {
    isolated_for(4 * SOON, || {
        let (_lab, mut node) = server();
        let before = Inventory::of(node.home());
        node.start();
        reaches(&node, "ready");
        let write = "mkdir -p ${0%/*} && echo kept >$0";
        node.exec(&["sh", "-c", write, NOTE]).expect("a volume");
        configured(&node, "[limits]\n", "[limits]\ndisk = \"2G\"\n");
        reloaded(&node);
        let what = says(&node, Some("W-LIMITS-DISK-LATER"));
        assert!(what.contains("does not hold yet"), "{what}");

        restarted(&mut node);
        says(&node, None);
        let used = || {
            let disk = node.status()?["limits"]["disk_bytes"].clone();
            let is_told = disk["limit"] == 2_u64 << 30 && disk["used"].as_u64() > Some(0);
            is_told.then_some(()).ok_or_else(|| disk.to_string())
        };
        within::<_, String>(SOON, "status shows limit and use", used);
        let k3s_config = fs::read_to_string(folder(&node, "etc-rancher/k3s/config.yaml"));
        let k3s_config = k3s_config.expect("k3s's config");
        let five_percent = format!("nodefs.available<{}", (2_u64 << 30) / 20);
        assert!(k3s_config.contains(&five_percent), "{k3s_config}");
        let outside = folder(&node, "rancher/storage/pvc-1");
        assert!(!outside.exists(), "it lies in the file");
        comes_back_from_a_backup(&node);
        // It takes room inside, and none of the machine's.
        let fill = ["fallocate", "-l", "1750M", "/var/lib/kubelet/all"];
        node.exec(&fill).expect("there is room for that");
        let what = says(&node, Some("W-LIMITS-DISK-FULL"));
        assert!(what.contains("of 2.0 GiB"), "{what}");
        node.exec(&["rm", "/var/lib/kubelet/all"]).expect("it goes");
        says(&node, None);

        // A supervisor that dies takes nothing along.
        node.crash();
        node.start();
        reaches(&node, "ready");
        assert_eq!(node.exec(&["cat", NOTE]).as_deref(), Ok("kept\n"));

        configured(&node, "disk = \"2G\"\n", "");
        reloaded(&node);
        let what = says(&node, Some("W-LIMITS-DISK-LATER"));
        assert!(what.contains("still holds"), "{what}");
        restarted(&mut node);
        says(&node, None);
        assert!(outside.join("note").exists() && !folder(&node, "disk.img").exists());
        assert!(node.stop(SOON).success(), "{}", node.log());
        let left = Inventory::of(node.home()).more_than(&before);
        assert_eq!(left, Vec::<String>::new());
    });
}

#[test]
fn full_host_disk_is_reported_without_a_limit() {
    isolated(|| {
        let (_lab, mut node) = server();
        node.start();
        reaches(&node, "ready");
        assert!(node.stop(SOON).success(), "{}", node.log());
        // The test's directory is a tmpfs: shrink it to leave 4 % free.
        let directory = hepto_tests::directory();
        let stat = nix::sys::statvfs::statvfs(&directory).expect("the tmpfs");
        let used = (stat.blocks() - stat.blocks_free()) * stat.fragment_size();
        let options = format!("remount,size={}", used * 100 / 96);
        let mut mount = Command::new("mount");
        let resized = mount.args(["-o", &options]).arg(&directory).status();
        assert!(resized.expect("mount runs").success());
        node.start();
        within::<_, String>(SOON, "the node responds", || node.status());
        let what = says(&node, Some("W-LIMITS-DISK-HOST"));
        assert!(what.contains("evicts pods"), "{what}");
        crate::end(node);
    });
}
