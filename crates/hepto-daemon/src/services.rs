//! The list of a node's services, and those services that have no crate of their own.

mod config_saver;
mod ddns;
mod defragmenter;
mod ingress;
pub(crate) mod lan_access;
pub mod logs;
mod public_addresses;
mod rate_limits;
mod sections;

use std::time::Instant;

use hepto_diagnostic::Diagnostic;
use hepto_master_snapshot::MasterSnapshots;
use hepto_mesh_io::driver::{Command, Mesh, Report};
use hepto_service::{MeshReport, Service, View};
use tokio::sync::oneshot;

pub use self::config_saver::ConfigSaver;
pub use self::ddns::Ddns;
pub use self::defragmenter::Defragmenter;
pub use self::ingress::Ingress;
pub use self::lan_access::{LanMonitor, PublicAddresses};
pub use self::logs::Logs;
pub use self::rate_limits::RateLimits;
pub use self::sections::Sections;
use self::sections::{Registration, WithSection};

/// The services, which are called and stopped in the order in which they were added.
#[derive(Default)]
pub struct Services {
    entries: Vec<Entry>,
    /// A clone of that service. Its request on the control socket is older than service commands.
    pub master_snapshots: Option<MasterSnapshots>,
    /// What [`LanMonitor`] has found, for the firewall.
    pub public_addresses: PublicAddresses,
    /// The number of ticks so far, which are a second apart.
    ticks: u64,
    /// One request to the mesh serves all services that wait for its report.
    report: Option<oneshot::Receiver<Report>>,
}

struct Entry {
    registration: Box<dyn Registration>,
    last_request: Option<ReportRequest>,
    awaits_report: bool,
}

struct ReportRequest {
    time: Instant,
    online_count: usize,
}

impl Entry {
    fn needs_report(&self, online_count: usize) -> bool {
        let Some(interval) = self.registration.service().report_interval() else {
            return false;
        };
        let is_outdated = |last: &ReportRequest| {
            last.online_count != online_count || last.time.elapsed() >= interval
        };
        self.last_request.as_ref().is_none_or(is_outdated)
    }
}

impl Services {
    /// Adds a service.
    pub fn add(&mut self, service: impl Service) {
        self.add_with_section(service, |_, _| {});
    }

    /// Adds a service, and the function that fills in its section of `status`.
    pub fn add_with_section<S: Service>(&mut self, service: S, fill: fn(&S, &mut Sections)) {
        self.entries.push(Entry {
            registration: Box::new(WithSection { service, fill }),
            last_request: None,
            awaits_report: false,
        });
    }

    /// Adds a service, unless this node does not run it.
    pub fn add_optional(&mut self, service: Option<impl Service>) {
        if let Some(service) = service {
            self.add(service);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &dyn Service> {
        self.entries
            .iter()
            .map(|entry| entry.registration.service())
    }

    pub(crate) fn sections(&self) -> Sections {
        let mut sections = Sections::default();
        for entry in &self.entries {
            entry.registration.fill(&mut sections);
        }
        sections
    }

    pub(crate) fn named(&mut self, name: &str) -> Option<&mut dyn Service> {
        self.entries
            .iter_mut()
            .map(|entry| entry.registration.service_mut())
            .find(|service| service.name() == name)
    }

    pub(crate) fn problems(&self, view: &View, mesh: &MeshReport) -> Vec<Diagnostic> {
        self.iter()
            .flat_map(|service| service.problems(view, mesh))
            .collect()
    }

    /// Delivers the mesh's report, and runs the jobs that are due. Call it every second.
    pub(crate) fn tick(&mut self, view: &View, mesh: &Mesh) {
        let report = self
            .report
            .as_mut()
            .and_then(|pending| pending.try_recv().ok());
        for entry in &mut self.entries {
            let service = entry.registration.service_mut();
            if let Some(report) = &report
                && std::mem::take(&mut entry.awaits_report)
            {
                service.on_report(view, &report.core);
            }
            if self
                .ticks
                .is_multiple_of(service.interval().as_secs().max(1))
            {
                service.tick(view);
            }
        }
        self.ticks += 1;
        if report.is_some() {
            self.report = None;
        }
        self.request_report(view.online_count(), mesh);
    }

    fn request_report(&mut self, online_count: usize, mesh: &Mesh) {
        let entries = self.entries.iter_mut();
        let mut is_needed = false;
        for entry in entries.filter(|entry| entry.needs_report(online_count)) {
            let time = Instant::now();
            entry.last_request = Some(ReportRequest { time, online_count });
            entry.awaits_report = true;
            is_needed = true;
        }
        if is_needed {
            let (sender, receiver) = oneshot::channel();
            mesh.command(Command::Report(sender));
            self.report = Some(receiver);
        }
    }

    pub(crate) async fn stop(self) {
        for entry in self.entries {
            entry.registration.into_service().stop().await;
        }
    }
}
