//! Checks the anchors from the node's network namespace: whether they respond, the path MTU to
//! them, and whether their unsolicited packets reach this node.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hepto_base::parallel;
use hepto_config::Config;
use hepto_daemon::egress::probe_addresses;
use hepto_daemon::path_probe::{DialBack, HelloResult, PathMtu, PathProber};
use hepto_daemon::settings;
use hepto_diagnostic::{Text, diagnostic, text};
use hepto_http::host_name::absolute;
use hepto_mesh::core::Anchor;
use hepto_mesh::key_derivation::DerivedKeys;
use hepto_net::Netns;
use hepto_net::egress::UdpEgress;
use hepto_status::format::join;
use tokio::net::lookup_host;

use super::CheckResult;

/// Timeout for resolving an anchor's name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of addresses to probe per anchor.
const MAX_ADDRESSES: usize = 4;
/// Number of anchors that attempt a dial-back before an address family counts as blocked.
const MAX_DIAL_BACK_ANCHORS: usize = 2;

/// The results of probing one address of an anchor.
struct Probe {
    address: SocketAddr,
    hello_result: io::Result<HelloResult>,
    mtu: PathMtu,
    prober: Option<PathProber>,
}

/// An anchor with its addresses, or with the DNS error.
type Resolved = (Anchor, io::Result<Vec<SocketAddr>>);

/// Probes all anchors other than this node. `mapped` lists the router's port mappings.
pub async fn check(config: &Config, entry: &Netns, mapped: &[SocketAddr]) -> Vec<CheckResult> {
    let mut resolved: Vec<Resolved> = Vec::new();
    for anchor in settings::anchors(config) {
        let addresses = resolve(&anchor).await;
        resolved.push((anchor, addresses));
    }
    let local = LocalNode::of(config, mapped);
    let keys = config.cluster.overlay_key.derive(&config.cluster.name);
    let result = entry
        .spawn(move || probe_all(&local, &keys, resolved))
        .await;
    result.unwrap_or_else(|error| {
        vec![CheckResult::failed(
            "anchor.answers",
            diagnostic!(E_NET_ENTER::preflight, error),
        )]
    })
}

/// Resolves in the host's namespace, as `run` does.
async fn resolve(anchor: &Anchor) -> io::Result<Vec<SocketAddr>> {
    let host = absolute(&anchor.host);
    let lookup = lookup_host((&*host, anchor.port));
    match tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await {
        Ok(Ok(addresses)) => Ok(addresses.take(MAX_ADDRESSES).collect()),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "no resolver responds",
        )),
    }
}

/// The node's own network settings.
struct LocalNode {
    /// The configured addresses, with their prefixes.
    networks: Vec<ipnet::IpNet>,
    /// Whether the node uses SLAAC.
    auto: bool,
    /// The configured port forwards, followed by the router's automatic mappings.
    endpoints: Vec<SocketAddr>,
    port: u16,
    mtu: u16,
}

impl LocalNode {
    fn of(config: &Config, mapped: &[SocketAddr]) -> LocalNode {
        LocalNode {
            networks: config.network.local_addresses(),
            auto: config.network.auto,
            endpoints: [&config.mesh.endpoints, mapped].concat(),
            port: config.mesh.port,
            mtu: config.network.mtu,
        }
    }

    fn has_family(&self, v6: bool) -> bool {
        let same = |network: &ipnet::IpNet| network.addr().is_ipv6() == v6;
        v6 && self.auto || self.networks.iter().any(same)
    }

    fn is_on_lan(&self, address: SocketAddr) -> bool {
        self.networks.iter().any(|lan| lan.contains(&address.ip()))
    }

    fn is_own_address(&self, address: SocketAddr) -> bool {
        let own = |network: &ipnet::IpNet| network.addr() == address.ip();
        address.port() == self.port && self.networks.iter().any(own)
            || self.endpoints.contains(&address)
    }

    /// Returns the node's external and internal port for an address family.
    fn ports(&self, v6: bool) -> (u16, u16) {
        let forward = self
            .endpoints
            .iter()
            .find(|endpoint| endpoint.is_ipv6() == v6);
        (forward.map_or(self.port, SocketAddr::port), self.port)
    }
}

