//! Gossip's intervals and failure detection timeouts.

use std::str::FromStr;
use std::time::Duration;

use hepto_base::Backoff;
use memberlist::Options;
use memberlist::proto::{EncryptionAlgorithm, Label, SecretKey};

use super::{Keys, Settings};

/// Limits the backoff after a failed bind. The address appears with the interface, and gossip should
/// bind soon after.
pub(super) const MAX_BIND_DELAY: Duration = Duration::from_secs(5);

/// Intervals and retry limits of gossip.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Interval between probes, each to the next member in turn. A probe and its response cost
    /// about 400 bytes on the uplink, regardless of the cluster size.
    pub probe_interval: Duration,
    /// Interval for joining live peers that are missing from the member list. A peer is also joined
    /// when its tunnel comes up.
    pub rejoin_interval: Duration,
    /// Time without an acknowledged probe after which the watchdog pings two members. More than
    /// two probe intervals, so that a healthy node never pings.
    pub watchdog_interval: Duration,
    /// Number of consecutive watchdog rounds without an ack after which memberlist is rebuilt.
    pub max_lost_rounds: u32,
    /// Delay before a rebuild.
    pub backoff: Backoff,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            probe_interval: Duration::from_secs(60),
            rejoin_interval: Duration::from_secs(10),
            watchdog_interval: Duration::from_secs(130),
            max_lost_rounds: 2,
            backoff: Backoff::from_secs(1, 60),
        }
    }
}

/// Builds memberlist's options.
///
/// The tunnel detects failures within seconds, so gossip's detection may be slow. A killed node is
/// usually probed by some member within one probe interval, suspected after another, and declared
/// dead after two more unless it refutes the suspicion. The diagnosis of an unreachable node allows
/// for that (`GOSSIP_DETECTION_TIME` in `hepto-mesh`). Records spread at the gossip interval.
pub(super) fn options(settings: &Settings, keys: &Keys) -> Options {
    let label = Label::from_str(settings.cluster.as_str())
        .expect("a cluster name is at most 15 ASCII characters");
    let secrets = keys.0.iter().map(|key| SecretKey::Aes256(*key));
    Options::lan()
        .with_label(label)
        .with_timeout(Duration::from_secs(2))
        .with_probe_interval(settings.timing.probe_interval)
        .with_probe_timeout(Duration::from_millis(500))
        .with_indirect_checks(3)
        // Two probe intervals; longer in clusters of more than ten nodes.
        .with_suspicion_mult(2)
        // With 4, one round in twenty took 40 s at six to nine nodes.
        .with_retransmit_mult(8)
        .with_gossip_interval(Duration::from_millis(200))
        .with_gossip_nodes(3)
        // Disable periodic full state exchange, whose cost grows with the cluster. Joining a
        // missing member has the same effect, and rendezvous delivers missed records.
        .with_push_pull_interval(Duration::ZERO)
        // Never purge departed nodes: that leaves a stale index and stops message processing.
        .with_gossip_to_the_dead_time(Duration::from_secs(365 * 24 * 3600))
        .with_dead_node_reclaim_time(Duration::from_secs(1))
        // All five are required, or memberlist uses plaintext or only the first key.
        .with_primary_key(SecretKey::Aes256(keys.0[0]))
        .with_secret_keys(secrets.collect())
        .with_encryption_algo(EncryptionAlgorithm::NoPadding)
        .with_gossip_verify_incoming(true)
        .with_gossip_verify_outgoing(true)
}
