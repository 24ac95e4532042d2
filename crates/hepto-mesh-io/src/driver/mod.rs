//! Runs the pure mesh core on its own thread and connects it to the clock, the tunnel's socket, the
//! disk and gossip.
//!
//! [`spawn`] starts the thread `hepto-mesh`, which first enters the node's network namespace
//! because gossip's sockets belong there. Incoming datagrams arrive through an [`Inbox`]; outgoing
//! ones are sent through a closure over the tunnel's socket. The driver requests work from the
//! node's main loop with [`Event`]s and receives results and updates as [`Command`]s.
//!
//! The driver never resolves names, configures interfaces or bases a decision on the wall clock.

mod inbox;
mod peer_store_file;
mod run;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Instant;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic, impl_error, log, text};
use tokio::sync::{mpsc, oneshot};

pub use inbox::{Inbox, InboxReceiver, InboxStats, inbox};
pub use peer_store_file::FileError;

use crate::gossip;
use hepto_base::name::{ClusterName, NodeName};
use hepto_mesh::address::Prefixes;
use hepto_mesh::core::{self, Anchor, Core, Effect, Saved, Update};
use hepto_mesh::identity::Identity;
use hepto_mesh::key_derivation::OverlayKey;
use peer_store_file::PeerStoreFile;

/// Capacity of the event channel. Further events go to the driver's backlog; when that is full too,
/// the driver stops reading the inbox.
const EVENT_QUEUE_LEN: usize = 64;

/// Configuration that is fixed for the lifetime of the mesh.
pub struct Settings {
    /// Name of the cluster.
    pub cluster: ClusterName,
    /// Name of this node.
    pub node: NodeName,
    /// The nodes that run the k3s server, starting with the one that bootstraps the cluster.
    pub masters: Vec<NodeName>,
    /// Digest of the operator's identity, if one is configured.
    pub operator: Option<[u8; 20]>,
    /// The overlay key from the node's key file.
    pub key: OverlayKey,
    /// The node's only public UDP port.
    pub port: u16,
    /// Prefixes from which overlay addresses are derived.
    pub prefixes: Prefixes,
    /// MTU of the tunnel in bytes, at least 1280.
    pub mtu: u16,
    /// Anchors to contact first.
    pub anchors: Vec<Anchor>,
    /// Endpoints from the configuration (port forwards).
    pub endpoints: Vec<SocketAddr>,
    /// The generation from this node's last restore from a snapshot; 0 if there was none.
    pub restored: u64,
    /// Whether this node relays traffic between other members. `None`: only if it is an anchor.
    pub relay: Option<bool>,
    /// Directory of the mesh's files, `<storage>/<node>/mesh`. Created if missing.
    pub directory: PathBuf,
    /// Whether to run gossip. It stays off without a firewall, because pods must not reach its
    /// port.
    pub gossip: bool,
}

/// Sends a datagram to an address, optionally from a specific local address.
pub type SendFn = Box<dyn Fn(&[u8], SocketAddr, Option<IpAddr>) -> io::Result<()> + Send>;

/// Moves the calling thread into the node's network namespace.
pub type EnterNetns = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// A request from the mesh to the main loop. Events must be handled in order.
#[derive(Debug)]
pub enum Event {
    /// Work that the core requests.
    Effect(Effect),
    /// Requests that the current overlay key be written to the node's key file.
    OverlayKey {
        /// The key that is now in effect.
        key: OverlayKey,
        /// True if the operator rotated an earlier key to this one.
        is_replacement: bool,
    },
}

/// An update or request from the main loop to the mesh.
#[derive(Debug)]
pub enum Command {
    /// An input for the core.
    Update(Update),
    /// Applies the statements of one command. Responds with the number that took effect, or with
    /// the reason why they could not be stored.
    Statements(Vec<Vec<u8>>, oneshot::Sender<Result<usize, Diagnostic>>),
    /// Requests a status report.
    Report(oneshot::Sender<Report>),
    /// Writes the peer store immediately and responds when done. Used before the process executes
    /// another program.
    Save(oneshot::Sender<()>),
}

/// A copy of the mesh's status.
#[derive(Debug, Clone)]
pub struct Report {
    /// Members, anchors, addresses, counters.
    pub core: core::Report,
    /// The inbox's drop counters.
    pub inbox: InboxStats,
    /// Gossip's counters, if gossip is enabled.
    pub gossip: Option<gossip::Stats>,
    /// Set while the peer store cannot be written.
    pub disk: Option<Diagnostic>,
}

/// A failure to start the mesh.
#[derive(Debug)]
pub enum Error {
    /// The mesh directory or the peer store is unusable.
    File(FileError),
    /// The thread or its runtime could not be created.
    Thread(io::Error),
    /// The thread could not enter the network namespace.
    EnterNetns(io::Error),
    /// `getrandom` failed.
    Random(io::Error),
}

impl Error {
    /// Returns the code, message and fix.
    pub fn diagnostic(&self) -> Diagnostic {
        match self {
            Error::File(error) => error.diagnostic(),
            Error::Thread(error) => diagnostic!(E_MESH_THREAD::spawn_failed, error),
            Error::EnterNetns(error) => diagnostic!(E_MESH_ENTER, error),
            Error::Random(error) => diagnostic!(E_MESH_RANDOM, error),
        }
    }
}

impl_error!(Error);

impl From<FileError> for Error {
    fn from(error: FileError) -> Self {
        Error::File(error)
    }
}

/// Handle to the running mesh. Dropping it stops the thread, which saves the peer store;
/// [`Mesh::stop`] also waits for that.
pub struct Mesh {
    events: mpsc::Receiver<Event>,
    commands: mpsc::UnboundedSender<Command>,
    exited: oneshot::Receiver<()>,
    thread: JoinHandle<()>,
    replacement: Option<OverlayKey>,
}

