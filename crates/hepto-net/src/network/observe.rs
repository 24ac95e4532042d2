//! Builds the desired state from the settings, and the observed state from the kernel.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use super::Network;
use crate::error::Error;
use crate::firewall::{Loaded, Ruleset};
use crate::netlink;
use crate::parent;
use crate::plan::{Step, plan};
use crate::settings::{HOST_LINK, Settings, UPLINK, UplinkKind};
use crate::stable_address;
use crate::state::{
    Address, Desired, DesiredHostLink, DesiredOverlay, DesiredUplink, HostLink, Kind, Link,
    Observed, ObservedHostLink, ObservedLink, Parent, ParentStatus, Route, is_link_local,
};
use crate::sysctl;

/// The uplink's default routers, the preferred ones first.
pub(super) fn routers(observed: &Observed) -> Vec<IpAddr> {
    if let Some(nat) = &observed.nat {
        return nat.routers.clone();
    }
    let routes = observed.uplink.iter().flat_map(|uplink| &uplink.routes);
    let mut default: Vec<&Route> = routes
        .filter(|route| route.destination.prefix_len() == 0)
        .collect();
    default.sort_by_key(|route| route.metric);
    default.iter().filter_map(|route| route.gateway).collect()
}

/// All links, addresses and routes of a namespace.
struct LinkDump {
    links: Vec<Link>,
    addresses: Vec<Address>,
    routes: Vec<Route>,
}

impl LinkDump {
    fn link(&self, name: &str) -> Option<ObservedLink> {
        let link = self.links.iter().find(|link| link.name == name)?;
        Some(ObservedLink {
            link: link.clone(),
            addresses: self.addresses_on(link.index),
            routes: self
                .routes
                .iter()
                .filter(|route| route.link == link.index)
                .copied()
                .collect(),
        })
    }

    fn addresses_on(&self, link: u32) -> Vec<Address> {
        self.addresses
            .iter()
            .filter(|address| address.link == link)
            .copied()
            .collect()
    }

    /// The IPv4 link-local networks in use on links other than `except`. The entire /16 is ignored,
    /// because any machine without an address autoconfigures in it.
    fn taken(&self, except: Option<&ObservedLink>) -> Vec<IpNet> {
        let addresses = self
            .addresses
            .iter()
            .map(|address| (address.link, IpNet::from(address.net.addr())));
        let routes = self
            .routes
            .iter()
            .map(|route| (route.link, route.destination));
        addresses
            .chain(routes)
            .filter(|(link, net)| {
                except.is_none_or(|except| except.link.index != *link)
                    && net.addr().is_ipv4()
                    && is_link_local(net.addr())
                    && net.prefix_len() > 16
            })
            .map(|(_, net)| net)
            .collect()
    }
}

impl Network {
    /// Plans only links, addresses and routes, ignoring sysctls and the firewall.
    pub(super) fn drift(&self, observed: &Observed) -> Vec<Step> {
        let mut desired = self.desired();
        desired.sysctls = Vec::new();
        desired.firewall = None;
        desired.overlay.sysctls = Vec::new();
        if let Some(uplink) = &mut desired.uplink {
            uplink.sysctls = Vec::new();
            uplink.retry_duplicates = false;
        }
        if let Some(pair) = &mut desired.host_link {
            pair.sysctls = Vec::new();
            pair.host_sysctls = Vec::new();
        }
        if let Some(nat) = &mut desired.nat {
            nat.host_sysctls = Vec::new();
        }
        let links = Observed {
            firewall: None,
            sysctls: BTreeMap::new(),
            ..observed.clone()
        };
        plan(&desired, &links)
    }

