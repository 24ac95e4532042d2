//! The mesh thread's event loop: feeds inputs into the core and executes its outputs.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, log, text};
use tokio::sync::mpsc;
use tokio::time::{Instant as TokioInstant, sleep_until};

use super::inbox::{Inbound, InboxReceiver};
use super::peer_store_file::PeerStoreFile;
use super::{Command, Event, Report, SendFn, Settings};
use crate::gossip::{self, Gossip, GossipEvent, Keys, KnownNode, RecordInfo, Timing, View};
use hepto_base::name::NodeName;
use hepto_mesh::address::Prefixes;
use hepto_mesh::core::{Core, Effect, GossipState, Input, Output, Saved, Update};
use hepto_mesh::record::Record;

/// Backlog size at which the main loop counts as stuck and the driver stops reading input.
const MAX_BACKLOG: usize = 1024;
/// Delay before a failed write of the peer store is retried.
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Delay that batches updates about other nodes into one write. Without it, an SD card that takes
/// 100 ms per sync would stall this thread when many nodes start at once.
const SAVE_DEBOUNCE: Duration = Duration::from_secs(1);

/// Builds the gossip settings, including the verifier that decides which records it accepts.
pub(super) fn gossip_settings(settings: &Settings) -> gossip::Settings {
    let cluster = settings.cluster.clone();
    let prefixes = settings.prefixes.clone();
    gossip::Settings {
        cluster: settings.cluster.clone(),
        name: settings.node.clone(),
        verifier: Arc::new(move |bytes| {
            let record = Record::open(bytes, &cluster).ok()?;
            let content = record.content();
            Some(RecordInfo {
                address: gossip_address(&prefixes, &content.name, content.attempt),
                name: content.name.clone(),
                identity: content.identity,
                sequence: content.sequence.into(),
            })
        }),
        timing: Timing::default(),
    }
}

fn gossip_address(prefixes: &Prefixes, name: &NodeName, attempt: u8) -> SocketAddr {
    (prefixes.overlay_v6(name, attempt), gossip::PORT).into()
}

pub(super) struct Driver {
    core: Core,
    prefixes: Prefixes,
    store: PeerStoreFile,
    inbox: InboxReceiver,
    send: SendFn,
    commands: mpsc::UnboundedReceiver<Command>,
    events: mpsc::Sender<Event>,
    /// Events that did not fit into the channel, oldest first.
    backlog: VecDeque<Event>,
    gossip: Option<Gossip>,
    /// Nodes that were last reported to the core as alive in gossip.
    online: BTreeSet<NodeName>,
    /// All senders of the inbox have been dropped.
    inbox_closed: bool,
    /// Gossip's [`View`] may be out of date.
    stale_view: bool,
    disk: Option<Diagnostic>,
    /// Deadline for the next write of the peer store.
    save_at: Option<Instant>,
    /// This node's state as last written: starts, attempt, settled, superseded by. The outputs that
    /// follow depend on it.
    saved_own_state: Option<(u32, u8, bool, u64)>,
}

/// The cause of a loop iteration.
enum Wakeup {
    Command(Option<Command>),
    Inbound(Option<Inbound>),
    Gossip(GossipEvent),
    Timeout,
    Save,
    EventSent,
    EventsClosed,
}

impl Driver {
    pub(super) fn new(
        core: Core,
        prefixes: Prefixes,
        store: PeerStoreFile,
        inbox: InboxReceiver,
        send: SendFn,
        commands: mpsc::UnboundedReceiver<Command>,
        events: mpsc::Sender<Event>,
    ) -> Self {
        Driver {
            core,
            prefixes,
            store,
            inbox,
            send,
            commands,
            events,
            backlog: VecDeque::new(),
            gossip: None,
            online: BTreeSet::new(),
            inbox_closed: false,
            stale_view: false,
            disk: None,
            save_at: None,
            saved_own_state: None,
        }
    }

