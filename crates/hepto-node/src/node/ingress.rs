//! Drives `hepto-ingress`. Every node performs checks for others; an ingress node also has itself
//! checked and keeps the DNS names current. Blocking work runs on short-lived threads, so a node in
//! a cluster without ingress has only an idle socket.

mod members;
mod own_node;
mod socket;
mod store;
mod task;

use std::net::IpAddr;
use std::time::{Instant, UNIX_EPOCH};

use hepto_config::Config;
use hepto_ddns::Usage;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_ingress_failover::{Admission, CheckResult, Checker, Message};
use hepto_kube::ingress::{Delivery, HostCertificate};
use hepto_mesh_io::driver::Mesh;
use hepto_net::Netns;

use super::port_mapping::PortMapping;
use crate::status::{HostCertificateStatus, IngressStatus};
use members::Members;
use own_node::OwnNode;
use socket::Socket;
use store::Store;
use task::Tasks;

/// The node's current addresses and components.
pub struct Environment<'a> {
    /// The uplink's addresses.
    pub uplink: &'a [IpAddr],
    /// The overlay addresses, IPv4 first.
    pub overlay: [IpAddr; 2],
    pub mesh: &'a Mesh,
    pub port: &'a PortMapping,
    /// The number of connected peers.
    pub connected: usize,
    /// The use of a rate limit by the name in `[ddns]`.
    pub node_name: Option<Usage>,
}

/// The ingress checks and DNS updates of a running node.
pub struct IngressService {
    name: String,
    is_enabled: bool,
    netns: Netns,
    socket: Socket,
    members: Members,
    checker: Checker,
    /// The checks for other nodes, by address and check ID.
    checks: Tasks<(IpAddr, String), CheckResult>,
    store: Store,
    /// `None` unless this is an ingress node that has the cluster's setup.
    own: Option<OwnNode>,
    /// The host names of the cluster's sites; empty if they are unknown.
    hosts: Vec<String>,
    started: Instant,
}

impl IngressService {
    /// Starts with the cached setup, or deletes it if the owner has opted out.
    pub fn new(config: &Config, netns: Netns) -> Self {
        let mut service = IngressService {
            name: config.node.name.to_string(),
            is_enabled: config.ingress.enabled,
            socket: Socket::new(netns.clone()),
            netns,
            members: Members::default(),
            checker: Checker::default(),
            checks: Tasks::default(),
            store: Store::open(&config.node_directory()),
            own: None,
            hosts: Vec::new(),
            started: Instant::now(),
        };
        let cached = service.store.read_setup().filter(|_| service.is_enabled);
        service.set_setup(match (cached, service.is_enabled) {
            (Some(setup), _) => Delivery::Enabled(setup.into()),
            (None, true) => Delivery::Unknown,
            (None, false) => Delivery::Disabled,
        });
        service
    }