    pub(super) fn desired(&self) -> Desired {
        let Settings {
            uplink,
            overlay,
            marker,
            ..
        } = &self.settings;
        let auto = uplink.auto && self.ipv6;
        let is_supported = |address: IpAddr| self.ipv6 || address.is_ipv4();
        let nets = |nets: &[IpNet]| {
            nets.iter()
                .filter(|net| is_supported(net.addr()))
                .copied()
                .collect()
        };
        let gateways = uplink
            .gateways
            .iter()
            .filter(|gateway| is_supported(gateway.via));
        let addresses = [&[stable_address::link_local(marker)], &uplink.addresses[..]].concat();
        Desired {
            sysctls: sysctl::for_namespace(self.settings.filter_bridges),
            firewall: self.ruleset.as_ref().map(Ruleset::loaded),
            uplink: Some(DesiredUplink {
                parent: uplink.parent.clone(),
                kind: uplink.kind,
                mac: match uplink.kind {
                    UplinkKind::Macvlan => uplink.mac,
                    _ => None,
                },
                mtu: uplink.mtu,
                sysctls: if self.is_nat() {
                    sysctl::for_nat_uplink()
                } else {
                    sysctl::for_uplink(auto)
                },
                addresses: nets(&addresses),
                auto: auto.then(|| stable_address::token(marker)),
                gateways: gateways.copied().collect(),
                tune: uplink.tune,
                retry_duplicates: self.retry_duplicates,
            }),
            overlay: DesiredOverlay {
                mtu: overlay.mtu,
                sysctls: sysctl::for_overlay(&overlay.link),
                addresses: nets(&overlay.addresses),
            },
            host_link: (self.settings.host_link && !self.is_nat())
                .then(|| self.desired_host_link()),
            nat: self.is_nat().then(|| self.desired_nat()),
            rates: self.settings.bandwidth.rates.rounded(),
        }
    }

    pub(super) async fn observe(&self, desired: &Desired) -> Result<Observed, Error> {
        let uplink = desired.uplink.iter().flat_map(|uplink| &uplink.sysctls);
        let pair = desired.host_link.iter().flat_map(|pair| &pair.sysctls);
        let sysctls = desired
            .sysctls
            .iter()
            .chain(&desired.overlay.sysctls)
            .chain(uplink)
            .chain(pair);
        let paths = sysctls.map(|(path, _)| path.clone()).collect();
        let (mut sysctls, firewall) = self.read_sysctls_and_firewall(paths).await?;
        let host_end = desired.host_link.iter().flat_map(|pair| &pair.host_sysctls);
        let host_end = host_end.chain(desired.nat.iter().flat_map(|nat| &nat.host_sysctls));
        let paths: Vec<String> = host_end.map(|(path, _)| path.clone()).collect();
        sysctls.extend(sysctl::read(&paths));
        Ok(Observed {
            sysctls,
            firewall,
            ..self.observe_links().await?
        })
    }

    pub(super) fn read_sysctls_and_firewall(
        &self,
        sysctls: Vec<String>,
    ) -> impl Future<Output = Result<(BTreeMap<String, String>, Option<Loaded>), Error>> + use<>
    {
        let tools = self.tools.clone();
        let ruleset = self.ruleset.clone();
        let read = move || (sysctl::read(&sysctls), tools.read(ruleset.as_ref()));
        let netns = self.netns();
        let action = format!("inspecting the namespace {}", self.settings.namespace);
        async move {
            let result = netns.spawn(read).await;
            result.map_err(|error| Error::namespace(action, error))
        }
    }

    fn desired_host_link(&self) -> DesiredHostLink {
        let marker = &self.settings.marker;
        let ipv6 = self.ipv6 && sysctl::new_links_have_ipv6();
        DesiredHostLink {
            name: self.host_end.clone(),
            alias: marker.clone(),
            sysctls: sysctl::for_host_link(self.ipv6),
            host_sysctls: sysctl::for_host_end(&self.host_end, ipv6),
            ipv6,
            networks: stable_address::pair_networks(marker),
        }
    }

