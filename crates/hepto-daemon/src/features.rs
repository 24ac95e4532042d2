//! What the binary adds to a node, so that this crate need not depend on every feature.

use std::path::Path;

use hepto_config::Config;
use hepto_diagnostic::Diagnostic;
use hepto_service::Context;

use crate::services::Services;

/// The functions that a starting node calls, in this order.
#[derive(Clone, Copy)]
pub struct Features {
    /// Prepares the node's storage before any component uses it.
    pub prepare_storage: fn(&Config) -> Result<(), Diagnostic>,
    /// Adds the services to the list. Those that it has added are stopped if it fails.
    pub start_services: fn(&Context, &mut Services) -> Result<(), Diagnostic>,
    /// Takes the run directory whenever a sandbox has been created or adopted, before k3s starts in it.
    /// It is no method of a service, because it must also run if the config has disabled that service.
    pub before_k3s: fn(&Path),
}
