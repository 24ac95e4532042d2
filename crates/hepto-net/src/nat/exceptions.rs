//! Exceptions for the node's link in the forward chains of the host's other firewalls.
//!
//! A packet must pass every base chain, so an `accept` in the node's own table does not override
//! the drop policy of Docker, ufw, firewalld or a hand-written ruleset. Each of their chains gets
//! two rules that accept the link's traffic; the node's own table does the filtering.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use serde_json::Value;

use super::LINK_PREFIX;
use crate::error::{Error, ToolError};
use crate::firewall::{find_program, run};

/// `NF_IP_PRI_MANGLE`. Chains up to this priority modify packets and must not be skipped.
const MANGLE_PRIORITY: i64 = -150;

/// Docker moves the jump to this chain to the top when it starts. Its rules are for containers.
const DOCKER_USER: &str = "DOCKER-USER";

const FIREWALLD: &str = "firewalld";

/// A base chain at the forward hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Chain {
    /// An nftables chain, which includes those of iptables-nft.
    Nft {
        nft: PathBuf,
        family: String,
        table: String,
        name: String,
    },
    /// `FORWARD` of legacy iptables or ip6tables.
    Legacy { program: PathBuf },
}

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Chain::Nft {
                family,
                table,
                name,
                ..
            } => write!(f, "{family} {table} {name}"),
            Chain::Legacy { program } => write!(f, "FORWARD of {}", program.display()),
        }
    }
}

/// The parsed rules of a chain.
#[derive(Debug, Default)]
struct Listing {
    drops_by_default: bool,
    rules: Vec<Rule>,
}

#[derive(Debug, PartialEq, Eq)]
enum Rule {
    /// One of the node's two rules, with the arguments that identify it for deletion.
    Own {
        inbound: bool,
        id: String,
    },
    DockerUser,
    Other,
}

impl Listing {
    /// Parses the output of `nft --handle list chain`.
    fn from_nft(text: &str, link: &str) -> Listing {
        let quoted = format!("\"{link}\"");
        let rule = |line: &str| {
            let (rule, handle) = line.rsplit_once(" # handle ")?;
            let words: Vec<&str> = rule.split_whitespace().collect();
            Some(match words[..] {
                ["chain" | "table", ..] => return None,
                [
                    key @ ("iifname" | "oifname"),
                    name,
                    "counter",
                    _,
                    _,
                    _,
                    _,
                    "accept",
                ] if name == quoted => Rule::Own {
                    inbound: key == "oifname",
                    id: format!("handle {handle}"),
                },
                [.., DOCKER_USER] => Rule::DockerUser,
                _ => Rule::Other,
            })
        };
        Listing {
            drops_by_default: text.contains("policy drop;"),
            rules: text.lines().filter_map(rule).collect(),
        }
    }

    /// Parses the output of `iptables -S FORWARD`.
    fn from_legacy(text: &str, link: &str) -> Listing {
        let rule = |line: &str| {
            let rule = line.strip_prefix("-A FORWARD ")?;
            Some(match rule.split(' ').collect::<Vec<_>>()[..] {
                [key @ ("-i" | "-o"), name, "-j", "ACCEPT"] if name == link => Rule::Own {
                    inbound: key == "-o",
                    id: rule.to_owned(),
                },
                [.., DOCKER_USER] => Rule::DockerUser,
                _ => Rule::Other,
            })
        };
        Listing {
            drops_by_default: text.contains("-P FORWARD DROP"),
            rules: text.lines().filter_map(rule).collect(),
        }
    }

    fn allows_node(&self) -> bool {
        let has = |direction: bool| {
            let mut first = self
                .rules
                .iter()
                .take_while(|rule| **rule != Rule::DockerUser);
            first.any(|rule| matches!(rule, Rule::Own { inbound, .. } if *inbound == direction))
        };
        (self.rules.is_empty() && !self.drops_by_default) || (has(true) && has(false))
    }

    fn own(&self) -> impl Iterator<Item = &str> {
        self.rules.iter().filter_map(|rule| match rule {
            Rule::Own { id, .. } => Some(id.as_str()),
            _ => None,
        })
    }
}

impl Chain {
    /// None if the chain is gone, as during a firewall's reload.
    fn list(&self, link: &str) -> Option<Listing> {
        match self {
            Chain::Nft { nft, .. } => {
                let command = format!("list chain {self}");
                let text = run(nft, &["--handle", &command], "").ok()?;
                Some(Listing::from_nft(&text, link))
            }
            Chain::Legacy { program } => {
                let text = legacy(program, "-S FORWARD").ok()?;
                Some(Listing::from_legacy(&text, link))
            }
        }
    }

    fn blocks(&self, link: &str) -> bool {
        self.list(link)
            .is_some_and(|listing| !listing.allows_node())
            && !self.has_zone_for(link)
    }

    fn is_firewalld(&self) -> bool {
        matches!(self, Chain::Nft { table, .. } if table == FIREWALLD)
    }

    /// Whether this is firewalld's chain, and the link is bound to one of its zones.
    fn has_zone_for(&self, link: &str) -> bool {
        let Chain::Nft { nft, family, .. } = self else {
            return false;
        };
        let binds = |line: &str| line.contains(&format!("\"{link}\"")) && line.contains("trusted");
        let table = || run(nft, &["list", "table", family, FIREWALLD], "").unwrap_or_default();
        self.is_firewalld() && table().lines().any(binds)
    }

