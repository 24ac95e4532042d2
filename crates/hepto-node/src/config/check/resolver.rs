//! `network.dns`: resolvers that the node can reach.

use std::net::IpAddr;

use hepto_net::Interface;
use ipnet::IpNet;

use super::{Checking, Diagnostic, is_link_local};
use crate::config::file::{NetworkSection, Text};

/// glibc, musl and kubelet look at no more resolvers.
const MOST_RESOLVERS: usize = 3;

pub(super) fn resolvers(
    file: &NetworkSection,
    addresses: &[IpNet],
    checking: &mut Checking<'_>,
) -> Vec<IpAddr> {
    let texts = file.dns.as_deref().unwrap_or_default();
    if let Some(text) = texts.get(MOST_RESOLVERS) {
        let what = format!("only the first {MOST_RESOLVERS} resolvers are ever asked");
        checking.report(
            Diagnostic::warning("W-NET-DNS", what)
                .at(text.span())
                .fix("remove the others"),
        );
    }
    texts
        .iter()
        .filter_map(|text| resolver(text, file, addresses, checking))
        .collect()
}

/// Whether the node has addresses, and none of this one's family.
fn lacks_family(address: IpAddr, file: &NetworkSection, addresses: &[IpNet]) -> bool {
    let given = file.is_auto().then_some(true);
    let written = addresses.iter().map(|net| net.addr().is_ipv6());
    let mut families = given.into_iter().chain(written).peekable();
    families.peek().is_some() && families.all(|ipv6| ipv6 != address.is_ipv6())
}

fn resolver(
    text: &Text,
    file: &NetworkSection,
    addresses: &[IpNet],
    checking: &mut Checking<'_>,
) -> Option<IpAddr> {
    let Ok(address) = text.get_ref().parse::<IpAddr>() else {
        let found = Diagnostic::error(
            "E-NET-DNS-FORM",
            format!("\"{}\" is not the address of a resolver", text.get_ref()),
        );
        checking.report(
            found
                .at(text.span())
                .fix("write an address without a prefix, as in \"192.168.1.254\""),
        );
        return None;
    };
    // Where the link between the two leads.
    let near = |host: &Interface| {
        let parent = file.interface.as_ref();
        parent.is_some_and(|text| host.is_called(text.get_ref()))
    };
    let host = checking.is_host(address).map(near);
    let of_file = if address.is_loopback() || address.is_unspecified() {
        Some("is a loopback address: in the node nothing answers there")
    } else if is_link_local(address) || matches!(address, IpAddr::V4(v4) if v4.is_link_local()) {
        Some("is link-local, which workloads cannot reach")
    } else if address.is_multicast() {
        Some("is a multicast address")
    } else if lacks_family(address, file, addresses) {
        Some("is of a family of which the node has no address")
    } else {
        None
    };
    let refuse = |reason: &str| {
        let what = format!("the resolver {address} {reason}");
        Diagnostic::error("E-NET-DNS-USE", what).at(text.span())
    };
    let others = "write your router's address, or your provider's resolver";
    if let Some(reason) = of_file {
        checking.report(refuse(reason).fix(others));
        return None;
    }
    // The machine may have got that address since.
    let found = match host {
        Some(true) if !file.is_linked() => Some(
            refuse("is this machine's own: a node cannot reach the machine that it runs on").fix(
                format!("set `network.host_link = true`, a link to this machine; or {others}"),
            ),
        ),
        Some(false) => Some(
            refuse(
                "is this machine's own, and not of the node's interface: a node cannot reach it",
            )
            .fix(others),
        ),
        _ => None,
    };
    if let Some(found) = found {
        checking.report(found.of_machine());
    }
    Some(address)
}
