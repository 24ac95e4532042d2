//! The handlers of a node, and the checks that a request passes before it reaches one.

mod listener;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use hepto_base::name::NodeName;
use hepto_base::sync::{Wakeup, lock};
use hepto_diagnostic::Diagnostic;

use crate::access::{Callers, Firewall, Rule};
use crate::envelope::{self, Envelope};
use crate::error::NO_FIREWALL;
use crate::{
    Cancel, Connection, DATAGRAM_PORT, Error, Members, Reason, Rejection, Request, compat,
};

/// A request of this size is always read, so that its sender learns why it is rejected.
const MIN_REQUEST_LIMIT: usize = 64 << 10;

type StreamHandler = dyn Fn(&mut Call, &Envelope) -> Result<(), Error> + Send + Sync;
type DatagramHandler = dyn Fn(NodeName, &Envelope) -> Result<(), Error> + Send + Sync;
type Handlers<H> = Mutex<BTreeMap<&'static str, (Rule, Arc<H>)>>;

/// A request that is being served, on a thread of its own in the node's network namespace.
pub struct Call {
    /// The authenticated caller.
    pub peer: NodeName,
    /// Closes the connection. It is cancelled when the service stops.
    pub cancel: Cancel,
    /// For keepalives, and for the stream after the response.
    pub connection: Connection,
}

impl Connection {
    /// Sends the response to a request that opens a stream.
    pub fn respond<R: Request>(&mut self, response: &R::Response) -> Result<(), Error> {
        let key = compat::response_key(R::RULE).unwrap_or(R::RULE.name);
        self.send_first(R::RULE, key, response)
    }
}

/// The request service of a running node. It listens only on the ports that have a handler.
pub struct Service {
    members: Members,
    masters: Vec<NodeName>,
    has_firewall: bool,
    streams: Handlers<StreamHandler>,
    datagrams: Handlers<DatagramHandler>,
    state: Mutex<State>,
    wakeup: Wakeup,
    has_failed: AtomicBool,
}

#[derive(Default)]
struct State {
    is_stopping: bool,
    connections: Vec<(NodeName, Cancel)>,
    datagram_socket: Option<Arc<UdpSocket>>,
    /// The requests that the node would serve if it had the firewall.
    withheld: Vec<&'static str>,
    /// The ports that cannot be bound.
    problems: BTreeMap<u16, Diagnostic>,
    /// The number of callers that were denied, by request.
    denied: BTreeMap<&'static str, u64>,
}

