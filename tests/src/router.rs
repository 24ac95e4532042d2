//! A typical home router: IPv4 NAT behind one public address, and a stateful firewall for both
//! address families.

use std::cell::Cell;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use hepto_lab::{Home, Internet, Namespaces};

use crate::filter::nft;
use crate::lab::{ROUTER, net};
use crate::{Lab, NodeSpec, Outcome, enter};

/// Allows outbound connections and their replies.
const RULES: &str = "
table inet gate {
    chain forward {
        type filter hook forward priority 0;
        ct state established,related accept
        iifname wan0 drop
    }
    chain input {
        type filter hook input priority 0;
        ct state established,related accept
        iifname wan0 meta l4proto { tcp, udp } drop
    }
}
table ip nat {
    chain outward {
        type nat hook postrouting priority 100;
        oifname wan0 masquerade
    }
}";

/// The router between one home's LAN and the lab's Internet.
#[derive(Debug)]
pub struct Router {
    /// The home's LAN.
    pub lan: Internet,
    number: u8,
    /// Last byte of the public IPv4 address.
    public: Cell<u8>,
}

impl Router {
    /// Creates home `number` behind its own router.
    ///
    /// # Panics
    /// If network setup fails.
    #[must_use]
    pub fn create(lab: &Lab, number: u8) -> (Router, Arc<Home>) {
        let gateways = [
            net(&format!("172.20.{number}.254/24")),
            net(&format!("2001:db8:{number:x}::fe/64")),
        ];
        let lan = Internet::open(&gateways).expect("a network");
        let home = lan.home(
            "home",
            &[
                net(&format!("172.20.{number}.1/24")),
                net(&format!("2001:db8:{number:x}::1/64")),
            ],
        );
        let public = 200 + number;
        let wan_addresses = [
            net(&format!("192.168.77.{public}/24")),
            net(&format!("2001:db8:77::{public:x}/64")),
        ];
        let space = lan.space();
        let outside = lab.internet.space();
        let link = format!("wan{number}");
        outside
            .join((&link, &[]), (space, "wan0", &wan_addresses))
            .expect("a WAN link");
        run(outside, &format!("ip link set {link} master lab0"));
        enable_forwarding(space);
        enable_forwarding(outside);
        let default = net("::/0");
        let next = ROUTER[1].parse().expect("an address");
        space.route(default, next, None).expect("a route");
        let home_net = net(&format!("2001:db8:{number:x}::/64"));
        outside
            .route(home_net, wan_addresses[1].addr(), None)
            .expect("a route");
        route_to_provider(space);
        nft(space, RULES);
        let router = Router {
            lan,
            number,
            public: Cell::new(public),
        };
        (router, Arc::new(home.expect("a home")))
    }

    /// Returns the default settings for a node in this home.
    #[must_use]
    pub fn spec(&self, lab: &Lab, name: &str) -> NodeSpec {
        let number = self.number;
        let address = |text: String| -> IpAddr { text.parse().expect("an address") };
        NodeSpec {
            uplink: [
                address(format!("172.20.{number}.101")),
                address(format!("2001:db8:{number:x}::101")),
            ],
            gateways: [
                address(format!("172.20.{number}.254")),
                address(format!("2001:db8:{number:x}::fe")),
            ],
            ..lab.spec(number, name)
        }
    }

    /// Returns the settings for a second node on the same host.
    #[must_use]
    pub fn second_spec(&self, lab: &Lab, name: &str) -> NodeSpec {
        let first = self.spec(lab, name);
        let next = |address: IpAddr| match address {
            IpAddr::V4(address) => IpAddr::from(Ipv4Addr::from_bits(address.to_bits() + 1)),
            IpAddr::V6(address) => IpAddr::from(Ipv6Addr::from_bits(address.to_bits() + 1)),
        };
        let spec = NodeSpec {
            uplink: first.uplink.map(next),
            storage: first.storage.join("second"),
            ..first
        };
        spec.with("mesh", "port = 51821")
    }

    /// Assigns a new public IPv4 address, as an ISP does. Masqueraded connections are forgotten.
    ///
    /// # Panics
    /// If network setup fails.
    pub fn change_public_address(&self) {
        let old = self.public.get();
        let new = if old < 220 { old + 20 } else { old - 20 };
        self.public.set(new);
        let space = self.lan.space();
        run(
            space,
            &format!("ip address del 192.168.77.{old}/24 dev wan0"),
        );
        run(
            space,
            &format!("ip address add 192.168.77.{new}/24 dev wan0"),
        );
        route_to_provider(space);
        // Neighbors may still have the old address in their ARP caches.
        let drop_old = format!(
            "add table ip gone\ndelete table ip gone\ntable ip gone {{ chain arrive {{ \
             type filter hook prerouting priority -300; ip daddr 192.168.77.{old} drop; }}; }}\n"
        );
        nft(space, &drop_old);
    }

