//! The networks of pods, services and the overlay, and their overlap with the LAN.

use std::ops::Range;

use hepto_diagnostic::{diagnostic, text};
use hepto_mesh::address::{Addressing, PrefixError, Prefixes};
use ipnet::{IpNet, Ipv4Net};

use super::addressing::{addressing, default_ipv4, suggested_cidrs};
use super::cluster::Identity;
use super::{Checker, SpannedDiagnostic};
use crate::defaults::{DEFAULT_PODS_IPV4, DEFAULT_SERVICES_IPV4};
use crate::file::{ClusterSection, MeshSection, NetworkSection, Spanned, Text};

/// The cluster's networks.
pub(super) struct AddressPlan {
    pub(super) prefixes: Prefixes,
    pub(super) pods: Vec<IpNet>,
    pub(super) services: Vec<IpNet>,
    networks: Vec<LabeledNetwork>,
}

/// A cluster or home network, for the overlap check.
struct LabeledNetwork {
    net: IpNet,
    name: hepto_diagnostic::Text,
    /// `section.key`; empty for networks that the config cannot change: the home's and wesher's.
    key: &'static str,
    /// A suggested replacement setting.
    suggestion: Option<String>,
    /// Its location in the file; `None` for a default.
    span: Option<Range<usize>>,
}

/// The minimum and maximum prefix length that Kubernetes accepts, per address family.
struct PrefixLengths {
    ipv4: (u8, u8),
    ipv6: (u8, u8),
}

/// The controller manager assigns each node a /24 and a /64, at most 16 bits longer than the
/// cluster prefix.
const POD_LENGTHS: PrefixLengths = PrefixLengths {
    ipv4: (8, 23),
    ipv6: (48, 63),
};

/// The API server allows at most 20 host bits in a service network.
const SERVICE_LENGTHS: PrefixLengths = PrefixLengths {
    ipv4: (12, 28),
    ipv6: (108, 124),
};

pub(super) fn plan(
    cluster: &ClusterSection,
    mesh: &MeshSection,
    identity: Option<&Identity>,
    checker: &mut Checker<'_>,
) -> Option<AddressPlan> {
    let ula = cluster
        .ula
        .as_ref()
        .map(|text| (checker.prefix(text), text));
    let ipv4 = mesh.ipv4.as_ref().map(|text| (checker.prefix(text), text));
    let pods = dual_stack(&cluster.pod_cidrs, "pod_cidrs", &POD_LENGTHS, checker);
    let services = dual_stack(
        &cluster.service_cidrs,
        "service_cidrs",
        &SERVICE_LENGTHS,
        checker,
    );
    let (ula, ula_text) = match ula {
        Some((Some(IpNet::V6(net)), text)) => (Some(net), Some(text)),
        Some((net, text)) => {
            return wrong_family(net, text, "cluster.ula", "fd12:3456:789a::/48", checker);
        }
        None => (None, None),
    };
    let addressing = addressing(mesh, checker)?;
    let (ipv4, ipv4_text) = match ipv4 {
        Some((Some(IpNet::V4(net)), text)) => (net, Some(text)),
        Some((net, text)) => return wrong_family(net, text, "mesh.ipv4", "10.44.0.0/16", checker),
        // The default depends on `mesh.addressing`, so errors point to that line.
        None => (default_ipv4(addressing), mesh.addressing.as_ref()),
    };
    let planned =
        Prefixes::new(&identity?.name, ula, ipv4).and_then(|plan| plan.with_addressing(addressing));
    let prefixes = match planned {
        Ok(prefixes) => prefixes,
        Err(error) => {
            let text = if matches!(error, PrefixError::Ula(_)) {
                ula_text
            } else {
                ipv4_text
            };
            let span = text.map_or_else(|| checker.section("cluster"), |text| text.span());
            checker.report_at(span, error.diagnostic());
            return None;
        }
    };
    let span = |text: Option<&Text>| text.map(Spanned::span);
    let default = |ipv4, ipv6| [(IpNet::V4(ipv4), None), (IpNet::V6(ipv6), span(ula_text))];
    let pods = pods?.unwrap_or(default(DEFAULT_PODS_IPV4, prefixes.pods_v6()));
    let services = services?.unwrap_or(default(DEFAULT_SERVICES_IPV4, prefixes.services_v6()));
    let labeled = |net, name, key, span| LabeledNetwork {
        net,
        name,
        key,
        span,
        suggestion: None,
    };
    let overlay_v6 = IpNet::V6(prefixes.overlay_net_v6());
    let from_wesher = addressing == Addressing::Wesher;
    let (overlay, ipv4_key) = match addressing {
        Addressing::Hepto => (text!(overlap_network_overlay), "mesh.ipv4"),
        Addressing::Wesher => (text!(overlap_network_wesher), ""),
    };
    let suggested = from_wesher.then(|| suggested_cidrs(&prefixes)).unzip();
    let mut networks = vec![
        labeled(
            overlay_v6,
            text!(overlap_network_overlay),
            "cluster.ula",
            span(ula_text),
        ),
        labeled(IpNet::V4(ipv4), overlay, ipv4_key, span(ipv4_text)),
    ];
    let mut add = |nets: [_; 2], name: hepto_diagnostic::Text, key, suggestion: Option<String>| {
        networks.extend(nets.clone().map(|(net, span)| LabeledNetwork {
            suggestion: suggestion.clone(),
            ..labeled(net, name.clone(), key, span)
        }));
        nets.map(|(net, _)| net).to_vec()
    };
    let name = text!(overlap_network_pods);
    let pods = add(pods, name, "cluster.pod_cidrs", suggested.0);
    let name = text!(overlap_network_services);
    let services = add(services, name, "cluster.service_cidrs", suggested.1);
    let prefixes = prefixes.with_inner(pods.iter().chain(&services).copied());
    Some(AddressPlan {
        prefixes,
        pods,
        services,
        networks,
    })
}

