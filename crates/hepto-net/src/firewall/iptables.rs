//! Renders the rules in iptables-restore format, for hosts without nft. They go into the `raw` and
//! `mangle` tables, which run before `filter`, where Kubernetes inserts its rules at the top.

use std::fmt::Write;
use std::path::PathBuf;

use ipnet::IpNet;

use super::{Chain, EXTERNAL_LINKS, Loaded, Match, Rule, Ruleset, Verdict, program, run};
use crate::error::{Error, ToolError};
use crate::sysctl::has_ipv6;

/// The iptables programs for each address family that the kernel supports.
#[derive(Debug, Clone)]
pub(super) struct Programs {
    families: Vec<Family>,
}

#[derive(Debug, Clone)]
struct Family {
    v6: bool,
    restore: PathBuf,
    save: PathBuf,
}

impl Programs {
    pub fn find(dirs: &[PathBuf]) -> Option<Programs> {
        let family = |v6, restore, save| {
            Some(Family {
                v6,
                restore: program(dirs, restore)?,
                save: program(dirs, save)?,
            })
        };
        let mut families = vec![family(false, "iptables-restore", "iptables-save")?];
        // Without IPv6 there is nothing to filter, and ip6tables fails.
        if has_ipv6() {
            families.push(family(true, "ip6tables-restore", "ip6tables-save")?);
        }
        Some(Programs { families })
    }

    pub fn load(&self, ruleset: &Ruleset) -> Result<(), Error> {
        self.families
            .iter()
            .try_for_each(|family| family.replace(Some(ruleset)))
    }

    pub fn unload(&self) -> Result<(), Error> {
        self.families
            .iter()
            .try_for_each(|family| family.replace(None))
    }

    /// Identifies the loaded ruleset. It matches `wanted` only if every family has all its rules.
    pub fn read(&self, wanted: Option<&Ruleset>) -> Option<Loaded> {
        let saved: Vec<String> = self
            .families
            .iter()
            .map(|family| family.saved().unwrap_or_default())
            .collect();
        if !saved.iter().any(|saved| saved.lines().any(is_ours)) {
            return None;
        }
        let complete = wanted.is_some_and(|wanted| {
            self.families
                .iter()
                .zip(&saved)
                .all(|(family, saved)| is_complete(saved, wanted, family.v6))
        });
        Some(if complete {
            wanted?.loaded()
        } else {
            Loaded::other()
        })
    }
}

impl Family {
    /// Dumps both tables; an unused table is empty.
    fn saved(&self) -> Result<String, ToolError> {
        Ok(run(&self.save, &["-t", "raw"], "")? + &run(&self.save, &["-t", "mangle"], "")?)
    }

    fn replace(&self, ruleset: Option<&Ruleset>) -> Result<(), Error> {
        let to_error = |why| Error::Firewall {
            tool: "iptables-restore",
            why,
        };
        let saved = self.saved().map_err(to_error)?;
        let input = document(&saved, ruleset, self.v6);
        run(&self.restore, &["--noflush", "-w", "5"], &input)
            .map(drop)
            .map_err(to_error)
    }
}

const PREFIX: &str = "HEPTO-";

fn is_ours(line: &str) -> bool {
    line.split(' ')
        .any(|word| word.trim_start_matches(':').starts_with(PREFIX))
}

/// The name of a hepto chain, which contains the digest.
pub(super) fn name(ruleset: &Ruleset, chain: Chain) -> String {
    format!("{PREFIX}{}-{}", ruleset.digest, builtin(chain).1)
}

/// Returns the table, a short name (chain names are limited to 28 characters) and the built-in
/// chain that jumps to ours.
fn builtin(chain: Chain) -> (&'static str, &'static str, &'static str) {
    match chain {
        Chain::Prerouting => ("raw", "PRE", "PREROUTING"),
        Chain::Output => ("raw", "OUT", "OUTPUT"),
        Chain::Input => ("mangle", "IN", "INPUT"),
        Chain::Forward => ("mangle", "FWD", "FORWARD"),
        Chain::Lan => ("mangle", "LAN", "FORWARD"),
        Chain::Postrouting => ("mangle", "POST", "POSTROUTING"),
    }
}

fn is_complete(saved: &str, wanted: &Ruleset, v6: bool) -> bool {
    wanted.chains().all(|chain| {
        let name = name(wanted, chain);
        let jump = format!("-A {} -j {name}", builtin(chain).2);
        let rules = saved
            .lines()
            .filter(|line| line.starts_with(&format!("-A {name} ")))
            .count();
        let expected: usize = wanted
            .rules
            .iter()
            .filter(|rule| rule.chain == chain)
            .map(|rule| lines(rule, v6).len())
            .sum();
        saved.lines().any(|line| line == jump) && rules == expected
    })
}