/// Probes all anchors in parallel, from the calling thread's network namespace.
fn probe_all(local: &LocalNode, keys: &DerivedKeys, resolved: Vec<Resolved>) -> Vec<CheckResult> {
    let mut findings = Vec::new();
    let mut others = Vec::new();
    let mut is_anchor = false;
    for (anchor, addresses) in resolved {
        match addresses {
            Err(error) => findings.push(unresolved(&anchor, &error)),
            Ok(addresses)
                if addresses
                    .iter()
                    .any(|address| local.is_own_address(*address)) =>
            {
                is_anchor = true;
                findings.push(CheckResult::ok(
                    "anchor.answers",
                    format!("the anchor {anchor} is this node itself"),
                ));
            }
            Ok(addresses) => others.push((anchor, addresses)),
        }
    }
    let mut probed = parallel::map(&others, |(anchor, addresses)| {
        let usable = addresses.iter().filter(|to| local.has_family(to.is_ipv6()));
        let probes = usable.map(|address| probe_address(keys, *address));
        (anchor.clone(), probes.collect::<Vec<_>>())
    });
    // This home's public addresses. Most routers lack hairpin NAT, so they cannot be probed from
    // here.
    let public_addresses: Vec<IpAddr> = probed
        .iter()
        .flat_map(|(_, probes)| probes)
        .filter_map(Probe::observed)
        .map(|seen| seen.ip())
        .collect();
    findings.extend(
        probed
            .iter()
            .map(|(anchor, probes)| check_response(anchor, probes, &public_addresses)),
    );
    findings.extend(check_udp_egress(&probed));
    for v6 in [true, false] {
        findings.extend(check_mtu(local, v6, &probed));
        findings.extend(check_inbound(local, is_anchor, v6, &mut probed));
    }
    findings
}

fn probe_address(keys: &DerivedKeys, address: SocketAddr) -> Probe {
    let (mut hello_result, mut prober) = match PathProber::open(keys, 0, address) {
        Ok(mut prober) => (prober.hello(), Some(prober)),
        Err(error) => (Err(error), None),
    };
    let mut mtu = PathMtu::Unknown;
    if let (Ok(HelloResult::Alive { .. }), Some(prober)) = (&hello_result, &mut prober) {
        match prober.mtu() {
            Ok(measured) => mtu = measured,
            Err(error) => hello_result = Err(error),
        }
    }
    Probe {
        address,
        hello_result,
        mtu,
        prober,
    }
}

impl Probe {
    fn observed(&self) -> Option<SocketAddr> {
        match self.hello_result {
            Ok(HelloResult::Alive { observed, .. }) => Some(observed),
            _ => None,
        }
    }

    fn text(&self) -> Text {
        let address = self.address;
        match &self.hello_result {
            Ok(HelloResult::Alive { .. }) => text!(preflight_probe_alive, address),
            Ok(HelloResult::Closed) => text!(preflight_probe_closed, address),
            Ok(HelloResult::NoResponse) => text!(preflight_probe_no_response, address),
            Err(error) => text!(preflight_probe_no_route, address, error),
        }
    }
}

fn unresolved(anchor: &Anchor, error: &io::Error) -> CheckResult {
    let diagnostic = diagnostic!(W_PREFLIGHT_ANCHOR_NAME, name = anchor.host, error);
    CheckResult::failed("anchor.answers", diagnostic)
}

/// Combines the results for all addresses of one anchor.
fn check_response(anchor: &Anchor, probes: &[Probe], public_addresses: &[IpAddr]) -> CheckResult {
    let check = "anchor.answers";
    let results = join(probes.iter().map(Probe::text));
    if probes.is_empty() {
        return CheckResult::failed(
            check,
            diagnostic!(W_PREFLIGHT_ANCHOR_SILENT::no_common_family, anchor),
        );
    }
    if probes.iter().any(|probe| probe.observed().is_some()) {
        return CheckResult::ok(check, format!("the anchor {anchor}: {results}"));
    }
    if probes
        .iter()
        .any(|probe| public_addresses.contains(&probe.address.ip()))
    {
        return CheckResult::ok(
            check,
            format!(
                "the anchor {anchor} has this home's own public address, which cannot be tested from inside"
            ),
        );
    }
    let is_closed = |probe: &Probe| matches!(probe.hello_result, Ok(HelloResult::Closed));
    let diagnostic = match probes.iter().any(is_closed) {
        true => diagnostic!(W_PREFLIGHT_ANCHOR_CLOSED, anchor, results),
        false => diagnostic!(
            W_PREFLIGHT_ANCHOR_SILENT::no_response,
            anchor,
            results,
            port = anchor.port
        ),
    };
    CheckResult::failed(check, diagnostic)
}

/// If no anchor responded, checks whether this home's network blocks outbound UDP.
fn check_udp_egress(probed: &[(Anchor, Vec<Probe>)]) -> Option<CheckResult> {
    let probes = || probed.iter().flat_map(|(_, probes)| probes);
    if probes().any(|probe| !matches!(probe.hello_result, Ok(HelloResult::NoResponse))) {
        return None;
    }
    let unresponsive: Vec<SocketAddr> = probes()
        .map(|probe| probe.address)
        .take(MAX_ADDRESSES)
        .collect();
    let UdpEgress::Blocked { at } = probe_addresses(&unresponsive) else {
        return None;
    };
    let diagnostic = match at {
        Some(router) => diagnostic!(W_PREFLIGHT_UDP::beyond_router, router),
        None => diagnostic!(W_PREFLIGHT_UDP::blocked),
    };
    Some(CheckResult::failed("uplink.udp", diagnostic))
}

