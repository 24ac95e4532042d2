//! The traffic of idle applications.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Error, Result, ensure};
use hepto_tests::Node;
use serde_json::Value;

use super::application::{Application, Kind};
use super::nodes;
use crate::cluster::Cluster;
use crate::masters::observation_period;
use crate::process::nft;

const MAX_GB_PER_MONTH: f64 = 0.1;
/// After a change, the polling of volumes takes this long to back off to its idle interval.
const SETTLE_TIME: Duration = Duration::from_secs(900);
/// A master polls each node at least this often. `idle-seconds` can extend it.
const MIN_OBSERVATION: Duration = Duration::from_secs(300);
/// Ethernet, IPv6, UDP, WireGuard, and the most padding.
const TUNNEL_BYTES: u64 = 14 + 40 + 8 + 32 + 15;
/// Counts what a node sends to and from the request service of others.
const COUNTER: &str = "table inet idle {
    counter sent {}
    chain output {
        type filter hook output priority 0
        oifname hepto0 meta l4proto { tcp, udp } th dport { 7949, 7950 } counter name sent accept
        oifname hepto0 meta l4proto { tcp, udp } th sport { 7949, 7950 } counter name sent
    }
}";

/// Objects and images travel as requests between nodes, so the sum of all requests is an upper
/// bound. It includes the polling of volumes.
pub fn traffic(cluster: &mut Cluster, kinds: &[Kind]) -> Result<String> {
    for &kind in kinds {
        let application = Application::installed(cluster, kind)?;
        application.wait_for_backups()?;
        nodes::images(&application)?;
    }
    sleep(SETTLE_TIME);
    for node in &cluster.nodes {
        nft(&node.space(), COUNTER);
    }
    let period = MIN_OBSERVATION.max(observation_period());
    sleep(period);
    let bytes = cluster.nodes.iter().map(take_count).sum::<Result<u64>>()?;
    let monthly = (bytes * 30 * 86_400 / period.as_secs()) as f64 / 1e9 / kinds.len() as f64;
    let observed =
        format!("{monthly:.3} GB per application, from {bytes} bytes of requests in {period:?}");
    ensure!(bytes > 0 && monthly <= MAX_GB_PER_MONTH, observed);
    Ok(observed)
}

/// Deletes a node's counter, and returns its bytes as they appear on the uplink.
fn take_count(node: &Node) -> Result<u64> {
    let listing = node.exec_net(&["nft", "--json", "list counter inet idle sent"]);
    nft(&node.space(), "delete table inet idle");
    let listing: Value = serde_json::from_str(&listing.map_err(Error::msg)?)?;
    let count = |unit: &str| {
        listing["nftables"][1]["counter"][unit]
            .as_u64()
            .context("no counter")
    };
    Ok(count("bytes")? + count("packets")? * TUNNEL_BYTES)
}
