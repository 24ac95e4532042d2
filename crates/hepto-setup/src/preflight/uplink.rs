//! Checks of the uplink: temporarily creates the node's network as `run` does, and probes from
//! inside it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use hepto_base::parallel;
use hepto_config::secret_file::SystemRandom;
use hepto_config::{Config, Mode};
use hepto_control::Client;
use hepto_daemon::port_mapping::PortMapping;
use hepto_daemon::resolvers;
use hepto_daemon::settings::{self, no_nat_address};
use hepto_diagnostic::{Code, diagnostic};
use hepto_net::{Event, HostLink, MIN_UNFRAGMENTED_MTU, Netns, Network, UplinkState, arp};
use hepto_portmap::{Outcome, State};
use hepto_sandbox as sandbox;
use hepto_status::format::join;
use hepto_status::{PortStatus, StatusClient};
use ipnet::IpNet;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{setsockopt, sockopt};
use rand_core::Rng;
use tokio::time::{Instant, sleep_until, timeout};

use super::CheckResult;
use super::leftovers::{NAMESPACE_SUFFIX, interruption};
use super::machine::router;

/// Neighbour resolution gives up after three attempts, a second apart (`mcast_solicit`, RFC 4861
/// §10).
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_millis(3_800);
/// Duplicate address detection takes 1.1 to 1.5 s.
const DAD_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Two rounds of duplicate address detection, with a router advertisement in between.
const SLAAC_TIMEOUT: Duration = Duration::from_secs(6);
/// Timeout for each of the [`DNS_ATTEMPTS`].
const DNS_TIMEOUT: Duration = Duration::from_millis(1_200);
const DNS_ATTEMPTS: usize = 3;
/// Timeout for port mapping, which tries three protocols for each address.
const PORT_MAPPING_TIMEOUT: Duration = Duration::from_secs(10);
/// Some routers take 6 s to respond to a UPnP search, which follows PCP and NAT-PMP.
const SLOW_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(9);

/// DNS root servers, from two operators per family (IANA root hints). They respond to anyone, from
/// anywhere.
const ROOT_SERVERS: [IpAddr; 4] = [
    IpAddr::V6(Ipv6Addr::new(0x2001, 0x7fd, 0, 0, 0, 0, 0, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0x500, 0x9f, 0, 0, 0, 0, 0x42)),
    IpAddr::V4(Ipv4Addr::new(193, 0, 14, 129)),
    IpAddr::V4(Ipv4Addr::new(199, 7, 83, 42)),
];

/// The step that [`super::run_with`] runs inside the node's network.
pub trait LastStep: AsyncFnOnce(&Netns, &[SocketAddr], &[CheckResult]) -> Vec<CheckResult> {}
impl<F: AsyncFnOnce(&Netns, &[SocketAddr], &[CheckResult]) -> Vec<CheckResult>> LastStep for F {}

/// Creates the network, or enters that of the running node, and runs the checks in it.
pub async fn check(config: &Config, last_step: impl LastStep) -> Vec<CheckResult> {
    let mut network_settings = settings::network(config, 0);
    if let Ok(Some(entry)) =
        hepto_net::namespace::find(&network_settings.namespace, &network_settings.marker)
    {
        let mut findings = vec![CheckResult::ok(
            "uplink.make",
            "the node is running; checking its own network",
        )];
        findings.extend(check_connectivity(config, &entry).await);
        findings.extend(router::check(config, &entry).await);
        findings.extend(running_port_mappings(config));
        findings.extend(last_step(&entry, &[], &findings).await);
        return findings;
    }
    network_settings.namespace.push_str(NAMESPACE_SUFFIX);
    // Use the host's MTU even if `run` would lower it, to find out whether the paths carry more.
    network_settings.uplink.mtu = network_settings
        .uplink
        .mtu
        .filter(|mtu| *mtu >= MIN_UNFRAGMENTED_MTU.into());
    // The network of a killed preflight would still hold the addresses. If it stays, the checks
    // below report that.
    if hepto_net::namespace::path(&network_settings.namespace).exists() {
        hepto_net::teardown(&network_settings.namespace, &network_settings.marker).await;
    }
    let taken = ipv4_duplicates(config).await;
    let mut network = match Network::open(network_settings).await {
        Ok(network) => network,
        Err(error) => return vec![CheckResult::startup_error("uplink.make", error)],
    };
    let findings = tokio::select! {
        findings = try_uplink(config, &mut network, taken, last_step) => findings,
        _ = interruption() => vec![CheckResult::failed("uplink.make", diagnostic!(W_PREFLIGHT_INTERRUPTED))],
    };
    let cleanup_errors = network
        .close()
        .await
        .into_iter()
        .map(|error| CheckResult::startup_error("uplink.remove", error));
    findings.into_iter().chain(cleanup_errors).collect()
}

