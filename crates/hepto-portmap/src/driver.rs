//! Runs the core on the thread `hepto-port`, in the node's network namespace. Only this thread
//! blocks on the router.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use hepto_base::sync::Wakeup;
use hepto_diagnostic::{diagnostic, log};
use tokio::sync::{oneshot, watch};

use crate::core::{Request, Step};
use crate::mapping::{MapResult, Mapping, Outcome, Route, is_public};
use crate::pcp::Nonce;
use crate::port_set::{PortSet, WebOutcome};
use crate::protocol::Protocol;
use crate::udp::Shutdown;
use crate::upnp::Upnp;
use crate::{announcement, nat_pmp, pcp, store};

/// Time that a stop waits for a slow router: for a request in progress, then for the deletion.
/// Remaining mappings expire with their lease.
const STOP_TIMEOUT: Duration = Duration::from_secs(12);
/// Limit for a node's public IPv6 addresses that get a pinhole.
const MAX_IPV6_ADDRESSES: usize = 4;

/// Configuration that is fixed for the lifetime of a [`PortMapper`].
pub struct Settings {
    /// The internal UDP port to map.
    pub port: u16,
    /// Whether to map it. If not, mappings from an earlier run are deleted.
    pub enabled: bool,
    /// Whether to map TCP ports 80 and 443 too.
    pub web: bool,
    /// The description in the router's mapping table: [`crate::DESCRIPTION_PREFIX`], then letters,
    /// digits, dots and hyphens.
    pub name: String,
    /// The PCP nonce. Must be stable for a node, and secret.
    pub nonce: Nonce,
    /// File that stores the mappings; `None` if no later process needs them.
    pub file: Option<PathBuf>,
}

/// Moves the calling thread into the node's network namespace.
pub type EnterNetns = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// The node's addresses and routers in the home's network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Uplink {
    /// The uplink's usable addresses.
    pub own: Vec<IpAddr>,
    /// The default routers, in order of preference.
    pub routers: Vec<IpAddr>,
    /// The uplink's interface index.
    pub link: u32,
    /// The web ports at these addresses do not lead to the node. Mapping them would publish another
    /// program.
    pub is_web_blocked: bool,
}

enum Command {
    Uplink(Uplink),
    RetryNow,
    Stop(oneshot::Sender<()>),
    /// Exit, and keep the mappings.
    Detach,
}

/// The state that the thread publishes.
#[derive(Debug, Default, PartialEq, Eq)]
struct Status {
    outcomes: Vec<Outcome>,
    web_outcomes: Vec<WebOutcome>,
    /// The uplink is known and no request is due.
    idle: bool,
}

/// Handle to the port mapping thread. Dropping it stops the thread but keeps the mappings for the
/// next process.
#[derive(Debug)]
pub struct PortMapper {
    commands: Sender<Command>,
    wakeup: Arc<Wakeup>,
    status: watch::Receiver<Status>,
    uplink: Uplink,
    shutdown: Arc<Shutdown>,
}

impl PortMapper {
    /// Starts the thread, or returns `None` if there is nothing to do. No request is sent before
    /// [`PortMapper::set_uplink`] is called.
    ///
    /// # Errors
    /// Fails if the thread or its eventfd cannot be created.
    pub fn start(settings: Settings, enter: EnterNetns) -> io::Result<Option<PortMapper>> {
        let inherited = settings
            .file
            .as_deref()
            .map(store::load)
            .unwrap_or_default();
        if !settings.enabled && inherited.is_empty() {
            return Ok(None);
        }
        let (commands, receiver) = channel();
        let wakeup = Arc::new(Wakeup::new()?);
        let (sender, status) = watch::channel(Status::default());
        let shutdown = Arc::new(Shutdown::default());
        let worker = Worker {
            ports: PortSet::new(
                settings.port,
                settings.enabled,
                settings.enabled && settings.web,
                &inherited,
            ),
            nonce: settings.nonce,
            upnp: Upnp::new(settings.name),
            shutdown: shutdown.clone(),
            wakeup: wakeup.clone(),
            ipv4: None,
            file: settings.file,
            saved: inherited,
            has_uplink: false,
            status: sender,
        };
        let run = move || match enter() {
            Ok(()) => worker.run(&receiver),
            Err(error) => log!(WARN, diagnostic!(W_PORT_ENTER), %error),
        };
        thread::Builder::new()
            .name("hepto-port".into())
            .spawn(run)?;
        Ok(Some(PortMapper {
            commands,
            wakeup,
            status,
            uplink: Uplink::default(),
            shutdown,
        }))
    }

