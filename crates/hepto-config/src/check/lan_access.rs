//! `network.lan_access`: what pods may connect to on the home's network.

use std::net::IpAddr;

use hepto_diagnostic::diagnostic;
use ipnet::IpNet;

use super::Checker;
use crate::file::{LanAccessValue, NetworkSection, Text};
use crate::{FirewallMode, LanAccess};

pub(super) fn lan_access(
    file: &NetworkSection,
    firewall: Option<FirewallMode>,
    checker: &mut Checker<'_>,
) -> LanAccess {
    let Some(value) = &file.lan_access else {
        return LanAccess::Unset;
    };
    let LanAccessValue::Only(texts) = value.get_ref() else {
        return LanAccess::All;
    };
    if firewall == Some(FirewallMode::None) {
        checker.report_at(value.span(), diagnostic!(W_NET_LAN_ACCESS::no_firewall));
    }
    let allowed = texts.iter().filter_map(|text| destination(text, checker));
    LanAccess::Only(allowed.collect())
}

fn destination(text: &Text, checker: &mut Checker<'_>) -> Option<IpNet> {
    let value = text.get_ref();
    if let Ok(address) = value.parse::<IpAddr>() {
        return Some(address.to_canonical().into());
    }
    let error = match value.parse::<IpNet>() {
        Ok(net) if net == net.trunc() => return Some(net),
        Ok(net) => diagnostic!(
            E_NET_LAN_ACCESS::host_bits,
            value,
            address = net.addr(),
            network = net.trunc()
        ),
        Err(_) => diagnostic!(E_NET_LAN_ACCESS::malformed, value),
    };
    checker.reject(text, error)
}
