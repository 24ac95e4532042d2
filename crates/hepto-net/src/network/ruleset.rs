//! Derives the firewall rules from the settings and the current addresses.

use ipnet::IpNet;

use super::Network;
use crate::error::Error;
use crate::firewall::{self, Ruleset};
use crate::settings::LanFilter;
use crate::state::{Origin, Route};

/// The length of the IPv6 prefixes that routers advertise.
const SUBNET_PREFIX_LEN: u8 = 64;

impl Network {
    /// The filter for the pods' traffic, if any. Changes take effect at the next
    /// [`Network::converge`].
    pub fn lan_filter_mut(&mut self) -> Option<&mut LanFilter> {
        self.settings.lan_filter.as_mut()
    }

    pub(super) async fn desired_ruleset(&self) -> Result<Option<Ruleset>, Error> {
        let overlay = &self.settings.overlay;
        let ruleset = firewall::rules(&self.settings.firewall, overlay);
        let Some(filter) = &self.settings.lan_filter else {
            return Ok(ruleset);
        };
        let attached = self.attached_networks().await?;
        Ok(ruleset.map(|ruleset| ruleset.with_lan_filter(filter, &attached, &overlay.own)))
    }

    /// The networks and gateways of all links of the host and the node. The host may know a prefix
    /// that a node with static addresses does not.
    async fn attached_networks(&self) -> Result<Vec<IpNet>, Error> {
        // The rules are loaded before the uplink exists.
        let uplink = &self.settings.uplink;
        let mut networks = uplink.addresses.clone();
        networks.extend(
            uplink
                .gateways
                .iter()
                .map(|gateway| IpNet::from(gateway.via)),
        );
        for netlink in [&self.host, &self.node] {
            let addresses = netlink.addresses().await?;
            networks.extend(addresses.iter().map(|address| address.net));
            networks.extend(netlink.routes().await?.iter().filter_map(neighbors));
        }
        networks.retain(|net| !net.addr().is_loopback());
        Ok(networks)
    }
}

/// A route's gateway, or a prefix that is on-link although no address is in it. The static routes
/// of a VPN have no gateway either, and may cover the whole Internet.
fn neighbors(route: &Route) -> Option<IpNet> {
    match route.gateway {
        Some(gateway) => Some(gateway.into()),
        None if route.origin == Origin::Static => None,
        None => (route.destination.prefix_len() == SUBNET_PREFIX_LEN).then_some(route.destination),
    }
}
