//! Converts the mesh's report and the routers' responses into the inputs of `hepto-ingress`.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use hepto_ddns::Usage;
use hepto_ingress_failover::{Inputs, Member};
use hepto_mesh::core;
use hepto_mesh_io::driver::{Command, Mesh, Report};
use hepto_portmap::is_public;
use tokio::sync::oneshot;

use crate::node::ddns::network::{self, MeshView};
use crate::node::homes::homes;
use crate::node::port_mapping::PortMapping;

/// Interval between reports while the number of connected peers is unchanged.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Longer than the interval between checks, so that only a first request has to wait.
const MAX_REPORT_AGE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Members {
    members: Vec<Member>,
    /// Each member's name and overlay IPv6 address.
    overlay: Vec<(String, IpAddr)>,
    view: MeshView,
    pending: Option<oneshot::Receiver<Report>>,
    /// When the last report was requested, and the number of connected peers at that time.
    requested: Option<(Instant, usize)>,
    /// When the report in use was requested.
    reported_at: Option<Instant>,
}

impl Members {
    /// Takes the report that was requested, and requests the next one if it is due.
    pub fn refresh(&mut self, mesh: &Mesh, uplink: &[IpAddr], connected: usize) {
        if let Some(Ok(report)) = self.pending.as_mut().map(|it| it.try_recv()) {
            self.set_report(&report.core, uplink);
            (self.pending, self.reported_at) = (None, self.requested.map(|(at, _)| at));
        }
        let is_fresh =
            |(at, before): (Instant, usize)| before == connected && at.elapsed() < REPORT_INTERVAL;
        if !self.requested.is_some_and(is_fresh) {
            let (sender, receiver) = oneshot::channel();
            mesh.command(Command::Report(sender));
            self.pending = Some(receiver);
            self.requested = Some((Instant::now(), connected));
        }
    }

    fn set_report(&mut self, report: &core::Report, uplink: &[IpAddr]) {
        let homes = homes(report);
        let home = |name: &str| homes.iter().position(|home| home.contains(name));
        let own_home = home(report.own.name.as_str());
        let member = |member: &core::Member| {
            let advertised = member.endpoints.iter().map(|it| it.address);
            let direct = member.endpoint.filter(|_| member.relay.is_none());
            let addresses = advertised.chain(direct).map(|it| it.ip().to_canonical());
            Member {
                name: member.name.to_string(),
                is_live: member.live,
                home: home(member.name.as_str()).filter(|it| Some(*it) != own_home),
                addresses: addresses.filter(|it| is_public(*it)).collect(),
            }
        };
        let overlay = |member: &core::Member| {
            let address = member.addresses.iter().find(|it| it.is_ipv6())?;
            Some((member.name.to_string(), *address))
        };
        self.members = report.members.iter().map(member).collect();
        self.overlay = report.members.iter().filter_map(overlay).collect();
        self.view = MeshView::new(report, uplink);
    }

    pub fn is_current(&self) -> bool {
        (self.reported_at).is_some_and(|at| at.elapsed() < MAX_REPORT_AGE)
    }

    pub fn list(&self) -> &[Member] {
        &self.members
    }

    /// The member with this overlay address.
    pub fn name(&self, address: IpAddr) -> Option<&str> {
        let (name, _) = self.overlay.iter().find(|(_, it)| *it == address)?;
        Some(name)
    }

    pub fn overlay_address(&self, name: &str) -> Option<IpAddr> {
        let (_, address) = self.overlay.iter().find(|(it, _)| it == name)?;
        Some(*address)
    }

    pub fn inputs(
        &self,
        uplink: &[IpAddr],
        port: &PortMapping,
        node_name: Option<Usage>,
    ) -> Inputs {
        let mut mappings = port.outcomes();
        mappings.extend(port.web_outcomes().into_iter().map(|it| it.outcome));
        Inputs {
            node_name,
            // Behind a second router the ports may be forwarded anyway, which a check shows.
            network: network::network(uplink, &mappings, &self.view, false),
            is_behind_cgnat: network::is_behind_cgnat(uplink, &mappings)
                || self.view.reveals_cgnat(&mappings),
            members: self.members.clone(),
        }
    }
}
