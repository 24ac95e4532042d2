//! Lists the machine's interfaces, for generating and validating a config.

use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;

use crate::error::Error;
use crate::netlink::{self, Netlink};
use crate::state::{Address, Link};

/// An interface of the calling thread's namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interface {
    /// The primary name.
    pub name: String,
    /// The altnames (`ip link property`, Linux 5.5).
    pub altnames: Vec<String>,
    /// Whether it is up and has a carrier.
    pub up: bool,
    /// The MTU in bytes.
    pub mtu: u32,
    /// All addresses, with their prefix lengths.
    pub addresses: Vec<IpNet>,
}

impl Interface {
    pub(crate) fn new(link: &Link, addresses: &[Address]) -> Interface {
        let own = addresses
            .iter()
            .filter(|address| address.link == link.index);
        Interface {
            addresses: own.map(|address| address.net).collect(),
            up: link.up && link.carrier,
            mtu: link.mtu,
            name: link.name.clone(),
            altnames: link.altnames.clone(),
        }
    }

    /// Whether the interface `name` is Wi-Fi. `sys` is the sysfs mount point, normally `/sys`.
    pub fn is_wireless(sys: &Path, name: &str) -> bool {
        let directory = sys.join("class/net").join(name);
        let mut markers = ["wireless", "phy80211"].iter();
        markers.any(|entry| directory.join(entry).exists())
    }

    /// Whether `name` is the primary name or an altname.
    pub fn has_name(&self, name: &str) -> bool {
        self.name == name || self.altnames.iter().any(|other| other == name)
    }

    /// Whether it may lead to a router: it is up and has an address other than loopback and IPv6
    /// link-local.
    pub fn is_connected(&self) -> bool {
        let is_routable = |net: &IpNet| match net.addr() {
            IpAddr::V4(v4) => !v4.is_loopback(),
            IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
        };
        self.up && self.addresses.iter().any(is_routable)
    }
}

/// Lists the interfaces of the calling thread's namespace, which on the main thread is the host's.
/// Blocks for a few milliseconds, and may be called inside a runtime.
///
/// # Errors
/// A netlink request failed.
pub fn interfaces() -> Result<Vec<Interface>, Error> {
    query_netlink(async |host| {
        let links = host.links().await?;
        let addresses = host.addresses().await?;
        let interface = |link| Interface::new(link, &addresses);
        Ok(links.iter().map(interface).collect())
    })
}

/// The addresses of the interface `name` that a NAT uplink shares; none if it is absent.
///
/// # Errors
/// A netlink request failed.
pub fn shared_addresses(name: &str) -> Result<Vec<Address>, Error> {
    query_netlink(async |host| {
        let links = host.links().await?;
        let mut addresses = host.addresses().await?;
        let index = links
            .iter()
            .find(|link| link.has_name(name))
            .map(|link| link.index);
        addresses.retain(|address| {
            Some(address.link) == index && address.is_global() && !address.tentative
        });
        Ok(addresses)
    })
}

/// Runs netlink requests in the calling thread's namespace. Blocks; may be called inside a runtime.
pub(crate) fn query_netlink<T: Send>(
    query: impl AsyncFnOnce(&Netlink) -> Result<T, Error> + Send,
) -> Result<T, Error> {
    // Runtimes cannot be nested, so use a new thread, which inherits this thread's namespace.
    std::thread::scope(|scope| scope.spawn(|| netlink::block_on(query)).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