async fn try_uplink(
    config: &Config,
    network: &mut Network,
    mut taken: Vec<IpAddr>,
    last_step: impl LastStep,
) -> Vec<CheckResult> {
    let interface = &config.network.interface;
    let mut findings = match network.converge().await {
        // The uplink is created first, so it exists despite this error.
        Err(error) if [Code::E_NET_VETH, Code::E_NET_HOST_LINK].contains(&error.code()) => {
            vec![CheckResult::startup_error("uplink.host-link", error)]
        }
        Ok(converged) => match converged.uplink {
            UplinkState::Up { .. } => {
                let what =
                    format!("an uplink was created on {interface}, with firewall and addresses");
                vec![CheckResult::ok("uplink.make", what)]
            }
            // The host checks already report this.
            UplinkState::WaitingForParent | UplinkState::Refused => return Vec::new(),
        },
        Err(error) => return vec![CheckResult::startup_error("uplink.make", error)],
    };
    findings.extend(network.host_link().map(host_link));
    if config.network.mode != Mode::Nat {
        taken.extend(ipv6_duplicates(network, config.network.auto).await);
    }
    findings.push(match taken.as_slice() {
        [] if config.network.mode == Mode::Nat => shared_addresses(interface, network),
        [] => CheckResult::ok(
            "uplink.addresses",
            "no other machine uses the node's addresses",
        ),
        [address, ..] => CheckResult::failed(
            "uplink.addresses",
            diagnostic!(E_NET_ADDR_DUP::preflight, address, interface),
        ),
    });
    findings.extend(router::check(config, &network.netns()).await);
    // The mapping stays in place while the anchors dial back.
    let mut port = start_port_mapping(config, network);
    let discovery_deadline = Instant::now() + SLOW_DISCOVERY_TIMEOUT;
    findings.extend(check_connectivity(config, &network.netns()).await);
    if config.network.auto {
        findings.extend(slaac(&network.netns()).await);
    }
    let _ = timeout(PORT_MAPPING_TIMEOUT, port.wait_idle()).await;
    let is_unsupported = |outcome: &Outcome| {
        outcome.route.own.is_ipv4() && matches!(outcome.state, State::Unsupported)
    };
    if port.outcomes().iter().any(is_unsupported) {
        sleep_until(discovery_deadline).await;
        let _ = timeout(PORT_MAPPING_TIMEOUT, port.wait_idle()).await;
    }
    findings.extend(port.outcomes().iter().map(|outcome| CheckResult {
        endpoint: outcome.endpoint(),
        ..port_mapping_finding(&outcome.into())
    }));
    findings.extend(last_step(&network.netns(), &port.endpoints(), &findings).await);
    port.stop().await;
    findings
}