    /// Runs until the main loop drops its channels, then saves the peer store.
    pub(super) async fn run(mut self, gossip: Option<gossip::Settings>) {
        self.drain_outputs();
        self.gossip = gossip.map(|settings| Gossip::start(settings, self.view()));
        loop {
            match self.next_wakeup().await {
                Wakeup::Command(Some(command)) => self.handle_command(command),
                Wakeup::Inbound(Some(Inbound::Datagram(datagram))) => {
                    let bytes = &datagram.bytes[..];
                    let from = datagram.from;
                    let to = datagram.to;
                    self.handle(Input::Datagram { bytes, from, to });
                }
                Wakeup::Inbound(Some(Inbound::ForeignKey(from))) => {
                    self.handle(Input::ForeignKey { from });
                }
                Wakeup::Inbound(Some(Inbound::Invited(datagram))) => {
                    let bytes = &datagram.bytes[..];
                    let from = datagram.from;
                    let to = datagram.to;
                    self.handle(Input::Invited {
                        bytes,
                        from,
                        to,
                        clock: Timestamp::now(),
                    });
                }
                Wakeup::Gossip(GossipEvent::Record(record)) => {
                    self.handle(Input::GossipRecord(&record))
                }
                Wakeup::Gossip(GossipEvent::Online) => self.sync_online(),
                Wakeup::Timeout => self.handle(Input::Timeout),
                Wakeup::Save => self.save(),
                Wakeup::EventSent => {}
                // The tunnel has stopped. Keep running until the main loop stops the mesh.
                Wakeup::Inbound(None) => self.inbox_closed = true,
                Wakeup::Command(None) | Wakeup::EventsClosed => break,
            }
            self.drain_outputs();
        }
        self.save();
        if let Some(gossip) = self.gossip.take() {
            gossip.stop().await;
        }
    }

    /// Waits for the next input or deadline.
    async fn next_wakeup(&mut self) -> Wakeup {
        let has_capacity = self.backlog.len() < MAX_BACKLOG;
        let deadline = self.core.next_timeout();
        let inbox = &mut self.inbox;
        let gossip = &mut self.gossip;
        tokio::select! {
            command = self.commands.recv() => Wakeup::Command(command),
            permit = self.events.reserve(), if !self.backlog.is_empty() => match permit {
                Ok(permit) => {
                    if let Some(event) = self.backlog.pop_front() {
                        permit.send(event);
                    }
                    Wakeup::EventSent
                }
                Err(_) => Wakeup::EventsClosed,
            },
            inbound = inbox.recv(), if has_capacity && !self.inbox_closed => Wakeup::Inbound(inbound),
            gossip_event = next_gossip_event(gossip.as_mut()), if has_capacity => Wakeup::Gossip(gossip_event),
            () = sleep_until_or_pending(deadline) => Wakeup::Timeout,
            () = sleep_until_or_pending(self.save_at) => Wakeup::Save,
        }
    }

