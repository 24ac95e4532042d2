//! Three homes behind routers with miniupnpd, and the faults of their Internet connections. The
//! third home is behind CGNAT and has no IPv6.

use std::cell::Cell;
use std::net::IpAddr;
use std::time::Duration;

use hepto_tests::{
    Families, LAN, Lab, Lan, Machine, Miniupnpd, Node, advertise_prefix, ensure, shell,
};

use crate::check::retry;
use crate::node::{run_cli, set_config};
use crate::process::nft;

/// The carrier's NAT of the third home, which has a random source port per connection.
const CGNAT_RULES: &str = "
table ip carrier {
    chain forward {
        type filter hook forward priority 0;
        oifname isp3 ct state new drop
    }
    chain postrouting {
        type nat hook postrouting priority 100;
        ip saddr 100.64.3.2 snat to 11.0.3.2 fully-random
    }
}";

/// miniupnpd's rules match any destination, and the provider's ARP cache keeps a previous address.
const DROP_PREVIOUS_ADDRESSES: &str = "
table ip previous {
    chain prerouting {
        type filter hook prerouting priority -300;
        iifname wan0 fib daddr type != local drop
    }
}";

/// The second home's IPv6 prefix, before and after [`Homes::change_prefix`].
const PREFIXES: [&str; 2] = ["2001:db8:2::", "2001:db8:2:1::"];
/// In seconds. It outlasts the test, so advertisements need no repetition.
const PREFIX_LIFETIME: Duration = Duration::from_hours(2);
const ADVERTISEMENT_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Homes {
    pub lans: [Lan; 3],
    /// Last byte of each home's public IPv4 address.
    hosts: [Cell<u8>; 3],
    _daemons: [Miniupnpd; 3],
}

impl Homes {
    pub fn new(lab: &Lab) -> Homes {
        let lans = [1, 2, 3].map(|number| Lan::new(lab, number, "192.168.1"));
        let internet = lab.internet.space();
        shell(
            internet,
            "ip -4 address flush dev isp3; ip address add 100.64.3.1/24 dev isp3
             ip route add blackhole 11.0.3.2",
        );
        nft(internet, CGNAT_RULES);
        set_wan_address(&lans[2], "100.64.3", 2);
        let daemons = [0, 1, 2].map(|home| {
            let config = lab.directory.join(format!("miniupnpd{}.conf", home + 1));
            let options = "ext_ifname6=wan0\nsecure_mode=yes\nenable_upnp=yes\nenable_natpmp=yes";
            Miniupnpd::start(lans[home].router(), &config, options)
        });
        Homes {
            lans,
            hosts: [2; 3].map(Cell::new),
            _daemons: daemons,
        }
    }

    /// Adds one machine to each home.
    pub fn machines<'a>(&self, lab: &'a Lab) -> [Machine<'a>; 3] {
        let families = [Families::Both, Families::Both, Families::Ipv4];
        [0, 1, 2].map(|home| self.lans[home].machine(lab, 2, families[home]))
    }

    /// Returns the public IPv4 address of a home, counted from 0.
    pub fn public_ipv4(&self, home: usize) -> IpAddr {
        let host = self.hosts[home].get();
        IpAddr::from([11, 0, [1, 2, 3][home], host])
    }

    /// Assigns a new public IPv4 address to one of the first two homes.
    pub fn change_address(&self, home: usize) {
        let host = self.hosts[home].get() + 1;
        self.hosts[home].set(host);
        nft(self.lans[home].router(), DROP_PREVIOUS_ADDRESSES);
        set_wan_address(&self.lans[home], &format!("11.0.{}", home + 1), host);
    }

    /// Makes the running node of the second home take its IPv6 address from advertisements.
    pub fn use_slaac(&self, node: &Node) -> Result<(), String> {
        let text = std::fs::read_to_string(&node.config).expect("read the config");
        let is_own_ipv4 = |text: &&str| text.starts_with("192.") && text.ends_with("/24");
        let ipv4 = text.split('"').find(is_own_ipv4).expect("an address");
        set_config(
            node,
            "network",
            "addresses",
            &format!("{:?}", ["auto", ipv4]),
        )?;
        set_config(node, "network", "gateways", r#"["192.168.1.254"]"#)?;
        run_cli(node, &["reload"])?;
        self.advertise(node, PREFIXES[0])
    }

    /// Replaces the IPv6 prefix of the second home, as its provider would.
    pub fn change_prefix(&self, lab: &Lab, node: &Node) -> Result<(), String> {
        let [old, new] = PREFIXES;
        let router = self.lans[1].router();
        shell(
            lab.internet.space(),
            &format!("ip route delete {old}/64; ip route add {new}/64 via 2001:db8:ff2::2"),
        );
        shell(
            router,
            &format!(
                "ip address add {new}ffff/64 dev lab0 nodad
                 ip address delete {old}ffff/64 dev lab0"
            ),
        );
        // The node's checks of other homes leave from its machine.
        shell(
            node.home().space(),
            &format!(
                "ip address add {new}2/64 dev {LAN} nodad
                 ip address delete {old}2/64 dev {LAN}"
            ),
        );
        advertise_prefix(router, old, Duration::ZERO);
        self.advertise(node, new)
    }

    /// Advertises a prefix until the node has an address in it.
    fn advertise(&self, node: &Node, prefix: &str) -> Result<(), String> {
        let has_address = || {
            advertise_prefix(self.lans[1].router(), prefix, PREFIX_LIFETIME);
            let addresses = node.status()?["network"]["addresses"].to_string();
            let is_found = addresses.contains(prefix.trim_end_matches(':'));
            ensure(is_found, addresses)
        };
        retry(ADVERTISEMENT_TIMEOUT, has_address).map(drop)
    }
}

fn set_wan_address(lan: &Lan, subnet: &str, host: u8) {
    let script = format!(
        "ip -4 address flush dev wan0; ip address add {subnet}.{host}/24 dev wan0
         ip route replace default via {subnet}.1"
    );
    shell(lan.router(), &script);
}

/// Silently drops packets on the lab's Internet, until it is dropped itself.
pub struct Outage<'a>(&'a Lab);

impl<'a> Outage<'a> {
    /// Disconnects a home, counted from 0.
    pub fn offline(lab: &'a Lab, home: usize) -> Outage<'a> {
        let link = format!("isp{}", home + 1);
        Outage::new(lab, &format!("iifname {link} drop; oifname {link} drop"))
    }

    /// Separates all homes from each other. They still reach the rest of the Internet.
    pub fn partition(lab: &'a Lab) -> Outage<'a> {
        let links = "{ isp1, isp2, isp3 }";
        Outage::new(lab, &format!("iifname {links} oifname {links} drop"))
    }

    /// Keeps a home, counted from 0, from reaching the DNS provider.
    pub fn provider(lab: &'a Lab, home: usize) -> Outage<'a> {
        let rule = format!(
            "iifname isp{} oifname services tcp dport 443 drop",
            home + 1
        );
        Outage::new(lab, &rule)
    }

    fn new(lab: &'a Lab, rules: &str) -> Outage<'a> {
        let hook = "type filter hook forward priority -1";
        let table = format!("table inet outage {{ chain forward {{ {hook}; {rules}; }}; }}\n");
        nft(lab.internet.space(), &table);
        Outage(lab)
    }
}

impl Drop for Outage<'_> {
    fn drop(&mut self) {
        nft(self.0.internet.space(), "delete table inet outage\n");
    }
}
