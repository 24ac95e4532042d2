//! Renders the rules as nftables JSON (libnftables-json(5)) and loads them with the host's `nft`.

use std::path::Path;

use ipnet::IpNet;
use serde_json::{Value, json};

use super::{CHAINS, Chain, EXTERNAL_LINKS, Loaded, Match, Rule, Ruleset, TABLE, Verdict, run};
use crate::error::Error;
use crate::settings::Proto;

pub(super) fn load(nft: &Path, ruleset: &Ruleset) -> Result<(), Error> {
    apply(nft, &document(ruleset))
}

pub(super) fn unload(nft: &Path) -> Result<(), Error> {
    apply(nft, &json!({ "nftables": delete_table() }))
}

fn apply(nft: &Path, document: &Value) -> Result<(), Error> {
    run(nft, &["-j", "-f", "-"], &document.to_string())
        .map(drop)
        .map_err(|why| Error::Firewall { tool: "nft", why })
}

/// Identifies the loaded ruleset. It matches `wanted` only if the marker chain and all rules exist.
pub(super) fn read(nft: &Path, wanted: Option<&Ruleset>) -> Option<Loaded> {
    let listing = run(nft, &["-j", "list", "table", "inet", TABLE], "").ok()?;
    let listing: Value = serde_json::from_str(&listing).ok()?;
    let objects = listing["nftables"].as_array()?;
    let complete = wanted.is_some_and(|wanted| {
        let has_marker = objects
            .iter()
            .any(|object| object["chain"]["name"] == marker_chain(wanted));
        let hooked = objects
            .iter()
            .filter(|object| object["chain"]["hook"].is_string())
            .count();
        // Rules are compared by chain and comment.
        let rules = objects.iter().filter_map(|object| object.get("rule"));
        let comments = rules.map(|rule| (rule["chain"].as_str(), rule["comment"].as_str()));
        let expected = in_order(wanted).map(|rule| (Some(name(rule.chain)), Some(rule.why)));
        has_marker && hooked == wanted.chains().count() && comments.eq(expected)
    });
    Some(if complete {
        wanted?.loaded()
    } else {
        Loaded::other()
    })
}

/// The name of an empty chain without a hook, which identifies the ruleset.
fn marker_chain(ruleset: &Ruleset) -> String {
    format!("rules-{}", ruleset.digest)
}

/// Returns the rules grouped by chain, in the order in which nft lists them.
fn in_order(ruleset: &Ruleset) -> impl Iterator<Item = &Rule> {
    CHAINS
        .into_iter()
        .flat_map(|chain| ruleset.rules.iter().filter(move |rule| rule.chain == chain))
}

/// Builds one transaction that replaces any existing table.
pub(super) fn document(ruleset: &Ruleset) -> Value {
    let marker = json!({ "family": "inet", "table": TABLE, "name": marker_chain(ruleset) });
    let mut commands = delete_table();
    commands.push(json!({ "add": table() }));
    commands.push(json!({ "add": { "chain": marker } }));
    commands.extend(ruleset.chains().map(add_base_chain));
    commands.extend(in_order(ruleset).map(add_rule));
    json!({ "nftables": commands })
}

/// Adds the table first, because deleting one that does not exist is an error.
fn delete_table() -> Vec<Value> {
    vec![json!({ "add": table() }), json!({ "delete": table() })]
}

fn table() -> Value {
    json!({ "table": { "family": "inet", "name": TABLE } })
}

fn name(chain: Chain) -> &'static str {
    match chain {
        Chain::Prerouting => "prerouting",
        Chain::Output => "output",
        Chain::Input => "input",
        Chain::Forward => "forward",
        Chain::Lan => "lan",
        Chain::Postrouting => "postrouting",
    }
}

