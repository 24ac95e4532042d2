//! Measures the path MTU to each peer over both address families, and derives a `network.mtu` for
//! the cluster.
//!
//! Probes are sent from the running node's namespace and port, so that routers treat them as the
//! node's own traffic. Responses are small, so only the outbound direction is measured, and each
//! node must measure its own paths. If the node's own link limits the search, it continues from the
//! host, whose MTU may be larger.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use hepto_base::parallel;
use hepto_daemon::path_probe::{HelloResult, MAX_PROBE_MTU, MIN_MTU, PathMtu, PathProber};
use hepto_mesh::core::BootId;
use hepto_mesh::key_derivation::DerivedKeys;
use hepto_net::Netns;
use hepto_status::PeerStatus;
use schemars::JsonSchema;
use serde::Serialize;

/// Number of peers that are probed in parallel.
const MAX_CONCURRENT_PEERS: usize = 16;

/// The output of `mtu --json`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PathMtuSurvey {
    /// This node's `network.mtu`, in bytes.
    pub mtu: u16,
    /// The largest `network.mtu` that fits every path; `null` if one is too small or no peer
    /// responded.
    #[serde(rename = "agreed")]
    pub recommended: Option<u16>,
    /// The paths to all peers that responded.
    #[serde(rename = "ways")]
    pub paths: Vec<PathMeasurement>,
    /// The peers that could not be measured.
    #[serde(rename = "silent")]
    pub unresponsive: Vec<String>,
}

/// The MTU of one path to one peer.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct PathMeasurement {
    /// The peer's name.
    pub node: String,
    /// `ipv4` or `ipv6`.
    pub family: &'static str,
    /// The peer's endpoint on this path.
    pub address: SocketAddr,
    /// Whether the tunnel currently uses this path.
    #[serde(rename = "used")]
    pub in_use: bool,
    /// The largest packet that arrived, in bytes with the IP header; `null` if below 1280.
    pub path_mtu: Option<u16>,
    /// Whether the path may carry more: the search stopped at 1500 or at the host's link MTU.
    #[serde(rename = "or_more")]
    pub is_lower_bound: bool,
    /// The largest `network.mtu` for this path, in bytes; over IPv4, 20 more than the path MTU.
    #[serde(rename = "bears")]
    pub network_mtu: Option<u16>,
}

/// Measures the paths to all `peers`, from the node's network namespace and `port`.
pub fn measure_all(
    keys: &DerivedKeys,
    entry: &Netns,
    port: u16,
    mtu: u16,
    peers: &[PeerStatus],
) -> PathMtuSurvey {
    let measure = |peer: &PeerStatus| measure_peer(keys, entry, port, peer.clone());
    let batches = peers.chunks(MAX_CONCURRENT_PEERS);
    let paths = batches.flat_map(|batch| parallel::map(batch, measure).concat());
    PathMtuSurvey::new(mtu, paths.collect(), peers)
}

/// Measures from the node, and again from the host where the node's link MTU was the limit.
fn measure_peer(
    keys: &DerivedKeys,
    entry: &Netns,
    port: u16,
    peer: PeerStatus,
) -> Vec<PathMeasurement> {
    let node_keys = keys.clone();
    let mut paths = entry
        .run(move || measure_from_node(&node_keys, port, &peer))
        .unwrap_or_default();
    for path in &mut paths {
        let PathMtu::AtLeast(bytes) = path.mtu else {
            continue;
        };
        if bytes < MAX_PROBE_MTU
            && let Some(larger) = measure_from_host(keys, path)
        {
            path.mtu = larger;
        }
    }
    paths.into_iter().map(PathMeasurement::from).collect()
}

struct ProbeResult {
    node: String,
    address: SocketAddr,
    in_use: bool,
    boot: BootId,
    mtu: PathMtu,
}

/// Measures the endpoint in use and, for the other family, the first one that reaches the same
/// node.
fn measure_from_node(keys: &DerivedKeys, port: u16, peer: &PeerStatus) -> Vec<ProbeResult> {
    let mut results: Vec<ProbeResult> = Vec::new();
    let is_in_use = |address: &SocketAddr| peer.endpoint == Some(*address);
    let others = peer.endpoints.iter().filter(|other| !is_in_use(other));
    for &address in peer.endpoint.iter().chain(others) {
        let in_use = is_in_use(&address);
        if results
            .iter()
            .any(|known| known.address.is_ipv6() == address.is_ipv6())
        {
            continue;
        }
        let Some((boot, mtu)) = measure(keys, port, address) else {
            continue;
        };
        // A private address may belong to a different node in this home.
        if !in_use && results.iter().all(|known| known.boot != boot) {
            continue;
        }
        if mtu != PathMtu::Unknown {
            results.push(ProbeResult {
                node: peer.name.clone(),
                address,
                in_use,
                boot,
                mtu,
            });
        }
    }
    results
}

fn measure_from_host(keys: &DerivedKeys, path: &ProbeResult) -> Option<PathMtu> {
    let (boot, mtu) = measure(keys, 0, path.address)?;
    let is_larger = mtu.network_mtu(true) > path.mtu.network_mtu(true);
    (boot == path.boot && is_larger).then_some(mtu)
}

