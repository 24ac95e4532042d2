//! The tunnel as its owner sees it: start, peers, stop.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use zeroize::Zeroizing;

use crate::counter::{Counters, Meter};
use crate::error::Error;
use crate::event_fd::Flag;
use crate::heartbeat::Heartbeats;
use crate::observer::Observer;
use crate::offload::capability::{Capabilities, Offload};
use crate::peer::{Peer, PeerConfig, PeerReport, Timeouts};
use crate::protocol::{HANDSHAKE, HandshakeFilter};
use crate::relay::{Relay, RelayReport, RelayRoute};
use crate::rx::Receiver;
use crate::shared::Shared;
use crate::sink::Sink;
use crate::socket::{Messenger, Socket};
use crate::table::{Entry, Table};
use crate::tun::Tun;
use crate::tx::Sender;

/// How a tunnel is to be.
#[derive(Clone, Debug)]
pub struct Options {
    /// Our WireGuard private key.
    pub private_key: Zeroizing<[u8; 32]>,
    /// The longest silence towards a peer with a session. 25 s keeps the usual NAT and firewall states alive.
    pub keepalive: Duration,
    /// Age at which a session is renewed by the side that started it: WireGuard's REKEY_AFTER_TIME, 120 s. The other
    /// side steps in 30 s later. A session ends at 180 s.
    pub renew_after: Duration,
    /// The offloads that may be used, where the kernel has them.
    pub offload: Offload,
    /// Our own addresses inside the tunnel. From them peers are asked whether they are there, and whether bursts and full packets
    /// arrive. Without one nothing is asked.
    pub addresses: Vec<IpAddr>,
    /// Whether peers are asked if bursts arrive; else that is taken for granted.
    pub try_bursts: bool,
    /// How many bytes a second may pass between peers that reach one another through us; None: any.
    pub relay_limit: Option<u64>,
}

impl Options {
    /// Options with the given key and the usual keepalive.
    pub fn new(private_key: Zeroizing<[u8; 32]>) -> Options {
        Options {
            private_key,
            keepalive: Duration::from_secs(25),
            renew_after: Duration::from_secs(120),
            offload: Offload::ALL,
            addresses: Vec::new(),
            try_bursts: true,
            relay_limit: None,
        }
    }
}

/// How often a farewell is said, since the line may lose one, and how long after one another.
const FAREWELLS: u32 = 3;
const BETWEEN_FAREWELLS: Duration = Duration::from_millis(30);

/// A running tunnel. Dropping it stops it.
pub struct Tunnel {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    /// One change of the table at a time; readers never wait for it.
    change: Mutex<()>,
}

impl Tunnel {
    /// Starts the threads. The tunnel has no peers yet. `sink` is called on the receiving thread.
    ///
    /// # Errors
    /// The kernel refuses a thread or an eventfd.
    pub fn start(options: Options, tun: Tun, socket: Socket, sink: Sink) -> Result<Tunnel, Error> {
        let offload = socket.set_offload(tun.set_offload(options.offload));
        tracing::info!(?offload, "the tunnel starts");
        let shared = Arc::new(Shared {
            tun,
            socket: Arc::new(socket),
            handshake_filter: HandshakeFilter::new(*options.private_key),
            table: ArcSwap::from_pointee(Table::new(Vec::new())),
            relay: Relay::new(options.relay_limit),
            meter: Meter::default(),
            heartbeats: Heartbeats::default(),
            capabilities: Capabilities::new(offload),
            mtu: AtomicUsize::new(0),
            live: ArcSwap::default(),
            timeouts: Timeouts {
                keepalive: options.keepalive,
                renew: options.renew_after,
            },
            addresses: ArcSwap::from_pointee(options.addresses),
            tries_bursts: options.try_bursts,
            stop: Flag::new().map_err(Error::Thread)?,
            changed: Flag::new().map_err(Error::Thread)?,
        });
        shared.look_at_mtu();
        let mut tunnel = Tunnel {
            shared,
            threads: Vec::with_capacity(3),
            change: Mutex::new(()),
        };
        tunnel.spawn("hepto-tx", |shared| Sender::new().run(shared))?;
        tunnel.spawn("hepto-rx", |shared| Receiver::new(sink).run(shared))?;
        tunnel.spawn("hepto-timer", crate::timer::run)?;
        Ok(tunnel)
    }

