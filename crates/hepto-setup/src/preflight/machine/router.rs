//! Detects a router whose port forwards may miss a node that shares the machine's MAC address.
//!
//! The release notes of Unraid 6.12.4 report this for the Fritz!Box.

use std::net::IpAddr;

use hepto_config::{Config, Mode};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_net::{Interface, Netns};
use hepto_portmap::{Route, router_product};

use super::CheckResult;

/// Identifies the router by UPnP from the node's namespace, unless the owner has disabled UPnP.
pub async fn check(config: &Config, netns: &Netns) -> Option<CheckResult> {
    let network = &config.network;
    if network.mode != Mode::Ipvlan || !config.mesh.open_port {
        return None;
    }
    let mut addresses = network.addresses.iter().map(ipnet::IpNet::addr);
    let mut gateways = network.gateways.iter().map(|gateway| gateway.via);
    let route = Route {
        own: addresses.find(IpAddr::is_ipv4)?,
        router: gateways.find(IpAddr::is_ipv4)?,
        link: 0,
    };
    let product = netns.spawn(move || router_product(&route)).await.ok()??;
    let is_wireless = Interface::is_wireless("/sys".as_ref(), &network.interface);
    let warning = warning(route.router, &product, is_wireless)?;
    Some(CheckResult::failed("uplink.ipvlan", warning))
}

fn warning(router: IpAddr, product: &str, is_wireless: bool) -> Option<Diagnostic> {
    product.contains("FRITZ!Box").then(|| match is_wireless {
        // An access point drops frames from a macvlan.
        true => diagnostic!(W_PREFLIGHT_IPVLAN::wifi, router),
        false => diagnostic!(W_PREFLIGHT_IPVLAN::ethernet, router),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fritz_box_gets_a_warning_with_a_mode_that_suits_the_interface() {
        let router = [192, 168, 178, 1].into();
        let product = "home UPnP/1.0 AVM FRITZ!Box 7590 154.07.57";
        for (is_wireless, mode) in [(false, "\"macvlan\""), (true, "\"nat\"")] {
            let warning = warning(router, product, is_wireless).expect("a warning");
            assert!(warning.fix_or_default().contains(mode));
        }
        assert_eq!(warning(router, "Linux UPnP/1.1 MiniUPnPd/2.3", false), None);
    }
}
