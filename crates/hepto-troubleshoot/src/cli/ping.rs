//! `hepto-node peers ping`: pings a peer through the tunnel over both address families, and shows the
//! endpoint in use.

use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use hepto_base::Seconds;
use hepto_config::paths::RunDirectory;
use hepto_control::Client;
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::{print, print_report};
use hepto_diagnostic::{Diagnostic, Exit, Text, diagnostic, text};
use hepto_net::Netns;
use hepto_net::echo::{Echo, echo};
use hepto_status::{PeerStatus, StatusClient};
use schemars::JsonSchema;
use serde::Serialize;

/// Time between the starts of two rounds.
const INTERVAL: Duration = Duration::from_secs(1);
/// A reply that takes longer counts as lost.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of similar names to suggest for an unknown one.
const MAX_SUGGESTIONS: usize = 3;

/// Arguments of `ping`.
// As in ping(8), `-c` is the count.
#[derive(Debug, Args)]
#[command(mut_arg("config", |config| config.short(None)))]
pub struct PingArgs {
    /// The peer's name
    pub name: String,
    /// Number of requests to send to each overlay address
    #[arg(long, short = 'c', value_name = "N", default_value = "3", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub count: u32,
    /// Print a JSON summary at the end
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub(crate) target: Target,
}

/// The output of `ping --json`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PingReport {
    /// The peer's name.
    pub node: String,
    /// The peer's endpoint, outside the tunnel.
    pub endpoint: Option<SocketAddr>,
    /// The address family of the endpoint: `ipv4` or `ipv6`.
    pub carried_by: Option<&'static str>,
    /// Seconds since the last handshake.
    pub handshake_age_s: Option<Seconds>,
    /// One entry per overlay address of the peer.
    pub addresses: Vec<AddressStats>,
}

/// Ping statistics for one overlay address.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AddressStats {
    /// The overlay address.
    pub address: IpAddr,
    /// The number of requests sent.
    #[serde(rename = "asked")]
    pub sent: u32,
    /// The number of replies received within a second.
    #[serde(rename = "answered")]
    pub received: u32,
    /// The minimum round-trip time in milliseconds; `null` if there was no reply.
    pub min_ms: Option<f64>,
    /// The mean round-trip time in milliseconds; `null` if there was no reply.
    pub mean_ms: Option<f64>,
    /// The maximum round-trip time in milliseconds; `null` if there was no reply.
    pub max_ms: Option<f64>,
}

/// Pings the peer, printing each reply as it arrives and then a summary.
///
/// # Errors
/// `E-PING-NAME`, `E-PING-SESSION` (exit code 3) or `E-PING-SILENT`.
pub fn run(args: PingArgs) -> anyhow::Result<ExitCode> {
    let node = node_selection::resolve(&args.target)?;
    let mut peer = find_peer(&args, &node)?;
    let entry = node_selection::network_entry(&node)?;
    let mut times: Vec<(IpAddr, Vec<Option<Duration>>)> =
        (peer.addresses.iter().map(|address| (*address, Vec::new()))).collect();
    for round in 0..args.count {
        let start = Instant::now();
        if round > 0 {
            // The endpoint may change between rounds.
            peer = find_peer(&args, &node)?;
        }
        for (address, times) in &mut times {
            let rtt = send_echo(&entry, *address)?;
            if !args.json {
                print(format!("{}\n", format_reply(&peer, *address, rtt)).as_bytes())?;
            }
            times.push(rtt);
        }
        if round + 1 < args.count {
            thread::sleep(INTERVAL.saturating_sub(start.elapsed()));
        }
    }
    let report = summarize(&peer, &times);
    print_report(args.json, &report, || report.text())?;
    if report.addresses.iter().all(|stats| stats.received == 0) {
        return Err(no_reply_error(&peer).into());
    }
    Ok(ExitCode::SUCCESS)
}

/// Looks up the peer. Fails if there is no session with it.
fn find_peer(args: &PingArgs, node: &RunDirectory) -> anyhow::Result<PeerStatus> {
    let peers = hepto_control::node_selection::request_with_retry(&args.target, Client::peers)?;
    let Some(peer) = peers.iter().find(|peer| peer.name == args.name) else {
        return Err(unknown_peer(&args.name, node, &peers).into());
    };
    if !peer.session {
        let error = match peer.handshake_age_s {
            Some(seconds) => diagnostic!(E_PING_SESSION::expired, peer = peer.name, seconds),
            None => diagnostic!(E_PING_SESSION::none, peer = peer.name),
        };
        return Err(error.with_exit(Exit::NotReady).into());
    }
    Ok(peer.clone())
}

/// Builds the error for a name that is not a peer's, with suggestions.
pub(super) fn unknown_peer(name: &str, node: &RunDirectory, peers: &[PeerStatus]) -> Diagnostic {
    if name == node.node {
        return diagnostic!(E_PING_NAME::own_name, name);
    }
    let mut names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
    names.sort_by(|a, b| {
        let similarity = |other: &str| strsim::jaro_winkler(name, other);
        similarity(b).total_cmp(&similarity(a))
    });
    names.truncate(MAX_SUGGESTIONS);
    match names.is_empty() {
        true => diagnostic!(E_PING_NAME::no_peers, name),
        false => diagnostic!(E_PING_NAME::unknown, name, suggestions = names.join(", ")),
    }
}

