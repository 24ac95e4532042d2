//! `[mesh]`: ports, endpoints and relaying.

use std::net::{IpAddr, SocketAddr};

use hepto_base::units;
use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Checker;
use super::network::is_reachable;
use super::units::explain;
use crate::DEFAULT_PORT;
use crate::file::{AUTO, MeshSection, RelayValue, Spanned};
use crate::{GOSSIP_PORT, Mesh, Relay};

/// In bits per second. Below this, two relayed nodes cannot keep up with cluster traffic.
const MIN_RELAY_RATE: u64 = 1_000_000;

/// The Kubernetes NodePort range.
const NODE_PORTS: std::ops::RangeInclusive<u16> = 30000..=32767;

pub(super) fn mesh(file: &MeshSection, checker: &mut Checker<'_>) -> Mesh {
    let port = file.port.as_ref().and_then(|value| port(value, checker));
    let mut endpoints = Vec::new();
    for text in file.endpoints.iter().flatten() {
        match endpoint(text.get_ref()) {
            Ok(endpoint) => endpoints.push(endpoint),
            Err(diagnostic) => checker.report_at(text.span(), diagnostic),
        }
    }
    endpoints.sort_unstable();
    endpoints.dedup();
    Mesh {
        port: port.unwrap_or(DEFAULT_PORT),
        endpoints,
        open_port: file.open_port.as_ref().is_none_or(|open| *open.get_ref()),
        relay: checker.optional(&file.relay, relay).unwrap_or(Relay::Auto),
    }
}

fn relay(value: &RelayValue) -> Result<Relay, Diagnostic> {
    let value = match value {
        RelayValue::Bool(true) => return Ok(Relay::On),
        RelayValue::Bool(false) => return Ok(Relay::Off),
        RelayValue::Text(text) if text == AUTO => return Ok(Relay::Auto),
        RelayValue::Text(text) => text,
    };
    match units::parse_bit_rate(value) {
        Ok(rate @ MIN_RELAY_RATE..) => Ok(Relay::Limited(rate)),
        Ok(_) => Err(diagnostic!(E_MESH_RELAY::too_low, rate = value)),
        Err(error) => Err(explain(error, diagnostic!(E_MESH_RELAY::malformed, value))),
    }
}

fn port(value: &Spanned<i64>, checker: &mut Checker<'_>) -> Option<u16> {
    let written = *value.get_ref();
    let diagnostic = match u16::try_from(written) {
        Ok(0) | Err(_) => diagnostic!(E_MESH_PORT::out_of_range, value = written),
        Ok(GOSSIP_PORT) => diagnostic!(E_MESH_PORT::gossip, port = GOSSIP_PORT),
        Ok(port) => {
            if NODE_PORTS.contains(&port) {
                checker.report_at(value.span(), diagnostic!(W_MESH_PORT, port));
            }
            return Some(port);
        }
    };
    checker.reject(value, diagnostic)
}

fn endpoint(written: &str) -> Result<SocketAddr, Diagnostic> {
    if let Ok(address) = written.parse::<IpAddr>() {
        let example = SocketAddr::new(address, DEFAULT_PORT);
        return Err(diagnostic!(E_MESH_ENDPOINT::missing_port, address, example));
    }
    match written.parse::<SocketAddr>() {
        Ok(endpoint) if endpoint.port() != 0 && is_reachable(endpoint.ip()) => Ok(endpoint),
        Ok(_) => Err(diagnostic!(
            E_MESH_ENDPOINT::unreachable,
            endpoint = written
        )),
        Err(_) => Err(diagnostic!(E_MESH_ENDPOINT::malformed, value = written)),
    }
}
