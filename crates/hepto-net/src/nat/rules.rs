//! A node's nftables tables on the host, named after its link. There is one per family, because
//! NAT in the `inet` family needs Linux 5.2.

use std::net::IpAddr;
use std::path::Path;

use super::forwarding::Guard;
use super::ports::Forward;
use super::{LINK_PREFIX, Spec};
use crate::error::Error;
use crate::firewall::run;
use crate::sysctl::has_ipv6;

#[derive(Debug, Clone, Copy)]
struct Family {
    /// The keyword for both the table family and the address matches.
    name: &'static str,
    is_ipv6: bool,
    icmp: &'static str,
    /// Cloud metadata services, which would hand the host's credentials to any pod.
    metadata: &'static str,
}

const IPV4: Family = Family {
    name: "ip",
    is_ipv6: false,
    icmp: "icmp",
    metadata: "169.254.0.0/16",
};
const IPV6: Family = Family {
    name: "ip6",
    is_ipv6: true,
    icmp: "ipv6-icmp",
    metadata: "fd00:ec2::254",
};

fn families() -> impl Iterator<Item = Family> {
    [IPV4].into_iter().chain(has_ipv6().then_some(IPV6))
}

/// A script that replaces the node's tables in one transaction.
pub(super) fn script(spec: &Spec, forwards: &[Forward], guard: &Guard) -> String {
    let mut script = deletion(&spec.link);
    for family in families() {
        let mut addresses = spec.transfer.node_addresses().into_iter();
        let node = addresses.find(|address| address.is_ipv6() == family.is_ipv6);
        let table = Table { spec, family };
        let dnat = node.map_or_else(Vec::new, |node| table.dnat(node, forwards));
        let snat = node.map_or_else(Vec::new, |node| table.snat(node));
        let mut forward = node.map_or_else(Vec::new, |node| table.forward(node));
        forward.extend(table.isolation(guard));
        // The NAT chains run just before those of iptables.
        let chains = [
            ("nat", "prerouting", -101, &dnat),
            ("nat", "output", -101, &dnat),
            ("nat", "postrouting", 99, &snat),
            ("filter", "forward", -1, &forward),
            ("filter", "input", -1, &table.input()),
        ];
        script += &format!("table {} {} {{\n", family.name, spec.link);
        for (kind, hook, priority, rules) in chains.iter().filter(|chain| !chain.3.is_empty()) {
            script += &format!("chain {hook} {{\ntype {kind} hook {hook} priority {priority};\n");
            script += &format!("{}\n}}\n", rules.join("\n"));
        }
        script += "}\n";
    }
    script
}

struct Table<'a> {
    spec: &'a Spec,
    family: Family,
}

impl Table<'_> {
    fn dnat(&self, node: IpAddr, forwards: &[Forward]) -> Vec<String> {
        let ip = self.family.name;
        let rule = |Forward { port, address }: &Forward| {
            let proto = port.proto;
            let port = port.port;
            format!("{ip} daddr {address} {proto} dport {port} dnat to {node}")
        };
        let forwards = forwards.iter();
        let forwards = forwards.filter(|forward| forward.address.is_ipv6() == self.family.is_ipv6);
        forwards.map(rule).collect()
    }

    fn snat(&self, node: IpAddr) -> Vec<String> {
        let ip = self.family.name;
        let parent = self.spec.parent;
        let mut rules = vec![format!("{ip} saddr {node} oif {parent} masquerade")];
        // Hairpin: nodes on one host see each other at the endpoints that they advertise.
        let addresses = self.spec.addresses.iter();
        for address in addresses.filter(|address| address.is_ipv6() == self.family.is_ipv6) {
            rules.push(format!(
                "{ip} saddr {node} oifname \"{LINK_PREFIX}*\" \
                 ct original {ip} daddr {address} snat to {address}"
            ));
        }
        rules
    }

    /// The rules for the node's own forwarded traffic.
    fn forward(&self, node: IpAddr) -> Vec<String> {
        let ip = self.family.name;
        let metadata = self.family.metadata;
        let link = &self.spec.link;
        let parent = self.spec.parent;
        vec![
            format!("oifname \"{link}\" ct state established,related accept"),
            // These two would leave the host without being masqueraded.
            format!("iifname \"{link}\" {ip} saddr != {node} drop"),
            format!("iifname \"{link}\" ct state invalid,untracked drop"),
            format!("iifname \"{link}\" {ip} daddr {metadata} drop"),
            format!("iifname \"{link}\" oif {parent} accept"),
            format!("iifname \"{link}\" ct status dnat accept"),
            format!("oifname \"{link}\" ct status dnat accept"),
        ]
    }

    /// Drops the node's other traffic, and what the host forwards only because of nodes.
    fn isolation(&self, guard: &Guard) -> Vec<String> {
        let link = &self.spec.link;
        let mut rules = vec![
            format!("iifname \"{link}\" drop"),
            format!("oifname \"{link}\" drop"),
        ];
        let (scope, forced) = match self.family.is_ipv6 {
            false if guard.ipv4 => (format!("iif {} ", self.spec.parent), &[][..]),
            true if guard.ipv6 => (String::new(), &guard.forced[..]),
            _ => return rules,
        };
        // Other nodes' traffic is filtered by their own tables.
        rules.push(format!("iifname \"{LINK_PREFIX}*\" accept"));
        rules.push(format!("oifname \"{LINK_PREFIX}*\" accept"));
        rules.extend(forced.iter().map(|index| format!("iif {index} accept")));
        // With br_netfilter, bridged frames pass this hook too. They are not sent to the host.
        for (index, mac) in &self.spec.bridges {
            let mac = mac.map(|byte| format!("{byte:02x}")).join(":");
            rules.push(format!(
                "iif {index} oif {index} ether daddr != {mac} accept"
            ));
        }
        rules.push(format!("{scope}drop"));
        rules
    }

    /// Keeps the node away from the host's own services, as in the other uplink modes.
    fn input(&self) -> Vec<String> {
        let link = &self.spec.link;
        let icmp = self.family.icmp;
        if self.spec.host_access {
            return Vec::new();
        }
        vec![
            format!("iifname \"{link}\" ct state established,related accept"),
            format!("iifname \"{link}\" meta l4proto {icmp} accept"),
            format!("iifname \"{link}\" drop"),
        ]
    }
}

/// Adds each table first, so that deleting it cannot fail.
fn deletion(link: &str) -> String {
    let delete =
        |Family { name, .. }| format!("add table {name} {link}\ndelete table {name} {link}\n");
    families().map(delete).collect()
}

pub(super) fn load(nft: &Path, script: &str) -> Result<(), Error> {
    let loaded = run(nft, &["-f", "-"], script);
    loaded.map(drop).map_err(|why| Error::NatRules { why })
}

pub(super) fn unload(nft: &Path, link: &str) -> Result<(), Error> {
    load(nft, &deletion(link))
}

/// The node's tables as nft prints them; None if one is missing.
pub(super) fn list(nft: &Path, link: &str) -> Option<String> {
    let table = |family: Family| run(nft, &["list", "table", family.name, link], "").ok();
    families().map(table).collect()
}