    /// Updates the uplink. Does nothing if it is unchanged.
    pub fn set_uplink(&mut self, uplink: Uplink) {
        if self.uplink != uplink {
            self.uplink.clone_from(&uplink);
            self.send_command(Command::Uplink(uplink));
        }
    }

    /// Requests all mappings again immediately. Call after the connection was interrupted.
    pub fn retry_now(&self) {
        self.send_command(Command::RetryNow);
    }

    /// Waits until the status changes. Cancel-safe.
    pub async fn changed(&mut self) {
        if self.status.changed().await.is_err() {
            // The thread has finished its work and exited.
            std::future::pending().await
        }
    }

    /// Returns the status of the mesh's port on each route.
    pub fn outcomes(&self) -> Vec<Outcome> {
        self.status.borrow().outcomes.clone()
    }

    /// Returns the status of the web ports on each route. Port 443 has no entry for a route on
    /// which port 80 is unavailable.
    pub fn web_outcomes(&self) -> Vec<WebOutcome> {
        self.status.borrow().web_outcomes.clone()
    }

    /// Waits until all due requests have finished. Cancel-safe.
    pub async fn wait_idle(&mut self) {
        while !self.status.borrow().idle {
            self.changed().await;
        }
    }

    /// Deletes all mappings, as far as the router responds within the timeout.
    pub async fn stop(self) {
        let (done, done_rx) = oneshot::channel();
        self.shutdown.request();
        self.send_command(Command::Stop(done));
        let _ = tokio::time::timeout(STOP_TIMEOUT, done_rx).await;
    }

    fn send_command(&self, command: Command) {
        // A thread that has exited had nothing left to do.
        let _ = self.commands.send(command);
        self.wakeup.wake();
    }
}

impl Drop for PortMapper {
    fn drop(&mut self) {
        self.send_command(Command::Detach);
    }
}

struct Worker {
    ports: PortSet,
    nonce: Nonce,
    upnp: Upnp,
    shutdown: Arc<Shutdown>,
    wakeup: Arc<Wakeup>,
    /// The route used for UPnP discovery.
    ipv4: Option<Route>,
    file: Option<PathBuf>,
    /// The current content of `file`.
    saved: Vec<Mapping>,
    /// Whether an uplink has been set.
    has_uplink: bool,
    status: watch::Sender<Status>,
}

impl Worker {
    fn run(mut self, commands: &Receiver<Command>) {
        let announcements = announcement::listen()
            .inspect_err(
                |error| tracing::debug!(%error, "cannot receive the router's announcements"),
            )
            .ok();
        loop {
            let step = self.ports.next_step(Instant::now());
            self.publish(matches!(step, Step::Wait(_)) && self.has_uplink);
            match step {
                Step::Request(request) => {
                    let result = self.request(&request);
                    self.ports.handle_result(&request, result, Instant::now());
                }
                Step::Delete(mapping) => {
                    let acknowledged = self.delete(&mapping, true);
                    self.ports
                        .handle_delete_result(mapping, acknowledged, Instant::now());
                }
                Step::Wait(_) if self.ports.is_done() => return,
                Step::Wait(until) => self.wait(until, announcements.as_ref()),
            }
            for command in commands.try_iter() {
                match command {
                    Command::Uplink(uplink) => {
                        let routes = routes(&uplink);
                        self.has_uplink = true;
                        self.ipv4 = routes.iter().find(|route| route.own.is_ipv4()).copied();
                        self.ports
                            .set_routes(routes, uplink.is_web_blocked, Instant::now());
                    }
                    Command::RetryNow => self.ports.retry_now(Instant::now()),
                    Command::Stop(done) => {
                        for mapping in self.ports.mappings() {
                            self.delete(&mapping, true);
                        }
                        for mapping in self.ports.unconfirmed() {
                            self.delete(&mapping, false);
                        }
                        // The file's directory is removed next.
                        let _ = self.save(&[]);
                        let _ = done.send(());
                        return;
                    }
                    Command::Detach => return,
                }
            }
        }
    }

