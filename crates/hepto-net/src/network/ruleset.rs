//! Derives the firewall rules from the settings and the current addresses.

use ipnet::IpNet;

use super::Network;
use crate::error::Error;
use crate::firewall::{self, Ruleset};
use crate::settings::LanFilter;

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
            let routes = netlink.routes().await?;
            networks.extend(
                routes
                    .iter()
                    .filter_map(|route| route.gateway)
                    .map(IpNet::from),
            );
        }
        networks.retain(|net| !net.addr().is_loopback());
        Ok(networks)
    }
}
