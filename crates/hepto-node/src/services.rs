//! The services of a running node. To add one, implement `hepto_service::Service` and list it here.

use hepto_access::Administrators;
use hepto_daemon::services::{
    ConfigSaver, Ddns, Defragmenter, Ingress, LanMonitor, Logs, RateLimits, Services,
};
use hepto_daemon::{Features, eviction_thresholds};
use hepto_diagnostic::Diagnostic;
use hepto_master_snapshot::MasterSnapshots;
use hepto_masters::MasterRoles;
use hepto_notify::Notifications;
use hepto_service::Context;
use hepto_volume_io::{VolumeOffer, Volumes};
use hepto_volume_status::{published_status, store_status};

/// What this binary adds to the daemon.
pub const FEATURES: Features = Features {
    prepare_storage: hepto_volume_io::inherit_volumes,
    start_services: start,
    // Pods must not start on a volume that may have failed over while this node was off.
    before_k3s: hepto_volume_io::enforce_fences,
};

/// Starts the services, in the order in which they are called and stopped.
fn start(context: &Context, services: &mut Services) -> Result<(), Diagnostic> {
    let thresholds = eviction_thresholds(context.config);
    let rate_limits = RateLimits::default();
    services.add_optional(ConfigSaver::start(context));
    services.add(Logs::start(context));
    services.add_with_section(MasterRoles::start(context)?, |roles, sections| {
        sections.voters = roles.voters();
    });
    services.add_optional(Defragmenter::new(context));
    let snapshots = MasterSnapshots::start(context)?;
    services.master_snapshots = Some(snapshots.clone());
    services.add_with_section(snapshots, |snapshots, sections| {
        sections.master_snapshot = snapshots.report();
    });
    services.add(VolumeOffer::new(context));
    if let Some(volumes) = Volumes::start(context, thresholds)? {
        services.add_with_section(volumes, |volumes, sections| {
            let store = store_status(&volumes.report());
            let status = volumes.status();
            sections.volumes = Some(published_status(&status, store, hepto_volume::clock::now()));
        });
    }
    if let Some(ddns) = Ddns::new(context, &rate_limits) {
        services.add_with_section(ddns, |ddns, sections| sections.ddns = Some(ddns.status()));
    }
    let ingress = Ingress::start(context, &rate_limits);
    services.add_with_section(ingress, |ingress, sections| {
        sections.ingress = ingress.status();
    });
    services.add(Notifications::start(context));
    services.add_optional(Administrators::start(context));
    let public_addresses = services.public_addresses.clone();
    services.add(LanMonitor::new(context.config, public_addresses));
    Ok(())
}
