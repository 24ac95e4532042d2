//! The owner's explicit choices, from the command line or the dialog.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use derive_more::Display;
use hepto_base::units;
use hepto_config::{Backup, Mode};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// An address as the owner writes it, and as it appears in `network.addresses`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum Address {
    /// IPv6 from router advertisements (SLAAC).
    #[display("auto")]
    Auto,
    WithPrefix(IpNet),
    /// The prefix length is taken from the machine's own address.
    Bare(IpAddr),
}

impl Address {
    pub fn is_ipv4(self) -> bool {
        match self {
            Address::Auto => false,
            Address::WithPrefix(net) => net.addr().is_ipv4(),
            Address::Bare(address) => address.is_ipv4(),
        }
    }
}

/// The text is neither an IP address nor `auto`.
#[derive(Debug, thiserror::Error)]
#[error("write an address such as 192.168.1.123, or \"auto\" for IPv6 from the router")]
pub struct ParseAddressError;

impl FromStr for Address {
    type Err = ParseAddressError;

    fn from_str(text: &str) -> Result<Address, Self::Err> {
        let text = text.trim();
        if text == "auto" {
            return Ok(Address::Auto);
        }
        let bare = text.parse().map(Address::Bare);
        bare.or_else(|_| text.parse().map(Address::WithPrefix))
            .map_err(|_| ParseAddressError)
    }
}

/// Explicit choices. Whatever is unset is taken from an existing config, or detected.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Options {
    pub interface: Option<String>,
    pub mode: Option<Mode>,
    /// At most one per IP family.
    pub addresses: Vec<Address>,
    /// At most one per IP family.
    pub gateways: Vec<IpAddr>,
    pub port: Option<u16>,
    pub storage: Option<PathBuf>,
    pub bulk_storage: Option<PathBuf>,
    /// `node.volume_image`.
    pub volume_image: Option<bool>,
    /// This home's public addresses or DNS names; only for `create`.
    pub anchors: Vec<String>,
    pub k3s_binary: Option<PathBuf>,
    /// A valid value of `backup.space`.
    pub backup_space: Option<String>,
    /// A valid value of `snapshot.recipient`; only for `create`.
    pub snapshot_recipient: Option<String>,
    /// Whether to take snapshots, with a new operator key unless there is a recipient; only in the dialog.
    pub snapshots: Option<bool>,
    /// `ingress.enabled`.
    pub ingress: Option<bool>,
    /// `k3s.cluster_upgrades`.
    pub cluster_upgrades: Option<bool>,
}

/// Normalizes a size that the owner typed, such as `200 GB`, into a value of `backup.space`.
///
/// # Errors
/// It is not a size.
pub fn parse_backup_space(text: &str) -> Result<String, units::ParseError> {
    // Unlike the config, this option allows spaces anywhere.
    Backup::parse_space(&text.replace(' ', "")).map(units::format_size)
}

impl Options {
    /// Drops the options that `earlier` had too. Those are in the config already, where the owner
    /// may have corrected them since.
    pub fn changed_since(&self, earlier: &Options) -> Options {
        fn changed<T: Clone + PartialEq + Default>(now: &T, earlier: &T) -> T {
            match now == earlier {
                true => T::default(),
                false => now.clone(),
            }
        }
        fn added<T: Copy + PartialEq>(now: &[T], earlier: &[T]) -> Vec<T> {
            let now = now.iter().copied();
            now.filter(|item| !earlier.contains(item)).collect()
        }
        Options {
            interface: changed(&self.interface, &earlier.interface),
            mode: changed(&self.mode, &earlier.mode),
            addresses: added(&self.addresses, &earlier.addresses),
            gateways: added(&self.gateways, &earlier.gateways),
            port: changed(&self.port, &earlier.port),
            storage: changed(&self.storage, &earlier.storage),
            bulk_storage: changed(&self.bulk_storage, &earlier.bulk_storage),
            volume_image: changed(&self.volume_image, &earlier.volume_image),
            anchors: changed(&self.anchors, &earlier.anchors),
            k3s_binary: changed(&self.k3s_binary, &earlier.k3s_binary),
            backup_space: changed(&self.backup_space, &earlier.backup_space),
            snapshot_recipient: changed(&self.snapshot_recipient, &earlier.snapshot_recipient),
            snapshots: changed(&self.snapshots, &earlier.snapshots),
            ingress: changed(&self.ingress, &earlier.ingress),
            cluster_upgrades: changed(&self.cluster_upgrades, &earlier.cluster_upgrades),
        }
    }
}
