//! Connects a [`Network`] in NAT mode to its state on the host.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;

use super::Network;
use crate::error::Error;
use crate::nat::transfer::{self, Transfer};
use crate::nat::{self, Monitor, Spec};
use crate::settings::{OpenPort, UplinkKind};
use crate::state::{DesiredNat, Kind, Link, Observed, ObservedLink, ObservedNat, Parent, Route};
use crate::sysctl;

/// The state of a NAT uplink.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NatState {
    /// The name of the host's end of the veth pair, and of the node's nftables tables on the host.
    pub link: String,
    /// The node's private addresses on the veth pair.
    pub transfer: Vec<IpNet>,
    /// The host's addresses that the node shares.
    pub addresses: Vec<IpAddr>,
    /// The ports that are forwarded to the node.
    pub ports: Vec<OpenPort>,
}

impl Network {
    pub(super) fn is_nat(&self) -> bool {
        self.settings.uplink.kind == UplinkKind::Nat
    }

    /// The NAT uplink as of the last convergence; None in other modes, and before it exists.
    pub fn nat(&self) -> Option<NatState> {
        let applied = self.nat.applied.as_ref()?;
        Some(NatState {
            link: self.nat_link.clone(),
            transfer: applied.spec.transfer.node(),
            addresses: applied.spec.addresses.clone(),
            ports: applied.ports(),
        })
    }

    pub(super) fn desired_nat(&self) -> DesiredNat {
        let marker = &self.settings.marker;
        DesiredNat {
            alias: marker.clone(),
            host_sysctls: sysctl::for_nat_end(&self.nat_link, self.ipv6),
            networks: transfer::candidates(marker, &self.settings.overlay.own),
            network_v6: self.ipv6.then(|| transfer::network_v6(marker)),
        }
    }

    pub(super) async fn observe_nat(
        &self,
        links: &[Link],
        parent: Option<&Parent>,
    ) -> Result<Option<ObservedNat>, Error> {
        if !self.is_nat() {
            return Ok(None);
        }
        let addresses = self.host.addresses().await?;
        let routes = self.host.routes().await?;
        let parent = parent.map(|parent| parent.link.index);
        let link = links.iter().find(|link| link.name == self.nat_link);
        let is_own = |index: u32| link.is_some_and(|link| link.index == index);
        let (own_addresses, addresses): (Vec<_>, Vec<_>) = addresses
            .into_iter()
            .partition(|address| is_own(address.link));
        let (own_routes, mut routes): (Vec<_>, Vec<_>) =
            routes.into_iter().partition(|route| is_own(route.link));
        routes.sort_by_key(|route| route.metric);
        let is_default =
            |route: &&Route| Some(route.link) == parent && route.destination.prefix_len() == 0;
        let bridges = links.iter().filter(|link| link.kind == Kind::Bridge);
        Ok(Some(ObservedNat {
            host: link.map(|link| ObservedLink {
                link: link.clone(),
                addresses: own_addresses,
                routes: own_routes,
            }),
            used: addresses
                .iter()
                .map(|address| address.net.trunc())
                .chain(routes.iter().map(|route| route.destination))
                .collect(),
            addresses: addresses
                .into_iter()
                .filter(|address| {
                    Some(address.link) == parent && address.is_global() && !address.tentative
                })
                .collect(),
            routers: routes
                .iter()
                .filter(is_default)
                .filter_map(|route| route.gateway)
                .collect(),
            bridges: bridges
                .filter_map(|bridge| Some((bridge.index, bridge.mac?)))
                .collect(),
        }))
    }

    /// None without the veth pair or the host's interface.
    fn nat_spec(&self, observed: &Observed) -> Option<Spec> {
        let nat = observed.nat.as_ref()?;
        let uplink = observed.uplink.as_ref()?;
        let parent = observed.parent.as_ref()?;
        nat.is_peer_of(uplink).then(|| Spec {
            link: self.nat_link.clone(),
            parent: parent.link.index,
            addresses: nat
                .addresses
                .iter()
                .map(|address| address.net.addr())
                .collect(),
            transfer: Transfer::select(&self.desired_nat(), nat),
            ports: self.settings.uplink.forwarded.clone(),
            host_access: self.settings.host_link,
            bridges: nat.bridges.clone(),
        })
    }

    /// Whether the host's addresses or links have changed since the rules were written.
    pub(super) fn is_nat_outdated(&self, observed: &Observed) -> bool {
        let applied = self.nat.applied.as_ref().map(|applied| &applied.spec);
        applied
            .zip(self.nat_spec(observed))
            .is_some_and(|(applied, spec)| *applied != spec)
    }

    /// Reconciles the host's side, or removes it if a reload has changed the mode.
    pub(super) async fn converge_nat(&mut self, observed: &Observed) -> Vec<Error> {
        if !self.is_nat() && nat::is_registered(&self.nat_link) {
            let link = self.nat_link.clone();
            return nat::blocking(move || nat::remove(&link)).await;
        }
        let Some(spec) = self.nat_spec(observed) else {
            return Vec::new();
        };
        let mut host = std::mem::take(&mut self.nat);
        let errors;
        (errors, self.nat) = nat::blocking(move || (host.reconcile(spec), host)).await;
        errors
    }
}

/// Waits until a check of the host's side is due; forever in other modes.
pub(super) async fn check_due(monitor: &mut Option<Monitor>) -> io::Result<bool> {
    match monitor {
        Some(monitor) => monitor.due().await,
        None => std::future::pending().await,
    }
}
