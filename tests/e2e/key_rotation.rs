//! Overlay key rotation under traffic: members get the new key, and nobody else does.

use std::fs;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::Duration;

use hepto_tests::{Echo, Lab, Node, TIMEOUT, isolated, start_mesh, until, wait_for_mesh};
use serde_json::{Value, json};

use crate::membership::{
    admin_ok, has_peer, lists, node_list, operator_key, printed_command, sign,
};
use crate::migration::{copy, restore_from};
use crate::{new_lab, seconds};

pub const INITIAL_KEY: &str = "0verlayKey0verlayKey0verlayKey01";
const MIN_PINGS: usize = 100;

/// Creates nodes that have the same overlay key in separate directories. The first is the master.
pub fn nodes(lab: &Lab, names: &[&str], setting: Option<&str>) -> Vec<Node> {
    lab.nodes_with(names, |mut spec| {
        fs::create_dir(lab.directory.join(&spec.name)).expect("a directory");
        spec.overlay_key = lab.secret(&format!("{}/overlay.key", spec.name), INITIAL_KEY);
        spec.with("cluster", setting.unwrap_or_default())
    })
}

pub fn key(node: &Node) -> String {
    let text = fs::read_to_string(&node.spec.overlay_key).expect("the key file");
    text.trim().to_owned()
}

/// Returns the rotation status.
fn rotation(node: &Node) -> Value {
    node.field("/mesh/rotation")
}

/// Starts the nodes of [`nodes`], and waits until they are connected.
fn start<const N: usize>(lab: &Lab, names: [&str; N], setting: Option<&str>) -> [Node; N] {
    let mut nodes = nodes(lab, &names, setting);
    start_mesh(&mut nodes);
    std::array::from_fn(|_| nodes.remove(0))
}

/// Pings `to` while `work` runs, at least [`MIN_PINGS`] times, and asserts that no packet is lost.
fn assert_no_loss_during(from: &Node, to: &Node, work: impl FnOnce()) {
    let request = Echo {
        timeout: TIMEOUT,
        ..Echo::new(to.overlay()[1])
    };
    thread::scope(|scope| {
        // Dropping the sender stops the pings, also if `work` panics.
        let (sender, receiver) = mpsc::channel::<()>();
        scope.spawn(move || {
            let mut sent = 0;
            while sent < MIN_PINGS || receiver.try_recv() == Err(TryRecvError::Empty) {
                sent += 1;
                assert!(from.echo(request).is_ok(), "ping {sent} was lost");
                thread::sleep(Duration::from_millis(2));
            }
        });
        work();
        drop(sender);
    });
}

#[test]
fn rotation_excludes_the_revoked_node_and_loses_no_packets() {
    isolated(|| {
        let lab = new_lab();
        let [mars, venus, mut pluto, mut ceres] =
            start(&lab, ["mars", "venus", "pluto", "ceres"], None);
        pluto.shut_down();
        let outcome = mars.run(&["node", "revoke", "ceres", "--yes"]);
        outcome.assert(0, &["hepto-node keys rotate"]);
        until(TIMEOUT, "ceres is gone", || {
            !has_peer(&mars, "ceres") && !has_peer(&venus, "ceres")
        });

        let outcome = venus.run(&["keys", "rotate", "--yes"]);
        outcome.assert_fails(&["E-OPERATOR-NOT"]);
        assert_no_loss_during(&mars, &venus, || {
            admin_ok(&mars, &["keys", "rotate"]);
            until(TIMEOUT, "both have the new key, and pluto lacks it", || {
                let is_rotated = |node| rotation(node)["lacking"] == json!(["pluto"]);
                is_rotated(&mars) && is_rotated(&venus) && key(&mars) == key(&venus)
            });
            // Leave time for gossip to use the new key too.
            thread::sleep(seconds(5));
        });
        let new = key(&mars);
        assert!(new != INITIAL_KEY && key(&ceres) == INITIAL_KEY);

        // The stolen node returns, both as itself and under a new name with the old key.
        ceres.shut_down();
        ceres.start();
        let mut eris = lab.node(&lab.home(5), lab.spec(5, "eris").with_master("mars"));
        eris.start();
        ceres.wait_for_problem("E-MESH-SHUT-OUT", TIMEOUT);
        eris.wait_for_problem("E-MESH-CLOSED", TIMEOUT);
        pluto.start();
        let mut members = [mars, venus, pluto];
        wait_for_mesh(&members);
        until(TIMEOUT, "all have the new key", || {
            members
                .iter()
                .all(|node| key(node) == new && rotation(node)["lacking"] == json!([]))
        });

        members.iter_mut().for_each(Node::shut_down);
        members.iter_mut().for_each(Node::start);
        wait_for_mesh(&members);
        for refused in ["ceres", "eris"] {
            assert!(
                members.iter().all(|node| !has_peer(node, refused)),
                "{refused}"
            );
        }
        assert_eq!(key(&ceres), INITIAL_KEY);
        assert_eq!(key(&eris), INITIAL_KEY);

        let [mars, venus, _] = &members;
        // A new node gets the new key.
        mars.run(&["invite", "juno"]).success();
        assert!(lists(&node_list(mars), "invited", "juno"));
        admin_ok(mars, &["keys", "rotate"]);
        until(
            TIMEOUT,
            "the join token with the old key is invalidated",
            || !lists(&node_list(venus), "invited", "juno") && key(venus) != new,
        );
    });
}