impl Service {
    /// Starts the service's thread, which `enter` moves into the node's network namespace. It
    /// accepts datagrams only from the interface `link`.
    pub fn start(
        masters: Vec<NodeName>,
        has_firewall: bool,
        link: &'static str,
        enter: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<Arc<Service>> {
        let service = Arc::new(Service {
            members: Members::default(),
            masters,
            has_firewall,
            streams: Mutex::default(),
            datagrams: Mutex::default(),
            state: Mutex::default(),
            wakeup: Wakeup::new()?,
            has_failed: AtomicBool::new(false),
        });
        let (sender, entered) = std::sync::mpsc::channel();
        service.spawn(move |service| {
            let result = enter();
            let has_entered = result.is_ok();
            if sender.send(result).is_ok() && has_entered {
                listener::run(service, link);
            }
        })?;
        entered.recv().map_err(io::Error::other)??;
        Ok(service)
    }

    /// Returns the members, for routes to them.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Replaces the members. The first entry is this node.
    pub fn set_members(&self, entries: &[(NodeName, Vec<IpAddr>)]) {
        self.members.set(entries);
        self.wakeup.wake();
    }

    /// Returns whether this node may serve a request. Otherwise its handler is ignored.
    pub fn may_serve(&self, rule: Rule) -> bool {
        self.has_firewall || rule.firewall == Firewall::Optional
    }

    /// Serves a request that has one response.
    pub fn handle<R: Request>(
        &self,
        handler: impl Fn(&mut Call, R) -> Result<R::Response, Rejection> + Send + Sync + 'static,
    ) {
        self.handle_stream(move |call, request: R| {
            let response = handler(call, request)?;
            call.connection.respond::<R>(&response)
        });
    }

    /// Serves a request that opens a stream. The handler calls [`Connection::respond`] first. A
    /// rejection that it returns is sent to the caller.
    pub fn handle_stream<R: Request>(
        &self,
        handler: impl Fn(&mut Call, R) -> Result<(), Error> + Send + Sync + 'static,
    ) {
        if !self.may_serve(R::RULE) {
            lock(&self.state).withheld.push(R::RULE.name);
            return;
        }
        let decode = move |call: &mut Call, request: &Envelope| handler(call, request.decode()?);
        lock(&self.streams).insert(R::RULE.name, (R::RULE, Arc::new(decode)));
        self.wakeup.wake();
    }

    /// Serves a datagram. The handler runs on the service's own thread, and must not block.
    pub fn handle_datagram<R: Request<Response = ()>>(
        &self,
        handler: impl Fn(NodeName, R) + Send + Sync + 'static,
    ) {
        if !self.may_serve(R::RULE) {
            return;
        }
        let decode =
            move |peer, request: &Envelope| request.decode().map(|body| handler(peer, body));
        lock(&self.datagrams).insert(R::RULE.name, (R::RULE, Arc::new(decode)));
        self.wakeup.wake();
    }

    /// Sends a datagram, from any thread and without blocking. It is never retransmitted.
    pub fn send_datagram<R: Request>(&self, node: &str, request: &R) -> Result<(), Error> {
        let socket = lock(&self.state).datagram_socket.clone();
        let socket = socket.ok_or(Error::Io(io::ErrorKind::NotConnected.into()))?;
        let datagram = serde_json::to_vec(&envelope::wrap(R::RULE.name, request))?;
        socket.send_to(&datagram, (self.members.route(node)?.target, DATAGRAM_PORT))?;
        Ok(())
    }

    /// Returns why the service cannot listen on one of its ports.
    pub fn problem(&self, port: u16) -> Option<Diagnostic> {
        lock(&self.state).problems.get(&port).cloned()
    }

    /// Returns how often a request came from a caller that may not send it.
    pub fn denied_count(&self, rule: Rule) -> u64 {
        *lock(&self.state).denied.get(rule.name).unwrap_or(&0)
    }

    /// Whether a thread has panicked, so that the node must restart.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// Closes the sockets and connections, and drops the handlers.
    pub fn stop(&self) {
        lock(&self.streams).clear();
        lock(&self.datagrams).clear();
        let mut state = lock(&self.state);
        state.is_stopping = true;
        state
            .connections
            .iter()
            .for_each(|(_, cancel)| cancel.cancel());
        self.wakeup.wake();
    }

    /// Starts a thread. It inherits the caller's network namespace.
    fn spawn(self: &Arc<Self>, run: impl FnOnce(&Arc<Self>) + Send + 'static) -> io::Result<()> {
        let service = self.clone();
        let run = move || {
            if catch_unwind(AssertUnwindSafe(|| run(&service))).is_err() {
                service.has_failed.store(true, Ordering::Relaxed);
            }
        };
        let builder = std::thread::Builder::new().name("hepto-rpc".into());
        builder.spawn(run).map(drop)
    }

    fn may_call(&self, peer: &NodeName, rule: Rule) -> bool {
        rule.callers == Callers::Members || self.masters.contains(peer)
    }

    /// Returns whether the peer may send the request, and otherwise counts it.
    fn authorize(&self, peer: Option<&NodeName>, rule: Rule) -> bool {
        let is_allowed = peer.is_some_and(|peer| self.may_call(peer, rule));
        if !is_allowed {
            *lock(&self.state).denied.entry(rule.name).or_default() += 1;
        }
        is_allowed
    }

    fn find<H: ?Sized>(
        &self,
        handlers: &Handlers<H>,
        peer: &NodeName,
        request: &Envelope,
    ) -> Result<Arc<H>, Rejection> {
        if lock(&self.state).withheld.contains(&&*request.name) {
            return Err(Reason::Unsupported.with(NO_FIREWALL));
        }
        let Some((rule, handler)) = lock(handlers).get(&*request.name).cloned() else {
            return Err(Reason::Unsupported.with("the node does not serve this request"));
        };
        if !self.authorize(Some(peer), rule) {
            return Err(Reason::Denied.with(format!("{peer} is not a master in the node's config")));
        }
        if request.body.get().len() > rule.max_bytes {
            return Err(Reason::Invalid.with("the request is too large"));
        }
        Ok(handler)
    }

    /// Serves a connection until it ends.
    fn serve(&self, call: &mut Call) -> Result<(), Error> {
        let max_bytes = (lock(&self.streams).values())
            .filter(|(rule, _)| self.may_call(&call.peer, *rule))
            .fold(MIN_REQUEST_LIMIT, |max, (rule, _)| max.max(rule.max_bytes));
        let request = call.connection.receive_request(max_bytes);
        let dispatch = |request| self.find(&self.streams, &call.peer, &request)?(call, &request);
        let result = request.and_then(dispatch);
        match &result {
            Err(Error::Rejected(rejection)) => call.connection.reject(rejection)?,
            Err(error @ (Error::Invalid(_) | Error::Version(_))) => {
                call.connection.reject(&Reason::Invalid.with(error))?;
            }
            _ => {}
        }
        result
    }

    fn serve_datagram(&self, peer: NodeName, datagram: &[u8]) -> Result<(), Error> {
        let request = serde_json::from_slice(datagram)?;
        self.find(&self.datagrams, &peer, &request)?(peer, &request)
    }
}
