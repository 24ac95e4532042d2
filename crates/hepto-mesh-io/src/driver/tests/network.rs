//! The test network: one network namespace with every home's public and overlay address on its
//! loopback interface.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use hepto_diagnostic::Code;
use hepto_lab::Namespaces;
use hepto_lab::testing::{self, TIMEOUT, wait_for};
use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::TempDir;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use super::super::*;
use crate::testing::with_timeout;
use hepto_mesh::core::{GossipState, Peer, PeerChange, Session};

const PORT: u16 = 51820;

/// Returns a freshly seeded generator: two homes must not share an identity.
pub(super) fn rng() -> ChaCha20Rng {
    ChaCha20Rng::from_seed(random().unwrap())
}

fn public_address(host: u8) -> SocketAddr {
    (Ipv4Addr::new(198, 51, 100, host), PORT).into()
}

/// The peer tables and sessions of all mock tunnels.
#[derive(Default)]
struct MockTunnels {
    /// Keyed by public address.
    tunnels: BTreeMap<SocketAddr, Tunnel>,
}

#[derive(Default)]
struct Tunnel {
    key: [u8; 32],
    peers: BTreeMap<[u8; 32], Peer>,
    sessions: BTreeMap<[u8; 32], (Instant, SocketAddr)>,
}

impl MockTunnels {
    /// Succeeds if the responder is at `to` and has the initiator in its peer table.
    fn handshake(&mut self, from: SocketAddr, to_key: [u8; 32], to: SocketAddr) {
        let from_key = self.tunnels[&from].key;
        let Some(other) = self.tunnels.get_mut(&to) else {
            return;
        };
        if other.key == to_key && other.peers.contains_key(&from_key) {
            other.sessions.insert(from_key, (Instant::now(), from));
            let own = self
                .tunnels
                .get_mut(&from)
                .expect("the sender has a tunnel");
            own.sessions.insert(to_key, (Instant::now(), to));
        }
    }
}

pub(super) struct Network {
    namespace: Arc<Namespaces>,
    mock: Arc<Mutex<MockTunnels>>,
}

/// The state that a home's main loop has built from mesh events.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    /// Names of the peers that have a session.
    pub sessions: BTreeSet<String>,
    /// Names in the hosts list, in order.
    pub hosts: Vec<String>,
    /// Codes of notices.
    pub notices: BTreeSet<Code>,
}

/// A node: its mesh, its socket and a mock main loop.
pub(super) struct Home {
    name: String,
    directory: TempDir,
    state: watch::Receiver<State>,
    commands: mpsc::UnboundedSender<Command>,
    main: JoinHandle<Mesh>,
    _receive_thread: ReceiveThread,
}

/// Dropping this stops the receive thread, which releases the socket.
struct ReceiveThread(Arc<AtomicBool>, Option<std::thread::JoinHandle<()>>);

impl Drop for ReceiveThread {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        if let Some(thread) = self.1.take() {
            let _ = thread.join();
        }
    }
}

impl Network {
    pub(super) fn new() -> Network {
        Network {
            namespace: Arc::new(Namespaces::private().expect("this test needs root")),
            mock: Arc::default(),
        }
    }

    pub(super) fn enter(&self) -> EnterNetns {
        let namespace = self.namespace.clone();
        Box::new(move || {
            let kind = Some(LinkNameSpaceType::Network);
            Ok(move_into_link_name_space(
                namespace.network().as_fd(),
                kind,
            )?)
        })
    }

    pub(super) fn cluster(&self) -> ClusterName {
        "acides".parse().unwrap()
    }

    pub(super) fn settings(directory: &Path, name: &str, host: u8, anchors: &[u8]) -> Settings {
        let cluster: ClusterName = "acides".parse().unwrap();
        let anchor = |&host: &u8| Anchor {
            host: public_address(host).ip().to_string(),
            port: PORT,
        };
        Settings {
            node: name.parse().unwrap(),
            masters: vec!["mars".parse().unwrap()],
            operator: None,
            key: "abcdefghijklmnopqrstuvwxyz012345".parse().unwrap(),
            port: public_address(host).port(),
            prefixes: Prefixes::new(&cluster, None, "10.44.0.0/16".parse().unwrap()).unwrap(),
            cluster,
            mtu: 1320,
            anchors: anchors.iter().map(anchor).collect(),
            endpoints: Vec::new(),
            restored: 0,
            relay: None,
            directory: directory.join("mesh"),
            gossip: true,
        }
    }

    pub(super) fn home(&self, name: &str, host: u8, anchors: &[u8]) -> Home {
        self.home_in(tempfile::tempdir().unwrap(), name, host, anchors)
    }

