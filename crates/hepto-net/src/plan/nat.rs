//! The veth pair of a NAT uplink. The node's end is an ordinary uplink whose addresses and
//! gateways come from the transfer network.

use ipnet::{IpNet, Ipv6Net};

use super::step::{Action, Step, Subject};
use super::{Steps, addresses, connected, reusable_uplink, sysctls, uplink, uplink_mtu};
use crate::nat::transfer::Transfer;
use crate::settings::Gateway;
use crate::stable_address::PAIR_V6;
use crate::state::{Address, DesiredNat, DesiredUplink, Observed, ObservedLink, ObservedNat};

/// The MTU of a new veth link, in bytes.
pub(super) const VETH_MTU: u32 = 1500;

/// Plans both ends of the pair. The node's end comes first, because creating it creates both.
pub(super) fn plan(
    steps: &mut Vec<Step>,
    desired_uplink: &DesiredUplink,
    desired_nat: &DesiredNat,
    observed_nat: &ObservedNat,
    observed: &Observed,
) {
    let reused_host_end = if reusable_uplink(desired_uplink, observed).is_some() {
        observed_nat.host.as_ref()
    } else {
        None
    };
    if reused_host_end.is_none() {
        if observed.parent.is_none() {
            // A new pair waits for the parent.
            return;
        }
        if observed_nat.host.is_some() {
            // Left by a temporary network of this node, such as that of a killed preflight.
            Steps::new(steps, Subject::NatEnd).push(Action::DeleteLink);
        }
    }

    let transfer = Transfer::select(desired_nat, observed_nat);
    let node_end = desired_node_end(desired_uplink, &transfer);
    uplink(&mut Steps::new(steps, Subject::Uplink), &node_end, observed);

    // A veth link drops packets above the receiver's MTU, so both ends need the same.
    let mtu = uplink_mtu(desired_uplink, observed.parent.as_ref());
    let mut steps = Steps::new(steps, Subject::NatEnd);
    configure_host_end(&mut steps, desired_nat, reused_host_end, mtu, observed);
    host_addresses(&mut steps, &transfer, reused_host_end);
}

/// Adds the node's transfer addresses to the uplink, and routes it through the host's end.
fn desired_node_end(configured: &DesiredUplink, transfer: &Transfer) -> DesiredUplink {
    let gateway = |net: &IpNet| Gateway {
        via: net.addr(),
        onlink: false,
    };
    DesiredUplink {
        addresses: [configured.addresses.clone(), transfer.node()].concat(),
        gateways: transfer.host().iter().map(gateway).collect(),
        ..configured.clone()
    }
}

/// `host` is `None` for a link that this plan creates.
fn configure_host_end(
    steps: &mut Steps,
    desired: &DesiredNat,
    host: Option<&ObservedLink>,
    mtu: Option<u32>,
    observed: &Observed,
) {
    let link = host.map(|host| &host.link);
    if link.is_some() {
        sysctls(steps, &desired.host_sysctls, observed);
    } else {
        for (path, value) in desired.host_sysctls.iter().cloned() {
            steps.push(Action::SetSysctl { path, value });
        }
    }
    if link.is_none_or(|link| link.alias.as_ref() != Some(&desired.alias)) {
        steps.push(Action::SetAlias(desired.alias.clone()));
    }
    let current_mtu = link.map_or(VETH_MTU, |link| link.mtu);
    if let Some(mtu) = mtu
        && mtu != current_mtu
    {
        steps.push(Action::SetMtu(mtu));
    }
    if link.is_none_or(|link| !link.up) {
        steps.push(Action::SetUp);
    }
}

fn host_addresses(steps: &mut Steps, transfer: &Transfer, host: Option<&ObservedLink>) {
    let mut desired = transfer.host();
    // Neighbor discovery for forwarded packets needs a link-local source address.
    if transfer.v6.is_some() {
        desired.push(IpNet::V6(Ipv6Net::new_assert(PAIR_V6[0], 64)));
    }
    let observed = host.map_or(&[][..], |host| &host.addresses);
    // Other programs may give every link a link-local address.
    addresses(steps, &desired, observed, false, Address::is_global);
    if let Some(host) = host {
        connected(steps, &desired, host);
    }
}