/// Sends one echo request. Returns `None` on a timeout or if there is no route.
fn send_echo(entry: &Netns, to: IpAddr) -> anyhow::Result<Option<Duration>> {
    let request = Echo {
        timeout: REPLY_TIMEOUT,
        ..Echo::new(to)
    };
    Ok(entry.run(move || echo(request))?.ok())
}

fn format_reply(peer: &PeerStatus, address: IpAddr, rtt: Option<Duration>) -> String {
    let via = describe_endpoint(peer);
    match rtt {
        Some(rtt) => format!("{} {address} {via}: {:.2} ms", peer.name, milliseconds(rtt)),
        None => format!("{} {address} {via}: no response within a second", peer.name),
    }
}

fn describe_endpoint(peer: &PeerStatus) -> Text {
    match peer.endpoint {
        Some(endpoint) => text!(ping_endpoint, endpoint),
        None => text!(ping_no_endpoint),
    }
}

fn no_reply_error(peer: &PeerStatus) -> Diagnostic {
    let seconds = peer.handshake_age_s.unwrap_or_default();
    diagnostic!(
        E_PING_SILENT,
        peer = peer.name,
        endpoint = describe_endpoint(peer),
        seconds
    )
}

fn summarize(peer: &PeerStatus, times: &[(IpAddr, Vec<Option<Duration>>)]) -> PingReport {
    let stats = |(address, times): &(IpAddr, Vec<Option<Duration>>)| {
        let rtts: Vec<f64> = times
            .iter()
            .flatten()
            .map(|rtt| milliseconds(*rtt))
            .collect();
        let some = |value: f64| (!rtts.is_empty()).then_some(value);
        AddressStats {
            address: *address,
            sent: times.len() as u32,
            received: rtts.len() as u32,
            min_ms: some(rtts.iter().copied().fold(f64::INFINITY, f64::min)),
            mean_ms: some(rtts.iter().sum::<f64>() / rtts.len() as f64),
            max_ms: some(rtts.iter().copied().fold(0.0, f64::max)),
        }
    };
    PingReport {
        node: peer.name.clone(),
        endpoint: peer.endpoint,
        carried_by: peer.endpoint.map(|endpoint| match endpoint {
            SocketAddr::V4(_) => "ipv4",
            SocketAddr::V6(_) => "ipv6",
        }),
        handshake_age_s: peer.handshake_age_s,
        addresses: times.iter().map(stats).collect(),
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}

impl PingReport {
    fn text(&self) -> String {
        let line = |stats: &AddressStats| {
            let times = match (stats.min_ms, stats.mean_ms, stats.max_ms) {
                (Some(min), Some(mean), Some(max)) => {
                    format!(", {min:.2} to {max:.2} ms, {mean:.2} ms on average")
                }
                _ => String::new(),
            };
            let sent = stats.sent;
            let received = stats.received;
            let lost = 100 * (sent - received) / sent.max(1);
            format!(
                "{}: {received} of {sent} answered, {lost} % lost{times}\n",
                stats.address
            )
        };
        self.addresses.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use hepto_status::testing::{named_peer, peer};

    use super::*;

    #[test]
    fn suggests_similar_names() {
        let peers = ["bashful", "doc", "dopey", "sleepy", "sneezy"].map(named_peer);
        let node = RunDirectory::new("acides", "grumpy");
        let fix = unknown_peer("sleppy", &node, &peers).fix().expect("a fix");
        let position = |name| fix.find(name).unwrap_or(usize::MAX);
        assert!(
            position("sleepy") < position("sneezy").min(position("dopey")),
            "{fix}"
        );
        assert!(!fix.contains("bashful"), "{fix}");
        assert_eq!(
            unknown_peer("grumpy", &node, &peers),
            diagnostic!(E_PING_NAME::own_name, name = "grumpy")
        );
        assert_eq!(
            unknown_peer("sleepy", &node, &[]),
            diagnostic!(E_PING_NAME::no_peers, name = "sleepy")
        );
    }

    #[test]
    fn summarizes_replies_per_address() {
        let ms = Duration::from_millis;
        let address = |text: &str| text.parse().expect("valid address");
        let times = [
            (address("10.44.0.7"), vec![Some(ms(2)), None, Some(ms(4))]),
            (address("fd00::7"), vec![None]),
        ];
        let report = summarize(&peer(), &times);
        assert_eq!(report.carried_by, Some("ipv4"));
        assert_eq!(
            report.text(),
            "10.44.0.7: 2 of 3 answered, 33 % lost, 2.00 to 4.00 ms, 3.00 ms on average\n\
             fd00::7: 0 of 1 answered, 100 % lost\n"
        );
        assert_eq!(report.addresses[1].mean_ms, None);
    }
}