    pub(super) fn home_in(&self, directory: TempDir, name: &str, host: u8, anchors: &[u8]) -> Home {
        self.home_with(directory, name, host, anchors, || Ok(()))
    }

    /// Starts a home whose mesh thread runs `after_enter` once it is in the namespace.
    pub(super) fn home_with(
        &self,
        directory: TempDir,
        name: &str,
        host: u8,
        anchors: &[u8],
        after_enter: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> Home {
        let settings = Self::settings(directory.path(), name, host, anchors);
        self.start(directory, settings, host, after_enter)
    }

    /// Starts a home with a different overlay key.
    pub(super) fn home_with_foreign_key(&self, name: &str, host: u8, anchors: &[u8]) -> Home {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = Self::settings(directory.path(), name, host, anchors);
        settings.key = "zyxwvutsrqponmlkjihgfedcba543210".parse().unwrap();
        self.start(directory, settings, host, || Ok(()))
    }

    fn start(
        &self,
        directory: TempDir,
        settings: Settings,
        host: u8,
        after_enter: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> Home {
        let identity =
            Identity::load_or_create(&directory.path().join("identity"), &mut rng()).unwrap();
        let name = settings.node.to_string();
        let overlay = settings.prefixes.overlay_v6(&settings.node, 0);
        let address = public_address(host);
        let bind = || {
            testing::run("ip", &format!("address replace {}/32 dev lo", address.ip()));
            testing::run("ip", &format!("address replace {overlay}/128 dev lo nodad"));
            // A child that another test has just forked may still hold a copy of the previous socket.
            wait_for("a free port", || UdpSocket::bind(address).ok())
        };
        let socket = self.namespace.run(bind).unwrap();
        let key = identity.wireguard_public();
        self.mock.lock().unwrap().tunnels.insert(
            address,
            Tunnel {
                key,
                ..Tunnel::default()
            },
        );
        let (inbox, receiver) = inbox();
        let receive_thread = spawn_receive_thread(
            socket.try_clone().unwrap(),
            inbox,
            address,
            self.mock.clone(),
        );
        let send = move |bytes: &[u8], to: SocketAddr, _: Option<IpAddr>| {
            socket.send_to(bytes, to).map(|_| ())
        };
        let enter = self.enter();
        let enter = move || enter().and_then(|()| after_enter());
        let mesh = spawn(
            settings,
            identity,
            receiver,
            Box::new(send),
            Box::new(enter),
        )
        .unwrap();
        mesh.update(Update::Addresses(vec![address.ip()]));
        let (state_tx, state) = watch::channel(State::default());
        let (commands, commands_rx) = mpsc::unbounded_channel();
        let main = MainLoop {
            mesh,
            address,
            mock: self.mock.clone(),
            state: state_tx,
        };
        Home {
            name,
            directory,
            state,
            commands,
            main: tokio::spawn(main.run(commands_rx)),
            _receive_thread: receive_thread,
        }
    }
}

/// Starts the mock tunnel's receive thread.
fn spawn_receive_thread(
    socket: UdpSocket,
    inbox: Inbox,
    address: SocketAddr,
    mock: Arc<Mutex<MockTunnels>>,
) -> ReceiveThread {
    let read_timeout = Some(Duration::from_millis(50));
    socket.set_read_timeout(read_timeout).unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = stop.clone();
    let thread = std::thread::spawn(move || {
        let mut buffer = [0; 2048];
        while !stopped.load(Ordering::Relaxed) {
            let Ok((length, from)) = socket.recv_from(&mut buffer) else {
                continue;
            };
            let from_peer = mock.lock().unwrap().tunnels[&address]
                .sessions
                .values()
                .any(|(_, at)| *at == from);
            inbox.offer(&buffer[..length], from, Some(address.ip()), from_peer);
        }
    });
    ReceiveThread(stop, Some(thread))
}

/// Handles mesh events in place of hepto-node's main loop.
struct MainLoop {
    mesh: Mesh,
    address: SocketAddr,
    mock: Arc<Mutex<MockTunnels>>,
    state: watch::Sender<State>,
}

impl MainLoop {
    async fn run(mut self, mut commands_rx: mpsc::UnboundedReceiver<Command>) -> Mesh {
        let mut tick = tokio::time::interval(Duration::from_millis(100));
        loop {
            tokio::select! {
                event = self.mesh.next_event() => self.handle_event(event.expect("the mesh's thread panicked")),
                command = commands_rx.recv() => match command {
                    Some(command) => self.mesh.command(command),
                    None => return self.mesh,
                },
                _ = tick.tick() => self.send_sessions(),
            }
        }
    }

    fn mock(&self) -> MutexGuard<'_, MockTunnels> {
        self.mock.lock().unwrap()
    }

    fn handle_event(&mut self, event: Event) {
        let Event::Effect(effect) = event else {
            return;
        };
        let address = self.address;
        match effect {
            Effect::Peer(PeerChange::Set(peer)) => {
                let key = peer.public_key;
                self.mock()
                    .tunnels
                    .get_mut(&address)
                    .unwrap()
                    .peers
                    .insert(key, peer);
                self.mesh.update(Update::PeerReady(key));
            }
            Effect::Peer(PeerChange::Removed { public_key, .. }) => {
                self.mock()
                    .tunnels
                    .get_mut(&address)
                    .unwrap()
                    .peers
                    .remove(&public_key);
            }
            Effect::Handshake {
                public_key,
                endpoint,
            } => self.mock().handshake(address, public_key, endpoint),
            Effect::Hosts(hosts) => self.state.send_modify(|state| {
                state.hosts = hosts.iter().map(|(name, _)| name.to_string()).collect();
            }),
            Effect::Notice(notice) => self.state.send_modify(|state| {
                state.notices.insert(notice.code());
            }),
            Effect::Relay { .. }
            | Effect::SourcePort { .. }
            | Effect::Attempt(_)
            | Effect::ResolveAnchors
            | Effect::Generation(_)
            | Effect::ProbeEgress(_) => {}
        }
    }

    fn send_sessions(&self) {
        let mock = self.mock();
        let tunnel = &mock.tunnels[&self.address];
        let session = |key: &[u8; 32]| {
            let known = tunnel.sessions.get(key);
            Session {
                public_key: *key,
                age: known.map(|(at, _)| at.elapsed()),
                unanswered: None,
                endpoint: known.map(|(_, endpoint)| *endpoint),
                has_pending_traffic: false,
                stale_clock: false,
            }
        };
        self.mesh
            .update(Update::Sessions(tunnel.peers.keys().map(session).collect()));
        let connected = tunnel
            .peers
            .iter()
            .filter(|(key, _)| tunnel.sessions.contains_key(*key));
        let connected: BTreeSet<String> =
            connected.map(|(_, peer)| peer.name.to_string()).collect();
        self.state.send_if_modified(|state| {
            let changed = state.sessions != connected;
            state.sessions = connected;
            changed
        });
    }
}

impl Home {
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(super) fn command(&self, command: Command) {
        self.commands
            .send(command)
            .expect("the main loop is running");
    }

