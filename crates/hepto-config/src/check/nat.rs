//! Checks for `network.mode = "nat"`.

use hepto_diagnostic::diagnostic;
use ipnet::IpNet;

use super::Checker;
use crate::file::{NetworkSection, Spanned};

/// Rejects `addresses` and `gateways`, which would be ignored. Empty lists are accepted, because
/// `config show` prints them.
pub(super) fn reject_addressing(file: &NetworkSection, checker: &mut Checker<'_>) {
    let address = file.addresses.iter().flatten().next().map(Spanned::span);
    let gateway = file.gateways.iter().flatten().next().map(Spanned::span);
    for (key, span) in [("addresses", address), ("gateways", gateway)] {
        let Some(span) = span else { continue };
        // `addresses = "auto"` has no span of its own.
        let span = if span.is_empty() {
            checker.section("network")
        } else {
            span
        };
        checker.report_at(span, diagnostic!(E_NET_NAT_ADDR, key));
    }
}

/// Rejects a cluster network, set by `key`, that contains an address that the node would share.
pub(super) fn reject_overlap(
    file: &NetworkSection,
    network: IpNet,
    key: &str,
    checker: &mut Checker<'_>,
) {
    if !file.is_nat() {
        return;
    }
    let Some(name) = &file.interface else {
        return;
    };
    let interfaces = checker.host_interfaces.unwrap_or_default().iter();
    let shared = interfaces.filter(|interface| interface.has_name(name.get_ref()));
    let mut addresses = shared
        .flat_map(|interface| &interface.addresses)
        .map(IpNet::addr);
    if let Some(address) = addresses.find(|address| network.contains(address)) {
        let diagnostic = diagnostic!(E_NET_OVERLAP::host_address, address, network, key);
        checker.report_host_error(name.span(), diagnostic);
    }
}
