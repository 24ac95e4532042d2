//! Files in `/run/hepto.nat`, through which the NAT nodes of one host share its sysctls.
//!
//! Each node has a record, named after its link. The record outlives a crash, as the node's rules
//! do. Each sysctl that a node has enabled has a claim, named after its [`ForwardingSysctl`].

use std::fmt;
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use hepto_base::{atomic_file, shared_dir};

use super::LINK_PREFIX;
use crate::error::Error;

const DIRECTORY: &str = "/run/hepto.nat";

/// A forwarding sysctl that is shared with the rest of the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ForwardingSysctl {
    /// IPv4 packets that arrive on the interface with this index. `ip_forward` is not changed.
    Ipv4(u32),
    /// All IPv6 packets. Before Linux 6.17 there is no setting per interface.
    Ipv6,
}

impl fmt::Display for ForwardingSysctl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ForwardingSysctl::Ipv4(index) => write!(f, "ipv4-{index}"),
            ForwardingSysctl::Ipv6 => f.write_str("ipv6"),
        }
    }
}

impl ForwardingSysctl {
    pub fn parse(text: &str) -> Option<ForwardingSysctl> {
        match text {
            "ipv6" => Some(ForwardingSysctl::Ipv6),
            _ => text
                .strip_prefix("ipv4-")?
                .parse()
                .ok()
                .map(ForwardingSysctl::Ipv4),
        }
    }
}

/// The host resources that a node uses.
#[derive(Debug)]
pub(super) struct Record {
    pub switches: Vec<ForwardingSysctl>,
    /// The node's transfer addresses.
    pub addresses: Vec<IpAddr>,
}

/// The exclusive lock on the directory. Dropping it removes the directory if it is empty.
pub(super) struct Registry {
    _lock: File,
}

impl Registry {
    pub fn lock() -> Result<Registry, Error> {
        shared_dir::create_and_lock(Path::new(DIRECTORY), 0o700)
            .map(|lock| Registry { _lock: lock })
            .map_err(|error| Error::nat(format!("locking {DIRECTORY}"), error))
    }

    pub fn write(&self, link: &str, record: &Record) -> Result<(), Error> {
        let switches = record.switches.iter().map(ToString::to_string);
        let addresses = record.addresses.iter().map(ToString::to_string);
        let lines: Vec<String> = switches.chain(addresses).collect();
        self.put(link, &lines.join("\n"))
    }

    /// Records that a node enables `switch`, with a value that [`claim`] returns.
    pub fn claim(&self, switch: ForwardingSysctl, value: &str) -> Result<(), Error> {
        self.put(&switch.to_string(), value)
    }

    /// Writes atomically: readers take no lock.
    fn put(&self, name: &str, content: &str) -> Result<(), Error> {
        atomic_file::write(&path(name), 0o644, content.as_bytes())
            .map_err(|error| Error::nat(format!("writing {DIRECTORY}/{name}"), error))
    }

    /// Removes a record or a claim.
    pub fn remove(&self, name: &str) -> Result<(), Error> {
        atomic_file::remove(&path(name))
            .map_err(|error| Error::nat(format!("removing {DIRECTORY}/{name}"), error))
    }

    /// The switches that nodes have enabled.
    pub fn claims(&self) -> Vec<ForwardingSysctl> {
        names()
            .filter_map(|name| ForwardingSysctl::parse(&name))
            .collect()
    }

    /// The switches that some node needs.
    pub fn needed(&self) -> Vec<ForwardingSysctl> {
        let records = names().filter(|name| name.starts_with(LINK_PREFIX));
        let records = records.filter_map(|name| read(&name));
        records.flat_map(|record| record.switches).collect()
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        // Fails while any node has a record.
        let _ = fs::remove_dir(DIRECTORY);
    }
}

/// The record of the node with this link.
pub(super) fn read(link: &str) -> Option<Record> {
    let text = fs::read_to_string(path(link)).ok()?;
    Some(Record {
        switches: text.lines().filter_map(ForwardingSysctl::parse).collect(),
        addresses: text.lines().filter_map(|line| line.parse().ok()).collect(),
    })
}

/// The value of the claim on `switch`, if a node has enabled it.
pub(super) fn claim(switch: ForwardingSysctl) -> Option<String> {
    fs::read_to_string(path(&switch.to_string())).ok()
}

fn path(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(name)
}

fn names() -> impl Iterator<Item = String> {
    let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}
