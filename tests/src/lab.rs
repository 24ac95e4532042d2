//! A network of homes, a cluster's keys, and the config files of its nodes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hepto_lab::{Home, Internet, LAN};
use ipnet::IpNet;

use crate::{Disk, Node, isolate};

/// IPv4 and IPv6 address of the router on the network between the homes.
pub(crate) const ROUTER: [&str; 2] = ["192.168.77.254", "2001:db8:77::fe"];

/// The network and cluster of one test.
#[derive(Debug)]
pub struct Lab {
    /// The network between the homes.
    pub internet: Internet,
    /// Directory for config files, keys, storage and logs.
    pub directory: PathBuf,
    /// Cluster name, unique to this test.
    pub cluster: String,
    pub(crate) program: PathBuf,
    has_disks: bool,
}

impl Lab {
    /// Creates an empty network. `program` is the `hepto-node` binary to run.
    ///
    /// # Panics
    /// If the network cannot be created.
    #[must_use]
    pub fn new(program: &str) -> Lab {
        let router: Vec<IpNet> = vec![
            net(&format!("{}/24", ROUTER[0])),
            net(&format!("{}/64", ROUTER[1])),
        ];
        let lab = Lab {
            internet: Internet::open(&router).expect("a network"),
            directory: isolate::directory(),
            cluster: isolate::cluster_name(),
            program: program.into(),
            has_disks: false,
        };
        lab.secret("overlay.key", "0verlayKey0verlayKey0verlayKey01");
        lab.secret("cluster.key", "ClusterKeyClusterKeyClusterKey02");
        lab
    }

    /// Gives each node and machine a [`Disk`] that is mounted at its storage, unless the test has
    /// put that on another file system.
    #[must_use]
    pub fn with_disks(mut self) -> Lab {
        self.has_disks = true;
        self
    }

    /// Creates a storage directory. It exists if a node is being recreated with other settings.
    pub(crate) fn create_storage(&self, home: &Home, storage: &Path) {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o755)
            .create(storage)
            .expect("a storage directory");
        if !self.has_disks {
            return;
        }
        let device = |path: &Path| path.metadata().expect("the directory exists").dev();
        if device(storage) == device(&self.directory) {
            Disk::mount(storage);
        }
        if let Some(disk) = Disk::at(storage) {
            disk.attach(home);
        }
    }

    /// Writes a secret file with mode 0600.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn secret(&self, name: &str, content: &str) -> PathBuf {
        let path = self.directory.join(name);
        let file = fs::OpenOptions::new()
            .create(true)
            .truncate(true)
            .write(true)
            .mode(0o600)
            .open(&path);
        std::io::Write::write_all(&mut file.expect("a key file"), content.as_bytes())
            .expect("a key file");
        path
    }

    /// Creates a home whose host addresses end in `number`.
    ///
    /// # Panics
    /// If the namespace cannot be created.
    #[must_use]
    pub fn home(&self, number: u8) -> Arc<Home> {
        let addresses = [
            net(&format!("192.168.77.{number}/24")),
            net(&format!("2001:db8:77::{number:x}/64")),
        ];
        Arc::new(
            self.internet
                .home(&format!("home{number}"), &addresses)
                .expect("a home"),
        )
    }

    /// Returns the default settings for a node in home `number`: mesh only, with the anchor in home
    /// 1.
    #[must_use]
    pub fn spec(&self, number: u8, name: &str) -> NodeSpec {
        NodeSpec {
            name: name.to_owned(),
            cluster: self.cluster.clone(),
            master: name.to_owned(),
            masters: Vec::new(),
            anchors: uplink(1).iter().map(IpAddr::to_string).collect(),
            storage: self.directory.join(format!("storage{number}")),
            overlay_key: self.directory.join("overlay.key"),
            uplink: uplink(number),
            gateways: ROUTER.map(|text| text.parse().expect("an address")),
            nat: false,
            lines: BTreeMap::new(),
        }
        .with("k3s", "enabled = false")
    }

    /// Creates a node in `home` without starting it.
    ///
    /// # Panics
    /// If its files cannot be written.
    #[must_use]
    pub fn node(&self, home: &Arc<Home>, spec: NodeSpec) -> Node {
        let name = format!("{}.{}.toml", spec.cluster, spec.name);
        self.node_at(home, spec, self.directory.join(name))
    }

    /// Like [`Lab::node`], with the config file at `path` and the log next to it.
    ///
    /// # Panics
    /// If its files cannot be written.
    #[must_use]
    pub fn node_at(&self, home: &Arc<Home>, spec: NodeSpec, path: PathBuf) -> Node {
        let kind = if home.has_ipvlan() {
            "ipvlan"
        } else {
            "macvlan"
        };
        self.create_storage(home, &spec.storage);
        fs::write(
            &path,
            spec.render(kind, &self.directory.join("cluster.key")),
        )
        .expect("a config file");
        Node::new(self.program.clone(), home.clone(), spec, path)
    }

    /// Creates homes 1, 2, … with one stopped node each. The first node is the master.
    #[must_use]
    pub fn nodes(&self, names: &[&str]) -> Vec<Node> {
        self.nodes_with(names, |spec| spec)
    }

    /// Like [`Lab::nodes`], with each node's settings changed by `configure`.
    #[must_use]
    pub fn nodes_with(
        &self,
        names: &[&str],
        configure: impl Fn(NodeSpec) -> NodeSpec,
    ) -> Vec<Node> {
        let node = |(number, name): (u8, &&str)| {
            let spec = self.spec(number, name).with_master(names[0]);
            self.node(&self.home(number), configure(spec))
        };
        (1..).zip(names).map(node).collect()
    }
}