    /// Replaces the public IPv4 address with `address`, whose default gateway is `gateway`.
    ///
    /// # Panics
    /// If network setup fails.
    pub fn set_public_address(&self, address: Ipv4Addr, gateway: Ipv4Addr) {
        let space = self.lan.space();
        run(space, "ip -4 address flush dev wan0");
        run(space, &format!("ip address add {address}/24 dev wan0"));
        run(space, &format!("ip route replace default via {gateway}"));
    }

    /// Forwards a UDP port to the node of [`Router::spec`], as a manual rule does.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn forward_port(&self, port: u16) {
        let rules = format!(
            "insert rule inet gate forward ct status dnat accept\n\
             table ip nat {{ chain inward {{ type nat hook prerouting priority -100; \
             iifname wan0 udp dport {port} dnat to 172.20.{}.101; }}; }}\n",
            self.number
        );
        nft(self.lan.space(), &rules);
    }

    /// Makes the router itself accept unsolicited packets. Their conntrack entries then prevent
    /// outbound packets to the sender from using the same port.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn accept_unsolicited(&self) {
        nft(self.lan.space(), "flush chain inet gate input\n");
    }

    /// Replaces masquerading with SNAT, so that mappings survive a change of the public address.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn use_static_snat(&self) {
        let rule = format!(
            "add rule ip nat outward oifname wan0 snat to 192.168.77.{}",
            self.public.get()
        );
        let rules = format!("flush chain ip nat outward\n{rule}\n");
        nft(self.lan.space(), &rules);
    }

    /// Enables or disables symmetric NAT: a random source port per destination, which defeats hole
    /// punching.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn set_symmetric_nat(&self, enabled: bool) {
        let flags = if enabled { "fully-random" } else { "" };
        let rule = format!("add rule ip nat outward oifname wan0 masquerade {flags}");
        nft(
            self.lan.space(),
            &format!("flush chain ip nat outward\n{rule}\n"),
        );
    }

    /// Limits the uplink's MTU to `bytes` in both directions. `send_icmp` selects whether senders
    /// of larger packets get an ICMPv6 Packet Too Big.
    ///
    /// # Panics
    /// If network setup fails.
    pub fn limit_mtu(&self, lab: &Lab, bytes: u32, send_icmp: bool) {
        let lan = self.lan.space();
        let outside = lab.internet.space();
        lan.set_mtu("wan0", bytes).expect("a WAN link");
        let number = self.number;
        let public = self.public.get();
        let route = format!("2001:db8:{number:x}::/64 via 2001:db8:77::{public:x}");
        run(outside, &format!("ip route change {route} mtu {bytes}"));
        if send_icmp {
            return;
        }
        for space in [lan, outside] {
            let drop_icmp = "table ip6 silent { chain output { type filter hook output priority 0; icmpv6 type packet-too-big drop; }; }\n";
            nft(space, drop_icmp);
        }
    }

    /// Limits the upload to `mbits` Mbit/s behind a queue that delays packets by up to `max_delay`.
    ///
    /// # Panics
    /// If `tc` fails.
    pub fn limit_upload(&self, mbits: u32, max_delay: Duration) {
        let queue_ms = max_delay.as_millis();
        let qdisc = format!("tbf rate {mbits}mbit burst 16k latency {queue_ms}ms");
        run(
            self.lan.space(),
            &format!("tc qdisc replace dev wan0 root {qdisc}"),
        );
    }

    /// Silently drops all forwarded packets of an address family, `ip` or `ip6`.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn drop_family(&self, family: &str) {
        let rules = format!(
            "table {family} lost {{ chain forward {{ type filter hook forward priority -1; policy drop; }}; }}\n"
        );
        nft(self.lan.space(), &rules);
    }

    /// Silently drops forwarded UDP, as guest and corporate networks do.
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn block_udp(&self) {
        let rules = "table inet strict { chain forward { type filter hook forward priority -1; meta l4proto udp drop; }; }\n";
        nft(self.lan.space(), rules);
    }

    /// Undoes [`Router::drop_family`].
    ///
    /// # Panics
    /// If `nft` fails.
    pub fn restore_family(&self, family: &str) {
        nft(self.lan.space(), &format!("delete table {family} lost\n"));
    }
}

/// Routes the IPv4 prefix of [`crate::Provider`]. The routers have no IPv4 default route.
fn route_to_provider(router: &Namespaces) {
    let prefix = crate::provider::PREFIXES[0];
    let next = ROUTER[0];
    run(router, &format!("ip route replace {prefix} via {next}"));
}

/// Makes a namespace route both address families.
pub fn enable_forwarding(space: &Namespaces) {
    for sysctl in ["ipv4/ip_forward", "ipv6/conf/all/forwarding"] {
        enter(space, || fs::write(format!("/proc/sys/net/{sysctl}"), "1"));
    }
}

/// Runs a space-separated command line in a namespace.
pub(crate) fn run(space: &Namespaces, command_line: &str) {
    let mut words = command_line.split(' ');
    let mut command = Command::new(words.next().expect("a program"));
    let outcome = Outcome::in_space(space, command.args(words));
    outcome.into_result().expect(command_line);
}