/// Builds the input that replaces the hepto rules in `saved` with `ruleset`, atomically per table.
pub(super) fn document(saved: &str, ruleset: Option<&Ruleset>, v6: bool) -> String {
    let mut text = String::new();
    for table in ["raw", "mangle"] {
        let old = saved
            .split_once(&format!("*{table}\n"))
            .map_or("", |(_, rest)| rest);
        let old = old.split_once("COMMIT").map_or("", |(table, _)| table);
        let mut removals = String::new();
        let mut add = |line: std::fmt::Arguments| {
            text.write_fmt(line)
                .expect("writing to a String cannot fail");
            text.push('\n');
        };
        add(format_args!("*{table}"));
        // Declaring an existing chain flushes it.
        let chains = |line: &str| {
            line.strip_prefix(':')
                .and_then(|line| line.split(' ').next())
                .map(str::to_owned)
        };
        for chain in old
            .lines()
            .filter_map(chains)
            .filter(|name| name.starts_with(PREFIX))
        {
            add(format_args!(":{chain} - [0:0]"));
            writeln!(removals, "-X {chain}").expect("writing to a String cannot fail");
        }
        for call in old
            .lines()
            .filter_map(|line| line.strip_prefix("-A "))
            .filter(|line| is_ours(line))
        {
            if !call.starts_with(PREFIX) {
                add(format_args!("-D {call}"));
            }
        }
        text.push_str(&removals);
        if let Some(ruleset) = ruleset {
            write_chains(&mut text, table, ruleset, v6);
        }
        text.push_str("COMMIT\n");
    }
    text
}

fn write_chains(text: &mut String, table: &str, ruleset: &Ruleset, v6: bool) {
    for chain in ruleset.chains().filter(|chain| builtin(*chain).0 == table) {
        let name = name(ruleset, chain);
        writeln!(text, ":{name} - [0:0]").expect("writing to a String cannot fail");
        for rule in ruleset.rules.iter().filter(|rule| rule.chain == chain) {
            for line in lines(rule, v6) {
                writeln!(text, "-A {name}{line}").expect("writing to a String cannot fail");
            }
        }
        writeln!(text, "-I {} 1 -j {name}", builtin(chain).2)
            .expect("writing to a String cannot fail");
    }
}

/// Renders a rule for one family: one line per address, type or protocol, and none if the rule is
/// for the other family.
fn lines(rule: &Rule, v6: bool) -> Vec<String> {
    let mut lines = vec![String::new()];
    // `-p` comes before the options of its protocol.
    for options in rule.matches.iter().map(|matching| options(matching, v6)) {
        lines = lines
            .iter()
            .flat_map(|line| options.iter().map(move |option| merge(line, option)))
            .collect();
    }
    let verdict = match rule.verdict {
        // Not ACCEPT, which would skip the rest of the table.
        Verdict::Accept => "-j RETURN",
        Verdict::Drop => "-j DROP",
        Verdict::Untracked => "-j CT --notrack",
    };
    lines
        .into_iter()
        .map(|line| format!("{line} {verdict}"))
        .collect()
}

/// Appends an option to a line. A protocol may be specified only once.
fn merge(line: &str, option: &str) -> String {
    match option.strip_prefix("-p udp ") {
        Some(rest) if line.contains("-p udp") => format!("{line} {rest}"),
        _ => format!("{line} {option}"),
    }
}

fn options(matching: &Match, v6: bool) -> Vec<String> {
    let only = |family: bool, options: Vec<String>| if family == v6 { options } else { Vec::new() };
    let each = |flag: &str, nets: &[IpNet]| {
        nets.iter()
            .filter(|net| net.addr().is_ipv6() == v6)
            .map(|net| format!("{flag} {net}"))
            .collect()
    };
    match matching {
        Match::From(link) => vec![format!("-i {link}")],
        Match::FromOutside => EXTERNAL_LINKS.map(|link| format!("-i {link}")).into(),
        Match::ToOutside => EXTERNAL_LINKS.map(|link| format!("-o {link}")).into(),
        Match::Source(nets) => each("-s", nets),
        Match::Destination(nets) => each("-d", nets),
        Match::SourcePort(proto, port) => vec![format!("-p {proto} --sport {port}")],
        Match::DestinationPort(proto, port) => vec![format!("-p {proto} --dport {port}")],
        Match::AnyDestinationPort(port) => ["tcp", "udp"]
            .map(|proto| format!("-p {proto} --dport {port}"))
            .into(),
        Match::Known => vec!["-m conntrack --ctstate ESTABLISHED,RELATED".into()],
        Match::Reply => vec!["-m conntrack --ctstate ESTABLISHED,RELATED --ctdir REPLY".into()],
        Match::Translated => vec!["-m conntrack --ctstate DNAT".into()],
        Match::Icmp(types) => only(
            false,
            types
                .iter()
                .map(|kind| format!("-p icmp --icmp-type {kind}"))
                .collect(),
        ),
        Match::Icmpv6(types) => only(
            true,
            types
                .iter()
                .map(|kind| format!("-p icmpv6 --icmpv6-type {kind}"))
                .collect(),
        ),
        Match::HopLimit(limit) => only(true, vec![format!("-m hl --hl-eq {limit}")]),
    }
}
