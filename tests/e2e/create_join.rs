//! `create` and `join` on a single fresh machine: one command detects the network, writes the
//! config, runs preflight and starts the node.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use hepto_lab::Home;
use hepto_tests::{
    LAN, Lab, Outcome, TIMEOUT, advertise_prefix, assert_contains, isolated, isolated_for, minutes,
    net, serve_dns, shell, stand_in, until,
};
use ipnet::IpNet;

use crate::dns::bind_mount_file;
use crate::{PROGRAM, new_lab};

/// The lab router's IPv4 and IPv6 addresses. It is also the resolver.
const ROUTER: [&str; 2] = ["192.168.77.254", "2001:db8:77::fe"];

/// A machine in a home with a router and a resolver.
struct Machine {
    lab: Lab,
    home: Arc<Home>,
}

impl Machine {
    /// Creates a machine with these addresses and a default route for each of their families.
    fn new(addresses: &[&str]) -> Machine {
        let lab = new_lab();
        lab.serve_dns_roots();
        serve_dns(lab.internet.space(), &ROUTER);
        let addresses: Vec<IpNet> = addresses.iter().map(|text| net(text)).collect();
        let home = lab
            .internet
            .home("newcomer", &addresses)
            .expect("create the home");
        for address in &addresses {
            let (default_route, router) = match address {
                IpNet::V4(_) => (net("0.0.0.0/0"), ROUTER[0]),
                IpNet::V6(_) => (net("::/0"), ROUTER[1]),
            };
            let router = router.parse().expect("valid address");
            home.space()
                .route(default_route, router, None)
                .expect("add a route");
        }
        let resolvers = ROUTER
            .map(|router| format!("nameserver {router}\n"))
            .concat();
        bind_mount_file(&lab, home.space(), "/etc/resolv.conf", &resolvers);
        fs::create_dir(lab.directory.join("srv")).expect("create a directory");
        let home = Arc::new(home);
        Machine { lab, home }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.lab.directory.join("hepto").join(name)
    }

    /// Runs `hepto-node create` for the lab's cluster.
    fn create(&self, extra_args: &[&str]) -> Outcome {
        self.create_cluster(&self.lab.cluster, extra_args)
    }

    /// Like `create`, for the given cluster.
    fn create_cluster(&self, cluster: &str, extra_args: &[&str]) -> Outcome {
        self.setup(&[&["create", cluster, "--no-k3s"], extra_args].concat())
    }

    /// Runs `create` or `join` non-interactively, with config and storage in the lab directory.
    fn setup(&self, args: &[&str]) -> Outcome {
        let directory = self.lab.directory.display();
        let mut command = Command::new(PROGRAM);
        command.args(args).args([
            "--yes".to_owned(),
            format!("--out={directory}/hepto"),
            format!("--storage={directory}/srv"),
        ]);
        Outcome::in_space(self.home.space(), &mut command)
    }

    /// Runs a command against a running node and returns its stdout.
    fn cli(&self, args: &[&str], node: &str) -> String {
        let config = self.file(&format!("{node}.toml"));
        let mut command = Command::new(PROGRAM);
        command.args(args).arg("--config").arg(config);
        Outcome::in_space(self.home.space(), &mut command).stdout
    }

    fn config(&self, node: &str) -> toml::Table {
        let text = fs::read_to_string(self.file(&format!("{node}.toml"))).expect("read the config");
        text.parse().expect("TOML")
    }

    fn addresses(&self, node: &str) -> Vec<String> {
        let config = self.config(node);
        let addresses = config["network"]["addresses"].as_array().expect("a list");
        let text = |address: &toml::Value| address.as_str().expect("a string").to_owned();
        addresses.iter().map(text).collect()
    }
}

/// Starts the node with the `hepto-node run` command that setup prints when systemd is absent.
fn start(machine: &Machine, output: &str) -> std::process::Child {
    let command = output
        .lines()
        .find_map(|row| row.trim().strip_prefix("hepto-node run "));
    let command = command.unwrap_or_else(|| panic!("no start command in the output: {output}"));
    let log = fs::File::create(machine.lab.directory.join("log")).expect("write the file");
    let mut node = Command::new(PROGRAM);
    node.arg("run")
        .args(command.split(' '))
        .stdin(Stdio::null())
        .stdout(log.try_clone().expect("duplicate the descriptor"))
        .stderr(log);
    let node = machine
        .home
        .space()
        .spawn(&mut node)
        .expect("spawn hepto-node");
    // Once its runtime directory exists, the node holds its storage, so later commands wait for it.
    let config = command.rsplit('/').next().expect("config file name");
    let name = config.trim_end_matches(".toml");
    let cluster = machine.config(name)["cluster"]["name"].clone();
    let run = format!(
        "/run/hepto/{}.{name}",
        cluster.as_str().expect("cluster name")
    );
    until(TIMEOUT, "the node starts", || {
        let started = machine.home.space().run(|| Path::new(&run).exists());
        started.expect("enter the namespace")
    });
    node
}

