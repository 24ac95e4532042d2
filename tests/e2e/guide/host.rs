//! Test fixture for the guides: hosts behind home routers, and the simulated Internet between them.

use std::fs;
use std::net::IpAddr;
use std::process::Command;

use hepto_lab::{Home, Internet, LAN, Namespaces};
use hepto_tests::{
    DNS_ROOTS, Outcome, TIMEOUT, directory, enable_forwarding, enter, net, serve_dns, until,
};
use ipnet::IpNet;

use crate::PROGRAM;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Mock `systemctl`: starts nodes with the installed unit's `ExecStart`, and stops them.
const SYSTEMCTL: &str = r#"#!/bin/sh
word="$1 $2"
case "$*" in
    daemon-reload | "cat --no-pager "*) exit ;;
    "restart hepto-node@"*)
        hepto-node stop --config "/etc/hepto/${2#hepto-node@}.toml"
        exec systemctl enable --now "$2" ;;
    "enable --now "* | "disable --now "*) shift 2 ;;
    *) echo "unsupported by the systemctl mock: $*" >&2; exit 1 ;;
esac
for unit; do
    name=${unit#hepto-node@}
    name=${name%.service}
    if [ "$word" = "disable --now" ]; then hepto-node stop --config "/etc/hepto/$name.toml"; continue; fi
    cd /etc/systemd/system
    [ -e hepto-node@.service ] || cd /usr/lib/systemd/system
    start=$(sed -n "s/%i/$name/; s/^ExecStart=//p" hepto-node@.service)
    cd /
    setsid $start >>"HOMES/$name.log" 2>&1 </dev/null &
done
"#;

/// Mock `apt`: creates the same files as the package and its install script, from the test build.
const APT: &str = r#"#!/bin/sh -e
[ "$1" = install ] && [ -f "$2" ]
install -m 0755 PROGRAM /usr/bin/hepto-node
install -m 0644 REPOSITORY/dist/hepto-node@.service /usr/lib/systemd/system/
[ -e /etc/hepto ] || install -d -m 0700 /etc/hepto
"#;

/// Mock `scp`: copies files to the target host's home directory, owned by an unprivileged user.
const SCP: &str = r#"#!/bin/sh -e
for last; do :; done
host=${last#*@}
home=HOMES/${host%%.*}/home
for file; do
    [ "$file" = "$last" ] || install -m 0600 -o 1000 -g 1000 "$file" "$home/"
done
"#;

/// Mock `podman`: prints its arguments.
const PODMAN: &str = "#!/bin/sh\necho \"podman $*\"\n";

/// Runs a shell script in the given namespaces and returns its stdout. Panics if it fails.
pub fn shell(space: &Namespaces, script: &str) -> String {
    let mut command = Command::new("sh");
    command
        .args(["-euc", script])
        .current_dir(REPOSITORY)
        .env("PATH", PATH);
    let outcome = Outcome::in_space(space, &mut command);
    outcome.into_result().expect(script)
}

/// Creates the simulated Internet, which routes between homes and hosts the DNS root servers.
pub fn internet() -> Namespaces {
    let space = Namespaces::private().expect("create a namespace");
    space
        .address(
            "lo",
            &DNS_ROOTS.map(|root| IpNet::from(root.parse::<IpAddr>().expect("valid address"))),
        )
        .expect("add addresses");
    enable_forwarding(&space);
    serve_dns(&space, &DNS_ROOTS);
    space
}

/// A host with interface `ens1` and its own files, behind a router that masquerades IPv4 and drops
/// unsolicited inbound traffic.
pub struct Host {
    /// Name of the node on this host.
    pub name: &'static str,
    /// The host's namespaces in the lab.
    pub machine: Home,
    number: u8,
    router: Internet,
}

impl Host {
    /// Creates a host and its router on `2001:db8:NUMBER::/64`. hepto-node is not installed yet.
    pub fn new(name: &'static str, number: u8, internet: &Namespaces) -> Host {
        let lan = [
            net("192.168.1.254/24"),
            net(&format!("2001:db8:{number}::ffff/64")),
            net("fe80::1/64"),
        ];
        let router = Internet::open(&lan).expect("create the router");
        let machine = router
            .home(
                name,
                &[
                    net("192.168.1.2/24"),
                    net(&format!("2001:db8:{number}::2/64")),
                ],
            )
            .expect("create the home");
        let host = Host {
            name,
            machine,
            number,
            router,
        };
        host.connect(internet);
        host.provision();
        host
    }

    /// Returns the node's IPv6 address, as used in the guide.
    pub fn address(&self) -> String {
        format!("2001:db8:{}::10", self.number)
    }

    fn connect(&self, internet: &Namespaces) {
        let number = self.number;
        let router = self.router.space();
        let isp_side = [
            net(&format!("203.0.113.{}/31", 2 * number)),
            net(&format!("2001:db8:ff{number:02}::1/64")),
        ];
        let wan_side = [
            net(&format!("203.0.113.{}/31", 2 * number + 1)),
            net(&format!("2001:db8:ff{number:02}::2/64")),
        ];
        router
            .join(("wan", &wan_side), (internet, self.name, &isp_side))
            .expect("create the uplink");
        for (space, to, via) in [
            (router, "0.0.0.0/0", isp_side[0]),
            (router, "::/0", isp_side[1]),
            (internet, &*format!("2001:db8:{number}::/64"), wan_side[1]),
        ] {
            space.route(net(to), via.addr(), None).expect("add a route");
        }
        enable_forwarding(router);
        shell(
            router,
            "nft 'table inet router {
                chain forward {
                    type filter hook forward priority 0; policy accept;
                    iifname wan ct state new jump from_wan
                }
                chain from_wan { drop; }
                chain out { type nat hook postrouting priority 100; oifname wan meta nfproto ipv4 masquerade; }
            }'",
        );
    }

    /// Sets up the interface, routes and mock commands, and mounts overlays on the directories
    /// that the guides write to.
    fn provision(&self) {
        let space = self.machine.space();
        space.rename(LAN, "ens1").expect("rename the interface");
        space
            .route(net("0.0.0.0/0"), ip("192.168.1.254"), None)
            .expect("add a route");
        space
            .route(net("::/0"), ip("fe80::1"), Some("ens1"))
            .expect("add a route");
        let root = directory().join(self.name);
        fs::create_dir_all(root.join("home")).expect("create a directory");
        for subdir in ["etc", "srv", "usr"] {
            let upper = root.join(subdir);
            let work = root.join("work").join(subdir);
            fs::create_dir_all(&upper).expect("create a directory");
            fs::create_dir_all(&work).expect("create a directory");
            shell(
                space,
                &format!(
                    "mount -t overlay overlay -o lowerdir=/{subdir},upperdir={},workdir={} /{subdir}",
                    upper.display(),
                    work.display()
                ),
            );
        }
        shell(
            space,
            &format!(
                "rm -f /etc/resolv.conf; echo 'nameserver {}' >/etc/resolv.conf",
                DNS_ROOTS[0]
            ),
        );
        // Hide any installation on the development machine.
        shell(
            space,
            "rm -rf /etc/hepto /usr/bin/hepto-node /usr/local/bin/hepto-node; mkdir -p /usr/lib/systemd/system /etc/systemd/system; \
             rm -f /usr/lib/systemd/system/hepto-node@.service /etc/systemd/system/hepto-node@.service",
        );
        for (name, text) in [
            ("systemctl", SYSTEMCTL),
            ("apt", APT),
            ("scp", SCP),
            ("podman", PODMAN),
        ] {
            let text = text
                .replace("PROGRAM", PROGRAM)
                .replace("REPOSITORY", REPOSITORY)
                .replace("HOMES", &directory().display().to_string());
            let path = format!("/usr/local/bin/{name}");
            self.write(&path, &text);
            shell(space, &format!("chmod 0755 {path}"));
        }
    }

    /// Simulates a new router and ISP, with a new IPv6 prefix and LAN subnet. The host is
    /// renumbered, but its node is not.
    pub fn replace_router(&mut self, number: u8, internet: &Namespaces) {
        let old = self.number;
        let new = number;
        shell(
            internet,
            &format!(
                "ip -6 route add 2001:db8:{new}::/64 via 2001:db8:ff{old:02}::2; ip -6 route del 2001:db8:{old}::/64"
            ),
        );
        shell(
            self.router.space(),
            &format!(
                "ip addr flush dev lab0; ip addr add 192.168.{new}.254/24 dev lab0; \
                 for a in 2001:db8:{new}::ffff fe80::1; do ip addr add $a/64 dev lab0 nodad; done"
            ),
        );
        shell(
            self.machine.space(),
            &format!(
                "ip addr flush dev ens1; ip addr add 192.168.{new}.2/24 dev ens1; \
                 ip addr add 2001:db8:{new}::2/64 dev ens1 nodad; ip addr add fe80::2/64 dev ens1 nodad; \
                 ip route add default via 192.168.{new}.254; ip -6 route replace default via fe80::1 dev ens1"
            ),
        );
        self.number = number;
        self.open_port();
    }

    /// Opens the mesh's UDP port to the node's IPv6 address on the router, as the guide instructs.
    pub fn open_port(&self) {
        let rule = format!(
            "insert rule inet router from_wan ip6 daddr {} udp dport 51820 accept",
            self.address()
        );
        shell(self.router.space(), &format!("nft '{rule}'"));
    }

    /// Runs a code block in the home directory, where the `scp` mock delivers files.
    pub fn run_in_home_dir(&self, block: &str) -> String {
        let home = directory().join(self.name).join("home");
        self.run(&format!("cd {}; {block}", home.display()))
    }

    /// Writes a file in the home directory.
    pub fn write_in_home_dir(&self, name: &str, text: &str) {
        let path = directory().join(self.name).join("home").join(name);
        fs::write(path, text).expect("write the file");
    }

    /// Makes programs detect a running systemd (sd_booted(3)).
    pub fn simulate_systemd(&self) {
        self.run("mkdir -p /run/systemd/system");
    }

    /// Runs `create` or `join` on a terminal and enters the guide's addresses at the prompts.
    pub fn run_interactive(&self, command: &str) -> String {
        let input = format!("2\\n192.168.1.123\\n3\\n{}\\n\\n", self.address());
        let command = command.trim();
        self.run(&format!(
            "printf '{input}' | script -qec '{command}' /dev/null"
        ))
    }

    /// Runs an `apt install` block, with an empty file as the downloaded package.
    pub fn install(&self, block: &str) {
        let package = block.trim().strip_prefix("apt install ./");
        let package = package.expect("block installs one package");
        self.run_in_home_dir(&format!("touch {package}; {block}"));
    }

    /// Runs a manual installation block in a directory with the tarball's files.
    pub fn install_manually(&self, block: &str) {
        self.run_in_home_dir(&format!(
            "cp {PROGRAM} .; cp {REPOSITORY}/dist/hepto-node@.service .; {block}"
        ));
    }

    /// Replaces the guide's example node `grumpy` and its address with this host's.
    pub fn adapt(&self, text: &str) -> String {
        text.replace("/etc/hepto/grumpy", &format!("/etc/hepto/{}", self.name))
            .replace("hepto-node@grumpy", &format!("hepto-node@{}", self.name))
            .replace(
                "name = \"grumpy\"\nstorage",
                &format!("name = \"{}\"\nstorage", self.name),
            )
            .replace(
                "addresses = [\"2001:db8:1::10",
                &format!("addresses = [\"{}", self.address()),
            )
    }

    /// Runs a code block, adapted to this host, and returns its stdout. Panics if it fails.
    pub fn run(&self, block: &str) -> String {
        shell(self.machine.space(), &self.adapt(block))
    }

    /// Writes a file in this host's mount namespace.
    pub fn write(&self, path: &str, text: &str) {
        let space = self.machine.space();
        enter(space, || fs::write(path, text));
    }

    /// Writes this host's config to `/etc/hepto`.
    pub fn write_config(&self, config: &str, agent: &str) {
        self.write(
            &format!("/etc/hepto/{}.toml", self.name),
            &self.render_config(config, agent),
        );
    }

    /// Merges a guide's TOML block, which has one section, into this host's config.
    pub fn edit_config(&self, block: &str) {
        let path = format!("/etc/hepto/{}.toml", self.name);
        let (header, settings) = block.split_once('\n').expect("a section header");
        for line in settings.lines() {
            let (key, _) = line.split_once(" = ").expect("a setting");
            self.run(&format!("sed -i '/^{key} = /d' {path}"));
        }
        let config = self.run(&format!("cat {path}"));
        let edited = match config.split_once(&format!("{header}\n")) {
            Some((before, after)) => format!("{before}{block}{after}"),
            None => format!("{config}{block}"),
        };
        self.write(&path, &edited);
    }

    /// Runs a block whose last command prompts, and returns that command's stderr with the stdout.
    pub fn run_confirmed(&self, block: &str) -> String {
        self.run(&format!("{} --yes 2>&1", block.trim()))
    }

    /// Adapts the guide's config to this host. On agents, `agent` replaces the cluster key line.
    pub fn render_config(&self, config: &str, agent: &str) -> String {
        let mut text = self.adapt(config);
        if self.name != "grumpy" {
            let cluster_key = "cluster_key_file = \"/etc/hepto/acides.cluster.key\"\n";
            assert!(text.contains(cluster_key), "{text}");
            text = text.replace(cluster_key, agent);
        }
        if !self.machine.has_ipvlan() {
            text = text.replace("[network]\n", "[network]\nmode = \"macvlan\"\n");
        }
        text
    }

    /// Runs the guide's `scp` block on `from`, with this host as the target instead of `sleepy`.
    pub fn receive_keys(&self, from: &Host, send: &str) {
        let to = format!("@{}.example.org:", self.name);
        from.run(&send.replace("@sleepy.example.org:", &to));
    }

    /// Waits until the node responds to `status`.
    pub fn wait_until_up(&self) {
        let status = format!(
            "hepto-node status --config /etc/hepto/{}.toml 2>&1 || true",
            self.name
        );
        until(TIMEOUT, "the node responds", || {
            shell(self.machine.space(), &status).contains(" of acides: ")
        });
    }
}

fn ip(text: &str) -> IpAddr {
    text.parse().expect("valid address")
}
