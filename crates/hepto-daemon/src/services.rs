//! The list of a node's services, and those services that have no crate of their own.

mod config_saver;
mod ddns;
mod ingress;
pub(crate) mod lan_access;
pub mod logs;
mod public_addresses;
mod rate_limits;

use std::any::Any;
use std::time::Instant;

use hepto_diagnostic::Diagnostic;
use hepto_mesh_io::driver::{Command, Mesh, Report};
use hepto_service::{Context, MeshReport, Service, View};
use tokio::sync::oneshot;

pub use self::config_saver::ConfigSaver;
pub use self::ddns::Ddns;
pub use self::ingress::Ingress;
pub use self::lan_access::LanMonitor;
pub use self::logs::Logs;
pub use self::rate_limits::RateLimits;

/// Adds the services of a node to the list. Those that it has added are stopped if it fails.
pub type StartServices = fn(&Context, &mut Services) -> Result<(), Diagnostic>;

/// The services, which are called and stopped in the order in which they were added.
#[derive(Default)]
pub struct Services {
    entries: Vec<Entry>,
    /// The number of ticks so far, which are a second apart.
    ticks: u64,
    /// One request to the mesh serves all services that wait for its report.
    report: Option<oneshot::Receiver<Report>>,
}

struct Entry {
    service: Box<dyn Service>,
    last_request: Option<ReportRequest>,
    awaits_report: bool,
}

struct ReportRequest {
    time: Instant,
    online_count: usize,
}

impl Entry {
    fn needs_report(&self, online_count: usize) -> bool {
        let Some(interval) = self.service.report_interval() else {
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
        self.entries.push(Entry {
            service: Box::new(service),
            last_request: None,
            awaits_report: false,
        });
    }

    /// Adds a service, unless this node does not run it.
    pub fn add_optional(&mut self, service: Option<impl Service>) {
        service.into_iter().for_each(|service| self.add(service));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &dyn Service> {
        self.entries.iter().map(|entry| &*entry.service)
    }

    /// Returns the service of this type, for its section of the status.
    pub(crate) fn get<S: Service>(&self) -> Option<&S> {
        self.iter()
            .find_map(|service| (service as &dyn Any).downcast_ref())
    }

    pub(crate) fn named(&mut self, name: &str) -> Option<&mut dyn Service> {
        let mut entries = self.entries.iter_mut();
        Some(&mut *entries.find(|entry| entry.service.name() == name)?.service)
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
            if let Some(report) = &report
                && std::mem::take(&mut entry.awaits_report)
            {
                entry.service.on_report(view, &report.core);
            }
            if self
                .ticks
                .is_multiple_of(entry.service.interval().as_secs().max(1))
            {
                entry.service.tick(view);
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
            entry.service.stop().await;
        }
    }
}