/// Warns if router advertisements have not given the uplink an IPv6 address.
async fn slaac(entry: &Netns) -> Option<CheckResult> {
    let interfaces = entry.spawn(hepto_net::interfaces).await.ok()?.ok()?;
    let uplink = interfaces
        .iter()
        .find(|interface| interface.name == hepto_net::UPLINK)?;
    let is_routable =
        |net: &IpNet| matches!(net, IpNet::V6(net) if !net.addr().is_unicast_link_local());
    if uplink.addresses.iter().any(is_routable) {
        return None;
    }
    Some(CheckResult::failed(
        "uplink.slaac",
        diagnostic!(W_PREFLIGHT_SLAAC),
    ))
}

/// Reports the host's addresses and ports that a NAT uplink uses.
fn shared_addresses(interface: &str, network: &Network) -> CheckResult {
    let check = "uplink.addresses";
    match network.nat().filter(|nat| !nat.addresses.is_empty()) {
        Some(nat) => {
            let addresses = join(&nat.addresses);
            let ports = join(&nat.ports);
            CheckResult::ok(
                check,
                format!("the node shares {addresses}; forwarded ports: {ports}"),
            )
        }
        None => CheckResult::startup_error(check, no_nat_address(interface)),
    }
}

fn own_addresses(config: &Config) -> Vec<IpAddr> {
    let networks = config.network.local_addresses();
    networks.iter().map(IpNet::addr).collect()
}

/// Starts requesting a port mapping from the home's router.
fn start_port_mapping(config: &Config, network: &Network) -> PortMapping {
    let mut nonce = [0; 12];
    SystemRandom.fill_bytes(&mut nonce);
    let mut port = PortMapping::temporary(config, nonce, network.netns());
    port.update_uplink(&own_addresses(config), network);
    port
}

/// Reports the port mappings that the running node has already requested.
fn running_port_mappings(config: &Config) -> Vec<CheckResult> {
    let client = Client::connect(&config.run_directory());
    let status = client.ok().and_then(|mut client| client.status().ok());
    let ports = status.iter().flat_map(|status| &status.mesh.open_port);
    ports.map(port_mapping_finding).collect()
}

/// Reports the router's response without judging it. The anchor check tests whether the port is
/// really open.
fn port_mapping_finding(port: &PortStatus) -> CheckResult {
    CheckResult::ok("uplink.open-port", &port.text)
}

fn host_link(link: &HostLink) -> CheckResult {
    let reached = match link.host.as_slice() {
        [] => {
            "no address of this machine, which has none on that interface in a family of the node's"
                .to_owned()
        }
        addresses => join(addresses),
    };
    let what =
        format!("a link to this machine was created, through which the node reaches {reached}");
    CheckResult::ok("uplink.host-link", what)
}

/// Returns the node's IPv4 addresses for which another machine answers ARP. The kernel detects
/// duplicates only for IPv6.
async fn ipv4_duplicates(config: &Config) -> Vec<IpAddr> {
    let name = config.network.interface.clone();
    let own = config.network.addresses.iter();
    let own: Vec<Ipv4Addr> = own
        .filter_map(|network| match network.addr() {
            IpAddr::V4(own) => Some(own),
            IpAddr::V6(_) => None,
        })
        .collect();
    let probe = move || {
        // The kernel's ARP table does not use alternative interface names.
        let all = hepto_net::interfaces().unwrap_or_default();
        let interface = all.into_iter().find(|other| other.has_name(&name));
        let interface = interface.map_or(name, |interface| interface.name);
        let taken = own
            .into_iter()
            .filter(|own| arp::is_in_use(*own, &interface));
        taken.map(IpAddr::V4).collect()
    };
    tokio::task::spawn_blocking(probe).await.unwrap_or_default()
}

/// Returns the addresses that failed the kernel's duplicate address detection.
async fn ipv6_duplicates(network: &mut Network, auto: bool) -> Vec<IpAddr> {
    let duration = if auto { SLAAC_TIMEOUT } else { DAD_TIMEOUT };
    let deadline = tokio::time::Instant::now() + duration;
    let mut addresses = Vec::new();
    while let Ok(Ok(event)) = tokio::time::timeout_at(deadline, network.event()).await {
        if let Event::DuplicateAddress(address) = event {
            addresses.push(address);
        }
    }
    addresses
}

