//! One memberlist instance, from bind to shutdown.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use memberlist::Memberlist;
use memberlist::net::NetTransportOptions;
use memberlist::proto::MaybeResolvedAddress;
use memberlist::tokio::{TokioNetTransport, TokioSocketAddrResolver};
use memberlist::transport::Node;
use smol_str::SmolStr;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::delegate::{Callbacks, Notification};
use super::timing::options;
use super::{Counters, ExitReason, Keys, Online, Settings, View};
use crate::bounded_stream::BoundedTcp;
use hepto_base::name::NodeName;

type Transport = TokioNetTransport<SmolStr, TokioSocketAddrResolver, BoundedTcp>;
type List = Memberlist<Transport, Callbacks>;

/// Time allowed for memberlist to shut down.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// Each join holds a connection and a frame of up to 256 KiB.
const MAX_CONCURRENT_JOINS: usize = 8;
/// Longer than memberlist's three steps (connect, send, receive) of 2 s each.
const JOIN_TIMEOUT: Duration = Duration::from_secs(7);
/// UDP payload that fits the IPv6 minimum MTU, which the tunnel always provides.
const MAX_PACKET_BYTES: usize = 1232;

pub(super) struct Session {
    pub settings: Arc<Settings>,
    pub view: watch::Receiver<View>,
    pub online: watch::Sender<Online>,
    pub records: mpsc::Sender<Bytes>,
    pub counters: Arc<Counters>,
    /// Number of consecutive lost watchdog rounds after which the session exits.
    pub max_lost_rounds: u32,
}

impl Session {
    pub(super) async fn run(mut self) -> ExitReason {
        let (bind, keys) = {
            let view = self.view.borrow_and_update();
            (view.bind, view.keys.clone())
        };
        let (notifications_tx, notifications) = mpsc::channel(512);
        let list = match self.bind(bind, &keys, notifications_tx).await {
            Ok(list) => list,
            Err(error) => return ExitReason::BindFailed(error),
        };
        self.counters.starts.fetch_add(1, Ordering::Relaxed);
        let exit = self.serve(&list, bind, &keys, notifications).await;
        if timeout(SHUTDOWN_TIMEOUT, list.shutdown()).await.is_err() {
            tracing::debug!("memberlist did not shut down in time");
        }
        exit
    }

    async fn bind(
        &self,
        bind: SocketAddr,
        keys: &Keys,
        notifications: mpsc::Sender<Notification>,
    ) -> io::Result<List> {
        let id = SmolStr::new(self.settings.name.as_str());
        let limiter = self.counters.limiter.clone();
        let mut transport =
            NetTransportOptions::<_, TokioSocketAddrResolver, BoundedTcp>::with_stream_layer_options(id, limiter)
                .with_max_packet_size(MAX_PACKET_BYTES)
                .with_recv_buffer_size(256 * 1024)
                .with_packet_buffer_size(64);
        transport.add_bind_address(bind);
        let callbacks = Callbacks::new(
            self.settings.clone(),
            self.view.clone(),
            notifications,
            self.counters.clone(),
        );
        Memberlist::with_delegate(callbacks, transport, options(&self.settings, keys))
            .await
            .map_err(io::Error::other)
    }

    async fn serve(
        &mut self,
        list: &List,
        bind: SocketAddr,
        keys: &Keys,
        mut notifications: mpsc::Receiver<Notification>,
    ) -> ExitReason {
        let mut joins = Joins::default();
        let mut updates = JoinSet::new();
        let mut watchdog = Watchdog::default();
        let mut current = self.view.borrow().clone();
        let mut rejoin = ticker(self.settings.timing.rejoin_interval);
        let mut watchdog_tick = ticker(self.settings.timing.watchdog_interval);
        watchdog_tick.reset();
        loop {
            tokio::select! {
                changed = self.view.changed() => {
                    if changed.is_err() {
                        return ExitReason::Stopped;
                    }
                    let view = self.view.borrow_and_update().clone();
                    if view.bind != bind || view.keys != *keys {
                        return ExitReason::Reconfigured;
                    }
                    if view.record != current.record {
                        let list = list.clone();
                        // The update applies immediately; the call only waits for the broadcast.
                        updates.spawn(async move {
                            if let Err(error) = list.update_node(Duration::from_secs(5)).await {
                                tracing::debug!("our new record was not gossiped: {error}");
                            }
                        });
                    }
                    let newly_live = newly_live(&current.live, &view.live);
                    current = view;
                    joins.enqueue(list, newly_live);
                }
                notification = notifications.recv() => match notification {
                    Some(Notification::Record(record)) => self.forward_record(record),
                    Some(Notification::MembersChanged) => self.publish_online(list).await,
                    None => return ExitReason::Panicked,
                },
                _ = rejoin.tick() => {
                    self.publish_online(list).await;
                    joins.enqueue(list, missing(&current.live, &self.online.borrow()));
                }
                _ = watchdog_tick.tick() => watchdog.check(&self.counters, list, &current.live),
                lost_rounds = watchdog.round() => match lost_rounds {
                    0 => {
                        self.counters.acks.fetch_add(1, Ordering::Relaxed);
                    }
                    lost_rounds if lost_rounds >= self.max_lost_rounds => return ExitReason::Deaf,
                    _ => {}
                },
                result = joins.next(list) => if result.is_err() {
                    return ExitReason::Panicked;
                },
                Some(result) = updates.join_next() => if result.is_err() {
                    return ExitReason::Panicked;
                },
            }
        }
    }

