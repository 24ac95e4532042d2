//! The overlay key is replaced while packets run: by those who belong to the cluster, and by nobody else.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use hepto_tests::{Echo, Lab, Node, Recipe, isolated_for, until};
use serde_json::{Value, json};

use crate::moved::{copy, restore_from};
use crate::trust::{does, has, has_peer, has_problem, list, order, told};
use crate::{PROGRAM, SOON, new_lab, seconds};

pub const FIRST: &str = "0verlayKey0verlayKey0verlayKey01";

/// Nodes that have the same overlay key, each in a file and folder of its own; the first is the master.
pub fn nodes(lab: &Lab, names: &[&str], setting: Option<&str>) -> Vec<Node> {
    let node = |(number, name): (u8, &&str)| {
        fs::create_dir(lab.directory.join(name)).expect("a folder");
        let recipe = Recipe {
            master: names[0].to_owned(),
            overlay_key: lab.secret(&format!("{name}/overlay.key"), FIRST),
            ..lab.recipe(number, name)
        };
        let recipe = match setting {
            Some(line) => recipe.with("cluster", line),
            None => recipe,
        };
        lab.node(&lab.home(number), recipe)
    };
    (1..).zip(names).map(node).collect()
}

pub fn key(node: &Node) -> String {
    let text = fs::read_to_string(&node.recipe.overlay_key).expect("the key file");
    text.trim().to_owned()
}

/// What its status says of the rotation.
fn rotation(node: &Node) -> Value {
    node.status().expect("it runs")["mesh"]["rotation"].clone()
}

pub fn stop(node: &mut Node) {
    assert!(node.stop(SOON).success(), "{}", node.log());
}

/// How many echoes from `from` to `to` were answered, and how many not, while `work` is done.
fn echoes(from: &Node, to: &Node, work: impl FnOnce()) -> (usize, usize) {
    let over = AtomicBool::new(false);
    let request = Echo {
        patience: Duration::from_secs(2),
        ..Echo::new(to.overlay()[1])
    };
    thread::scope(|scope| {
        let stream = scope.spawn(|| {
            let (mut answered, mut lost) = (0, 0);
            while !over.load(Ordering::Relaxed) {
                match from.echo(request) {
                    Ok(_) => answered += 1,
                    Err(_) => lost += 1,
                }
                thread::sleep(Duration::from_millis(2));
            }
            (answered, lost)
        });
        work();
        over.store(true, Ordering::Relaxed);
        stream.join().expect("the stream of echoes")
    })
}

#[test]
fn all_but_the_thief_have_another_key_and_no_packet_is_lost() {
    isolated_for(seconds(240), || {
        let lab = new_lab();
        let mut nodes = nodes(&lab, &["mars", "venus", "pluto", "ceres"], None);
        nodes.iter_mut().for_each(Node::start);
        Node::all_meet(&nodes.iter().collect::<Vec<_>>(), Instant::now(), SOON);
        stop(&mut nodes[2]);
        let (well, said) = order(&nodes[0], &["node", "revoke", "ceres", "--yes"]);
        assert!(well && said.contains("hepto-node keys rotate"), "{said}");
        until(seconds(5), "ceres is gone", || {
            nodes[..2].iter().all(|node| !has_peer(node, "ceres"))
        });

        let (well, said) = order(&nodes[1], &["keys", "rotate", "--yes"]);
        assert!(!well && said.contains("E-OPERATOR-NOT"), "{said}");
        let (answered, lost) = echoes(&nodes[0], &nodes[1], || {
            does(&nodes[0], &["keys", "rotate"]);
            until(
                seconds(10),
                "both have the new key, and pluto lacks it",
                || {
                    let is_on = |node| rotation(node)["lacking"] == json!(["pluto"]);
                    nodes[..2].iter().all(is_on) && key(&nodes[0]) == key(&nodes[1])
                },
            );
            // Gossip speaks under it, too.
            thread::sleep(seconds(5));
        });
        println!("{answered} echoes were answered");
        assert!(
            answered > 100 && lost == 0,
            "{lost} of {answered} were lost"
        );
        let new = key(&nodes[0]);
        assert!(new != FIRST && key(&nodes[3]) == FIRST);

        // The thief comes back with all that it has, as itself and as another.
        stop(&mut nodes[3]);
        nodes[3].start();
        let mut other = {
            let recipe = Recipe {
                master: "mars".into(),
                ..lab.recipe(5, "eris")
            };
            lab.node(&lab.home(5), recipe)
        };
        other.start();
        until(SOON, "both run", || {
            nodes[3].status().is_ok() && other.status().is_ok()
        });
        until(SOON, "each says why", || {
            has_problem(&nodes[3], "E-MESH-SHUT-OUT") && has_problem(&other, "E-MESH-CLOSED")
        });
        nodes[2].start();
        let (members, thief) = nodes.split_at_mut(3);
        Node::all_meet(&members.iter().collect::<Vec<_>>(), Instant::now(), SOON);
        until(seconds(10), "all have the new key", || {
            members
                .iter()
                .all(|node| key(node) == new && rotation(node)["lacking"] == json!([]))
        });

        members.iter_mut().for_each(stop);
        members.iter_mut().for_each(Node::start);
        Node::all_meet(&members.iter().collect::<Vec<_>>(), Instant::now(), SOON);
        for refused in ["ceres", "eris"] {
            assert!(
                members.iter().all(|node| !has_peer(node, refused)),
                "{refused}"
            );
        }
        assert!((key(&thief[0]), key(&other)) == (FIRST.into(), FIRST.into()));
        // A new node gets the new one.
        let (well, said) = order(&members[0], &["invite", "juno"]);
        assert!(well && has(&list(&members[0]), "invited", "juno"), "{said}");
        does(&members[0], &["keys", "rotate"]);
        until(
            seconds(10),
            "an invitation with the earlier key ends",
            || !has(&list(&members[1]), "invited", "juno") && key(&members[1]) != new,
        );
    });
}

