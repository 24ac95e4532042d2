//! Machines that become nodes through `create`, `invite` and `join`, and the LANs they are in.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use hepto_lab::{Home, Internet, LAN, Namespaces};

use crate::filter::nft;
use crate::lab::net;
use crate::router::run;
use crate::{
    Lab, Miniupnpd, Node, NodeSpec, Outcome, TIMEOUT, enable_forwarding, serve_dns, shell,
};

/// DNS root servers that preflight queries. They also serve as public resolvers.
pub const DNS_ROOTS: [&str; 2] = ["193.0.14.129", "2001:7fd::1"];

/// A stateful firewall and a NAT without hairpinning. The `miniupnpd` chains are the daemon's.
const ROUTER_RULES: &str = "
table inet filter {
    chain miniupnpd { }
    chain prerouting_miniupnpd { }
    chain postrouting_miniupnpd { }
    chain forward {
        type filter hook forward priority 0; policy drop;
        iifname lab0 accept
        ct state established,related accept
        ct status dnat accept
        jump miniupnpd
    }
    chain input {
        type filter hook input priority 0;
        iifname wan0 meta l4proto udp ct state new drop
    }
    chain prerouting {
        type nat hook prerouting priority -100;
        jump prerouting_miniupnpd
    }
    chain postrouting {
        type nat hook postrouting priority 100;
        oifname wan0 meta nfproto ipv4 masquerade
    }
}";

/// The IP families of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Families {
    /// IPv4 only.
    Ipv4,
    /// IPv6 only.
    Ipv6,
    /// Dual stack.
    Both,
}

impl Lab {
    /// Gives the lab's Internet the DNS roots, which preflight needs. Call it once.
    ///
    /// # Panics
    /// If the kernel refuses.
    pub fn serve_dns_roots(&self) {
        let internet = self.internet.space();
        let roots = [
            net(&format!("{}/32", DNS_ROOTS[0])),
            net(&format!("{}/128", DNS_ROOTS[1])),
        ];
        internet.address("lo", &roots).expect("addresses");
        enable_forwarding(internet);
        serve_dns(internet, &DNS_ROOTS);
    }
}

/// A home network behind a router with one public IPv4 address and the prefix `2001:db8:NUMBER::`.
#[derive(Debug)]
pub struct Lan {
    segment: Internet,
    number: u8,
    /// The first three octets of its /24.
    subnet: &'static str,
    miniupnpd: Option<Miniupnpd>,
}

impl Lan {
    /// Connects a LAN to the lab. The router has .254 and `fe80::1`; `number` is 1 to 9.
    ///
    /// # Panics
    /// If the kernel refuses.
    #[must_use]
    pub fn new(lab: &Lab, number: u8, subnet: &'static str) -> Lan {
        let inside = [
            format!("{subnet}.254/24"),
            format!("2001:db8:{number}::ffff/64"),
            "fe80::1/64".to_owned(),
        ];
        let segment = Internet::open(&inside.map(|address| net(&address))).expect("a network");
        // miniupnpd refuses the documentation prefixes as a public address.
        let ends = |host: u8| {
            let ipv4 = net(&format!("11.0.{number}.{host}/24"));
            [ipv4, net(&format!("2001:db8:ff{number}::{host}/64"))]
        };
        let provider = ends(1);
        let wan = ends(2);
        let router = segment.space();
        let internet = lab.internet.space();
        let link = format!("isp{number}");
        (router.join(("wan0", &wan), (internet, &link, &provider))).expect("an uplink");
        for (space, to, via) in [
            (router, "0.0.0.0/0", provider[0]),
            (router, "::/0", provider[1]),
            (internet, &format!("2001:db8:{number}::/64"), wan[1]),
        ] {
            space.route(net(to), via.addr(), None).expect("a route");
        }
        enable_forwarding(router);
        nft(router, ROUTER_RULES);
        Lan {
            segment,
            number,
            subnet,
            miniupnpd: None,
        }
    }

    /// The network between the router and its machines.
    #[must_use]
    pub fn segment(&self) -> &Internet {
        &self.segment
    }

    /// The router's namespace.
    #[must_use]
    pub fn router(&self) -> &Namespaces {
        self.segment.space()
    }

    /// The router's public IPv4 address.
    #[must_use]
    pub fn public_ipv4(&self) -> String {
        format!("11.0.{}.2", self.number)
    }

    /// Inserts a rule at the top of one of the router's chains.
    pub fn add_rule(&self, chain: &str, rule: &str) {
        nft(
            self.router(),
            &format!("insert rule inet filter {chain} {rule}\n"),
        );
    }

    /// Forwards the mesh port to a private IPv4 address.
    pub fn forward_port(&self, to: &str) {
        let rule = format!("iifname wan0 udp dport 51820 dnat ip to {to}");
        self.add_rule("prerouting", &rule);
    }

    /// Opens the mesh port in the IPv6 firewall.
    pub fn open_ipv6(&self) {
        self.add_rule("forward", "meta nfproto ipv6 udp dport 51820 accept");
    }

    /// Makes the NAT symmetric, like CGNAT: each destination sees another port.
    pub fn randomize_ports(&self) {
        let rule = "oifname wan0 meta nfproto ipv4 masquerade fully-random";
        self.add_rule("postrouting", rule);
    }

    /// Starts miniupnpd on the router.
    ///
    /// # Panics
    /// If it is not installed, or does not start.
    pub fn enable_upnp(&mut self, lab: &Lab) {
        let config = lab.directory.join(format!("miniupnpd{}.conf", self.number));
        self.miniupnpd = Some(Miniupnpd::start(self.router(), &config, ""));
    }

