//! Computes the steps from the observed to the desired state. Pure, so that it can be tested
//! without a kernel. After a plan is applied, the next plan is empty.

mod addressing;
mod host_link;
mod nat;
mod step;

use hepto_diagnostic::text;

use self::addressing::{addresses, connected, outdated, routes};
use crate::bandwidth::Direction;
use crate::error::Error;
use crate::settings::{MIN_UNFRAGMENTED_MTU, UplinkKind};
use crate::state::{
    Address, Desired, DesiredOverlay, DesiredUplink, Kind, Observed, ObservedLink, Parent,
    ParentStatus, Tuning, is_link_local,
};

pub use host_link::host_end;
pub use step::{Action, HostLinkRoute, Step, Subject};

/// With a shorter queue, the kernel drops packets of bulk transfers that wait for the tunnel.
const OVERLAY_QUEUE: u32 = 1000;

/// The metric of the host link's routes and of each family's first default route. Further default
/// routes count up from it.
pub(crate) const BASE_METRIC: u32 = 100;

/// The valid lifetime of a deprecated address in seconds, as for a prefix that a router withdraws
/// (RFC 4862 §5.5.3).
pub(crate) const DEPRECATED_LIFETIME: u32 = 7200;

/// Checks that the parent can carry the desired uplink, before anything is changed.
pub fn validate_parent(desired: &DesiredUplink, observed: &Observed) -> Result<(), Error> {
    let Some(parent) = &observed.parent else {
        return Ok(());
    };
    let name = || parent.name.clone();
    match desired.mtu {
        Some(mtu) if mtu > parent.link.mtu => {
            return Err(Error::MtuAboveParent {
                mtu,
                parent: name(),
                parent_mtu: parent.link.mtu,
            });
        }
        _ => {}
    }
    // The remaining checks apply only to an uplink that must be created. If they fail, the existing
    // one is kept.
    if reusable_uplink(desired, observed).is_some() {
        return Ok(());
    }
    if let Some(master) = &parent.master {
        return Err(Error::ParentPort {
            parent: name(),
            master: master.clone(),
        });
    }
    match parent.carries {
        Some(other) if other != desired.kind && desired.kind != UplinkKind::Nat => {
            Err(Error::ParentKind {
                parent: name(),
                kind: desired.kind,
                why: text!(network_parent_carries, kind = other),
            })
        }
        _ => Ok(()),
    }
}

/// Returns the steps from `observed` to `desired`. The overlay comes first, so that a failed or
/// missing uplink does not keep the node from getting its overlay address.
pub fn plan(desired: &Desired, observed: &Observed) -> Vec<Step> {
    let mut steps = Vec::new();
    namespace(
        &mut Steps::new(&mut steps, Subject::Namespace),
        desired,
        observed,
    );
    if let Some(link) = &observed.overlay {
        let mut steps = Steps::new(&mut steps, Subject::Overlay);
        sysctls(&mut steps, &desired.overlay.sysctls, observed);
        overlay(&mut steps, &desired.overlay, link);
    }
    let Some(desired_uplink) = &desired.uplink else {
        return steps;
    };
    if let (Some(desired_nat), Some(observed_nat)) = (&desired.nat, &observed.nat) {
        nat::plan(
            &mut steps,
            desired_uplink,
            desired_nat,
            observed_nat,
            observed,
        );
    } else {
        let mut steps = Steps::new(&mut steps, Subject::Uplink);
        uplink(&mut steps, desired_uplink, observed);
    }
    host_link::host_link(
        &mut steps,
        desired_uplink,
        desired.host_link.as_ref(),
        observed,
    );
    tune(
        &mut Steps::new(&mut steps, Subject::Parent),
        desired_uplink,
        observed,
    );
    limits(
        &mut Steps::new(&mut steps, Subject::Limits),
        desired,
        observed,
    );
    steps
}

/// Collects the steps for one subject.
struct Steps<'a> {
    steps: &'a mut Vec<Step>,
    subject: Subject,
}