#[test]
fn a_snapshot_from_before_brings_the_master_back_and_not_the_thief() {
    isolated_for(seconds(180), || {
        let lab = new_lab();
        let mut nodes = nodes(&lab, &["mars", "venus", "ceres"], None);
        nodes.iter_mut().for_each(Node::start);
        Node::all_meet(&nodes.iter().collect::<Vec<_>>(), Instant::now(), SOON);
        let snapshot = |node: &Node| lab.directory.join(format!("snapshot-of-{}", node.name()));
        for node in nodes.iter_mut().step_by(2) {
            stop(node);
            copy(&node.recipe.storage.join(node.name()), &snapshot(node));
            node.start();
        }
        Node::all_meet(&nodes.iter().collect::<Vec<_>>(), Instant::now(), SOON);
        does(&nodes[0], &["node", "revoke", "ceres"]);
        does(&nodes[0], &["keys", "rotate"]);
        until(SOON, "both have the new key", || {
            key(&nodes[0]) != FIRST && key(&nodes[1]) == key(&nodes[0])
        });
        let new = key(&nodes[1]);
        let restore = |node: &mut Node| {
            stop(node);
            fs::remove_dir_all(node.recipe.storage.join(node.name())).expect("its data");
            restore_from(&snapshot(node), &node.recipe);
            fs::write(&node.recipe.overlay_key, FIRST).expect("the key file");
            node.start();
            until(SOON, "it runs", || node.status().is_ok());
        };

        restore(&mut nodes[2]);
        until(SOON, "the thief is refused", || {
            has_problem(&nodes[2], "E-MESH-SHUT-OUT")
        });
        assert!(nodes[..2].iter().all(|node| !has_peer(node, "ceres")));

        restore(&mut nodes[0]);
        until(SOON, "the master has learnt what it had decided", || {
            key(&nodes[0]) == new && has(&list(&nodes[0]), "shut_out", "ceres")
        });
        Node::all_meet(&[&nodes[0], &nodes[1]], Instant::now(), SOON);
        assert!(nodes[..2].iter().all(|node| !has_peer(node, "ceres")));
        assert_eq!(key(&nodes[2]), FIRST);

        // And what it decides now counts for more than that.
        does(&nodes[0], &["keys", "rotate"]);
        until(SOON, "both have a third key", || {
            key(&nodes[1]) != new && key(&nodes[1]) == key(&nodes[0])
        });
    });
}

#[test]
fn a_key_file_that_cannot_be_written_is_told_and_mended() {
    isolated_for(seconds(120), || {
        let lab = new_lab();
        let mut nodes = nodes(&lab, &["mars", "venus"], None);
        nodes.iter_mut().for_each(Node::start);
        Node::all_meet(&[&nodes[0], &nodes[1]], Instant::now(), SOON);
        let (folder, away) = (lab.directory.join("venus"), lab.directory.join("away"));
        fs::rename(&folder, &away).expect("the folder");
        does(&nodes[0], &["keys", "rotate"]);
        until(seconds(10), "venus says so", || {
            has_problem(&nodes[1], "W-KEY-FILE")
        });
        // As an inventory brings it back that has the earlier key.
        fs::rename(&away, &folder).expect("the folder");
        stop(&mut nodes[1]);
        assert_eq!(key(&nodes[1]), FIRST);
        nodes[1].start();
        Node::all_meet(&[&nodes[0], &nodes[1]], Instant::now(), SOON);
        until(seconds(5), "its file has the key in force", || {
            key(&nodes[1]) == key(&nodes[0])
        });
        assert!(!has_problem(&nodes[1], "W-KEY-FILE"));
    });
}

#[test]
fn who_has_the_operators_key_elsewhere_signs_a_rotation_there() {
    isolated_for(seconds(120), || {
        let lab = new_lab();
        let operator = lab.directory.join("operator.key").display().to_string();
        let run = |words: &[&str]| {
            let output = std::process::Command::new(PROGRAM).args(words).output();
            let output = output.expect("it starts");
            assert!(output.status.success(), "{words:?}: {output:?}");
            String::from_utf8(output.stdout).expect("text")
        };
        run(&["keys", "generate", "operator", "--out", &operator]);
        let setting = run(&["keys", "fingerprint", &operator]);
        let mut nodes = nodes(&lab, &["mars", "venus"], Some(setting.trim()));
        nodes.iter_mut().for_each(Node::start);
        Node::all_meet(&[&nodes[0], &nodes[1]], Instant::now(), SOON);
        let (well, said) = order(&nodes[1], &["keys", "rotate"]);
        assert!(well && said.contains("Nothing is changed yet"), "{said}");
        let sign = told(&said);
        let signed = run(&["sign", "--key", &operator, "--yes", &sign[3]]);
        assert!(key(&nodes[0]) == FIRST, "it was signed, and no more");
        let apply = told(&signed);
        let apply: Vec<&str> = apply.iter().map(String::as_str).collect();
        let (well, said) = order(&nodes[0], &apply);
        assert!(well, "{said}");
        until(seconds(10), "both have it", || {
            key(&nodes[0]) != FIRST && key(&nodes[0]) == key(&nodes[1])
        });
    });
}
