//! Addresses inside the overlay, where no external host can be reached.

use std::net::{IpAddr, SocketAddr};

use hepto_diagnostic::diagnostic;
use hepto_mesh::address::Prefixes;

use super::Checker;
use super::cluster::anchor;
use crate::file::File;

/// Rejects resolvers, gateways, anchors and endpoints inside the overlay.
pub(super) fn reject(file: &File, prefixes: &Prefixes, checker: &mut Checker<'_>) {
    let is_inner = |address: &IpAddr| prefixes.is_inner(*address);
    let inner = |text: &str| text.parse().ok().filter(is_inner);
    for text in file.network.dns.iter().flatten() {
        if let Some(address) = inner(text.get_ref()) {
            checker.report_at(text.span(), diagnostic!(E_NET_INNER::resolver, address));
        }
    }
    for text in file.network.gateways.iter().flatten() {
        if let Some(address) = inner(&text.get_ref().via) {
            checker.report_at(text.span(), diagnostic!(E_NET_INNER::gateway, address));
        }
    }
    for text in file.cluster.anchors.iter().flatten() {
        let anchor = anchor(text.get_ref()).ok();
        if let Some(address) = anchor.and_then(|anchor| inner(&anchor.host)) {
            checker.report_at(text.span(), diagnostic!(E_NET_INNER::anchor, address));
        }
    }
    for text in file.mesh.endpoints.iter().flatten() {
        let endpoint = text.get_ref().parse().ok();
        if let Some(address) = endpoint.as_ref().map(SocketAddr::ip).filter(is_inner) {
            checker.report_at(text.span(), diagnostic!(E_NET_INNER::endpoint, address));
        }
    }
}
