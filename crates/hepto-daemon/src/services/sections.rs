//! The sections of `status` that services fill in.
//!
//! [`Service`] has no method for this, because `hepto-status` depends on crates that implement it.

use hepto_ingress::status::IngressStatus;
use hepto_master_snapshot::MasterSnapshotStatus;
use hepto_service::Service;
use hepto_status::{DdnsStatus, VolumesStatus};

/// Each is `None` unless a service has set it.
#[derive(Default)]
pub struct Sections {
    /// The snapshots of a master that this node creates or stores.
    pub master_snapshot: Option<MasterSnapshotStatus>,
    /// etcd's voters, on one of its members.
    pub voters: Option<Vec<String>>,
    /// The volumes and their backups.
    pub volumes: Option<VolumesStatus>,
    /// The node's own DNS name.
    pub ddns: Option<DdnsStatus>,
    /// The websites.
    pub ingress: Option<IngressStatus>,
}

impl Sections {
    pub(crate) fn has_volumes(&self) -> bool {
        let section = self.volumes.as_ref();
        section.is_some_and(|section| !section.volumes.is_empty())
    }
}

/// A service, and the function that fills in its section.
pub(super) struct WithSection<S> {
    pub service: S,
    pub fill: fn(&S, &mut Sections),
}

/// A [`WithSection`] for any type of service.
pub(super) trait Registration {
    fn service(&self) -> &dyn Service;
    fn service_mut(&mut self) -> &mut dyn Service;
    fn into_service(self: Box<Self>) -> Box<dyn Service>;
    fn fill(&self, sections: &mut Sections);
}

impl<S: Service> Registration for WithSection<S> {
    fn service(&self) -> &dyn Service {
        &self.service
    }

    fn service_mut(&mut self) -> &mut dyn Service {
        &mut self.service
    }

    fn into_service(self: Box<Self>) -> Box<dyn Service> {
        Box::new(self.service)
    }

    fn fill(&self, sections: &mut Sections) {
        (self.fill)(&self.service, sections);
    }
}
