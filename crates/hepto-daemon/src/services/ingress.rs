//! Converts the mesh's report and the routers' responses into the inputs of `hepto-ingress`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hepto_diagnostic::Diagnostic;
use hepto_ingress::status::IngressStatus;
use hepto_ingress_failover::{Inputs, Member};
use hepto_mesh::core;
use hepto_portmap::{PortMapper, WebOutcome, is_public};
use hepto_service::{Context, MeshReport, Service, View};

use super::public_addresses::{self, MeshView};
use super::rate_limits::RateLimits;
use crate::homes::homes;
use crate::port_mapping::web;

/// Interval between reports while the number of connected peers is unchanged.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Longer than the interval between checks, so that only a first request has to wait.
const MAX_REPORT_AGE: Duration = Duration::from_secs(30);

/// The service, and what it knows about the mesh.
pub struct Ingress {
    service: hepto_ingress::Service,
    rate_limits: RateLimits,
    web_settings: web::Settings,
    mesh: MeshView,
    members: Vec<Member>,
    reported_at: Option<Instant>,
}

impl Ingress {
    /// Every node runs it, since any may be asked to check an ingress node.
    pub fn start(context: &Context, rate_limits: &RateLimits) -> Self {
        let config = context.config;
        let netns = context.netns.clone();
        let service = hepto_ingress::Service::new(
            config.node.name.clone(),
            config.ingress.enabled,
            &config.node_directory(),
            Arc::new(move || netns.enter()),
            context.requests.clone(),
        );
        rate_limits.sites.replace(service.usage());
        Ingress {
            service,
            rate_limits: rate_limits.clone(),
            web_settings: web::Settings::new(config),
            mesh: MeshView::default(),
            members: Vec::new(),
            reported_at: None,
        }
    }

    /// The section of `status`.
    pub fn status(&self) -> Option<IngressStatus> {
        self.service.status()
    }
}

impl Service for Ingress {
    fn name(&self) -> &'static str {
        "ingress"
    }

    fn tick(&mut self, view: &View) {
        // Messages wait for the mesh's report, which has the addresses that may be checked.
        if self
            .reported_at
            .is_some_and(|at| at.elapsed() < MAX_REPORT_AGE)
        {
            self.service.receive(&self.members);
        }
        let uplink = view.uplink_addresses;
        let inputs = || {
            let mut mappings = view.port_mapper.map_or_else(Vec::new, PortMapper::outcomes);
            mappings.extend(web_outcomes(view).into_iter().map(|web| web.outcome));
            Inputs {
                node_name: self.rate_limits.node_name.borrow().clone(),
                // Behind a second router the ports may be forwarded anyway, which a check shows.
                network: public_addresses::network(uplink, &mappings, &self.mesh, false),
                is_behind_cgnat: public_addresses::is_behind_cgnat(uplink, &mappings)
                    || self.mesh.reveals_cgnat(&mappings),
                members: self.members.clone(),
            }
        };
        self.service.poll(inputs, view.overlay_ipv4.into());
        if self.service.has_started_to_fail()
            && let Some(mapper) = view.port_mapper
        {
            // A router that has restarted has lost its mappings.
            mapper.retry_now();
        }
        self.service
            .sync(view.kube, web_problems(view, self.web_settings));
        self.rate_limits.sites.replace(self.service.usage());
    }

    fn report_interval(&self) -> Option<Duration> {
        self.service.needs_members().then_some(REPORT_INTERVAL)
    }

    fn on_report(&mut self, view: &View, mesh: &MeshReport) {
        self.mesh = MeshView::new(mesh, view.uplink_addresses);
        self.members = members(mesh);
        self.reported_at = Some(Instant::now());
    }

    fn problems(&self, view: &View, _: &MeshReport) -> Vec<Diagnostic> {
        self.service.problems(web_problems(view, self.web_settings))
    }
}

fn web_outcomes(view: &View) -> Vec<WebOutcome> {
    view.port_mapper
        .map_or_else(Vec::new, PortMapper::web_outcomes)
}

fn web_problems(view: &View, settings: web::Settings) -> Vec<(IpAddr, Diagnostic)> {
    let mesh = view.port_mapper.map_or_else(Vec::new, PortMapper::outcomes);
    web::problems(&web_outcomes(view), &mesh, settings)
}

fn members(report: &core::Report) -> Vec<Member> {
    let homes = homes(report);
    let home = |name: &str| homes.iter().position(|home| home.contains(name));
    let own_home = home(&report.own.name);
    let member = |member: &core::Member| {
        let advertised = member.endpoints.iter().map(|endpoint| endpoint.address);
        let direct = if member.relay.is_none() {
            member.endpoint
        } else {
            None
        };
        let endpoints = advertised.chain(direct);
        let addresses = endpoints.map(|endpoint| endpoint.ip().to_canonical());
        Member {
            name: member.name.clone(),
            is_live: member.live,
            home: home(&member.name).filter(|home| Some(*home) != own_home),
            addresses: addresses.filter(|address| is_public(*address)).collect(),
        }
    };
    report.members.iter().map(member).collect()
}
