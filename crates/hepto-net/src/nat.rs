//! The host's side of a NAT uplink: nftables rules, exceptions in other firewalls, IP forwarding,
//! port reservations and conntrack entries. See docs/development/decisions/026-nat-uplink.md.
//!
//! The veth pair is planned in `plan/nat.rs`. Everything here blocks and runs in the host's
//! namespace, under a lock that all nodes of the host share.

mod exceptions;
mod forwarding;
mod monitor;
mod ports;
mod registry;
mod rules;
mod stale;
pub(crate) mod transfer;

use std::net::IpAddr;
use std::path::PathBuf;

use crate::error::Error;
use crate::firewall::find_program;
use crate::settings::OpenPort;
use crate::stable_address::digest;
pub(crate) use monitor::Monitor;
use ports::{Forward, Reservations};
use registry::{ForwardingSysctl, Record, Registry};
use transfer::Transfer;

/// The name prefix of the host's end of every NAT uplink, and of its nftables tables.
const LINK_PREFIX: &str = "heptonat";

/// The name of the host's end of a node's NAT uplink: 15 bytes, the kernel's maximum.
pub(crate) fn link_name(marker: &str) -> String {
    let hash = u32::from_be_bytes(digest("nat link", marker));
    format!("{LINK_PREFIX}{:07x}", hash >> 4)
}

/// The desired state of the host's side.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Spec {
    /// The name of the host's end of the veth pair.
    pub link: String,
    /// The index of the host's uplink interface.
    pub parent: u32,
    /// The addresses of that interface.
    pub addresses: Vec<IpAddr>,
    pub transfer: Transfer,
    pub ports: Vec<OpenPort>,
    /// Whether the node may connect to the host's own services.
    pub host_access: bool,
    /// The host's bridges: index and MAC address.
    pub bridges: Vec<(u32, [u8; 6])>,
}

impl Spec {
    /// The forwarding sysctls that are shared with the rest of the host.
    fn switches(&self) -> Vec<ForwardingSysctl> {
        let ipv6 = self.transfer.v6.map(|_| ForwardingSysctl::Ipv6);
        [ForwardingSysctl::Ipv4(self.parent)]
            .into_iter()
            .chain(ipv6)
            .collect()
    }
}

/// The result of the last [`Host::reconcile`].
#[derive(Debug, Clone)]
pub(crate) struct Applied {
    pub spec: Spec,
    /// The ports that could be reserved.
    forwards: Vec<Forward>,
    /// The loaded script, and how nft listed the tables right afterwards.
    loaded: Option<(String, String)>,
    /// The changes that failed. They are retried with a backoff, and not reported as drift.
    failed: Vec<Change>,
}

/// One difference between the host and a [`Spec`].
#[derive(Debug, Clone, PartialEq, Eq)]
enum Change {
    Rules,
    Forwarding,
    Exception(exceptions::Chain),
}

/// One node's state on the host. Dropping it releases the port reservations and nothing else.
#[derive(Debug, Default)]
pub(crate) struct Host {
    reservations: Reservations,
    pub applied: Option<Applied>,
}

impl Host {
    /// Applies `spec`. Idempotent; applies what it can and returns every failure.
    pub fn reconcile(&mut self, spec: Spec) -> Vec<Error> {
        let mut errors = self.reservations.update(&spec.ports, &spec.addresses);
        let mut applied = Applied {
            forwards: self.reservations.forwards(),
            loaded: self.applied.take().and_then(|applied| applied.loaded),
            failed: Vec::new(),
            spec,
        };
        match applied.apply() {
            Ok(failures) => {
                applied.failed = failures.iter().map(|(change, _)| change.clone()).collect();
                errors.extend(failures.into_iter().map(|(_, error)| error));
            }
            Err(error) => {
                applied.failed = applied.pending();
                errors.push(error);
            }
        }
        self.applied = Some(applied);
        errors
    }
}

impl Applied {
    /// The ports that are forwarded.
    pub fn ports(&self) -> Vec<OpenPort> {
        let mut ports: Vec<OpenPort> = self.forwards.iter().map(|forward| forward.port).collect();
        ports.dedup();
        ports
    }