/// Probes the gateways, the resolvers and the Internet in parallel, from the node's namespace.
async fn check_connectivity(config: &Config, entry: &Netns) -> Vec<CheckResult> {
    let gateways: Vec<IpAddr> = config
        .network
        .gateways
        .iter()
        .map(|gateway| gateway.via)
        .collect();
    let (resolvers, no_resolver_error) = match resolvers(config) {
        Ok(resolvers) => (resolvers, None),
        Err(error) => (
            Vec::new(),
            Some(CheckResult::startup_error("uplink.dns", error)),
        ),
    };
    let skipped = resolvers::linkable_resolvers(config);
    // If no other resolver remains, that is already reported as an error.
    let skipped = (!skipped.is_empty() && no_resolver_error.is_none()).then(|| {
        CheckResult::failed(
            "uplink.dns",
            diagnostic!(W_PREFLIGHT_DNS_HOST, address = join(&skipped)),
        )
    });
    let routed = match config.network.mode {
        Mode::Nat => own_addresses(config),
        Mode::Ipvlan | Mode::Macvlan => gateways.clone(),
    };
    let families: Vec<bool> = [true, false]
        .into_iter()
        .filter(|v6| {
            *v6 && config.network.auto || routed.iter().any(|address| address.is_ipv6() == *v6)
        })
        .collect();
    let resolver = |&dns: &IpAddr| (dns, (0..DNS_ATTEMPTS).any(|_| dns_responds(dns)));
    let findings = entry.spawn(move || {
        let checks: [&(dyn Fn() -> Vec<CheckResult> + Sync); 3] = [
            &|| parallel::map(&gateways, |via| gateway(*via)),
            &|| resolver_findings(&parallel::map(&resolvers, resolver)),
            &|| parallel::map(&families, |v6| internet(*v6)),
        ];
        parallel::map(&checks, |check| check()).concat()
    });
    let findings = findings.await.unwrap_or_else(|error| {
        vec![CheckResult::failed(
            "uplink.make",
            diagnostic!(E_NET_ENTER::preflight, error),
        )]
    });
    findings
        .into_iter()
        .chain(no_resolver_error)
        .chain(skipped)
        .collect()
}

/// Returns the configured resolvers, or else those of the host that the node can reach.
fn resolvers(config: &Config) -> Result<Vec<IpAddr>, sandbox::Error> {
    Ok(sandbox::nameservers(&resolvers::resolv_conf(config)?))
}

fn gateway(via: IpAddr) -> CheckResult {
    let check = "uplink.gateway";
    let diagnostic = match is_neighbour_reachable(via) {
        Ok(true) => return CheckResult::ok(check, format!("the gateway {via} responds")),
        Ok(false) if via.is_ipv6() => diagnostic!(E_PREFLIGHT_GATEWAY::ipv6, gateway = via),
        Ok(false) => diagnostic!(E_PREFLIGHT_GATEWAY::ipv4, gateway = via),
        Err(error) => diagnostic!(E_PREFLIGHT_GATEWAY::no_route, gateway = via, error),
    };
    CheckResult::failed(check, diagnostic)
}

