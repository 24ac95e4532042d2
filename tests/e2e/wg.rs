//! Inspecting a node's tunnel with Debian's `wg` tool.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use hepto_tests::{
    Inventory, Node, TIMEOUT, assert_contains, assert_lacks, enter, isolated, stand_in, start_mesh,
    until, within,
};

use crate::{PROGRAM, new_lab};

/// Returns the fields of `wg show hepto0 dump`: one line for the interface, then one per peer.
fn dump(node: &Node) -> Vec<Vec<String>> {
    let text = node
        .exec_net(&["wg", "show", "hepto0", "dump"])
        .expect("Debian's wireguard-tools are installed");
    text.lines()
        .map(|line| line.split('\t').map(str::to_owned).collect())
        .collect()
}

fn wait_for_tunnel(node: &Node) {
    let show = || node.exec_net(&["wg", "show", "hepto0"]);
    within(TIMEOUT, "wg shows the tunnel", show);
}

#[test]
fn wg_shows_the_tunnel_read_only_and_without_secrets() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars", "venus"]);
        let before = Inventory::of(nodes[0].home());
        start_mesh(&mut nodes);

        let lines = dump(&nodes[0]);
        let [interface, peer] = &lines[..] else {
            panic!("one interface, one peer: {lines:?}")
        };
        assert_eq!(interface[..2], ["(none)", "(none)"], "no private key");
        assert_eq!(interface[2], "51820");
        let known = &nodes[0].peers().expect("the node is running")[0];
        assert_eq!(peer[0], known["public_key"].as_str().expect("a key"));
        assert_eq!(peer[1], "(none)", "no preshared key");
        assert_eq!(peer[2], known["endpoint"].as_str().expect("an endpoint"));
        for address in nodes[1].overlay() {
            assert!(peer[3].contains(&address.to_string()), "{peer:?}");
        }
        let number = |field: &String| field.parse::<u64>().expect("a number");
        assert!(number(&peer[4]) > 0, "the handshake time");
        assert!(number(&peer[5]) > 0 && number(&peer[6]) > 0, "bytes");
        assert_eq!(peer[7], "25");
        let pretty = nodes[0]
            .exec_net(&["wg"])
            .expect("wg works without an interface name");
        assert_contains(&pretty, &["interface: hepto0", "latest handshake:"]);

        let refused = nodes[0]
            .exec_net(&["wg", "set", "hepto0", "peer", &peer[0], "remove"])
            .expect_err("the interface is read-only");
        assert!(refused.contains("not supported"), "{refused}");
        assert_eq!(dump(&nodes[0]).len(), 2);

        // The host's `/run/wireguard` stays untouched.
        let outside = nodes[0]
            .home()
            .space()
            .run(|| std::fs::read_dir("/run/wireguard").map_or(0, |entries| entries.count()));
        assert_eq!(outside.expect("enter the home's namespace"), 0);
        nodes[0].stop(TIMEOUT);
        let left = Inventory::of(nodes[0].home()).added_since(&before);
        assert_lacks(left.join("\n"), &["wireguard"]);
    });
}

#[test]
fn wg_works_with_and_without_the_sandbox() {
    isolated(|| {
        let lab = new_lab();
        let home = [lab.home(1), lab.home(2)];
        let mut nodes = [
            lab.node(&home[0], lab.spec(1, "mars").with_k3s(&stand_in(PROGRAM))),
            lab.node(&home[1], lab.spec(2, "venus")),
        ];
        start_mesh(&mut nodes);
        for node in &nodes {
            let show = || node.exec(&["wg", "show", "hepto0", "latest-handshakes"]);
            until(TIMEOUT, "wg shows one peer", || {
                show().is_ok_and(|text| text.lines().count() == 1)
            });
        }
        // A new supervisor recreates the socket, while the sandbox is reused.
        nodes[0].crash();
        nodes[0].start();
        until(TIMEOUT, "wg shows the tunnel again", || {
            let output = nodes[0].exec(&["wg", "show", "hepto0", "listen-port"]);
            output.is_ok_and(|text| text == "51820\n")
        });
        nodes.iter_mut().for_each(Node::shut_down);
    });
}

/// The directory is bind-mounted instead of the socket, which every supervisor recreates.
#[test]
fn open_shell_sees_the_tunnel_after_a_supervisor_restart() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars"]);
        nodes[0].start();
        wait_for_tunnel(&nodes[0]);
        let mut shell = nodes[0].command(&["exec", "--config"]);
        shell.arg(&nodes[0].config).args([
            "--net",
            "--",
            "sh",
            "-c",
            "read line; wg show hepto0 listen-port",
        ]);
        shell
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped());
        let mut shell = nodes[0].home().space().spawn(&mut shell).expect("spawn sh");
        let mounted = |pid: u32| {
            std::fs::read_to_string(format!("/proc/{pid}/mountinfo"))
                .is_ok_and(|text| text.contains("/run/wireguard "))
        };
        until(TIMEOUT, "the shell has entered the namespace", || {
            mounted(shell.id())
        });
        nodes[0].crash();
        nodes[0].start();
        nodes[0].wait_until_running();
        drop(shell.stdin.take());
        let output = shell.wait_with_output().expect("the child process exists");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "51820\n");
    });
}

#[test]
fn slow_clients_do_not_block_the_node() {
    isolated(|| {
        let lab = new_lab();
        let mut nodes = lab.nodes(&["mars"]);
        nodes[0].start();
        wait_for_tunnel(&nodes[0]);
        let spec = &nodes[0].spec;
        let path = PathBuf::from(format!(
            "/run/hepto/{}.{}/wireguard/hepto0.sock",
            spec.cluster, spec.name
        ));
        let connect = || enter(nodes[0].home().space(), || UnixStream::connect(&path));
        // Each client sends half a request and never reads.
        let start = Instant::now();
        let mut slow: Vec<UnixStream> = (0..40).map(|_| connect()).collect();
        for stream in &mut slow {
            stream
                .write_all(b"get=1\n")
                .expect("write a partial request");
        }
        assert!(
            nodes[0].status().is_ok(),
            "the control socket is not blocked"
        );
        // The first eight clients time out after 10 s. New clients are served once the backlog is
        // gone.
        let mut stream = slow.swap_remove(0);
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        let mut response = Vec::new();
        stream
            .read_to_end(&mut response)
            .expect("the server closes the connection");
        assert!(response.is_empty() && start.elapsed() >= Duration::from_secs(9));
        drop(slow);
        wait_for_tunnel(&nodes[0]);
        // A client that sends an endless request is disconnected too.
        let mut stream = connect();
        stream.set_write_timeout(Some(TIMEOUT)).expect("a timeout");
        let line = [b'a'; 65_536];
        let disconnected = (0..64).any(|_| stream.write_all(&line).is_err());
        assert!(disconnected, "a 4 MB request is rejected");
    });
}