/// Returns the IPv4 and IPv6 uplink addresses of the node in home `number`.
fn uplink(number: u8) -> [IpAddr; 2] {
    [
        format!("192.168.77.{}", 100 + number),
        format!("2001:db8:77::1:{number:x}"),
    ]
    .map(|text| text.parse().expect("an address"))
}

/// Parses an address with a prefix length. Panics if it is invalid.
#[must_use]
pub fn net(text: &str) -> IpNet {
    text.parse().expect("a valid lab address")
}

/// The settings from which a node's config file is generated.
#[derive(Debug, Clone)]
pub struct NodeSpec {
    /// `node.name`.
    pub name: String,
    /// `cluster.name`.
    pub cluster: String,
    /// `cluster.master`.
    pub master: String,
    /// `cluster.masters`. Replaces `cluster.master` if not empty.
    pub masters: Vec<String>,
    /// `cluster.anchors`.
    pub anchors: Vec<String>,
    /// `node.storage`.
    pub storage: PathBuf,
    /// `cluster.overlay_key_file`.
    pub overlay_key: PathBuf,
    /// The addresses of `network.addresses`, IPv4 first.
    pub uplink: [IpAddr; 2],
    /// The addresses of `network.gateways`, IPv4 first. The first is also the DNS server.
    pub gateways: [IpAddr; 2],
    /// `network.mode = "nat"`: the config has no addresses and no gateways.
    pub nat: bool,
    /// Extra lines by section; see [`NodeSpec::with`].
    pub lines: BTreeMap<&'static str, Vec<String>>,
}

impl NodeSpec {
    /// Adds a line to a section.
    #[must_use]
    pub fn with(mut self, section: &'static str, line: &str) -> NodeSpec {
        self.lines.entry(section).or_default().push(line.to_owned());
        self
    }

    /// Sets `cluster.master`.
    #[must_use]
    pub fn with_master(mut self, name: &str) -> NodeSpec {
        self.master = name.to_owned();
        self
    }

    /// Enables k3s, with this binary.
    #[must_use]
    pub fn with_k3s(self, binary: &Path) -> NodeSpec {
        let line = format!("binary = {binary:?}");
        self.without("k3s").with("k3s", &line)
    }

    /// Removes the lines added to a section so far.
    #[must_use]
    pub fn without(mut self, section: &str) -> NodeSpec {
        self.lines.remove(section);
        self
    }

    /// Renders the config file.
    fn render(&self, kind: &str, cluster_key: &Path) -> String {
        let [ipv4, ipv6] = self.uplink;
        let gateways = self.gateways;
        let gateways = gateways.map(|address| address.to_string());
        let mut text = String::new();
        let mut section = |name: &str, base_lines: &[String]| {
            let _ = writeln!(text, "[{name}]");
            for line in base_lines
                .iter()
                .chain(self.lines.get(name).into_iter().flatten())
            {
                let _ = writeln!(text, "{line}");
            }
        };
        section(
            "node",
            &[
                format!("name = {:?}", self.name),
                format!("storage = {:?}", self.storage),
            ],
        );
        let mut network = vec![format!("interface = {LAN:?}")];
        match self.nat {
            true => network.push("mode = \"nat\"".to_owned()),
            false => network.extend([
                format!("mode = {kind:?}"),
                format!("addresses = [\"{ipv4}/24\", \"{ipv6}/64\"]"),
                format!("gateways = {gateways:?}"),
            ]),
        }
        // A node requires a DNS server, and the homes configure none.
        network.push(format!("dns = [{:?}]", gateways[0]));
        section("network", &network);
        section(
            "cluster",
            &[
                format!("name = {:?}", self.cluster),
                match self.masters.is_empty() {
                    true => format!("master = {:?}", self.master),
                    false => format!("masters = {:?}", self.masters),
                },
                format!("anchors = {:?}", self.anchors),
                format!("overlay_key_file = {:?}", self.overlay_key),
                format!("cluster_key_file = {cluster_key:?}"),
            ],
        );
        section("mesh", &[]);
        section("snapshot", &[]);
        if self.lines.contains_key("backup") {
            section("backup", &[]);
        }
        section("k3s", &[]);
        section("limits", &[]);
        section("metrics", &[]);
        if self.lines.contains_key("ddns") {
            section("ddns", &[]);
        }
        text
    }
}