    /// Deletes the node's rules and, with `insert`, puts them at the top again.
    fn replace(&self, link: &str, insert: bool) -> Result<(), ToolError> {
        let Some(listing) = self.list(link) else {
            return Ok(());
        };
        let mut commands: Vec<String> = Vec::new();
        match self {
            Chain::Nft { nft, .. } => {
                commands.extend(listing.own().map(|id| format!("delete rule {self} {id}\n")));
                // Only expressions that iptables-nft can read back.
                if insert {
                    for key in ["iifname", "oifname"] {
                        commands.push(format!(
                            "insert rule {self} {key} \"{link}\" counter accept\n"
                        ));
                    }
                }
                if commands.is_empty() {
                    return Ok(());
                }
                run(nft, &["-f", "-"], &commands.concat()).map(drop)
            }
            Chain::Legacy { program } => {
                commands.extend(listing.own().map(|id| format!("-D FORWARD {id}")));
                if insert {
                    for key in ["-i", "-o"] {
                        commands.push(format!("-I FORWARD 1 {key} {link} -j ACCEPT"));
                    }
                }
                commands
                    .iter()
                    .try_for_each(|command| legacy(program, command).map(drop))
            }
        }
    }

    /// Retries once, because the chain's owner may be changing it at the same time.
    fn replace_with_retry(&self, link: &str, insert: bool) -> Result<(), ToolError> {
        self.replace(link, insert)
            .or_else(|_| self.replace(link, insert))
    }

    pub fn allow(&self, link: &str) -> Result<(), Error> {
        let allowed = match self.replace_with_retry(link, true) {
            // Since version 2.2 firewalld owns its table, which no other process can change.
            Err(_) if self.is_firewalld() => firewall_cmd("--change-interface", link),
            result => result,
        };
        allowed.map_err(|why| self.error(link, why))
    }

    fn revoke(&self, link: &str) -> Result<(), Error> {
        let mut revoked = self.replace_with_retry(link, false);
        if self.has_zone_for(link) {
            revoked = revoked.and(firewall_cmd("--remove-interface", link));
        }
        revoked.map_err(|why| self.error(link, why))
    }

    fn error(&self, link: &str, why: ToolError) -> Error {
        Error::HostFirewall {
            chain: self.to_string(),
            link: link.to_owned(),
            why,
        }
    }
}

fn legacy(program: &Path, command: &str) -> Result<String, ToolError> {
    let arguments: Vec<&str> = ["-w", "5"].into_iter().chain(command.split(' ')).collect();
    run(program, &arguments, "")
}

fn firewall_cmd(option: &str, link: &str) -> Result<(), ToolError> {
    let program = find_program("firewall-cmd").ok_or(ToolError::NotInstalled("firewall-cmd"))?;
    run(&program, &["--zone=trusted", option, link], "").map(drop)
}

fn nft_chains() -> Vec<Chain> {
    let Some(nft) = find_program("nft") else {
        return Vec::new();
    };
    let listed = run(&nft, &["--json", "list", "chains"], "").unwrap_or_default();
    let listed: Value = serde_json::from_str(&listed).unwrap_or_default();
    let chain = |object: &Value| {
        let chain = &object["chain"];
        let text = |key: &str| chain[key].as_str().map(str::to_owned);
        let family = text("family")?;
        let table = text("table")?;
        let filters = chain["hook"] == "forward"
            && chain["prio"].as_i64()? > MANGLE_PRIORITY
            && ["ip", "ip6", "inet"].contains(&family.as_str())
            && !table.starts_with(LINK_PREFIX);
        filters.then_some(Chain::Nft {
            nft: nft.clone(),
            family,
            table,
            name: text("name")?,
        })
    };
    let objects = listed["nftables"].as_array().into_iter().flatten();
    objects.filter_map(chain).collect()
}

/// Covers only tables that are in use, because running the program would load the others.
fn legacy_chains() -> Vec<Chain> {
    let chain = |family: &str| {
        let tables = fs::read_to_string(format!("/proc/thread-self/net/{family}_tables_names"));
        tables.ok()?.lines().find(|table| *table == "filter")?;
        let is_legacy = |program: &PathBuf| {
            run(program, &["--version"], "").is_ok_and(|text| !text.contains("nf_tables"))
        };
        let program = find_program(&format!("{family}tables-legacy"))
            .or_else(|| find_program(&format!("{family}tables")).filter(is_legacy))?;
        Some(Chain::Legacy { program })
    };
    ["ip", "ip6"].into_iter().filter_map(chain).collect()
}

/// The chains that may drop the link's traffic.
pub(super) fn missing(link: &str) -> Vec<Chain> {
    let nft = nft_chains().into_iter().filter(|chain| chain.blocks(link));
    nft.chain(missing_in_legacy(link)).collect()
}

pub(super) fn missing_in_legacy(link: &str) -> Vec<Chain> {
    let chains = legacy_chains().into_iter();
    chains.filter(|chain| chain.blocks(link)).collect()
}

/// Removes the link's exceptions from all chains.
pub(super) fn remove(link: &str) -> Vec<Error> {
    let chains = nft_chains().into_iter().chain(legacy_chains());
    chains
        .filter_map(|chain| chain.revoke(link).err())
        .collect()
}
