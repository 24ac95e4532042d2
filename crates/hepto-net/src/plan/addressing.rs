//! Plans a link's addresses and routes.

use ipnet::IpNet;

use super::{Action, BASE_METRIC, Steps};
use crate::settings::Gateway;
use crate::state::{Address, DesiredUplink, ObservedLink, Origin, Route};

/// Prefixes advertised within this window (in 1/100 s) count as simultaneous: those of one
/// advertisement, and those of several routers that each answer a solicitation up to 500 ms late
/// (RFC 4861 §6.2.6).
const SIMULTANEOUS_WINDOW: i32 = 60;

/// Returns the SLAAC addresses that have not been advertised since a newer one appeared. A router
/// that lost power, or got a new prefix in the meantime, does not withdraw the old one, and the
/// kernel would keep using both as source addresses.
pub(super) fn outdated(desired: &[IpNet], observed: &[Address]) -> Vec<IpNet> {
    let is_static = |address: &Address| desired.iter().any(|net| net.addr() == address.net.addr());
    let preferred = |address: &&Address| {
        !address.tentative && !address.deprecated && address.is_global() && !is_static(address)
    };
    let candidates = || observed.iter().filter(preferred);
    candidates()
        .filter(|old| candidates().any(|new| supersedes(new, old)))
        .map(|old| old.net)
        .collect()
}

/// Whether `new` appeared after `old` was last advertised, and has the same scope: ULA prefixes
/// (RFC 4193) change independently of global ones.
fn supersedes(new: &Address, old: &Address) -> bool {
    let is_ula = |address: &Address| match address.net {
        IpNet::V6(net) => Some(net.addr().is_unique_local()),
        IpNet::V4(_) => None,
    };
    let (Some(new_lifetime), Some(old_lifetime)) = (new.lifetime, old.lifetime) else {
        return false;
    };
    let later = new_lifetime
        .created
        .wrapping_sub(old_lifetime.updated)
        .cast_signed();
    is_ula(new).is_some() && is_ula(new) == is_ula(old) && later > SIMULTANEOUS_WINDOW
}

pub(super) fn addresses(
    steps: &mut Steps,
    desired: &[IpNet],
    observed: &[Address],
    retry_duplicates: bool,
    is_removable: impl Fn(&Address) -> bool,
) {
    let unwanted = |address: &&Address| !desired.contains(&address.net) && is_removable(address);
    for net in desired {
        let existing = observed.iter().find(|address| address.net == *net);
        match existing {
            Some(address) if address.duplicate && retry_duplicates => {
                steps.push(Action::RemoveAddress(*net))
            }
            Some(_) => continue,
            None => {}
        }
        // An IPv6 address can have only one prefix length, so the old one is removed first.
        for old in observed {
            if old.net.addr() == net.addr() && !desired.contains(&old.net) {
                steps.push(Action::RemoveAddress(old.net));
            }
        }
        steps.push(Action::AddAddress(*net));
    }
    let missing = |net: &IpNet| !observed.iter().any(|address| address.net == *net);
    let was_replaced = |old: &Address| {
        desired
            .iter()
            .any(|net| net.addr() == old.net.addr() && missing(net))
    };
    // Removed last, so that routes always have an address and are not flushed.
    for old in observed
        .iter()
        .filter(unwanted)
        .filter(|old| !was_replaced(old))
    {
        steps.push(Action::RemoveAddress(old.net));
    }
}

/// Restores the connected routes of the remaining addresses. The kernel creates them with the
/// address but not again after a flush, which leaves gateways and neighbors unreachable.
pub(super) fn connected(steps: &mut Steps, desired: &[IpNet], observed: &ObservedLink) {
    if !observed.link.up {
        return;
    }
    let has_route = |net: &IpNet| {
        let mut routes = observed.routes.iter();
        routes.any(|route| route.destination == net.trunc() && route.gateway.is_none())
    };
    let mut made: Vec<IpNet> = Vec::new();
    for address in &observed.addresses {
        let net = address.net;
        let has_prefix = net.prefix_len() < net.max_prefix_len();
        let stays = has_prefix && !address.duplicate && desired.contains(&net);
        if stays && !has_route(&net) && !made.contains(&net.trunc()) {
            made.push(net.trunc());
            steps.push(Action::AddConnected(net));
        }
    }
}

pub(super) fn routes(steps: &mut Steps, desired: &DesiredUplink, observed: &[Route]) {
    let desired_routes = defaults(&desired.gateways);
    let same = |route: &Route, gateway: &Gateway, metric: u32| {
        route.gateway == Some(gateway.via)
            && route.onlink == gateway.onlink
            && route.metric == metric
    };
    let found = || {
        observed
            .iter()
            .filter(|route| route.destination.prefix_len() == 0)
    };
    let missing =
        |gateway: &Gateway, metric: u32| !found().any(|route| same(route, gateway, metric));
    for (gateway, metric) in desired_routes
        .iter()
        .filter(|(gateway, metric)| missing(gateway, *metric))
    {
        steps.push(Action::AddDefault {
            gateway: *gateway,
            metric: *metric,
        });
    }
    for route in found() {
        let ours = match route.origin {
            Origin::Static => true,
            Origin::Advertised => desired.auto.is_none(),
            Origin::Other => false,
        };
        // Keep a route that is unchanged or updated in place. A replaced route is removed
        // explicitly, because several may share its metric.
        let is_desired = desired_routes
            .iter()
            .any(|(gateway, metric)| *metric == route.metric && route.gateway == Some(gateway.via));
        if ours && !is_desired {
            let Route {
                destination,
                gateway,
                metric,
                ..
            } = *route;
            steps.push(Action::RemoveDefault {
                destination,
                gateway,
                metric,
            });
        }
    }
}

/// Assigns metrics to the default routes, counting up from [`BASE_METRIC`] per family.
pub(super) fn defaults(gateways: &[Gateway]) -> Vec<(Gateway, u32)> {
    let family = |v4: bool| {
        gateways
            .iter()
            .filter(move |gateway| gateway.via.is_ipv4() == v4)
            .copied()
            .zip(BASE_METRIC..)
    };
    family(true).chain(family(false)).collect()
}