    fn spawn(
        &mut self,
        name: &'static str,
        body: impl FnOnce(&Shared) + Send + 'static,
    ) -> Result<(), Error> {
        let shared = Arc::clone(&self.shared);
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                let _guard = AbortOnPanic(name);
                body(&shared);
            })
            .map_err(Error::Thread)?;
        self.threads.push(thread);
        Ok(())
    }

    /// Adds a peer, or changes what differs of one that is there. Its session and the endpoint that it was heard from
    /// survive, but for a new preshared key, which takes a new session.
    pub fn set_peer(&self, config: PeerConfig) {
        // The interface may have got its MTU since the last tick, and the first packet may leave before the next one.
        self.shared.look_at_mtu();
        self.change(|table| {
            let mut entries = table.entries().to_vec();
            let Some(place) = table.keyed(&config.public_key) else {
                let peer = Arc::new(Peer::new(
                    &self.shared.handshake_filter,
                    &config,
                    table.free_index(),
                ));
                entries.push(Entry {
                    peer,
                    allowed_ips: config.allowed_ips,
                });
                return Some(entries);
            };
            let mut entry = entries.remove(place as usize);
            if !entry.peer.has_preshared_key(&config.preshared_key) {
                let renewed = Peer::new(&self.shared.handshake_filter, &config, table.free_index());
                renewed.inherit(&entry.peer);
                entry.peer = Arc::new(renewed);
            } else if entry.allowed_ips == config.allowed_ips {
                if let Some(remote) = config.endpoint {
                    entry.peer.suggest(remote);
                }
                return None;
            }
            if let Some(remote) = config.endpoint {
                entry.peer.suggest(remote);
            }
            // At the end: a network that another peer has too is now this one's.
            entries.push(Entry {
                allowed_ips: config.allowed_ips,
                ..entry
            });
            Some(entries)
        });
        let table = self.shared.table.load();
        let find_peer = |key: &[u8; 32]| Some(Arc::clone(table.peer(table.keyed(key)?)));
        self.shared.relay.activate(find_peer, Instant::now());
    }

    /// Removes a peer with its session. Nothing happens when there is none.
    pub fn remove_peer(&self, public_key: &[u8; 32]) {
        self.shared.relay.forget(public_key);
        self.change(|table| {
            let place = table.keyed(public_key)?;
            let mut entries = table.entries().to_vec();
            entries.remove(place as usize);
            Some(entries)
        });
    }

    fn change(&self, change: impl FnOnce(&Table) -> Option<Vec<Entry>>) {
        let _one_at_a_time = self.change.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(entries) = change(&self.shared.table.load()) {
            self.shared.table.store(Arc::new(Table::new(entries)));
        }
    }

    /// Sends an initiation to `endpoint`, and repeats it there each 5 s for 90 s until the peer answers. At most one a
    /// second and peer. False when it came too soon, when the peer is unknown, or when the kernel did not take it (no
    /// route, say).
    pub fn handshake(&self, public_key: &[u8; 32], endpoint: SocketAddr) -> bool {
        let table = self.shared.table.load();
        let Some(slot) = table.keyed(public_key) else {
            return false;
        };
        let mut out = [0; HANDSHAKE];
        let Some((length, to)) = table.peer(slot).force(endpoint, Instant::now(), &mut out) else {
            return false;
        };
        self.shared.socket.try_send(&out[..length], &to).is_ok()
    }

    /// Lets two peers reach one another through us, until neither has for three minutes. Each has to take our address for the
    /// other's, by [`handshake`](Tunnel::handshake). False when one of them is unknown.
    pub fn relay(&self, between: [&[u8; 32]; 2]) -> bool {
        let table = self.shared.table.load();
        let [Some(one), Some(other)] = between.map(|public_key| table.keyed(public_key)) else {
            return false;
        };
        let (one, other) = (table.peer(one), table.peer(other));
        self.shared.relay.permit(one, other, Instant::now());
        true
    }

    /// Who reaches whom through us.
    pub fn relayed(&self) -> Vec<RelayReport> {
        self.shared.relay.report()
    }

    /// The relayed pairs, for the tunnel that replaces this one.
    pub fn relay_routes(&self) -> Vec<RelayRoute> {
        self.shared.relay.routes()
    }

    /// Resumes relaying for the pairs of an earlier tunnel, each as soon as both of its ends are peers. The ends keep their session
    /// with each other. Call it before the first [`set_peer`](Tunnel::set_peer).
    pub fn restore_relay_routes(&self, routes: Vec<RelayRoute>) {
        self.shared.relay.restore(routes, Instant::now());
    }

    /// Every peer, in no particular order.
    pub fn peers(&self) -> Vec<PeerReport> {
        let now = Instant::now();
        self.shared
            .table
            .load()
            .entries()
            .iter()
            .map(|entry| entry.peer.report(now))
            .collect()
    }

    /// Looks at the tunnel from elsewhere.
    pub fn observer(&self) -> Observer {
        Observer(Arc::downgrade(&self.shared))
    }

    /// Counters of the whole tunnel since its start.
    pub fn counters(&self) -> Counters {
        self.shared.meter.read()
    }

    /// The threads by their names, each with its rounds so far. One whose number stands still for more than a second or
    /// two hangs, or gets no processor.
    pub fn heartbeats(&self) -> [(&'static str, u64); 3] {
        let heartbeats = &self.shared.heartbeats;
        [
            ("hepto-tx", heartbeats.tx.read()),
            ("hepto-rx", heartbeats.rx.read()),
            ("hepto-timer", heartbeats.timer.read()),
        ]
    }

    /// The offloads in use. One that the kernel refuses under way is given up.
    pub fn offload(&self) -> Offload {
        self.shared.capabilities.read()
    }

    /// A descriptor (an eventfd: read eight bytes to clear it) that becomes readable when [`peers`](Tunnel::peers) has
    /// news that should not wait: a session came or went, traffic waits for one, an initiation was refused for its time
    /// stamp.
    ///
    /// # Errors
    /// No descriptor is left.
    pub fn changed(&self) -> io::Result<OwnedFd> {
        self.shared.changed.as_fd().try_clone_to_owned()
    }

    /// Sends datagrams of the caller's own on the tunnel's socket.
    pub fn messenger(&self) -> Messenger {
        Messenger(Arc::clone(&self.shared.socket))
    }

    /// The tunnel's UDP port.
    pub fn port(&self) -> u16 {
        self.shared.socket.port()
    }

    /// Speaks from `socket` from now on, in place of the one before. It is to be bound to the uplink then
    /// ([`set_uplink`](Tunnel::set_uplink)).
    ///
    /// # Errors
    /// The kernel's.
    pub fn set_socket(&self, socket: &Socket) -> io::Result<()> {
        socket.set_offload(self.shared.capabilities.read());
        self.shared.socket.become_other(socket)
    }

    /// Binds the socket to a link, or to none, and says so as [`moved`](Tunnel::moved) does.
    ///
    /// # Errors
    /// No CAP_NET_RAW. A link that does not exist is no error to the kernel: the socket is then mute until it is bound
    /// anew.
    pub fn set_uplink(&self, ifindex: Option<u32>) -> io::Result<()> {
        self.shared.socket.bind_uplink(ifindex)?;
        self.moved();
        Ok(())
    }

    /// Our addresses have changed: forgets which of them peers spoke to, and sends a keepalive to every peer with a
    /// session, so that a peer that only sends to us learns where to. To be called after each change; without it, a
    /// silent node is found again at its next keepalive.
    pub fn moved(&self) {
        self.shared.capabilities.forget_way();
        let mut out = [0; HANDSHAKE];
        for entry in self.shared.table.load().entries() {
            entry.peer.unbind(None);
            entry.peer.lock().forget_way();
            if let Some((length, to)) = entry.peer.keepalive(&mut out) {
                // No way there yet: the next keepalive, or the next call of this, tries again.
                let _ = self.shared.socket.try_send(&out[..length], &to);
            }
        }
    }

    /// Our own addresses inside the tunnel are others now.
    pub fn set_addresses(&self, addresses: Vec<IpAddr>) {
        self.shared.addresses.store(Arc::new(addresses));
    }

    /// Tells all peers that this tunnel ends, so that they need not find out. To be called last, since a handshake after it
    /// would make a session again. It takes a tenth of a second where there is anyone to tell.
    pub fn say_farewell(&self) {
        let mut out = [0; HANDSHAKE];
        for _ in 0..FAREWELLS {
            let table = self.shared.table.load();
            let said = table.entries().iter().filter(|entry| {
                let farewell = entry.peer.farewell(&mut out);
                farewell.is_some_and(|(length, to)| {
                    self.shared.socket.try_send(&out[..length], &to).is_ok()
                })
            });
            if said.count() == 0 {
                return;
            }
            std::thread::sleep(BETWEEN_FAREWELLS);
        }
    }

    /// Ends the threads and waits for them. The TUN interface stays, as it is persistent; the socket closes when the
    /// last [`Messenger`] is gone.
    pub fn stop(self) {
        drop(self);
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.shared.stop.raise();
        for thread in self.threads.drain(..) {
            // It cannot have panicked: that would have ended the process.
            let _ = thread.join();
        }
    }
}

/// Ends the process when a thread of the tunnel panics: a node that looks alive and carries nothing is worse than one
/// that its supervisor starts again.
struct AbortOnPanic(&'static str);

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(
                code = "E-TUNNEL-THREAD",
                fix = "report its log: hepto-node diagnose",
                thread = self.0,
                "a tunnel thread panicked: the process ends, so that it is started again"
            );
            // The log may not reach anyone any more.
            eprintln!("hepto-tunnel: thread {} panicked; aborting", self.0);
            std::process::abort();
        }
    }
}