fn measure(keys: &DerivedKeys, port: u16, address: SocketAddr) -> Option<(BootId, PathMtu)> {
    let mut prober = PathProber::open(keys, port, address).ok()?;
    let HelloResult::Alive { boot, .. } = prober.hello().ok()? else {
        return None;
    };
    Some((boot, prober.mtu().unwrap_or(PathMtu::Unknown)))
}

impl From<ProbeResult> for PathMeasurement {
    fn from(result: ProbeResult) -> PathMeasurement {
        let v6 = result.address.is_ipv6();
        let (path_mtu, is_lower_bound) = match result.mtu {
            PathMtu::Exact(bytes) => (Some(bytes), false),
            PathMtu::AtLeast(bytes) => (Some(bytes), true),
            PathMtu::Below | PathMtu::Unknown => (None, false),
        };
        PathMeasurement {
            node: result.node,
            family: if v6 { "ipv6" } else { "ipv4" },
            address: result.address,
            in_use: result.in_use,
            path_mtu,
            is_lower_bound,
            network_mtu: result.mtu.network_mtu(v6),
        }
    }
}

impl PathMtuSurvey {
    fn new(mtu: u16, paths: Vec<PathMeasurement>, peers: &[PeerStatus]) -> PathMtuSurvey {
        let responded: BTreeSet<&str> = paths.iter().map(|path| path.node.as_str()).collect();
        let unresponsive = peers
            .iter()
            .map(|peer| peer.name.clone())
            .filter(|name| !responded.contains(name.as_str()));
        let all: Option<Vec<u16>> = paths.iter().map(|path| path.network_mtu).collect();
        PathMtuSurvey {
            mtu,
            recommended: all.and_then(|all| all.into_iter().min()),
            unresponsive: unresponsive.collect(),
            paths,
        }
    }

    /// Returns a recommendation of one or two sentences.
    pub fn advice(&self) -> String {
        let narrowest = self.paths.iter().min_by_key(|path| path.network_mtu);
        let Some(narrowest) = narrowest else {
            return "no node responded: the path MTU is unknown".into();
        };
        let description = format!("{} by {}", narrowest.node, narrowest.family);
        let missing = match self.unresponsive.is_empty() {
            true => String::new(),
            false => format!(" Not measured: {}.", self.unresponsive.join(", ")),
        };
        let advice = match self.recommended {
            None => format!(
                "the path to {description} carries less than {MIN_MTU} bytes, which IPv6 needs: check for a tunnel or a VPN on that Internet connection."
            ),
            Some(recommended) if recommended < self.mtu => format!(
                "network.mtu is {}, too large for the path to {description}: set network.mtu = {recommended} in the config of every node.",
                self.mtu
            ),
            Some(recommended) if recommended == self.mtu => format!(
                "network.mtu is {recommended}, the maximum that the path to {description} carries: it is correct."
            ),
            Some(recommended) => format!(
                "network.mtu is {}, and every path from here carries {recommended}: set that on every node, if none of them measures less.",
                self.mtu
            ),
        };
        advice + &missing
    }
}

#[cfg(test)]
mod tests {
    use hepto_status::testing::named_peer;

    use super::*;

    fn path(node: &str, address: &str, mtu: PathMtu) -> PathMeasurement {
        PathMeasurement::from(ProbeResult {
            node: node.into(),
            address: address.parse().expect("valid address"),
            in_use: true,
            boot: [0; 8],
            mtu,
        })
    }

    #[test]
    fn narrowest_path_decides_and_ipv4_gains_20_bytes() {
        let paths = vec![
            path("doc", "[2001:db8::1]:1", PathMtu::AtLeast(1500)),
            path("sleepy", "192.0.2.1:1", PathMtu::Exact(1452)),
        ];
        let survey = PathMtuSurvey::new(1400, paths, &["doc", "sleepy", "dopey"].map(named_peer));
        assert_eq!(
            (survey.recommended, survey.unresponsive.as_slice()),
            (Some(1472), &["dopey".to_owned()][..])
        );
        assert_eq!(
            survey.advice(),
            "network.mtu is 1400, and every path from here carries 1472: set that on every node, if none of them measures less. Not measured: dopey."
        );
    }

    #[test]
    fn advice_names_the_mtu_to_set() {
        let paths = vec![path("sleepy", "[2001:db8::1]:1", PathMtu::Exact(1380))];
        let advice = PathMtuSurvey::new(1400, paths, &[]).advice();
        assert!(
            advice.contains("too large for the path to sleepy by ipv6: set network.mtu = 1380"),
            "{advice}"
        );
        let paths = vec![
            path("doc", "192.0.2.1:1", PathMtu::Exact(1400)),
            path("sleepy", "192.0.2.2:1", PathMtu::Below),
        ];
        let survey = PathMtuSurvey::new(1400, paths, &[]);
        assert_eq!(survey.recommended, None);
        assert!(
            survey
                .advice()
                .contains("sleepy by ipv4 carries less than 1280"),
            "{}",
            survey.advice()
        );
        assert_eq!(PathMtuSurvey::new(1400, Vec::new(), &[]).recommended, None);
    }
}