    /// Adds a machine with static addresses that end in `host`.
    ///
    /// # Panics
    /// If the kernel refuses.
    #[must_use]
    pub fn machine<'a>(&self, lab: &'a Lab, host: u8, families: Families) -> Machine<'a> {
        let number = self.number;
        let subnet = self.subnet;
        let both = [
            (format!("{subnet}.{host}/24"), format!("{subnet}.254")),
            (format!("2001:db8:{number}::{host}/64"), "fe80::1".into()),
        ];
        let used = match families {
            Families::Ipv4 => 0..1,
            Families::Ipv6 => 1..2,
            Families::Both => 0..2,
        };
        let addresses: Vec<_> = both[used.clone()]
            .iter()
            .map(|family| net(&family.0))
            .collect();
        let name = format!("pc{number}-{host}");
        let home = self.segment.home(&name, &addresses).expect("a machine");
        for (_, router) in &both[used.clone()] {
            let route = format!("ip route add default via {router} dev {LAN}");
            run(home.space(), &route);
        }
        let machine = Machine::new(lab, &name, Arc::new(home));
        machine.set_resolver(DNS_ROOTS[used.start]);
        machine
    }
}

/// A machine without systemd, with its own folders for configs and data.
#[derive(Debug)]
pub struct Machine<'a> {
    /// Its namespaces.
    pub home: Arc<Home>,
    /// Contains `etc` for its configs, and `srv` for their storage.
    pub directory: PathBuf,
    lab: &'a Lab,
}

impl<'a> Machine<'a> {
    /// Prepares `home`, with the IPv4 DNS root as its resolver. `name` is unique in the lab.
    ///
    /// # Panics
    /// If the disk or the kernel refuses.
    #[must_use]
    pub fn new(lab: &'a Lab, name: &str, home: Arc<Home>) -> Machine<'a> {
        let directory = lab.directory.join(name);
        lab.create_storage(&home, &directory.join("srv"));
        let machine = Machine {
            home,
            directory,
            lab,
        };
        machine.set_resolver(DNS_ROOTS[0]);
        let file = machine.directory.join("resolv.conf");
        let bind = format!("mount --no-mtab --bind {file:?} /etc/resolv.conf");
        shell(machine.home.space(), &bind);
        machine
    }

    /// Rewrites its `/etc/resolv.conf`.
    ///
    /// # Panics
    /// If the disk refuses.
    pub fn set_resolver(&self, address: &str) {
        let text = format!("nameserver {address}\n");
        fs::write(self.directory.join("resolv.conf"), text).expect("a file");
    }

    /// Runs a command whose words are separated by single spaces.
    pub fn run(&self, words: &str) {
        run(self.home.space(), words);
    }

    /// The path of a file in its config folder.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.join("etc").join(name)
    }

    /// The text of a node's config.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn config(&self, node: &str) -> String {
        fs::read_to_string(self.file(&format!("{node}.toml"))).expect("a config")
    }

    /// Replaces text in a node's config, as its owner would.
    ///
    /// # Panics
    /// If the config lacks `from`.
    pub fn edit(&self, node: &str, from: &str, to: &str) {
        let text = self.config(node);
        assert!(text.contains(from), "{from:?} is not in\n{text}");
        let path = self.file(&format!("{node}.toml"));
        fs::write(path, text.replacen(from, to, 1)).expect("a config");
    }

    fn spawn(&self, words: &[&str], more: &[String]) -> Child {
        let mut command = Command::new(&self.lab.program);
        command.args(words).args(more).stdin(Stdio::null());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        self.home.space().spawn(&mut command).expect("it starts")
    }

    fn hepto_node(&self, words: &[&str], more: &[String]) -> Outcome {
        let output = self.spawn(words, more).wait_with_output().expect("it ends");
        output.into()
    }

    fn folders(&self) -> [String; 3] {
        let directory = self.directory.display();
        [
            "--yes".to_owned(),
            format!("--out={directory}/etc"),
            format!("--storage={directory}/srv"),
        ]
    }

    fn set_up(&self, words: &[&str]) -> Outcome {
        self.hepto_node(words, &self.folders())
    }

    /// Starts `join` without waiting for it.
    #[must_use]
    pub fn spawn_join(&self, token: &str) -> Child {
        self.spawn(&["join", token], &self.folders())
    }

    /// Runs `create` for the lab's cluster.
    #[must_use]
    pub fn create(&self, node: &str, options: &[&str]) -> Outcome {
        self.set_up(&[&["create", &self.lab.cluster, "--name", node], options].concat())
    }

    /// Runs `join`.
    #[must_use]
    pub fn join(&self, token: &str, options: &[&str]) -> Outcome {
        self.set_up(&[&["join", token], options].concat())
    }

    /// Runs `invite` on one of its nodes.
    #[must_use]
    pub fn invite(&self, on: &Node, arguments: &[&str]) -> Outcome {
        let config = format!("--config={}", on.config.display());
        self.hepto_node(&[&["invite"], arguments].concat(), &[config])
    }

    /// A handle for a node that `create` or `join` has set up here. It is not started.
    #[must_use]
    pub fn node(&self, name: &str) -> Node {
        let spec = NodeSpec {
            storage: self.directory.join("srv"),
            ..self.lab.spec(1, name)
        };
        let config = self.file(&format!("{name}.toml"));
        Node::new(self.lab.program.clone(), self.home.clone(), spec, config)
    }

    /// Starts such a node, and waits until its uplink is up.
    #[must_use]
    pub fn start(&self, name: &str) -> Node {
        let mut node = self.node(name);
        node.start();
        node.wait_for_status(TIMEOUT, "the uplink is up", |status| {
            status["network"]["addresses"][0].is_string()
        });
        node
    }
}
