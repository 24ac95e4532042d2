//! Gossip inside the overlay: memberlist, with the workarounds that version 0.8.5 needs.
//!
//! Gossip spreads records within half a second and detects failed nodes within minutes. Nothing
//! depends on it: rendezvous delivers the same records later, gossip never removes a peer, and it
//! may be rebuilt at any time. [`Gossip`] is therefore a supervisor that runs one memberlist
//! instance at a time; a panic stops only that instance.
//!
//! The workarounds:
//! - a stream layer that limits frames and connections (`bounded_stream`);
//! - explicit options, because `Options::lan()` has the probe interval and timeout swapped
//!   (`timing::options`);
//! - key, algorithm and both verify flags are set, because it uses plaintext if one is missing;
//! - departed nodes are kept for a year: purging them leaves a stale index, and the resulting panic
//!   stops the node from processing messages while it still appears online;
//! - periodic rejoins, because it never recovers from a partition of 25 s or more by itself;
//! - a watchdog for any other failure that stops it from processing messages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use hepto_diagnostic::{diagnostic, log};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use crate::bounded_stream::Limiter;
use hepto_base::name::{ClusterName, NodeName};

mod delegate;
mod session;
mod timing;

pub use timing::Timing;

/// Gossip's TCP and UDP port on the overlay addresses. (MetalLB uses 7946 on the same addresses.)
pub const PORT: u16 = 7947;

/// The fields of a verified record that gossip needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordInfo {
    /// The node that the record describes.
    pub name: NodeName,
    /// The node's gossip address. Derived from its name, never taken from the wire.
    pub address: SocketAddr,
    /// The identity that signed the record.
    pub identity: [u8; 32],
    /// The record's sequence number: higher is newer.
    pub sequence: u64,
}

/// Parses and verifies a raw record; `None` rejects it. Runs under memberlist's locks, so it must
/// not block.
pub type RecordVerifier = Arc<dyn Fn(&[u8]) -> Option<RecordInfo> + Send + Sync>;

/// Configuration that is fixed for the lifetime of a [`Gossip`].
pub struct Settings {
    /// Name of the cluster, also used as memberlist's label.
    pub cluster: ClusterName,
    /// Name of this node.
    pub name: NodeName,
    /// Validates every record that gossip receives.
    pub verifier: RecordVerifier,
    /// Intervals and retry limits.
    pub timing: Timing,
}

/// A copy of the driver's state about this node and its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// This node's raw record, used as memberlist's node metadata. At most 512 bytes.
    pub record: Bytes,
    /// This node's overlay address and [`PORT`].
    pub bind: SocketAddr,
    /// The encryption keys. Changing them restarts memberlist.
    pub keys: Keys,
    /// All other known nodes.
    pub known: BTreeMap<NodeName, KnownNode>,
    /// Peers with a working tunnel, and their overlay address with [`PORT`].
    pub live: BTreeMap<NodeName, SocketAddr>,
}

/// The valid gossip keys, each derived from an overlay key. The first encrypts; all decrypt.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys(Zeroizing<Vec<[u8; 32]>>);

impl Keys {
    /// `keys` must not be empty.
    pub fn new(keys: Vec<[u8; 32]>) -> Self {
        debug_assert!(!keys.is_empty());
        Self(Zeroizing::new(keys))
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keys({} hidden)", self.0.len())
    }
}

/// The reference against which a node's gossiped records are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownNode {
    /// The identity pinned to its name.
    pub identity: [u8; 32],
    /// The sequence number of its newest record.
    pub sequence: u64,
}

/// The other nodes that are online in gossip, including suspected ones. `None` while memberlist is
/// not running.
pub type Online = Option<BTreeSet<NodeName>>;

/// A notification from gossip to the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GossipEvent {
    /// A verified record of another node that is newer than the one in the [`View`].
    Record(Bytes),
    /// [`Gossip::online`] has changed.
    Online,
}

/// Gossip's counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Number of times memberlist was started, including the first.
    pub starts: u64,
    /// Vetoed records: forged, outdated, or with a wrong name or address.
    pub vetoed: u64,
    /// Records and notifications dropped because their queue was full.
    pub dropped: u64,
    /// Connections refused because of the limits.
    pub refused_connections: u64,
    /// Frames that were too long or not encrypted.
    pub refused_frames: u64,
}

/// The counters behind [`Stats`], shared with memberlist's callbacks.
#[derive(Debug, Default)]
struct Counters {
    starts: AtomicU64,
    vetoed: AtomicU64,
    dropped: AtomicU64,
    /// Acknowledged probes, plus watchdog rounds with at least one acknowledged ping.
    acks: AtomicU64,
    limiter: Limiter,
}

/// Handle to running gossip. Dropping it stops gossip.
pub struct Gossip {
    view: watch::Sender<View>,
    online: watch::Receiver<Online>,
    records: mpsc::Receiver<Bytes>,
    counters: Arc<Counters>,
    task: JoinHandle<()>,
}