    fn forward_record(&self, record: Bytes) {
        // If the driver is lagging, drop the record: rendezvous delivers it later.
        if self.records.try_send(record).is_err() {
            self.counters.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Publishes the online members. Also runs at each rejoin, because notifications may have been
    /// dropped.
    async fn publish_online(&self, list: &List) {
        let own = &self.settings.name;
        let members = list.online_members().await;
        let names: BTreeSet<NodeName> = members
            .iter()
            .filter_map(|member| member.id().parse().ok())
            .filter(|name| name != own)
            .collect();
        self.online.send_if_modified(|current| {
            let changed = current.as_ref() != Some(&names);
            *current = Some(names);
            changed
        });
    }
}

fn ticker(period: Duration) -> tokio::time::Interval {
    let mut ticker = interval(period);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticker
}

type Live = BTreeMap<NodeName, SocketAddr>;

/// Returns the peers whose tunnel came up.
fn newly_live(before: &Live, now: &Live) -> Vec<SocketAddr> {
    let new = now.iter().filter(|(name, _)| !before.contains_key(*name));
    new.map(|(_, address)| *address).collect()
}

/// Returns the live peers that are missing from the member list.
fn missing(live: &Live, online: &Online) -> Vec<SocketAddr> {
    let listed = |name: &NodeName| online.as_ref().is_some_and(|names| names.contains(name));
    live.iter()
        .filter(|(name, _)| !listed(name))
        .map(|(_, address)| *address)
        .collect()
}

/// Running and queued joins, at most one per address.
#[derive(Default)]
struct Joins {
    running: JoinSet<SocketAddr>,
    in_flight: BTreeSet<SocketAddr>,
    queued: BTreeSet<SocketAddr>,
}

impl Joins {
    fn enqueue(&mut self, list: &List, addresses: Vec<SocketAddr>) {
        self.queued.extend(
            addresses
                .into_iter()
                .filter(|address| !self.in_flight.contains(address)),
        );
        while self.running.len() < MAX_CONCURRENT_JOINS {
            let Some(address) = self.queued.pop_first() else {
                break;
            };
            self.in_flight.insert(address);
            let list = list.clone();
            self.running.spawn(async move {
                match timeout(
                    JOIN_TIMEOUT,
                    list.join(MaybeResolvedAddress::Resolved(address)),
                )
                .await
                {
                    Ok(Ok(_)) => tracing::debug!("gossip joined {address}"),
                    Ok(Err(error)) => tracing::debug!("gossip cannot join {address} yet: {error}"),
                    Err(_) => tracing::debug!("gossip got no response from {address}"),
                }
                address
            });
        }
    }

    /// Waits for a join to finish and starts the next one. Stays pending while none is running.
    async fn next(&mut self, list: &List) -> Result<(), tokio::task::JoinError> {
        match self.running.join_next().await {
            Some(result) => {
                self.in_flight.remove(&result?);
                self.enqueue(list, Vec::new());
                Ok(())
            }
            None => std::future::pending().await,
        }
    }
}

/// Detects a memberlist that has stopped processing messages. If no probe was acknowledged since
/// the last tick, it pings the next two live peers and counts the rounds without any ack.
#[derive(Default)]
struct Watchdog {
    /// The ack counter at the last check.
    last_acks: u64,
    pings: JoinSet<bool>,
    acked: bool,
    next: usize,
    lost_rounds: u32,
}

impl Watchdog {
    fn check(&mut self, counters: &Counters, list: &List, live: &Live) {
        let acks = counters.acks.load(Ordering::Relaxed);
        let has_new_acks = std::mem::replace(&mut self.last_acks, acks) != acks;
        // Without live peers, missing acks do not indicate a memberlist failure.
        if has_new_acks || live.is_empty() {
            self.lost_rounds = 0;
            return;
        }
        let live: Vec<_> = live.iter().collect();
        if !self.pings.is_empty() {
            return;
        }
        self.acked = false;
        for _ in 0..live.len().min(2) {
            let (name, &address) = live[self.next % live.len()];
            self.next = self.next.wrapping_add(1);
            let node = Node::new(SmolStr::new(name.as_str()), address);
            let list = list.clone();
            self.pings
                .spawn(async move { list.ping(node).await.is_ok() });
        }
    }

    /// Waits for a round of pings to finish and returns the number of consecutive lost rounds.
    async fn round(&mut self) -> u32 {
        while let Some(result) = self.pings.join_next().await {
            self.acked |= result.unwrap_or(false);
            if self.pings.is_empty() {
                self.lost_rounds = if self.acked { 0 } else { self.lost_rounds + 1 };
                return self.lost_rounds;
            }
        }
        std::future::pending().await
    }
}
