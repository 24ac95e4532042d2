//! The core at work, on the thread `hepto-port` inside the node's network namespace: it alone waits for the router.
//!
//! What is open lies in a file, so that the next program, after a reload or a crash, renews or closes it.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fs;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread;
use std::time::{Duration, Instant};

use hepto_base::atomic_file;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::{oneshot, watch};

use crate::core::{Answer, Core, Mapping, Outcome, Protocol, Step, Way, is_public};
use crate::pcp::Nonce;
use crate::udp::{Attempts, Ending};
use crate::upnp::Upnp;
use crate::{announcement, nat_pmp, pcp};

/// How long a stop waits for a slow router: for a request in progress, then for the deletion. What is not deleted by then closes
/// with its lease.
const STOP: Duration = Duration::from_secs(12);
/// Public IPv6 addresses of one node that are let in.
const ADDRESSES: usize = 4;

/// What the thread is told once.
pub struct Settings {
    /// The node's port.
    pub port: u16,
    /// Whether it is to be opened. If not, what an earlier run has left open is closed.
    pub wanted: bool,
    /// The node's name in the router's list: letters, digits, dots and hyphens.
    pub name: String,
    /// Always the same for one node, and nobody else's to know.
    pub nonce: Nonce,
    /// Where it is noted what is open; none where no other program will follow.
    pub file: Option<PathBuf>,
}

/// Puts the calling thread into the node's network namespace.
pub type Enter = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// Where the node stands in its home's network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Place {
    /// The uplink's usable addresses.
    pub own: Vec<IpAddr>,
    /// The default routers, the preferred ones first.
    pub routers: Vec<IpAddr>,
    /// The uplink's index.
    pub link: u32,
}

enum Command {
    Place(Place),
    AskAgain,
    Close(oneshot::Sender<()>),
}

/// What the thread has told.
#[derive(Debug, Default, PartialEq, Eq)]
struct Told {
    outcomes: Vec<Outcome>,
    /// It knows where the node stands, and nobody is left to be asked at the moment.
    resting: bool,
}

/// The thread that keeps the port open. Dropped, it ends and leaves the port open, for the next program.
#[derive(Debug)]
pub struct PortMapper {
    commands: Sender<Command>,
    /// Wakes the thread by a byte for each command, and by its end of file.
    wake: UnixStream,
    told: watch::Receiver<Told>,
    place: Place,
    ending: Arc<Ending>,
}

impl PortMapper {
    /// Starts the thread; none where there is nothing to do. It asks nobody before it is told where the node stands.
    ///
    /// # Errors
    /// When the kernel gives no thread.
    pub fn start(settings: Settings, enter: Enter) -> io::Result<Option<PortMapper>> {
        let before = settings.file.as_deref().map(read).unwrap_or_default();
        if !settings.wanted && before.is_empty() {
            return Ok(None);
        }
        let (commands, receiver) = channel();
        let (wake, woken) = UnixStream::pair()?;
        wake.set_nonblocking(true)?;
        woken.set_nonblocking(true)?;
        let (sender, told) = watch::channel(Told::default());
        let ending = Arc::new(Ending::default());
        let worker = Worker {
            core: Core::new(settings.port, settings.wanted, before.clone()),
            asker: Asker {
                port: settings.port,
                nonce: settings.nonce,
                upnp: Upnp::new(settings.name),
                ending: ending.clone(),
            },
            ipv4: None,
            file: settings.file,
            noted: before,
            placed: false,
            told: sender,
        };
        let run = move || match enter() {
            Ok(()) => worker.run(&receiver, &woken),
            Err(error) => {
                tracing::warn!(code = "W-PORT-ENTER", fix = "run hepto-node as root", %error, "the router cannot be asked to open the port");
            }
        };
        thread::Builder::new()
            .name("hepto-port".into())
            .spawn(run)?;
        Ok(Some(PortMapper {
            commands,
            wake,
            told,
            place: Place::default(),
            ending,
        }))
    }

    /// Tells where the node stands now. Costs nothing while that stays.
    pub fn set_place(&mut self, place: Place) {
        if self.place != place {
            self.place.clone_from(&place);
            self.tell(Command::Place(place));
        }
    }