#[test]
fn create_works_without_systemd_and_resumes_after_failure() {
    isolated_for(minutes(3), || {
        let machine = Machine::new(&["192.168.77.1/24", "2001:db8:77::1/64"]);
        let outcome = machine.create(&["--name=mars", "--interface=nothing"]);
        outcome.assert(1, &["E-SETUP-ROUTER"]);

        // Another device has the requested address. Preflight detects this before the node starts.
        let neighbour = machine.lab.home(2);
        neighbour
            .space()
            .address(LAN, &[net("192.168.77.99/24")])
            .expect("add an address");
        let outcome = machine.create(&["--name=mars", "--address=192.168.77.99", "--ingress"]);
        outcome.assert(1, &["E-NET-ADDR-DUP", "E-SETUP-PREFLIGHT"]);
        let keys = || {
            ["overlay", "cluster"].map(|purpose| {
                let file = machine.file(&format!("{}.{purpose}.key", machine.lab.cluster));
                fs::read_to_string(file).expect("read the key")
            })
        };
        let original_keys = keys();
        // Manual edits to the config survive the rerun.
        let path = machine.file("mars.toml");
        let text = fs::read_to_string(&path).expect("read the config");
        fs::write(&path, text + "\n[metrics]\nlisten = \"127.0.0.1:9586\"\n")
            .expect("write the config");

        let outcome = machine.create(&["--name=mars", "--address=192.168.77.98"]);
        let output = &outcome.assert(0, &[]).text;
        assert_eq!(keys(), original_keys, "the rerun reuses the existing keys");
        let ingress = &machine.config("mars")["ingress"];
        assert_eq!(ingress["enabled"].as_bool(), Some(true));
        let metrics = &machine.config("mars")["metrics"];
        assert_eq!(metrics["listen"].as_str(), Some("127.0.0.1:9586"));
        let addresses = machine.addresses("mars");
        assert!(addresses[0].starts_with("2001:db8:77:0:"), "{addresses:?}");
        assert_eq!(addresses[1], "192.168.77.98/24");
        let mut node = start(&machine, output);

        let outcome = machine.create(&["--name=mars"]);
        let output = &outcome.assert(0, &[]).text;
        let public = addresses[0].trim_end_matches("/64");
        assert_contains(output, &[&format!("find this home at {public}")]);

        // The machine already has a node of this cluster. Another `create` would make a second
        // cluster with the same name.
        let outcome = machine.create(&["--name=venus"]);
        outcome.assert(78, &["E-CREATE-EXISTS"]);
        node.kill().expect("kill the node");
        node.wait().expect("wait for the process");
    });
}

#[test]
fn create_works_without_ipv6_and_second_node_avoids_conflicts() {
    isolated(|| {
        let machine = Machine::new(&["192.168.77.1/24"]);
        let outcome = machine.create(&["--name=mars"]);
        let output = &outcome.assert(0, &["this home has no IPv6"]).text;
        let [first] = &machine.addresses("mars")[..] else {
            panic!("{output}")
        };
        let mut node = start(&machine, output);
        let outcome = machine.create(&["--name=mars"]);
        outcome.assert(0, &["Nobody finds this home yet"]);

        // A node of another cluster on the same machine.
        let other = format!("{}b", machine.lab.cluster);
        let outcome = machine.create_cluster(&other, &["--name=mars"]);
        outcome.assert(78, &["E-SETUP-TAKEN"]);
        let outcome =
            machine.create_cluster(&other, &["--name=venus", "--anchor=venus.example.org"]);
        outcome.assert(0, &[]);
        let second = machine.addresses("venus");
        assert!(second.len() == 1 && second[0] != *first, "{second:?}");
        let config = machine.config("venus");
        assert_eq!(config["mesh"]["port"].as_integer(), Some(51821));
        assert_eq!(
            config["cluster"]["anchors"][0].as_str(),
            Some("venus.example.org:51821")
        );
        node.kill().expect("kill the node");
        node.wait().expect("wait for the process");
    });
}

#[test]
fn create_without_ipv4_uses_router_advertisements() {
    isolated(|| {
        let machine = Machine::new(&[]);
        thread::scope(|scope| {
            // Dropping the guard stops the router advertisements.
            let (guard, dropped) = mpsc::channel::<()>();
            let router = machine.lab.internet.space();
            let interval = Duration::from_millis(500);
            scope.spawn(move || {
                while dropped.recv_timeout(interval) == Err(mpsc::RecvTimeoutError::Timeout) {
                    advertise_prefix(router, "2001:db8:77::", Duration::from_hours(1));
                }
            });
            until(TIMEOUT, "the machine has its own address", || {
                let connections = machine.home.space().run(hepto_net::connections);
                connections
                    .expect("enter the namespace")
                    .is_ok_and(|found| !found.is_empty())
            });
            let outcome = machine.create(&["--name=mars"]);
            let output = &outcome.assert(0, &["this home has no IPv4"]).text;
            assert_eq!(machine.addresses("mars"), ["auto"]);
            let mut node = start(&machine, output);
            let outcome = machine.create(&["--name=mars"]);
            outcome.assert(0, &[]);
            // The anchor address was computed before the router advertised the prefix to the node.
            let anchor = machine.config("mars")["cluster"]["anchors"][0].clone();
            let anchor = anchor.as_str().expect("valid address");
            until(TIMEOUT, "the node has the address", || {
                machine
                    .cli(&["status"], "mars")
                    .contains(&format!("anchor [{anchor}]:51820 is this node"))
            });
            node.kill().expect("kill the node");
            node.wait().expect("wait for the process");
            drop(guard);
        });
    });
}