    pub(super) async fn wait_for_state(
        &self,
        description: &str,
        condition: impl Fn(&State) -> bool,
    ) {
        let mut state = self.state.clone();
        let waiting = async {
            state
                .wait_for(|state| condition(state))
                .await
                .expect("the main loop is running");
        };
        if tokio::time::timeout(TIMEOUT, waiting).await.is_err() {
            panic!(
                "{}: not within {TIMEOUT:?}: {description}; {:?}",
                self.name,
                self.state.borrow()
            );
        }
    }

    /// Waits until exactly these peers have a session.
    pub(super) async fn wait_for_sessions(&self, peers: &[&str]) {
        let peers: BTreeSet<String> = peers.iter().map(ToString::to_string).collect();
        self.wait_for_state("sessions", |state| state.sessions == peers)
            .await;
    }

    /// Waits until gossip reports this peer as alive.
    pub(super) async fn wait_for_gossip(&self, peer: &str) {
        let is_alive = |report: &Report| {
            let mut members = report.core.members.iter();
            members
                .any(|member| member.name.as_str() == peer && member.gossip == GossipState::Alive)
        };
        self.wait_for_report("gossip", is_alive).await;
    }

    pub(super) async fn report(&self) -> Report {
        let (reply, report) = oneshot::channel();
        self.command(Command::Report(reply));
        with_timeout("a report", report)
            .await
            .expect("the mesh is running")
    }

    pub(super) async fn wait_for_report(
        &self,
        description: &str,
        condition: impl Fn(&Report) -> bool,
    ) {
        let started = Instant::now();
        loop {
            let report = self.report().await;
            if condition(&report) {
                return;
            }
            assert!(
                started.elapsed() < TIMEOUT,
                "{}: not within {TIMEOUT:?}: {description}; {report:#?}",
                self.name
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Stops the node and returns its directory. As after a crash, the others keep their sessions.
    pub(super) async fn stop(self) -> TempDir {
        let Home {
            directory,
            commands,
            main,
            ..
        } = self;
        drop(commands);
        let mesh = main.await.expect("main does not panic");
        with_timeout("the mesh stops", mesh.stop()).await;
        directory
    }
}