impl<'a> Steps<'a> {
    fn new(steps: &'a mut Vec<Step>, subject: Subject) -> Self {
        Steps { steps, subject }
    }

    fn push(&mut self, action: Action) {
        self.steps.push(Step {
            subject: self.subject,
            action,
        });
    }
}

fn namespace(steps: &mut Steps, desired: &Desired, observed: &Observed) {
    sysctls(steps, &desired.sysctls, observed);
    if !observed.loopback_up {
        steps.push(Action::SetUp);
    }
    match (&desired.firewall, &observed.firewall) {
        (Some(ruleset), Some(loaded)) if ruleset == loaded => {}
        (Some(_), _) => steps.push(Action::LoadFirewall),
        (None, Some(_)) => steps.push(Action::UnloadFirewall),
        (None, None) => {}
    }
}

/// Sets the sysctls that have another value. Missing ones cannot be set and are skipped.
fn sysctls(steps: &mut Steps, desired: &[(String, String)], observed: &Observed) {
    for (path, value) in desired {
        if observed
            .sysctls
            .get(path)
            .is_some_and(|found| found != value)
        {
            steps.push(Action::SetSysctl {
                path: path.clone(),
                value: value.clone(),
            });
        }
    }
}

/// Plans the bandwidth limits, which are lost when the uplink is recreated.
fn limits(steps: &mut Steps, desired: &Desired, observed: &Observed) {
    let creates_link = |step: &Step| matches!(step.action, Action::CreateLink { .. });
    let is_new_uplink = steps.steps.iter().any(creates_link);
    if observed.uplink.is_none() && !is_new_uplink {
        return;
    }
    for direction in Direction::BOTH {
        let found = observed.limits.rates.of(direction);
        match desired.rates.of(direction) {
            Some(rate) if is_new_uplink || found != Some(rate) => {
                steps.push(Action::Shape { direction, rate })
            }
            None if observed.limits.any(direction) => steps.push(Action::Unshape { direction }),
            _ => {}
        }
    }
}

fn overlay(steps: &mut Steps, desired: &DesiredOverlay, observed: &ObservedLink) {
    if observed.link.mtu != desired.mtu {
        steps.push(Action::SetMtu(desired.mtu));
    }
    if observed.link.txqueuelen < OVERLAY_QUEUE {
        steps.push(Action::SetTxQueueLen(OVERLAY_QUEUE));
    }
    if !observed.link.up {
        steps.push(Action::SetUp);
    }
    let is_removable = |address: &Address| !is_link_local(address.net.addr());
    addresses(
        steps,
        &desired.addresses,
        &observed.addresses,
        false,
        is_removable,
    );
    connected(steps, &desired.addresses, observed);
}

fn uplink(steps: &mut Steps, desired: &DesiredUplink, observed: &Observed) {
    let parent = observed.parent.as_ref();
    match (reusable_uplink(desired, observed), parent) {
        (Some(uplink), _) => {
            sysctls(steps, &desired.sysctls, observed);
            if uplink.link.kind == (Kind::Ipvlan { l2: false }) {
                steps.push(Action::SetL2);
            }
            configure(steps, desired, uplink, parent);
        }
        (None, Some(parent)) => {
            if observed.uplink.is_some() {
                steps.push(Action::DeleteLink);
            }
            create_uplink(steps, desired, parent);
        }
        // Waiting for the parent.
        (None, None) => {}
    }
}

/// Returns the existing uplink, unless it has to be recreated.
fn reusable_uplink<'a>(
    desired: &DesiredUplink,
    observed: &'a Observed,
) -> Option<&'a ObservedLink> {
    let parent = observed.parent.as_ref();
    let uplink = observed.uplink.as_ref()?;
    if let Some(nat) = &observed.nat {
        // The pair does not depend on the parent.
        return nat.is_peer_of(uplink).then_some(uplink);
    }
    let stays = |parent: &Parent| {
        parent.status == ParentStatus::Former || is_compatible(desired, uplink, parent)
    };
    parent.is_none_or(stays).then_some(uplink)
}