/// Loads the peer store and starts the mesh. Returns once the thread has entered the namespace.
pub fn spawn(
    settings: Settings,
    identity: Identity,
    inbox: InboxReceiver,
    send: SendFn,
    enter: EnterNetns,
) -> Result<Mesh, Error> {
    let (store, saved) = load_peer_store(&settings.directory, &settings.cluster)?;
    let boot = random()?;
    let seed = random()?;
    let keys = settings.key.derive(&settings.cluster);
    let gossip = settings.gossip.then(|| run::gossip_settings(&settings));
    let prefixes = settings.prefixes.clone();
    let core = core::Settings {
        cluster: settings.cluster,
        node: settings.node,
        masters: settings.masters,
        operator: settings.operator,
        keys,
        prefixes: settings.prefixes,
        port: settings.port,
        mtu: settings.mtu,
        anchors: settings.anchors,
        endpoints: settings.endpoints,
        restored: settings.restored,
        relay: settings.relay,
    };
    let core = Core::new(core, identity, saved, boot, seed, Instant::now());
    inbox.set_key_ids(&core.key_ids());
    let replacement = core.rotated_key().cloned();
    let (events_tx, events) = mpsc::channel(EVENT_QUEUE_LEN);
    let (commands, commands_rx) = mpsc::unbounded_channel();
    let driver = run::Driver::new(core, prefixes, store, inbox, send, commands_rx, events_tx);
    let (ready_tx, ready_rx) = std::sync::mpsc::channel();
    let (exit_tx, exited) = oneshot::channel();
    let thread = std::thread::Builder::new()
        .name("hepto-mesh".into())
        .spawn(move || {
            // Dropped last, even on panic, which wakes `stop`.
            let _exit_tx = exit_tx;
            let ready = enter().map_err(Error::EnterNetns).and_then(|()| runtime());
            match ready {
                Ok(runtime) => {
                    // Cannot fail: `spawn` is waiting on the receiver.
                    let _ = ready_tx.send(Ok(()));
                    runtime.block_on(driver.run(gossip));
                }
                Err(error) => {
                    let _ = ready_tx.send(Err(error));
                }
            }
        })
        .map_err(Error::Thread)?;
    match ready_rx.recv() {
        Ok(Ok(())) => Ok(Mesh {
            events,
            commands,
            exited,
            thread,
            replacement,
        }),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(Error::Thread(io::Error::other("it exited immediately"))),
    }
}

fn runtime() -> Result<tokio::runtime::Runtime, Error> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // memberlist offloads large frames to the blocking pool; one thread is enough.
    builder
        .enable_all()
        .max_blocking_threads(1)
        .build()
        .map_err(Error::Thread)
}

/// Returns the collision counter for overlay addresses from earlier runs, or 0 if there is none.
/// The overlay link needs it before the mesh starts.
///
/// # Errors
/// Fails if the mesh directory or the peer store is unusable.
pub fn saved_attempt(directory: &Path, cluster: &ClusterName) -> Result<u8, Error> {
    Ok(load_peer_store(directory, cluster)?.1.attempt)
}

/// Whether a mesh has run from this directory before.
pub fn has_peer_store(directory: &Path) -> bool {
    directory.join(peer_store_file::FILE_NAME).exists()
}

/// Loads the peer store. A corrupt one is quarantined; the other nodes repopulate the new one.
fn load_peer_store(
    directory: &Path,
    cluster: &ClusterName,
) -> Result<(PeerStoreFile, Saved), Error> {
    let mut file = PeerStoreFile::open(directory)?;
    let Some(bytes) = file.read()? else {
        return Ok((file, Saved::default()));
    };
    match Saved::decode(&bytes, cluster) {
        Ok(mut saved) => {
            saved.resume(Timestamp::now());
            Ok((file, saved))
        }
        Err(error) => {
            let quarantined = file.quarantine()?;
            let message = text!(peer_store_quarantined, error, path = quarantined.display());
            log!(WARN, error.diagnostic().with_message(message));
            Ok((file, Saved::default()))
        }
    }
}

fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    let mut filled = 0;
    while filled < N {
        match rustix::rand::getrandom(&mut bytes[filled..], rustix::rand::GetRandomFlags::empty()) {
            Ok(count) => filled += count,
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(Error::Random(error.into())),
        }
    }
    Ok(bytes)
}

impl Mesh {
    /// The overlay key at startup, if the operator had rotated an earlier key to it. Later
    /// rotations arrive as [`Event::OverlayKey`].
    pub fn replacement(&self) -> Option<&OverlayKey> {
        self.replacement.as_ref()
    }

    /// Returns `None` once the thread has exited, which without [`Mesh::stop`] means that it
    /// panicked. Cancel-safe.
    pub async fn next_event(&mut self) -> Option<Event> {
        self.events.recv().await
    }

    /// Sends a command. Does nothing if the thread has exited; [`Mesh::next_event`] reports that.
    pub fn command(&self, command: Command) {
        let _ = self.commands.send(command);
    }

    /// Reports a change in the node to the core, in order with other commands.
    pub fn update(&self, update: Update) {
        self.command(Command::Update(update));
    }

    /// Stops the mesh and gossip, saves the peer store and joins the thread.
    pub async fn stop(self) {
        let Mesh {
            events,
            commands,
            exited,
            thread,
            ..
        } = self;
        drop((events, commands));
        // The sender is dropped when the thread exits, normally or by panic.
        let _ = exited.await;
        if thread.join().is_err() {
            log!(ERROR, diagnostic!(E_MESH_THREAD::panicked));
        }
    }
}

#[cfg(test)]
mod tests;