/// Priorities (linux/netfilter_ipv4.h): -300 raw, before tracking (-200) and destination
/// translation (-100); 90 just before source translation (100).
fn add_base_chain(chain: Chain) -> Value {
    let priority = match chain {
        Chain::Prerouting | Chain::Output => -300,
        Chain::Input => 0,
        Chain::Forward | Chain::Lan => -10,
        Chain::Postrouting => 90,
    };
    let hook = match chain {
        Chain::Lan => Chain::Forward,
        other => other,
    };
    json!({ "add": { "chain": {
        "family": "inet",
        "table": TABLE,
        "name": name(chain),
        "type": "filter",
        "hook": name(hook),
        "prio": priority,
        "policy": "accept",
    } } })
}

fn add_rule(rule: &Rule) -> Value {
    let mut statements: Vec<Value> = rule.matches.iter().flat_map(matching).collect();
    statements.push(match rule.verdict {
        Verdict::Accept => json!({ "accept": null }),
        Verdict::Drop => json!({ "drop": null }),
        Verdict::Untracked => json!({ "notrack": null }),
    });
    json!({ "add": { "rule": {
        "family": "inet",
        "table": TABLE,
        "chain": name(rule.chain),
        "expr": statements,
        "comment": rule.why,
    } } })
}

fn matching(matching: &Match) -> Vec<Value> {
    let statement = match matching {
        Match::From(link) => equals(meta("iifname"), json!(link)),
        Match::FromOutside => equals(meta("iifname"), json!({ "set": EXTERNAL_LINKS })),
        Match::ToOutside => equals(meta("oifname"), json!({ "set": EXTERNAL_LINKS })),
        Match::Source(nets) => equals(payload(protocol(nets), "saddr"), prefixes(nets)),
        Match::Destination(nets) => equals(payload(protocol(nets), "daddr"), prefixes(nets)),
        Match::SourcePort(proto, port) => equals(payload(transport(*proto), "sport"), json!(port)),
        Match::DestinationPort(proto, port) => {
            equals(payload(transport(*proto), "dport"), json!(port))
        }
        Match::AnyDestinationPort(port) => {
            return vec![
                equals(meta("l4proto"), json!({ "set": ["tcp", "udp"] })),
                equals(payload("th", "dport"), json!(port)),
            ];
        }
        Match::Known => conntrack("state", json!(["established", "related"])),
        Match::Reply => equals(json!({ "ct": { "key": "direction" } }), json!("reply")),
        Match::Translated => conntrack("status", json!("dnat")),
        Match::Icmp(types) => equals(payload("icmp", "type"), json!({ "set": types })),
        Match::Icmpv6(types) => equals(payload("icmpv6", "type"), json!({ "set": types })),
        Match::HopLimit(limit) => equals(payload("ip6", "hoplimit"), json!(limit)),
    };
    vec![statement]
}

fn equals(left: Value, right: Value) -> Value {
    json!({ "match": { "left": left, "op": "==", "right": right } })
}

/// Matches a connection that has one of `flags` in the conntrack field `key`.
fn conntrack(key: &str, flags: Value) -> Value {
    json!({ "match": { "left": { "ct": { "key": key } }, "op": "in", "right": flags } })
}

fn meta(key: &str) -> Value {
    json!({ "meta": { "key": key } })
}

fn payload(protocol: &str, field: &str) -> Value {
    json!({ "payload": { "protocol": protocol, "field": field } })
}

fn prefixes(nets: &[IpNet]) -> Value {
    let prefix =
        |net: &IpNet| json!({ "prefix": { "addr": net.network(), "len": net.prefix_len() } });
    json!({ "set": nets.iter().map(prefix).collect::<Value>() })
}

/// An address match contains only one family.
fn protocol(nets: &[IpNet]) -> &'static str {
    if nets.iter().all(|net| net.addr().is_ipv4()) {
        "ip"
    } else {
        "ip6"
    }
}

fn transport(proto: Proto) -> &'static str {
    match proto {
        Proto::Tcp => "tcp",
        Proto::Udp => "udp",
    }
}
