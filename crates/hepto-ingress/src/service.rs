//! Drives `hepto-ingress-failover`. Every node performs checks for others; an ingress node also has
//! itself checked and keeps the DNS names current. Blocking work runs on short-lived threads, which
//! start in the host's network namespace.

mod datagrams;
mod files;
mod lookup;
mod own_node;

use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use hepto_base::name::NodeName;
use hepto_base::sync::lock;
use hepto_ddns::{Tasks, Usage};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_ingress_failover::{
    Admission, CheckRequest, CheckResult, Checker, Inputs, Member, Message,
};
use hepto_kube::feature::Context;
use hepto_kube::{Enter, Kube};

use self::datagrams::{Inbox, send};
use self::files::Files;
use self::own_node::OwnNode;
use crate::controllers::state::{IngressState, StateExt, set};
use crate::controllers::{self, Report};
use crate::model::node_status::{NodeStatus, Problem};
use crate::model::setup::{Delivery, Setup};
use crate::site_checker::SiteChecker;
use crate::status::{FamilyState, HostCertificate, IngressStatus, ReachabilityStatus};
use crate::{check_client, check_responder};

const THREAD_NAME: &str = "hepto-ingress";

/// Why the router has not opened the web ports, each with the local address concerned.
type MappingProblems = Vec<(IpAddr, Diagnostic)>;

/// The ingress checks, DNS updates and reconcilers of a running node.
pub struct Service {
    name: NodeName,
    is_enabled: bool,
    enter: Enter,
    requests: Arc<hepto_rpc::Service>,
    inbox: Arc<Mutex<Inbox>>,
    checker: Checker,
    /// The checks for other nodes.
    checks: Tasks<Service>,
    files: Files,
    /// `None` unless this is an ingress node that has the cluster's setup.
    own: Option<OwnNode>,
    /// The host names of the cluster's sites; empty if they are unknown.
    hosts: Vec<String>,
    /// `None` unless the owner has opted in.
    site_checker: Option<Arc<SiteChecker>>,
    report: Report,
}

impl Service {
    /// Starts with the cached setup in the node directory, or deletes it if the owner has opted out.
    pub fn new(
        name: NodeName,
        is_enabled: bool,
        directory: &Path,
        enter: Enter,
        requests: Arc<hepto_rpc::Service>,
    ) -> Self {
        let mut service = Service {
            name,
            is_enabled,
            enter,
            inbox: Inbox::listen(&requests),
            site_checker: is_enabled.then(|| SiteChecker::serve(&requests)),
            requests,
            checker: Checker::default(),
            checks: Tasks::new(THREAD_NAME),
            files: Files::open(directory),
            own: None,
            hosts: Vec::new(),
            report: Report::default(),
        };
        if !is_enabled {
            service.set_setup(Delivery::Disabled);
        } else if let Some(cached) = service.files.setup.get().cloned() {
            service.set_setup(Delivery::Enabled(cached.into()));
        }
        service
    }

    /// Publishes this node's status to Kubernetes, and takes the cluster's setup from there. Starts
    /// the reconcilers if the client is new.
    pub fn sync(&mut self, kube: Option<&Kube>, mappings: MappingProblems) {
        let report = kube.map(|kube| {
            let status = self.is_enabled.then(|| self.node_status(mappings));
            let initial = IngressState {
                status: status.clone(),
                ..IngressState::default()
            };
            let state = kube.start_feature(initial, run_jobs);
            set(state, |state| &mut state.status, status);
            state.read(Report::new)
        });
        self.report = report.unwrap_or_default();
        self.set_setup(self.report.setup.clone());
        if let Some(hosts) = self.report.site_hosts.take() {
            self.hosts = hosts;
        }
    }