    fn handle(&mut self, input: Input<'_>) {
        self.core.handle(input, Instant::now());
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Update(update) => {
                self.stale_view |= matches!(update, Update::Sessions(_));
                self.handle(Input::Update(update));
            }
            Command::Statements(statements, reply) => {
                let applied = self.core.submit(&statements, Instant::now());
                self.save();
                let _ = reply.send(self.disk.clone().map_or(Ok(applied), Err));
            }
            Command::Report(reply) => {
                // The requester may have timed out.
                let _ = reply.send(self.report());
            }
            Command::Save(reply) => {
                self.save();
                let _ = reply.send(());
            }
        }
    }

    fn report(&self) -> Report {
        Report {
            core: self.core.report(Instant::now()),
            inbox: self.inbox.stats(),
            gossip: self.gossip.as_ref().map(Gossip::stats),
            disk: self.disk.clone(),
        }
    }

    /// Executes all pending outputs of the core in order.
    fn drain_outputs(&mut self) {
        while let Some(output) = self.core.poll_output() {
            self.handle_output(output);
        }
        if std::mem::take(&mut self.stale_view)
            && let Some(gossip) = &self.gossip
        {
            gossip.update(self.view());
        }
    }

    fn handle_output(&mut self, output: Output) {
        match output {
            Output::Save => self.request_save(),
            Output::SaveAndTransmit {
                to,
                from,
                on_success,
                on_failure,
            } => {
                self.save();
                match self.disk {
                    None => self.transmit(&on_success, to, from),
                    Some(_) => self.transmit(&on_failure, to, from),
                }
            }
            Output::Transmit { to, from, bytes } => self.transmit(&bytes, to, from),
            Output::DialBack { to, from, bytes } => {
                if let Err(error) = dial(&bytes, to, from) {
                    tracing::debug!("a dial-back to {to} was not sent: {error}");
                }
            }
            Output::Effect(effect) => {
                self.stale_view |= matches!(effect, Effect::Attempt(_));
                self.emit(Event::Effect(effect));
            }
            Output::OwnRecord => self.stale_view = true,
            Output::Roster => {
                self.stale_view = true;
                // Gossip may have seen a new node before the core had its record.
                self.sync_online();
            }
            Output::OverlayKeys => {
                self.inbox.set_key_ids(&self.core.key_ids());
                self.stale_view = true;
                // Persist the statements that carried the key before the key file changes.
                self.save();
                self.emit(Event::OverlayKey {
                    key: self.core.overlay_key().clone(),
                    is_replacement: self.core.rotated_key().is_some(),
                });
            }
        }
    }

    fn transmit(&mut self, bytes: &[u8], to: SocketAddr, from: Option<IpAddr>) {
        // A route or the uplink may be down for a while; the core retries.
        if let Err(error) = (self.send)(bytes, to, from) {
            tracing::debug!("{} bytes for {to} were not sent: {error}", bytes.len());
        }
    }

    pub(super) fn emit(&mut self, event: Event) {
        let event = if self.backlog.is_empty() {
            match self.events.try_send(event) {
                Ok(()) => return,
                // If the channel is closed, the loop notices, exits and drops the backlog.
                Err(
                    mpsc::error::TrySendError::Full(event)
                    | mpsc::error::TrySendError::Closed(event),
                ) => event,
            }
        } else {
            event
        };
        self.backlog.push_back(event);
    }

    /// Saves immediately if the next datagram may depend on the change, and after [`SAVE_DEBOUNCE`]
    /// if the change can be learned again from peers.
    fn request_save(&mut self) {
        let saved = self.core.saved(Instant::now());
        // Do not retry a failing disk on every request.
        if self.saved_own_state == Some(own_state(&saved)) || self.disk.is_some() {
            self.save_at
                .get_or_insert_with(|| Instant::now() + SAVE_DEBOUNCE);
        } else {
            self.save();
        }
    }

    /// Writes the peer store. A failure is logged once per error code and retried.
    fn save(&mut self) {
        self.save_at = None;
        let saved = Saved {
            written: Timestamp::now(),
            ..self.core.saved(Instant::now())
        };
        match self.store.write(saved.encode()) {
            Ok(()) => {
                self.saved_own_state = Some(own_state(&saved));
                if self.disk.take().is_some() {
                    tracing::info!("the peer store can be written again");
                }
            }
            Err(error) => {
                let diagnostic = error.diagnostic();
                if self.disk.as_ref().map(Diagnostic::code) != Some(diagnostic.code()) {
                    let message = text!(peer_store_not_saved, error);
                    log!(WARN, diagnostic.clone().with_message(message));
                }
                self.disk = Some(diagnostic);
                self.save_at = Some(Instant::now() + SAVE_RETRY_INTERVAL);
            }
        }
    }

    /// Builds the copy of the core's state that gossip reads.
    fn view(&self) -> View {
        let own = self.core.own_record();
        let roster = self.core.roster();
        let known = roster.known().map(|(name, identity, sequence)| {
            (
                name.clone(),
                KnownNode {
                    identity,
                    sequence: sequence.into(),
                },
            )
        });
        let live = self.core.live_peers().into_iter();
        View {
            record: Bytes::copy_from_slice(own.raw()),
            bind: gossip_address(&self.prefixes, own.name(), own.content().attempt),
            keys: Keys::new(self.core.gossip_keys()),
            known: known.collect(),
            live: live
                .map(|peer| (peer.name, (peer.overlay_v6, gossip::PORT).into()))
                .collect(),
        }
    }

    /// Reports changes in gossip's member list to the core, for the nodes that the core knows.
    fn sync_online(&mut self) {
        let online = self.gossip.as_ref().and_then(Gossip::online);
        // A member missing from a running list is suspect; during a rebuild its state is unknown.
        let gone = match online {
            Some(_) => GossipState::Suspect,
            None => GossipState::Absent,
        };
        let mut online = online.unwrap_or_default();
        let roster = self.core.roster();
        let known: BTreeSet<&NodeName> = roster.known().map(|(name, ..)| name).collect();
        online.retain(|name| known.contains(name));
        let before = std::mem::replace(&mut self.online, online.clone());
        for name in online.difference(&before) {
            self.handle(Input::GossipState(name.clone(), GossipState::Alive));
        }
        for name in before.difference(&online) {
            self.handle(Input::GossipState(name.clone(), gone));
        }
    }
}

/// Waits for the next gossip event, or forever if gossip is disabled.
async fn next_gossip_event(gossip: Option<&mut Gossip>) -> GossipEvent {
    match gossip {
        Some(gossip) => gossip.next_event().await,
        None => std::future::pending().await,
    }
}

/// Sends from an ephemeral port and closes it immediately, since no response is expected there.
/// This thread is in the node's namespace.
fn dial(bytes: &[u8], to: SocketAddr, from: Option<IpAddr>) -> io::Result<()> {
    let any = match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((from.unwrap_or(any), 0))?;
    socket.set_nonblocking(true)?;
    socket.send_to(bytes, to).map(drop)
}

fn own_state(saved: &Saved) -> (u32, u8, bool, u64) {
    (
        saved.starts,
        saved.attempt,
        saved.settled,
        saved.superseded_by,
    )
}

async fn sleep_until_or_pending(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(TokioInstant::from_std(time)).await,
        None => std::future::pending().await,
    }
}