    /// Returns the exceptions that could not be added. Any other failure stops it: forwarding is
    /// never enabled without the rules that restrict it.
    fn apply(&mut self) -> Result<Vec<(Change, Error)>, Error> {
        let nft = nft()?;
        let registry = Registry::lock()?;
        let record = Record {
            switches: self.spec.switches(),
            addresses: self.spec.transfer.node_addresses(),
        };
        registry.write(&self.spec.link, &record)?;
        forwarding::restore_unused(&registry)?;
        forwarding::claim(&registry, &record.switches)?;
        let reload = !self.has_rules();
        if reload {
            let script = self.script();
            self.loaded = None;
            rules::load(&nft, &script)?;
            self.loaded = rules::list(&nft, &self.spec.link).map(|listing| (script, listing));
        }
        forwarding::enable(&self.spec.link, &record.switches)?;
        if reload {
            stale::delete(&self.spec, &self.forwards);
        }
        let add = |chain: exceptions::Chain| {
            let error = chain.allow(&self.spec.link).err()?;
            Some((Change::Exception(chain), error))
        };
        let missing = exceptions::missing(&self.spec.link);
        Ok(missing.into_iter().filter_map(add).collect())
    }

    fn script(&self) -> String {
        let guard = forwarding::guard(&self.spec.switches());
        rules::script(&self.spec, &self.forwards, &guard)
    }

    fn has_rules(&self) -> bool {
        let (Some((script, listing)), Ok(nft)) = (&self.loaded, nft()) else {
            return false;
        };
        *script == self.script() && rules::list(&nft, &self.spec.link).as_ref() == Some(listing)
    }

    fn pending(&self) -> Vec<Change> {
        let forwarding = forwarding::is_current(&self.spec.link, &self.spec.switches());
        let exceptions = exceptions::missing(&self.spec.link).into_iter();
        let mut changes = Vec::new();
        if !self.has_rules() {
            changes.push(Change::Rules);
        }
        if !forwarding {
            changes.push(Change::Forwarding);
        }
        changes.extend(exceptions.map(Change::Exception));
        changes
    }

    /// Checks the state that sends no notifications: sysctls and legacy iptables.
    fn is_polled_state_current(&self) -> bool {
        let has_failed = |change| self.failed.contains(&change);
        let script = self.loaded.as_ref().map(|(script, _)| script);
        let mut legacy = exceptions::missing_in_legacy(&self.spec.link).into_iter();
        script == Some(&self.script())
            && forwarding::is_current(&self.spec.link, &self.spec.switches())
            && legacy.all(|chain| has_failed(Change::Exception(chain)))
    }

    /// Whether another program has changed something that needs a [`Host::reconcile`]. Changes
    /// nothing on the host, and does not run nft while nothing changes.
    pub fn has_drifted(&mut self, nft_changed: bool) -> bool {
        if !nft_changed && self.is_polled_state_current() {
            return false;
        }
        let pending = self.pending();
        self.failed.retain(|change| pending.contains(change));
        pending.len() > self.failed.len()
    }
}

fn nft() -> Result<PathBuf, Error> {
    find_program("nft").ok_or(Error::NatTool)
}

/// Whether a node with this link, running or not, has state on the host.
pub(crate) fn is_registered(link: &str) -> bool {
    registry::read(link).is_some()
}

/// Removes a node's state from the host. The last node that needs a sysctl restores it. After a
/// failure the node's record stays, so that the next call tries again.
pub(crate) fn remove(link: &str) -> Vec<Error> {
    let Some(record) = registry::read(link) else {
        return Vec::new();
    };
    let registry = match Registry::lock() {
        Ok(registry) => registry,
        Err(error) => return vec![error],
    };
    let mut errors = exceptions::remove(link);
    let unused = Record {
        switches: Vec::new(),
        addresses: record.addresses.clone(),
    };
    // The rules restrict forwarding, so they are removed only after it is disabled.
    let removed = registry
        .write(link, &unused)
        .and_then(|()| forwarding::restore_unused(&registry))
        .and_then(|()| rules::unload(&nft()?, link));
    errors.extend(removed.err());
    stale::delete_all(&record.addresses);
    if errors.is_empty() {
        errors.extend(registry.remove(link).err());
    }
    errors
}

/// Runs blocking work in the caller's network namespace.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}