/// Planned late: it only speeds up the tunnel, and nothing depends on it.
fn tune(steps: &mut Steps, desired: &DesiredUplink, observed: &Observed) {
    let Some(parent) = &observed.parent else {
        return;
    };
    let possible = matches!(parent.tuning, Some(Tuning::Off | Tuning::Unlocked));
    if desired.tune && possible && parent.status != ParentStatus::Former {
        steps.push(Action::Tune {
            parent: parent.link.name.clone(),
            index: parent.link.index,
        });
    }
}

/// Whether the existing uplink has the desired kind, parent and MAC address.
fn is_compatible(desired: &DesiredUplink, uplink: &ObservedLink, parent: &Parent) -> bool {
    let kind = match (desired.kind, uplink.link.kind) {
        (UplinkKind::Ipvlan, Kind::Ipvlan { .. }) => true,
        (UplinkKind::Macvlan, Kind::Macvlan { bridge }) => bridge,
        _ => false,
    };
    // A link created on a link of the same kind becomes its sibling, not its child.
    let siblings = matches!(
        (desired.kind, parent.link.kind),
        (UplinkKind::Ipvlan, Kind::Ipvlan { .. }) | (UplinkKind::Macvlan, Kind::Macvlan { .. })
    );
    let lower = if siblings {
        parent.link.lower
    } else {
        Some(parent.link.index)
    };
    kind && uplink.link.lower == lower && (desired.mac.is_none() || uplink.link.mac == desired.mac)
}

fn create_uplink(steps: &mut Steps, desired: &DesiredUplink, parent: &Parent) {
    steps.push(Action::CreateLink {
        kind: desired.kind,
        parent: parent.name.clone(),
        lower: parent.link.index,
        mac: desired.mac,
    });
    for (path, value) in &desired.sysctls {
        steps.push(Action::SetSysctl {
            path: path.clone(),
            value: value.clone(),
        });
    }
    // A new link inherits its parent's MTU.
    let mut link = parent.link.clone();
    link.up = false;
    link.token = None;
    link.alias = None;
    if desired.kind == UplinkKind::Nat {
        link.mtu = nat::VETH_MTU;
    }
    configure(
        steps,
        desired,
        &ObservedLink {
            link,
            addresses: Vec::new(),
            routes: Vec::new(),
        },
        Some(parent),
    );
}

fn uplink_mtu(desired: &DesiredUplink, parent: Option<&Parent>) -> Option<u32> {
    let max = parent.map(|parent| parent.link.mtu);
    match desired.mtu {
        // A link's MTU cannot exceed its parent's.
        Some(mtu) if mtu < MIN_UNFRAGMENTED_MTU.into() => Some(max.map_or(mtu, |max| mtu.min(max))),
        _ => max,
    }
}

fn configure(
    steps: &mut Steps,
    desired: &DesiredUplink,
    observed: &ObservedLink,
    parent: Option<&Parent>,
) {
    let mtu = uplink_mtu(desired, parent);
    if let Some(mtu) = mtu.filter(|mtu| *mtu != observed.link.mtu) {
        steps.push(Action::SetMtu(mtu));
    }
    if let Some(token) = desired
        .auto
        .filter(|token| Some(*token) != observed.link.token)
    {
        steps.push(Action::SetToken(token));
    }
    let alias = parent.and_then(|parent| parent.alias(&desired.parent));
    if let Some(alias) = alias.filter(|alias| Some(alias) != observed.link.alias.as_ref()) {
        steps.push(Action::SetAlias(alias));
    }
    if !observed.link.up {
        steps.push(Action::SetUp);
    }
    let is_removable = |address: &Address| address.lifetime.is_none() || desired.auto.is_none();
    addresses(
        steps,
        &desired.addresses,
        &observed.addresses,
        desired.retry_duplicates,
        is_removable,
    );
    connected(steps, &desired.addresses, observed);
    if desired.auto.is_some() {
        for net in outdated(&desired.addresses, &observed.addresses) {
            steps.push(Action::Deprecate(net));
        }
    }
    routes(steps, desired, &observed.routes);
}

#[cfg(test)]
pub(crate) mod tests;