    fn set_setup(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Disabled => {
                self.own = None;
                self.files.delete();
            }
            Delivery::Enabled(setup) if self.own.as_ref().is_none_or(|own| own.setup != setup) => {
                self.files.setup.set(Some(Setup::clone(&setup)));
                let enter = self.enter.clone();
                self.own = Some(OwnNode::new(&self.name, setup, &self.files, enter));
            }
            Delivery::Enabled(_) | Delivery::Unknown => {}
        }
        lock(&self.inbox).is_ingress_node = self.own.is_some();
    }

    /// Whether the caller must keep the list of members current.
    pub fn needs_members(&self) -> bool {
        self.own.is_some() || !lock(&self.inbox).messages.is_empty()
    }

    /// Handles the messages that have arrived. `members` must be current.
    pub fn receive(&mut self, members: &[Member]) {
        let messages = std::mem::take(&mut lock(&self.inbox).messages);
        for (from, message) in messages {
            if let Message::Request(request) = message {
                self.on_request(&from, request, members);
            } else if let Some(own) = &mut self.own {
                let now = self.files.clock.now();
                own.ingress.on_message(&from, message, now);
            }
        }
    }

    fn on_request(&mut self, from: &NodeName, request: CheckRequest, members: &[Member]) {
        let now = self.files.clock.now();
        match self.checker.on_request(from, &request, members, now) {
            Admission::Start => {
                let CheckRequest { address, check_id } = request.clone();
                let work = move || check_client::check(address, &check_id);
                self.checks.spawn(work, move |service, result| {
                    let response = request.response(result.unwrap_or(CheckResult::Inconclusive));
                    for to in service.checker.finish(&request) {
                        send(&service.requests, &to, &response);
                    }
                });
            }
            Admission::Joined => {}
            Admission::Declined => {
                let response = request.response(CheckResult::Inconclusive);
                send(&self.requests, from, &response);
            }
        }
    }

    /// Collects results and starts what is due. Call it every second, with the overlay IPv4 address.
    pub fn poll(&mut self, inputs: impl FnOnce() -> Inputs, overlay: IpAddr) {
        self.files.setup.retry(Instant::now());
        self.files.state.retry(Instant::now());
        while let Some(finish) = self.checks.pop_finished() {
            finish(self);
        }
        if let Some(checker) = &self.site_checker {
            *lock(&checker.local) = self.own.as_ref().map(|own| (own.setup.clone(), overlay));
        }
        if let Some(own) = &mut self.own {
            for (to, message) in own.poll(&inputs(), overlay, &self.hosts, &mut self.files) {
                send(&self.requests, &to, &message);
            }
        }
    }

    /// Returns true once each time that a reachable address starts to fail.
    pub fn has_started_to_fail(&mut self) -> bool {
        self.own.as_mut().is_some_and(OwnNode::has_started_to_fail)
    }

    /// The use of rate limits by the ingress names. Other nodes than ingress nodes know only the
    /// zone.
    pub fn usage(&self) -> Vec<Usage> {
        match (&self.own, lock(&self.inbox).announced_zone.clone()) {
            (Some(own), _) => own.ingress.usage(self.files.clock.now()),
            (None, Some(bucket)) => vec![Usage {
                bucket,
                ..Usage::default()
            }],
            (None, None) => Vec::new(),
        }
    }

    /// The section of `status`; `None` if there is nothing to report.
    pub fn status(&self) -> Option<IngressStatus> {
        let mut status = IngressStatus {
            enabled: self.is_enabled,
            certificates: self.report.certificates.clone(),
            ..IngressStatus::default()
        };
        if let Some(OwnNode { ingress, .. }) = &self.own {
            let now = self.files.clock.now();
            [status.ipv4, status.ipv6] = ingress.families(now).map(Some);
            status.dns = ingress.dns_role();
            status.names = ingress.names(now);
        }
        (status.enabled || !status.certificates.is_empty()).then_some(status)
    }

    fn node_status(&self, mappings: MappingProblems) -> NodeStatus {
        let status = self.status().unwrap_or_default();
        let unchecked = || ReachabilityStatus {
            state: FamilyState::Unchecked,
            ..ReachabilityStatus::default()
        };
        NodeStatus {
            ipv4: status.ipv4.unwrap_or_else(unchecked),
            ipv6: status.ipv6.unwrap_or_else(unchecked),
            dns: status.dns.unwrap_or_default(),
            problems: self
                .own_problems(mappings)
                .iter()
                .map(Problem::from)
                .collect(),
        }
    }

    /// The current problems of this node, and on a master those of the certificates and charts.
    pub fn problems(&self, mappings: MappingProblems) -> Vec<Diagnostic> {
        let mut problems = self.own_problems(mappings);
        let hosts = &self.report.certificates;
        problems.extend(hosts.iter().filter_map(HostCertificate::diagnostic));
        problems.extend_from_slice(&self.report.chart_problems);
        problems
    }

    fn own_problems(&self, mut mappings: MappingProblems) -> Vec<Diagnostic> {
        let mut problems: Vec<_> = self
            .files
            .setup
            .problem()
            .or(self.files.state.problem())
            .into_iter()
            .collect();
        if !self.is_enabled {
            return problems;
        }
        problems.extend(self.requests.problem(hepto_rpc::DATAGRAM_PORT));
        if let Some(own) = &self.own {
            let now = self.files.clock.now();
            problems.extend(own.problems(now));
            // The owner may have forwarded the ports manually.
            mappings.retain(|(address, _)| !own.is_reachable(*address, now));
        } else {
            problems.push(diagnostic!(W_INGRESS_SETUP));
        }
        problems.extend(mappings.into_iter().map(|(_, problem)| problem));
        problems
    }
}

/// Runs with the Kubernetes client. Opting in or out takes a reload, which starts a new one.
async fn run_jobs(context: Context) {
    let responder = async {
        if context.state.read(|state| state.ingress().status.is_some()) {
            Box::pin(check_responder::serve(&context.target.node)).await;
        }
    };
    tokio::join!(responder, controllers::run(context.clone()));
}