/// Checks whether unsolicited datagrams arrive over one family. Returns `None` if no anchor can
/// test it.
fn check_inbound(
    local: &LocalNode,
    is_anchor: bool,
    v6: bool,
    probed: &mut [(Anchor, Vec<Probe>)],
) -> Option<CheckResult> {
    let (check, family) = match v6 {
        true => ("anchor.reach-v6", "IPv6"),
        false => ("anchor.reach-v4", "IPv4"),
    };
    let (external_port, internal_port) = local.ports(v6);
    let all = probed
        .iter_mut()
        .flat_map(|(anchor, probes)| probes.iter_mut().map(|probe| (&*anchor, probe)));
    let alive =
        all.filter(|(_, probe)| probe.address.is_ipv6() == v6 && probe.observed().is_some());
    // Prefer anchors outside the LAN.
    let (near, far): (Vec<_>, Vec<_>) =
        alive.partition(|(_, probe)| local.is_on_lan(probe.address));
    let mut outcomes = BTreeMap::new();
    for (anchor, probe) in far.into_iter().chain(near).take(MAX_DIAL_BACK_ANCHORS) {
        let observed = probe.observed()?;
        match probe
            .prober
            .as_mut()?
            .dial_back(external_port, internal_port)
        {
            Ok(DialBack::Reached) => {
                let beyond = if local.is_on_lan(probe.address) {
                    "; it is in your own network, so your gateway was not tested"
                } else {
                    ""
                };
                let what = format!(
                    "the anchor {anchor} reaches {}{beyond}",
                    SocketAddr::new(observed.ip(), external_port)
                );
                return Some(CheckResult::ok(check, what));
            }
            Ok(outcome) => {
                outcomes.insert(outcome == DialBack::Refused, (anchor.clone(), observed));
            }
            Err(error) => {
                let diagnostic = diagnostic!(W_PREFLIGHT_REACH::untested, family, error);
                return Some(CheckResult::failed(check, diagnostic));
            }
        }
    }
    // A blocked dial-back is more informative than a refused one.
    let (refused, (anchor, observed)) = outcomes.pop_first()?;
    if refused {
        return Some(CheckResult::ok(
            check,
            format!(
                "the anchor {anchor} declined for now to test whether others can reach this node over {family}"
            ),
        ));
    }
    let address = SocketAddr::new(observed.ip(), external_port);
    let impact = match is_anchor {
        true => text!(
            preflight_unreachable_anchor,
            impact = text!(preflight_unreachable_node)
        ),
        false => text!(preflight_unreachable_node),
    };
    let own = local
        .networks
        .iter()
        .map(ipnet::IpNet::addr)
        .find(|own| own.is_ipv6() == v6);
    let own = own
        .filter(|own| !v6 || *own == observed.ip())
        .unwrap_or(observed.ip());
    let diagnostic = match v6 {
        true => diagnostic!(
            W_PREFLIGHT_REACH::ipv6,
            anchor,
            address,
            impact,
            external_port,
            own
        ),
        false => diagnostic!(
            W_PREFLIGHT_REACH::ipv4,
            anchor,
            address,
            impact,
            external_port,
            own,
            internal_port
        ),
    };
    Some(CheckResult::failed(check, diagnostic))
}

/// Checks that `network.mtu` fits the narrowest path to an anchor over one family.
fn check_mtu(local: &LocalNode, v6: bool, probed: &[(Anchor, Vec<Probe>)]) -> Option<CheckResult> {
    let (check, family) = match v6 {
        true => ("anchor.mtu-v6", "IPv6"),
        false => ("anchor.mtu-v4", "IPv4"),
    };
    let all = probed
        .iter()
        .flat_map(|(anchor, probes)| probes.iter().map(move |probe| (anchor, probe)));
    let measured =
        all.filter(|(_, probe)| probe.address.is_ipv6() == v6 && probe.mtu != PathMtu::Unknown);
    let (anchor, probe) = measured.min_by_key(|(_, probe)| probe.mtu.network_mtu(v6))?;
    let size = &probe.mtu;
    let mtu = local.mtu;
    let diagnostic = match size.network_mtu(v6) {
        Some(max) if max >= mtu => {
            let message = format!(
                "the path to the anchor {anchor} over {family} carries {size} bytes, and network.mtu is {mtu}"
            );
            return Some(CheckResult::ok(check, message));
        }
        Some(max) => diagnostic!(W_PREFLIGHT_MTU::too_high, anchor, family, size, mtu, max),
        None => diagnostic!(W_PREFLIGHT_MTU::below_minimum, anchor, family, size, mtu),
    };
    Some(CheckResult::failed(check, diagnostic))
}