#[test]
fn full_disk_and_link_down_are_reported_and_leave_no_files() {
    isolated(|| {
        let machine = Machine::new(&["192.168.77.1/24"]);
        let create = || machine.create(&["--name=mars"]);
        let config_dir = machine.lab.directory.join("hepto");
        fs::create_dir(&config_dir).expect("create a directory");
        let run = |script| shell(machine.home.space(), &format!("d={config_dir:?}; {script}"));
        run("mount -t tmpfs -o size=8k none $d; cat /dev/zero >$d/full || true");
        create().assert(1, &["E-KEY-WRITE"]);
        run("umount $d");
        machine
            .home
            .space()
            .set_up(LAN, false)
            .expect("set the link down");
        create().assert(1, &["E-SETUP-ROUTER"]);
        assert_eq!(
            fs::read_dir(&config_dir)
                .expect("list the directory")
                .count(),
            0
        );
    });
}

#[test]
fn join_on_the_masters_machine_succeeds_after_a_timeout() {
    isolated_for(minutes(5), || {
        let machine = Machine::new(&["192.168.77.1/24", "2001:db8:77::1/64"]);
        let k3s = format!("--k3s={}", stand_in(PROGRAM).display());
        let create = || machine.setup(&["create", &machine.lab.cluster, "--name=mars", &k3s]);
        let outcome = create();
        let output = &outcome.assert(0, &[]).text;
        let mut mars = start(&machine, output);
        assert_eq!(create().code, 0, "the rerun waits until k3s is ready");
        let token = machine.cli(&["invite", "venus"], "mars");
        let join = || machine.setup(&["join", token.trim(), &k3s]);

        // The master loses power right after the invitation.
        mars.kill().expect("kill the node");
        mars.wait().expect("wait for the process");
        let outcome = join();
        outcome.assert(1, &["E-JOIN-SILENCE"]);
        assert!(!machine.file("venus.toml").exists());

        let mut mars = start(&machine, output);
        create();
        let outcome = join();
        let output = &outcome.assert(0, &[]).text;
        assert_eq!(
            machine.config("venus")["mesh"]["port"].as_integer(),
            Some(51821)
        );
        let mut venus = start(&machine, output);
        let outcome = join();
        outcome.assert(0, &["2 of 2 nodes reachable"]);
        // Its k3s agent authenticated with the agent key.
        until(TIMEOUT, "k3s of venus is ready", || {
            let status = machine.cli(&["status", "--json"], "venus");
            let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
            status["k3s"]["ready"] == true
        });
        for (name, node) in [("venus", &mut venus), ("mars", &mut mars)] {
            machine.cli(&["stop"], name);
            node.wait().expect("wait for the process");
        }
    });
}

#[test]
fn create_and_join_complete_a_prepared_config() {
    isolated_for(minutes(3), || {
        let machine = Machine::new(&["192.168.77.1/24"]);
        let cluster = &machine.lab.cluster;
        fs::create_dir(machine.file("")).expect("create a directory");
        let prepare = |node: &str, settings: &str| {
            let text = format!("node.name = {node:?}\ncluster.name = {cluster:?}\n{settings}\n");
            fs::write(machine.file(&format!("{node}.toml")), text).expect("write the config");
        };
        prepare("mars", "k3s.mirror = \"https://192.168.77.254/k3s\"");
        let outcome = machine.setup(&["create", cluster, "--name=mars"]);
        outcome.assert(0, &[]);
        let k3s = &machine.config("mars")["k3s"];
        assert_eq!(k3s["version"].as_str(), Some(hepto_config::default_k3s()));
        assert_eq!(k3s["mirror"].as_str(), Some("https://192.168.77.254/k3s"));

        let mut mars = start(&machine, &machine.create(&["--name=mars"]).text);
        machine.create(&["--name=mars"]).assert(0, &[]);
        let token = machine.cli(&["invite", "venus"], "mars");
        prepare("venus", "mesh.port = 51999");
        machine.setup(&["join", token.trim()]).assert(0, &[]);
        let config = machine.config("venus");
        assert_eq!(config["mesh"]["port"].as_integer(), Some(51999));
        assert_eq!(config["cluster"]["master"].as_str(), Some("mars"));
        mars.kill().expect("kill the node");
        mars.wait().expect("wait for the process");
    });
}