/// The default IPv4 networks of pods, services and the overlay, for a value of `mesh.addressing`.
pub fn default_ipv4_networks(addressing: Option<&str>) -> [Ipv4Net; 3] {
    let addressing = match addressing == Some(Addressing::Wesher.name()) {
        true => Addressing::Wesher,
        false => Addressing::Hepto,
    };
    let overlay = default_ipv4(addressing);
    [DEFAULT_PODS_IPV4, DEFAULT_SERVICES_IPV4, overlay]
}

fn wrong_family(
    net: Option<IpNet>,
    text: &Text,
    key: &str,
    example: &str,
    checker: &mut Checker<'_>,
) -> Option<AddressPlan> {
    if let Some(network) = net {
        let diagnostic = diagnostic!(E_NET_PREFIX::wrong_family, key, network, example);
        checker.report_at(text.span(), diagnostic);
    }
    None
}

/// One prefix per address family with its span; `None` if the default applies.
type DualStack = Option<[(IpNet, Option<Range<usize>>); 2]>;

/// Parses exactly one prefix per address family, and returns IPv4 first.
fn dual_stack(
    texts: &Option<Vec<Text>>,
    key: &str,
    lengths: &PrefixLengths,
    checker: &mut Checker<'_>,
) -> Option<DualStack> {
    let path = format!("cluster.{key}");
    let Some(texts) = texts else {
        if checker.already_reported("cluster", key) {
            return None;
        }
        return Some(None);
    };
    let mut valid = Vec::new();
    for text in texts {
        let net = checker.prefix(text)?;
        let (min, max) = if net.addr().is_ipv6() {
            lengths.ipv6
        } else {
            lengths.ipv4
        };
        if !(min..=max).contains(&net.prefix_len()) {
            let diagnostic = diagnostic!(E_K3S_CIDR::length, network = net, key, min, max);
            return checker.reject(text, diagnostic);
        }
        valid.push((net, Some(text.span())));
    }
    valid.sort_by_key(|(net, _)| net.addr().is_ipv6());
    match <[_; 2]>::try_from(valid) {
        Ok(dual_stack) if dual_stack[0].0.addr().is_ipv4() && dual_stack[1].0.addr().is_ipv6() => {
            Some(Some(dual_stack))
        }
        _ => {
            let span = texts
                .first()
                .map_or_else(|| checker.section("cluster"), Spanned::span);
            let fix =
                super::example_line(&path).map(|example| text!(config_follow_example, example));
            checker.report_at(
                span,
                diagnostic!(E_K3S_CIDR::not_dual_stack, key).with_fix(fix),
            );
            None
        }
    }
}

impl AddressPlan {
    /// Rejects cluster networks that overlap each other or the home's. Returns whether all are
    /// disjoint.
    pub(super) fn disjoint(&self, network: &NetworkSection, checker: &mut Checker<'_>) -> bool {
        let home = |text: &Text| {
            let net = text
                .get_ref()
                .parse::<IpNet>()
                .ok()
                .filter(|net| net.prefix_len() > 0)?;
            Some(LabeledNetwork {
                net: net.trunc(),
                name: text!(overlap_network_home),
                key: "",
                span: Some(text.span()),
                suggestion: None,
            })
        };
        let homes: Vec<LabeledNetwork> = network
            .addresses
            .iter()
            .flatten()
            .filter_map(home)
            .collect();
        for labeled in &self.networks {
            super::nat::reject_overlap(network, labeled.net, labeled.key, checker);
        }
        let mut disjoint = true;
        for (index, one) in self.networks.iter().enumerate() {
            for other in self.networks[..index].iter().chain(&homes) {
                if one.net.contains(&other.net) || other.net.contains(&one.net) {
                    disjoint = false;
                    report_overlap(one, other, checker);
                }
            }
        }
        disjoint
    }
}

fn report_overlap(one: &LabeledNetwork, other: &LabeledNetwork, checker: &mut Checker<'_>) {
    // Highlight a network that is written in the file. Suggest changing it if it is configurable,
    // and otherwise the other one.
    let (marked, unmarked) = if one.span.is_some() {
        (one, other)
    } else {
        (other, one)
    };
    let changed = if marked.key.is_empty() {
        unmarked
    } else {
        marked
    };
    let overlap = diagnostic!(
        E_NET_OVERLAP::networks,
        first_name = marked.name,
        second_name = unmarked.name,
        first = marked.net,
        second = unmarked.net
    );
    let overlap = match (changed.key, &changed.suggestion) {
        ("", _) => overlap,
        (_, Some(setting)) => overlap.with_fix(text!(overlap_use_setting, setting)),
        (key, None) => overlap.with_fix(text!(overlap_change_range, network = changed.name, key)),
    };
    let span = marked
        .span
        .clone()
        .unwrap_or_else(|| checker.section("cluster"));
    let mut diagnostic = SpannedDiagnostic::new(overlap).at(span.clone());
    if let Some(related) = unmarked.span.clone().filter(|related| *related != span) {
        diagnostic = diagnostic.related(related, "the other one");
    }
    checker.report(diagnostic);
}