    /// Has the router asked again at once: the line was interrupted.
    pub fn ask_again(&self) {
        self.tell(Command::AskAgain);
    }

    /// Waits until something has changed. Cancel-safe.
    pub async fn changed(&mut self) {
        if self.told.changed().await.is_err() {
            // The thread has done all that it had to.
            std::future::pending().await
        }
    }

    /// What has become of each address.
    pub fn outcomes(&self) -> Vec<Outcome> {
        self.told.borrow().outcomes.clone()
    }

    /// Waits until everyone was asked who may open the port. Cancel-safe.
    pub async fn rested(&mut self) {
        while !self.told.borrow().resting {
            self.changed().await;
        }
    }

    /// Gives back what is open, as far as the router answers soon.
    pub async fn stop(self) {
        let (done, is_done) = oneshot::channel();
        self.ending.begin();
        self.tell(Command::Close(done));
        let _ = tokio::time::timeout(STOP, is_done).await;
    }

    fn tell(&self, command: Command) {
        // A thread that has ended had nothing left to do.
        let _ = self.commands.send(command);
        let _ = (&self.wake).write(&[0]);
    }
}

struct Worker {
    core: Core,
    asker: Asker,
    /// The way by which a router is searched for by UPnP.
    ipv4: Option<Way>,
    file: Option<PathBuf>,
    /// What the file says.
    noted: Vec<Mapping>,
    /// Whether it is known where the node stands.
    placed: bool,
    told: watch::Sender<Told>,
}

impl Worker {
    fn run(mut self, commands: &Receiver<Command>, woken: &UnixStream) {
        let announcements = announcement::listen()
            .inspect_err(
                |error| tracing::debug!(%error, "the router's announcements are not received"),
            )
            .ok();
        loop {
            let step = self.core.next(Instant::now());
            self.tell(matches!(step, Step::Wait(_)) && self.placed);
            match step {
                Step::Ask {
                    way,
                    protocol,
                    external_port,
                    long_timeout,
                } => {
                    let attempts = if long_timeout {
                        Attempts::Many
                    } else {
                        Attempts::Few
                    };
                    let answer =
                        self.asker
                            .ask(&way, self.ipv4.as_ref(), protocol, external_port, attempts);
                    self.core.answered(way, protocol, answer, Instant::now());
                }
                Step::GiveBack(mapping) => {
                    let heard = self.asker.give_back(&mapping, true, self.ipv4.as_ref());
                    self.core.gave_back(mapping, heard, Instant::now());
                }
                Step::Wait(_) if self.core.is_done() => return,
                Step::Wait(until) => self.wait(until, woken, announcements.as_ref()),
            }
            let command = match commands.try_recv() {
                Ok(command) => Some(command),
                Err(TryRecvError::Empty) => None,
                Err(TryRecvError::Disconnected) => return,
            };
            match command {
                Some(Command::Place(place)) => {
                    let ways = ways(&place);
                    self.placed = true;
                    self.ipv4 = ways.iter().find(|way| way.own.is_ipv4()).copied();
                    self.core.set_ways(&ways, Instant::now());
                }
                Some(Command::AskAgain) => self.core.ask_again(Instant::now()),
                Some(Command::Close(done)) => {
                    for mapping in self.core.mappings() {
                        self.asker.give_back(&mapping, true, self.ipv4.as_ref());
                    }
                    for mapping in self.core.unconfirmed() {
                        self.asker.give_back(&mapping, false, self.ipv4.as_ref());
                    }
                    // The folder that it lies in is the next to go.
                    let _ = self.save(&[]);
                    let _ = done.send(());
                    return;
                }
                None => {}
            }
        }
    }

