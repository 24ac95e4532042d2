//! The services of a running node. To add one, implement `hepto_service::Service` and list it here.

use hepto_access::Administrators;
use hepto_daemon::eviction_thresholds;
use hepto_daemon::services::{ConfigSaver, Ddns, Ingress, LanMonitor, Logs, RateLimits, Services};
use hepto_diagnostic::Diagnostic;
use hepto_master_snapshot::MasterSnapshots;
use hepto_masters::MasterRoles;
use hepto_notify::Notifications;
use hepto_service::Context;
use hepto_volume_io::{VolumeOffer, Volumes};

/// Starts the services, in the order in which they are called and stopped.
pub fn start(context: &Context, services: &mut Services) -> Result<(), Diagnostic> {
    let thresholds = eviction_thresholds(context.config);
    let rate_limits = RateLimits::default();
    services.add_optional(ConfigSaver::start(context));
    services.add(Logs::start(context));
    services.add(MasterRoles::start(context)?);
    services.add(MasterSnapshots::start(context)?);
    services.add(VolumeOffer::new(context));
    services.add_optional(Volumes::start(context, thresholds)?);
    services.add_optional(Ddns::new(context, &rate_limits));
    services.add(Ingress::start(context, &rate_limits));
    services.add(Notifications::start(context));
    services.add_optional(Administrators::start(context));
    services.add(LanMonitor::new(context.config));
    Ok(())
}