    pub(super) async fn observe_links(&self) -> Result<Observed, Error> {
        let node = LinkDump {
            links: self.node.links().await?,
            addresses: self.node.addresses().await?,
            routes: self.node.routes().await?,
        };
        let host = self.host.links().await?;
        let uplink = node.link(UPLINK);
        let parent = self.find_parent(&host, uplink.as_ref());
        let same_mac_link = match parent {
            Some(_) => None,
            None => self.find_same_mac_link(&host),
        };
        Ok(Observed {
            same_mac_link,
            limits: self.limits(&node.links).await?,
            loopback_up: node
                .links
                .iter()
                .any(|link| link.index == netlink::LOOPBACK && link.up),
            sysctls: BTreeMap::new(),
            firewall: None,
            uplink,
            overlay: node.link(&self.settings.overlay.link),
            nat: self.observe_nat(&host, parent.as_ref()).await?,
            host_link: self.observe_host_link(&node, host, parent.as_ref()).await?,
            parent,
        })
    }

    /// A NIC moved to another slot keeps its MAC address but changes its name. Ports are skipped,
    /// because they share their master's address.
    fn find_same_mac_link(&self, links: &[Link]) -> Option<String> {
        let mac = self.parent_mac?;
        let mut same_mac = links
            .iter()
            .filter(|link| link.mac == Some(mac) && !link.is_enslaved);
        same_mac.next().map(|link| link.name.clone())
    }

    /// Finds the uplink's parent and collects the details that validation needs.
    fn find_parent(&self, links: &[Link], uplink: Option<&ObservedLink>) -> Option<Parent> {
        let wanted = &self.settings.uplink.parent;
        // The lower link of a veth is its peer, so only its alias names the parent.
        let uplink = uplink.map(|uplink| &uplink.link);
        let uplink = uplink.filter(|link| link.kind != Kind::Veth || link.alias.is_some());
        let (link, status) = parent::find(links, wanted, uplink)?;
        let master = links
            .iter()
            .find(|other| link.is_enslaved && Some(other.index) == link.master);
        let carries = links
            .iter()
            .filter(|other| other.lower == Some(link.index) && !other.lower_in_other_netns)
            .find_map(|other| match other.kind {
                Kind::Ipvlan { .. } => Some(UplinkKind::Ipvlan),
                Kind::Macvlan { .. } => Some(UplinkKind::Macvlan),
                _ => None,
            });
        let name = match status {
            ParentStatus::Named => wanted,
            ParentStatus::Renamed | ParentStatus::Former => &link.name,
        };
        Some(Parent {
            link: link.clone(),
            name: name.clone(),
            status,
            master: master.map(|master| master.name.clone()),
            carries,
            tuning: self.offload.observe(link),
        })
    }

    /// Skips dumping the host's addresses and routes if the host link is disabled and absent.
    async fn observe_host_link(
        &self,
        node: &LinkDump,
        links: Vec<Link>,
        parent: Option<&Parent>,
    ) -> Result<ObservedHostLink, Error> {
        let exists = links.iter().any(|link| link.name == self.host_end);
        if !self.settings.host_link && !exists {
            return Ok(ObservedHostLink::default());
        }
        let host = LinkDump {
            links,
            addresses: self.host.addresses().await?,
            routes: self.host.routes().await?,
        };
        let mut observed = ObservedHostLink {
            node: node.link(HOST_LINK),
            host: host.link(&self.host_end),
            addresses: parent
                .map(|parent| host.addresses_on(parent.link.index))
                .unwrap_or_default(),
            gateways: Vec::new(),
            taken: Vec::new(),
        };
        let (host_end, node_end) = observed.pair().unzip();
        let others = |route: &&Route| host_end.is_none_or(|end| end.link.index != route.link);
        let gateways = host
            .routes
            .iter()
            .filter(others)
            .filter_map(|route| route.gateway)
            .collect();
        let taken = [host.taken(host_end), node.taken(node_end)].concat();
        observed.taken = taken;
        observed.gateways = gateways;
        Ok(observed)
    }
}

/// Summarizes the addresses that are routed over the existing host link.
pub(super) fn host_link(observed: &Observed) -> Option<HostLink> {
    let (host, node) = observed.host_link.pair()?;
    let destinations = |link: &ObservedLink| -> Vec<IpAddr> {
        let routed = link.routes.iter().filter(|route| route.gateway.is_some());
        routed.map(|route| route.destination.addr()).collect()
    };
    Some(HostLink {
        name: host.link.name.clone(),
        host: destinations(node),
        node: destinations(host),
    })
}