    /// Waits for a command, a message from the router, or `until`.
    fn wait(
        &mut self,
        until: Option<Instant>,
        mut woken: &UnixStream,
        announcements: Option<&UdpSocket>,
    ) {
        let sockets = [
            Some(woken.as_fd()),
            announcements.map(AsFd::as_fd),
            self.asker.upnp.search_socket(),
        ];
        let sockets = sockets.into_iter().flatten();
        let mut watched: Vec<_> = sockets
            .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))
            .collect();
        let timeout = until.and_then(|until| {
            Timespec::try_from(until.saturating_duration_since(Instant::now())).ok()
        });
        // After an interruption the caller polls again.
        let _ = poll(&mut watched, timeout.as_ref());
        // One byte at a time, since the caller takes one command at a time.
        let _ = woken.read(&mut [0]);
        let router = self.ipv4.map(|way| way.router);
        let announced = announcements.is_some_and(|socket| announcement::received(socket, router));
        if self.asker.upnp.receive_late_response() || announced {
            self.core.announced(Instant::now());
        }
    }

    fn save(&self, mappings: &[Mapping]) -> io::Result<()> {
        match (&self.file, mappings) {
            (None, _) => Ok(()),
            (Some(file), []) => atomic_file::remove(file),
            (Some(file), mappings) => {
                atomic_file::write(file, 0o600, &serde_json::to_vec(mappings)?)
            }
        }
    }

    /// Tells the node and the next program what has changed.
    fn tell(&mut self, resting: bool) {
        let mappings = self.core.mappings();
        if mappings != self.noted {
            let written = self.save(&mappings);
            // With a full /run the next program asks anew, and what it does not want closes with its lease.
            if let Err(error) = written {
                tracing::debug!(%error, "it cannot be noted which ports are open");
            }
            self.noted = mappings;
        }
        let outcomes = self.core.outcomes();
        self.told.send_if_modified(|told| {
            let now = Told { outcomes, resting };
            let changed = *told != now;
            *told = now;
            changed
        });
    }
}

/// What an earlier run has left open; nothing where that cannot be read.
fn read(file: &Path) -> Vec<Mapping> {
    let text = fs::read(file).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// Speaks the three protocols.
struct Asker {
    port: u16,
    nonce: Nonce,
    upnp: Upnp,
    ending: Arc<Ending>,
}

impl Asker {
    fn ask(
        &mut self,
        way: &Way,
        ipv4: Option<&Way>,
        protocol: Protocol,
        external: u16,
        attempts: Attempts,
    ) -> Answer {
        match protocol {
            // There is no time left to open anything.
            _ if self.ending.has_begun() => Answer::Silent,
            Protocol::Pcp => match pcp::open(
                way,
                &self.nonce,
                self.port,
                external,
                attempts,
                &self.ending,
            ) {
                refusal @ Answer::Refused(_) if way.own.is_ipv4() => {
                    nat_pmp::explain_refusal(way, &self.ending).unwrap_or(refusal)
                }
                answer => answer,
            },
            Protocol::NatPmp => nat_pmp::open(way, self.port, external, attempts, &self.ending),
            Protocol::Upnp => self.upnp.open(way, ipv4, self.port, external, &self.ending),
        }
    }

    /// Whether the router has heard it.
    fn give_back(&mut self, mapping: &Mapping, confirmed: bool, ipv4: Option<&Way>) -> bool {
        match mapping.protocol {
            Protocol::Pcp => pcp::close(mapping, &self.nonce, &self.ending),
            Protocol::NatPmp => nat_pmp::close(mapping, &self.ending),
            Protocol::Upnp => self.upnp.close(mapping, confirmed, ipv4, &self.ending),
        }
    }
}

/// The ways by which strangers come in: by IPv4 from the router to the address that the kernel takes towards it, if it is a private
/// one; by IPv6 to each public address.
fn ways(place: &Place) -> Vec<Way> {
    let router = |v6| place.routers.iter().copied().find(|it| it.is_ipv6() == v6);
    let way = |own, router| Way {
        own,
        router,
        link: place.link,
    };
    let ipv4 = router(false).and_then(|router| {
        // A rented server has a public one. There is no NAT to ask, and neighbours that a search would only alarm.
        let own = source(router).filter(|own| place.own.contains(own) && !is_public(*own))?;
        Some(way(own, router))
    });
    let public = place
        .own
        .iter()
        .filter(|own| own.is_ipv6() && is_public(**own));
    let ipv6 = router(true)
        .into_iter()
        .flat_map(|router| public.clone().map(move |own| way(*own, router)));
    ipv4.into_iter().chain(ipv6.take(ADDRESSES)).collect()
}

/// The address from which packets to `router` leave. Nothing is sent.
fn source(router: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((router, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests;