impl Gossip {
    /// Starts gossip on the current tokio runtime. It binds as soon as the address exists, and logs
    /// a warning if that takes long.
    pub fn start(settings: Settings, view: View) -> Gossip {
        let (view_tx, view) = watch::channel(view);
        let (online_tx, online) = watch::channel(None);
        let (records_tx, records) = mpsc::channel(256);
        let counters = Arc::new(Counters::default());
        let supervisor = Supervisor {
            settings: Arc::new(settings),
            view,
            online: online_tx,
            records: records_tx,
            counters: counters.clone(),
        };
        Gossip {
            view: view_tx,
            online,
            records,
            counters,
            task: tokio::spawn(supervisor.run()),
        }
    }

    /// Replaces the view. Gossip broadcasts this node's record if it changed, and joins peers that
    /// became live.
    pub fn update(&self, view: View) {
        self.view.send_if_modified(|current| {
            let changed = *current != view;
            *current = view;
            changed
        });
    }

    /// Waits for the next event. Cancel-safe.
    pub async fn next_event(&mut self) -> GossipEvent {
        tokio::select! {
            Some(record) = self.records.recv() => GossipEvent::Record(record),
            Ok(()) = self.online.changed() => GossipEvent::Online,
            // The supervisor only exits when this handle stops it: no more events will come.
            else => std::future::pending().await,
        }
    }

    /// Returns the nodes that are currently online.
    pub fn online(&self) -> Online {
        self.online.borrow().clone()
    }

    /// Returns the counters since [`Gossip::start`].
    pub fn stats(&self) -> Stats {
        Stats {
            starts: self.counters.starts.load(Ordering::Relaxed),
            vetoed: self.counters.vetoed.load(Ordering::Relaxed),
            dropped: self.counters.dropped.load(Ordering::Relaxed),
            refused_connections: self.counters.limiter.refused_connections(),
            refused_frames: self.counters.limiter.refused_frames(),
        }
    }

    /// Stops gossip without a leave message: peers must not depend on one, and do not.
    pub async fn stop(self) {
        let Gossip { view, task, .. } = self;
        // Closing the view channel makes the supervisor shut memberlist down and free the port.
        drop(view);
        if timeout(session::SHUTDOWN_TIMEOUT * 2, task).await.is_err() {
            tracing::debug!("gossip did not stop in time; it stops with its thread");
        }
    }
}

/// Runs memberlist and restarts it with backoff.
struct Supervisor {
    settings: Arc<Settings>,
    view: watch::Receiver<View>,
    online: watch::Sender<Online>,
    records: mpsc::Sender<Bytes>,
    counters: Arc<Counters>,
}

/// The reason why a session exited. The `Debug` names of `Deaf` and `Panicked` appear in the log.
#[derive(Debug)]
enum ExitReason {
    /// The [`Gossip`] was stopped or dropped.
    Stopped,
    /// The bind address or the keys changed.
    Reconfigured,
    /// memberlist could not bind.
    BindFailed(io::Error),
    /// The watchdog lost all pings although the tunnels work.
    Deaf,
    /// A task panicked.
    Panicked,
}

impl Supervisor {
    async fn run(mut self) {
        let mut failures = 0_u32;
        loop {
            let session = session::Session {
                settings: self.settings.clone(),
                view: self.view.clone(),
                online: self.online.clone(),
                records: self.records.clone(),
                counters: self.counters.clone(),
                max_lost_rounds: self.settings.timing.max_lost_rounds << failures.min(5),
            };
            let acks = self.counters.acks.load(Ordering::Relaxed);
            // Use a separate task, so that a panic does not stop the supervisor.
            let exit = tokio::spawn(session.run())
                .await
                .unwrap_or(ExitReason::Panicked);
            self.online.send_replace(None);
            // A session that received acks was healthy, so its failure starts a new backoff.
            if self.counters.acks.load(Ordering::Relaxed) > acks {
                failures = 0;
            }
            match &exit {
                ExitReason::Stopped => return,
                ExitReason::Reconfigured => {
                    failures = 0;
                    continue;
                }
                ExitReason::BindFailed(error) if failures == 3 => {
                    let address = self.view.borrow().bind;
                    log!(WARN, diagnostic!(W_MESH_GOSSIP, address, error));
                }
                ExitReason::BindFailed(error) => {
                    tracing::debug!("gossip cannot listen yet: {error}")
                }
                ExitReason::Deaf | ExitReason::Panicked => {
                    tracing::info!(
                        "restarting gossip ({exit:?}); the mesh kept running without it"
                    );
                }
            }
            let mut wait = self.settings.timing.backoff.delay(failures);
            if matches!(exit, ExitReason::BindFailed(_)) {
                wait = wait.min(timing::MAX_BIND_DELAY);
            }
            failures += 1;
            tokio::select! {
                () = sleep(wait) => {}
                stopped = closed(&mut self.view) => return stopped,
            }
        }
    }
}

/// Returns when the view's sender is dropped.
async fn closed(view: &mut watch::Receiver<View>) {
    while view.changed().await.is_ok() {}
}

#[cfg(test)]
mod tests;
