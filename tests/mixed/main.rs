//! An earlier release and this program in one mesh, and in one node's life: `make test-released` runs it, with the program that
//! `HEPTO_RELEASED` names.

mod membership;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use hepto_tests::{
    Lab, Node, Recipe, isolated_for, replace_file, stand_in, throughput, until, within,
};

/// The program under test.
const PROGRAM: &str = env!("CARGO_BIN_EXE_hepto-node");
/// Patience for what has no promised time.
const SOON: Duration = Duration::from_secs(30);

/// The program of the earlier release.
fn released() -> Vec<u8> {
    let path = std::env::var_os("HEPTO_RELEASED").unwrap_or_else(|| {
        panic!("HEPTO_RELEASED names no program; try: HEPTO_RELEASED=/path/to/hepto-node make test-released")
    });
    let path = PathBuf::from(path);
    fs::read(&path).unwrap_or_else(|error| panic!("HEPTO_RELEASED={}: {error}", path.display()))
}

fn ours() -> Vec<u8> {
    fs::read(PROGRAM).expect("the program under test")
}

/// Whether the earlier release enforces revocations and takes rotated keys: the first one did neither.
fn released_enforces() -> bool {
    let mut help = Command::new(std::env::var_os("HEPTO_RELEASED").expect("the earlier release"));
    let output = help.args(["keys", "rotate", "--help"]).output();
    output.expect("it starts").status.success()
}

/// Where the node's program is installed.
fn installed(lab: &Lab, node: &Node) -> PathBuf {
    lab.directory.join(format!("bin-{}", node.name()))
}

/// Starts a node with this program, and installs ours after it, as an upgrade does before its reload: ours asks the node.
fn start_with(lab: &Lab, node: &mut Node, program: &[u8]) {
    let path = installed(lab, node);
    node.install_at(&path);
    replace_file(&path, program);
    node.start();
    until(SOON, "it runs", || {
        Path::new(&format!("/proc/{}/exe", node.pid())).exists()
    });
    node.says("namespace", SOON);
    replace_file(&path, &ours());
}

/// The file that the node's process executes.
fn runs(node: &Node) -> u64 {
    let program = fs::metadata(format!("/proc/{}/exe", node.pid()));
    program.expect("it runs").size()
}

fn gossip_is_alive(nodes: &[Node]) {
    for node in nodes {
        let what = format!("gossip of {} hears all others", node.name());
        within(SOON, &what, || {
            let peers = node.peers()?;
            let alive = peers
                .iter()
                .filter(|peer| peer["gossip"] == "alive")
                .count();
            if alive + 1 == nodes.len() {
                Ok(())
            } else {
                Err(format!("{peers:?}"))
            }
        });
    }
}

/// Bulk traffic from each node to each other, over both families.
fn carries(nodes: &[Node]) {
    for from in nodes {
        for to in nodes.iter().filter(|to| to.name() != from.name()) {
            for address in to.overlay() {
                let [one, other] = [from, to].map(|node| node.inside().expect("it runs"));
                let rate = throughput(&one, &other, address, Duration::from_secs(1));
                let rate = rate.expect("a stream") / 1e6;
                println!(
                    "{} to {} at {address}: {rate:.0} Mbit/s",
                    from.name(),
                    to.name()
                );
                // How fast is no matter here; a stream that stalls carries next to nothing.
                assert!(rate > 1.0, "{rate} Mbit/s");
            }
        }
    }
}

/// Three nodes, of which those with `true` run the earlier release; the first is the anchor and the master.
fn one_mesh(earlier: [bool; 3]) {
    let lab = Lab::new(PROGRAM);
    let (old, new) = (released(), ours());
    let mut nodes = lab.nodes(&["mars", "venus", "pluto"]);
    for (node, is_earlier) in nodes.iter_mut().zip(earlier) {
        start_with(&lab, node, if is_earlier { &old } else { &new });
    }
    let took = Node::all_meet(&nodes.iter().collect::<Vec<_>>(), Instant::now(), SOON);
    println!("all meet after {took:?}");
    for (node, is_earlier) in nodes.iter().zip(earlier) {
        let expected = if is_earlier { &old } else { &new };
        assert_eq!(runs(node), expected.len() as u64, "{}", node.name());
    }
    gossip_is_alive(&nodes);
    carries(&nodes);
    for node in &mut nodes {
        assert!(node.stop(SOON).success(), "{}", node.log());
    }
}

#[test]
fn nodes_of_both_versions_meet_at_an_anchor_of_the_earlier() {
    isolated_for(6 * SOON, || one_mesh([true, false, true]));
}

#[test]
fn nodes_of_both_versions_meet_at_an_anchor_of_today() {
    isolated_for(6 * SOON, || one_mesh([false, true, false]));
}

/// What a change of programs must not touch: the process, the namespace, the pods. k3s itself may be started anew, with what
/// the other program sets.
fn lasting(node: &Node) -> (i32, u64, String) {
    let namespace = format!("/run/netns/hepto-{}.{}", node.recipe.cluster, node.name());
    let inode = || fs::metadata(&namespace).expect("the namespace").ino();
    let inode = node.home().space().run(inode).expect("the home lives");
    k3s_is_ready(node);
    let pod = node
        .recipe
        .storage
        .join(node.name())
        .join("rancher/stand-in.pod");
    let pod = || {
        fs::read_to_string(&pod)
            .ok()
            .filter(|pid| !pid.is_empty())
            .ok_or("no pod")
    };
    (node.pid(), inode, within(SOON, "a pod runs", pod).0)
}