    /// Waits for a command, a message from the router, or `until`.
    fn wait(&mut self, until: Option<Instant>, announcements: Option<&UdpSocket>) {
        let sockets = [announcements.map(AsFd::as_fd), self.upnp.search_socket()];
        let sockets: Vec<_> = sockets.into_iter().flatten().collect();
        let timeout = until.map(|until| until.saturating_duration_since(Instant::now()));
        self.wakeup.wait(&sockets, timeout);
        let router = self.ipv4.map(|route| route.router);
        let announced = announcements.is_some_and(|socket| announcement::received(socket, router));
        if self.upnp.receive_late_response() || announced {
            self.ports.announced(Instant::now());
        }
    }

    fn save(&self, mappings: &[Mapping]) -> io::Result<()> {
        let file = self.file.as_deref();
        file.map_or(Ok(()), |file| store::save(file, mappings))
    }

    /// Saves changed mappings for the next process and publishes the status.
    fn publish(&mut self, idle: bool) {
        let mappings = self.ports.mappings();
        if mappings != self.saved {
            let written = self.save(&mappings);
            // If /run is full, the next process requests new mappings, and unwanted ones expire
            // with their lease.
            if let Err(error) = written {
                tracing::debug!(%error, "cannot record the port mappings");
            }
            self.saved = mappings;
        }
        let now = Status {
            outcomes: self.ports.mesh_outcomes(),
            web_outcomes: self.ports.web_outcomes(),
            idle,
        };
        self.status.send_if_modified(|status| {
            let changed = *status != now;
            *status = now;
            changed
        });
    }

    /// Dispatches a request to its protocol.
    fn request(&mut self, request: &Request) -> MapResult {
        let route = &request.route;
        match request.protocol {
            // There is no time left to create a mapping.
            _ if self.shutdown.is_requested() => MapResult::Unsupported,
            Protocol::Pcp => match pcp::map(request, &self.nonce, &self.shutdown) {
                refusal @ (MapResult::Refused(_) | MapResult::Unavailable(_))
                    if route.own.is_ipv4() =>
                {
                    nat_pmp::explain_refusal(route, &self.shutdown).unwrap_or(refusal)
                }
                result => result,
            },
            Protocol::NatPmp => nat_pmp::map(request, &self.shutdown),
            Protocol::Upnp => self.upnp.map(request, self.ipv4.as_ref(), &self.shutdown),
        }
    }

    /// Returns whether the router responded.
    fn delete(&mut self, mapping: &Mapping, confirmed: bool) -> bool {
        let ipv4 = self.ipv4.as_ref();
        match mapping.protocol {
            Protocol::Pcp => pcp::unmap(mapping, &self.nonce, &self.shutdown),
            Protocol::NatPmp => nat_pmp::unmap(mapping, &self.shutdown),
            Protocol::Upnp => self.upnp.unmap(mapping, confirmed, ipv4, &self.shutdown),
        }
    }
}

/// Returns the routes that need a mapping: for IPv4, the kernel's source address towards the router
/// if it is private; for IPv6, each public address.
fn routes(uplink: &Uplink) -> Vec<Route> {
    let router = |v6| uplink.routers.iter().copied().find(|ip| ip.is_ipv6() == v6);
    let route = |own, router| Route {
        own,
        router,
        link: uplink.link,
    };
    let ipv4 = router(false).and_then(|router| {
        // A hosted server has a public address and no NAT, and a search would only alarm its
        // neighbours.
        let own =
            source_address(router).filter(|own| uplink.own.contains(own) && !is_public(*own))?;
        Some(route(own, router))
    });
    let public = uplink
        .own
        .iter()
        .filter(|own| own.is_ipv6() && is_public(**own));
    let ipv6 = router(true)
        .into_iter()
        .flat_map(|router| public.clone().map(move |own| route(*own, router)));
    ipv4.into_iter()
        .chain(ipv6.take(MAX_IPV6_ADDRESSES))
        .collect()
}

/// Returns the kernel's source address for packets to `router`, without sending any.
fn source_address(router: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((router, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests;