#[test]
fn old_master_snapshot_restores_the_master_but_not_the_revoked_node() {
    isolated(|| {
        let lab = new_lab();
        let [mut mars, venus, mut ceres] = start(&lab, ["mars", "venus", "ceres"], None);
        let master_snapshot =
            |node: &Node| lab.directory.join(format!("snapshot-of-{}", node.name()));
        for node in [&mut mars, &mut ceres] {
            node.shut_down();
            copy(&node.spec.storage.join(node.name()), &master_snapshot(node));
            node.start();
        }
        wait_for_mesh([&mars, &venus, &ceres]);
        admin_ok(&mars, &["node", "revoke", "ceres"]);
        admin_ok(&mars, &["keys", "rotate"]);
        until(TIMEOUT, "both have the new key", || {
            key(&mars) != INITIAL_KEY && key(&venus) == key(&mars)
        });
        let new = key(&venus);
        let restore = |node: &mut Node| {
            node.shut_down();
            fs::remove_dir_all(node.spec.storage.join(node.name())).expect("the node's directory");
            restore_from(&master_snapshot(node), &node.spec);
            fs::write(&node.spec.overlay_key, INITIAL_KEY).expect("the key file");
            node.start();
            node.wait_until_running();
        };

        restore(&mut ceres);
        ceres.wait_for_problem("E-MESH-SHUT-OUT", TIMEOUT);
        assert!(!has_peer(&mars, "ceres") && !has_peer(&venus, "ceres"));

        restore(&mut mars);
        until(
            TIMEOUT,
            "the master has recovered its own statements",
            || key(&mars) == new && lists(&node_list(&mars), "shut_out", "ceres"),
        );
        wait_for_mesh([&mars, &venus]);
        assert!(!has_peer(&mars, "ceres") && !has_peer(&venus, "ceres"));
        assert_eq!(key(&ceres), INITIAL_KEY);

        // The restored master's new decisions supersede its earlier ones.
        admin_ok(&mars, &["keys", "rotate"]);
        until(TIMEOUT, "both have a third key", || {
            key(&venus) != new && key(&venus) == key(&mars)
        });
    });
}

#[test]
fn unwritable_key_file_is_reported_and_repaired() {
    isolated(|| {
        let lab = new_lab();
        let [mars, mut venus] = start(&lab, ["mars", "venus"], None);
        let directory = lab.directory.join("venus");
        let moved = lab.directory.join("away");
        fs::rename(&directory, &moved).expect("rename the directory");
        admin_ok(&mars, &["keys", "rotate"]);
        venus.wait_for_problem("W-KEY-FILE", TIMEOUT);
        // Simulate an Ansible inventory that restores the old key.
        fs::rename(&moved, &directory).expect("rename the directory");
        venus.shut_down();
        assert_eq!(key(&venus), INITIAL_KEY);
        venus.start();
        wait_for_mesh([&mars, &venus]);
        until(TIMEOUT, "the key file has the current key", || {
            key(&venus) == key(&mars)
        });
        assert_eq!(venus.problem("W-KEY-FILE"), None);
    });
}

#[test]
fn rotation_can_be_signed_offline() {
    isolated(|| {
        let lab = new_lab();
        let (operator, setting) = operator_key(&lab, "operator.key");
        let [mars, venus] = start(&lab, ["mars", "venus"], Some(&setting));
        let outcome = venus.run(&["keys", "rotate"]);
        let text = &outcome.assert(0, &["Nothing is changed yet"]).text;
        let signed = sign(&operator, text);
        assert!(key(&mars) == INITIAL_KEY, "signing alone changes nothing");
        mars.run(&printed_command(&signed)).success();
        until(TIMEOUT, "both have the new key", || {
            key(&mars) != INITIAL_KEY && key(&mars) == key(&venus)
        });
    });
}