fn k3s_is_ready(node: &Node) {
    let ask = || {
        let k3s = node.status()?["k3s"].clone();
        match k3s["state"] == "ready" {
            true => Ok(()),
            false => Err(k3s.to_string()),
        }
    };
    within::<_, String>(SOON, "k3s is ready", ask);
}

fn reload(node: &Node) {
    let output = node.ask(&["reload", "--wait"]);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{said}\n{}", node.log());
}

#[test]
fn a_node_is_taken_over_from_the_earlier_release_and_given_back() {
    isolated_for(6 * SOON, || {
        let lab = Lab::new(PROGRAM);
        let (old, new) = (released(), ours());
        let k3s = lab.directory.join("k3s");
        let mut content = fs::read(stand_in(PROGRAM)).expect("the stand-in");
        // It demands what today's hepto-node gives. What follows an ELF file's sections is nobody's.
        content.extend_from_slice(b"\nk3s=v1.33.4+k3s1 undemanding");
        replace_file(&k3s, &content);
        let binary = format!("binary = {k3s:?}");
        let recipe: Recipe = lab.recipe(1, "mars").without("k3s").with("k3s", &binary);
        let mut nodes = vec![lab.node(&lab.home(1), recipe)];
        let other = Recipe {
            master: "mars".to_owned(),
            ..lab.recipe(2, "venus")
        };
        nodes.push(lab.node(&lab.home(2), other));
        start_with(&lab, &mut nodes[0], &old);
        nodes[1].start();
        let meet = || Node::all_meet(&[&nodes[0], &nodes[1]], Instant::now(), SOON);
        meet();
        k3s_is_ready(&nodes[0]);
        // Tells the stand-in to start a pod, which outlives it as a real one does.
        let rancher = nodes[0].recipe.storage.join("mars/rancher");
        fs::write(rancher.join("stand-in.control"), "leave-children\n").expect("its control file");
        let before = lasting(&nodes[0]);
        let path = installed(&lab, &nodes[0]);

        reload(&nodes[0]);
        assert_eq!(
            (runs(&nodes[0]), lasting(&nodes[0])),
            (new.len() as u64, before.clone())
        );
        meet();

        // The earlier program asks for it, and takes over what this one wrote down.
        replace_file(&path, &old);
        reload(&nodes[0]);
        replace_file(&path, &new);
        assert_eq!(
            (runs(&nodes[0]), lasting(&nodes[0])),
            (old.len() as u64, before.clone())
        );
        meet();

        reload(&nodes[0]);
        assert_eq!(
            (runs(&nodes[0]), lasting(&nodes[0])),
            (new.len() as u64, before)
        );
        meet();
        for node in &mut nodes {
            assert!(node.stop(SOON).success(), "{}", node.log());
        }
    });
}

/// A node of a release that takes no key is a member until the earlier key expires, and has the new one as soon as it is updated.
#[test]
fn a_new_overlay_key_waits_for_who_is_updated() {
    isolated_for(6 * SOON, || {
        let lab = Lab::new(PROGRAM);
        let node = |(number, name): (u8, &str)| {
            fs::create_dir(lab.directory.join(name)).expect("a folder");
            let key = lab.secret(
                &format!("{name}/overlay.key"),
                "0verlayKey0verlayKey0verlayKey01",
            );
            let recipe = Recipe {
                master: "mars".to_owned(),
                overlay_key: key,
                ..lab.recipe(number, name)
            };
            lab.node(&lab.home(number), recipe)
        };
        let mut nodes: Vec<Node> = (1..).zip(["mars", "venus", "pluto"]).map(node).collect();
        start_with(&lab, &mut nodes[0], &ours());
        start_with(&lab, &mut nodes[1], &released());
        start_with(&lab, &mut nodes[2], &ours());
        let meet = |nodes: &[Node]| {
            Node::all_meet(&nodes.iter().collect::<Vec<_>>(), Instant::now(), SOON);
        };
        meet(&nodes);

        let mut command = nodes[0].command(&["keys", "rotate", "--yes", "--config"]);
        command.arg(&nodes[0].config).stderr(Stdio::piped());
        let child = nodes[0].home().space().spawn(&mut command);
        let output = child.expect("hepto-node starts").wait_with_output();
        let output = output.expect("the process is ours");
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            output.status.success()
                && said.contains("Too old for it: venus") != released_enforces(),
            "{said}"
        );
        let key = |node: &Node| fs::read_to_string(&node.recipe.overlay_key).expect("a key");
        until(SOON, "the others have it", || {
            !key(&nodes[0]).starts_with("0verlayKey")
                && key(&nodes[0]) == key(&nodes[2])
                && (key(&nodes[0]) == key(&nodes[1])) == released_enforces()
        });
        meet(&nodes);
        assert!(nodes[2].stop(SOON).success(), "{}", nodes[2].log());
        nodes[2].start();
        meet(&nodes);

        reload(&nodes[1]);
        until(SOON, "venus has it", || key(&nodes[1]) == key(&nodes[0]));
        meet(&nodes);
        for node in &mut nodes {
            assert!(node.stop(SOON).success(), "{}", node.log());
        }
    });
}
