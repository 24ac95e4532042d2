//! `network.dns`: resolvers that the node can reach.

use std::net::IpAddr;

use hepto_diagnostic::diagnostic;
use hepto_net::Interface;
use ipnet::IpNet;

use super::{Checker, is_link_local};
use crate::file::{NetworkSection, Text};

/// glibc, musl and the kubelet ignore any further resolvers.
const MAX_RESOLVERS: usize = 3;

pub(super) fn resolvers(
    file: &NetworkSection,
    addresses: &[IpNet],
    checker: &mut Checker<'_>,
) -> Vec<IpAddr> {
    let texts = file.dns.as_deref().unwrap_or_default();
    if let Some(text) = texts.get(MAX_RESOLVERS) {
        checker.report_at(text.span(), diagnostic!(W_NET_DNS, max = MAX_RESOLVERS));
    }
    texts
        .iter()
        .filter_map(|text| resolver(text, file, addresses, checker))
        .collect()
}

/// Whether the node has addresses, but none in the family of `address`.
fn lacks_family(address: IpAddr, file: &NetworkSection, addresses: &[IpNet]) -> bool {
    let auto = file.is_auto().then_some(true);
    let written = addresses.iter().map(|net| net.addr().is_ipv6());
    let mut families = auto.into_iter().chain(written).peekable();
    families.peek().is_some() && families.all(|ipv6| ipv6 != address.is_ipv6())
}

fn resolver(
    text: &Text,
    file: &NetworkSection,
    addresses: &[IpNet],
    checker: &mut Checker<'_>,
) -> Option<IpAddr> {
    let Ok(address) = text.get_ref().parse::<IpAddr>() else {
        let diagnostic = diagnostic!(E_NET_DNS_FORM, value = text.get_ref());
        return checker.reject(text, diagnostic);
    };
    // The host link reaches only the addresses of the parent interface.
    let is_parent = |host: &Interface| {
        let parent = file.interface.as_ref();
        parent.is_some_and(|text| host.has_name(text.get_ref()))
    };
    let host = checker.interface_with(address).map(is_parent);
    let file_error = if address.is_loopback() || address.is_unspecified() {
        Some(diagnostic!(E_NET_DNS_USE::loopback, address))
    } else if is_link_local(address) || matches!(address, IpAddr::V4(v4) if v4.is_link_local()) {
        Some(diagnostic!(E_NET_DNS_USE::link_local, address))
    } else if address.is_multicast() {
        Some(diagnostic!(E_NET_DNS_USE::multicast, address))
    } else if lacks_family(address, file, addresses) {
        Some(diagnostic!(E_NET_DNS_USE::wrong_family, address))
    } else {
        None
    };
    if let Some(diagnostic) = file_error {
        return checker.reject(text, diagnostic);
    }
    // A host error: the host may have acquired this address after the config was written.
    let diagnostic = match host {
        Some(true) if !file.has_host_link() => Some(diagnostic!(E_NET_DNS_USE::on_host, address)),
        Some(false) => Some(diagnostic!(E_NET_DNS_USE::on_other_interface, address)),
        _ => None,
    };
    if let Some(diagnostic) = diagnostic {
        checker.report_host_error(text.span(), diagnostic);
    }
    Some(address)
}