    /// Takes the cluster's setup from Kubernetes.
    pub fn set_setup(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Unknown => {}
            Delivery::Disabled => {
                self.own = None;
                self.store.delete();
            }
            Delivery::Enabled(setup) => {
                self.store.save_setup(&setup);
                if self.own.as_ref().is_none_or(|own| *own.setup() != *setup) {
                    let netns = self.netns.clone();
                    self.own = Some(OwnNode::new(&self.name, setup, &self.store, netns));
                }
            }
        }
    }

    /// Takes the host names of the cluster's sites from Kubernetes.
    pub fn set_hosts(&mut self, hosts: Vec<String>) {
        self.hosts = hosts;
    }

    /// Exchanges messages, collects results and starts what is due. Call it every second.
    pub fn poll(&mut self, environment: &Environment<'_>) {
        self.store.retry();
        self.socket.bind(environment.overlay[1]);
        self.socket.receive(self.own.is_some());
        if self.own.is_some() || self.socket.has_messages() {
            let Environment {
                uplink,
                mesh,
                connected,
                ..
            } = *environment;
            self.members.refresh(mesh, uplink, connected);
        }
        let mut outgoing = Vec::new();
        // Messages wait for the mesh's report, which names their senders.
        if self.members.is_current() {
            for (source, message) in self.socket.take_messages() {
                outgoing.extend(self.on_message(source, message));
            }
        }
        for ((address, check_id), result) in self.checks.take_finished() {
            let result = result.unwrap_or(CheckResult::Inconclusive);
            let requesters = self.checker.finish(address, &check_id).into_iter();
            outgoing.extend(requesters.map(|to| (to, Message::Response { address, result })));
        }
        if let Some(own) = &mut self.own {
            let Environment {
                uplink,
                overlay,
                port,
                ..
            } = *environment;
            let inputs = self
                .members
                .inputs(uplink, port, environment.node_name.clone());
            outgoing.extend(own.poll(&inputs, overlay[0], &self.hosts, &mut self.store));
            if own.has_started_to_fail() {
                // A router that has restarted has lost its mappings.
                port.retry_now();
            }
        }
        for (to, message) in outgoing {
            if let Some(address) = self.members.overlay_address(&to) {
                self.socket.send(address, &message);
            }
        }
    }

    /// Returns the response if it is immediate.
    fn on_message(&mut self, source: IpAddr, message: Message) -> Option<(String, Message)> {
        let from = self.members.name(source)?.to_owned();
        let Message::Request { address, check_id } = message else {
            self.own
                .as_mut()?
                .on_message(&from, message, self.store.now());
            return None;
        };
        let (members, now) = (self.members.list(), self.started.elapsed().as_secs());
        match (self.checker).on_request(&from, address, &check_id, members, now) {
            Admission::Start => {
                let key = (address, check_id.clone());
                self.checks
                    .spawn(key, move || task::check(address, &check_id));
                None
            }
            Admission::Joined => None,
            Admission::Declined => {
                let result = CheckResult::Inconclusive;
                Some((from, Message::Response { address, result }))
            }
        }
    }

    /// The use of rate limits by the ingress names. Other nodes than ingress nodes know only the
    /// zone.
    pub fn usage(&self) -> Vec<Usage> {
        match (&self.own, self.socket.announced_zone.clone()) {
            (Some(own), _) => own.usage(self.store.now()),
            (None, Some(bucket)) => vec![Usage {
                bucket,
                ..Usage::default()
            }],
            (None, None) => Vec::new(),
        }
    }

    /// The section of `status`; `None` if there is nothing to report.
    pub fn status(&self, certificates: &[HostCertificate]) -> Option<IngressStatus> {
        let own = self.own.as_ref().map(|own| own.status(self.store.now()));
        (self.is_enabled || !certificates.is_empty()).then(|| IngressStatus {
            enabled: self.is_enabled,
            certificates: certificates.iter().map(certificate_status).collect(),
            ..own.unwrap_or_default()
        })
    }

    /// The current problems of this node.
    pub fn problems(&self, port: &PortMapping) -> Vec<Diagnostic> {
        let mut problems = Vec::from_iter(self.store.problem());
        if !self.is_enabled {
            return problems;
        }
        problems.extend(self.socket.problem());
        let now = self.store.now();
        match &self.own {
            Some(own) => problems.extend(own.problems(now)),
            None => problems.push(diagnostic!(W_INGRESS_SETUP)),
        }
        // The owner may have forwarded the ports manually.
        let is_reachable = |address| {
            self.own
                .as_ref()
                .is_some_and(|it| it.is_reachable(address, now))
        };
        let mappings = port.web_problems().into_iter();
        problems.extend(mappings.filter_map(|(own, it)| (!is_reachable(own)).then_some(it)));
        problems
    }
}

fn certificate_status(certificate: &HostCertificate) -> HostCertificateStatus {
    let not_after = (certificate.not_after).and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    HostCertificateStatus {
        host: certificate.host.clone(),
        ingress: certificate.ingress.clone(),
        state: certificate.state.name().to_owned(),
        not_after: not_after.map(|it| it.as_secs()),
    }
}