/// Returns whether neighbour resolution succeeds for `via`. If it fails, the kernel reports a
/// datagram to that address as unreachable after a few attempts.
fn is_neighbour_reachable(via: IpAddr) -> io::Result<bool> {
    let socket = udp_socket_for(via)?;
    // Without this option, the kernel does not report "host unreachable" on the socket.
    match via {
        IpAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?,
        IpAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvErr, &true)?,
    }
    // Port 9 is the discard service (RFC 863), which ignores what it receives.
    let scope = if_nametoindex(hepto_net::UPLINK).unwrap_or(0);
    let to = match via {
        IpAddr::V6(via) if via.is_unicast_link_local() => {
            std::net::SocketAddrV6::new(via, 9, 0, scope).into()
        }
        via => SocketAddr::new(via, 9),
    };
    socket.connect(to)?;
    socket.set_read_timeout(Some(NEIGHBOUR_TIMEOUT))?;
    socket.send(b"hepto")?;
    match socket.recv(&mut [0; 64]) {
        // EHOSTUNREACH comes from the local kernel. A refusal or a timeout means that the datagram
        // reached the gateway.
        Err(error) if error.kind() == io::ErrorKind::HostUnreachable => Ok(false),
        _ => Ok(true),
    }
}

fn udp_socket_for(destination: IpAddr) -> io::Result<UdpSocket> {
    match destination {
        IpAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        IpAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    }
}

/// Reports each resolver. An unresponsive one is an error only if no other responds.
fn resolver_findings(results: &[(IpAddr, bool)]) -> Vec<CheckResult> {
    let check = "uplink.dns";
    let any_responds = results.iter().any(|(_, responds)| *responds);
    let findings = results
        .iter()
        .map(|(dns, responds)| match (responds, any_responds) {
            (true, _) => CheckResult::ok(check, format!("the resolver {dns} responds")),
            (false, true) => {
                CheckResult::failed(check, diagnostic!(W_PREFLIGHT_DNS, address = dns))
            }
            (false, false) => {
                CheckResult::failed(check, diagnostic!(E_PREFLIGHT_DNS, address = dns))
            }
        });
    findings.collect()
}

fn internet(v6: bool) -> CheckResult {
    let (check, family) = match v6 {
        true => ("uplink.internet-v6", "IPv6"),
        false => ("uplink.internet-v4", "IPv4"),
    };
    let roots: Vec<IpAddr> = ROOT_SERVERS
        .into_iter()
        .filter(|root| root.is_ipv6() == v6)
        .collect();
    match (0..DNS_ATTEMPTS).any(|_| roots.iter().any(|root| dns_responds(*root))) {
        true => CheckResult::ok(check, format!("the Internet is reachable over {family}")),
        false => {
            let servers: Vec<String> = roots.iter().map(ToString::to_string).collect();
            let servers = servers.join(" and ");
            CheckResult::failed(check, diagnostic!(W_PREFLIGHT_INTERNET, family, servers))
        }
    }
}

/// Returns whether a DNS server responds to a query for the root's NS records, which any server can
/// answer (RFC 1035 §4.1, RFC 8109).
fn dns_responds(server: IpAddr) -> bool {
    let mut id = [0; 2];
    SystemRandom.fill_bytes(&mut id);
    let mut query = vec![id[0], id[1], 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    // The root's name is one zero byte; type NS, class IN.
    query.extend([0, 0, 2, 0, 1]);
    let exchange = || {
        let socket = udp_socket_for(server)?;
        socket.connect((server, 53))?;
        socket.set_read_timeout(Some(DNS_TIMEOUT))?;
        socket.send(&query)?;
        let mut response = [0; 1232];
        let length = socket.recv(&mut response)?;
        // Check the ID and the QR (response) bit.
        Ok::<_, io::Error>(length >= 12 && response[..2] == id && response[2] & 0x80 != 0)
    };
    exchange().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn unresponsive_resolver_is_an_error_only_if_all_are() {
        let [router, ipv6] =
            ["192.168.1.1", "fd00::1"].map(|dns| dns.parse().expect("valid address"));
        let levels = |results: &[(IpAddr, bool)]| {
            let findings = resolver_findings(results).into_iter();
            findings.map(|finding| finding.level).collect::<Vec<_>>()
        };
        assert_eq!(
            levels(&[(router, true), (ipv6, false)]),
            [Level::Ok, Level::Warning]
        );
        assert_eq!(levels(&[(router, false), (ipv6, false)]), [Level::Error; 2]);
    }
}
