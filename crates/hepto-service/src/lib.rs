//! The interface between a running node and its features.
//!
//! A feature implements [`Service`], and has one line in `hepto-node/src/services.rs`. It is created
//! from a [`Context`], with which it registers its requests to peers. From then on the node's event
//! loop calls it with the current [`View`]. Whatever waits for the network runs on the [`Runtime`].

mod responder;
mod runtime;
mod view;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hepto_config::Config;
use hepto_diagnostic::Diagnostic;
use hepto_mesh::identity::Identity;
use hepto_net::Netns;
use serde_json::Value;

pub use hepto_mesh::core::Report as MeshReport;

pub use self::responder::{Outcome, Responder};
pub use self::runtime::{Job, Runtime, RuntimeThread};
pub use self::view::{Peer, View};

/// What a service is created from. Its k3s has not started yet.
pub struct Context<'a> {
    /// A reload starts all services again, so this never changes.
    pub config: &'a Config,
    /// The node's keys.
    pub identity: &'a Identity,
    /// The node's network namespace.
    pub netns: Netns,
    /// The requests between nodes.
    pub requests: &'a Arc<hepto_rpc::Service>,
    /// The runtime in that namespace.
    pub runtime: &'a Runtime,
}

/// The completion of [`Service::stop`].
pub type Stopping = Pin<Box<dyn Future<Output = ()>>>;

/// A feature of a running node. The methods run on the event loop, in the host's namespaces, and
/// must not block.
#[allow(unused_variables, reason = "the default methods do nothing")]
pub trait Service: 'static {
    /// Identifies it in commands and in the log.
    fn name(&self) -> &'static str;

    /// The time between calls of [`Service::tick`], in whole seconds.
    fn interval(&self) -> Duration {
        Duration::from_secs(1)
    }

    /// Its periodic job.
    fn tick(&mut self, view: &View) {}

    /// How often it needs the mesh's report now, if at all. It also gets one whenever the number of
    /// online peers changes.
    fn report_interval(&self) -> Option<Duration> {
        None
    }

    /// Receives that report.
    fn on_report(&mut self, view: &View, mesh: &MeshReport) {}

    /// The routes of `hepto_rpc::Members` have changed.
    fn on_members_changed(&self) {}

    /// Handles a command from `hepto_control::Client::call_service`.
    fn on_command(&mut self, view: &View, mesh: &MeshReport, command: Value, responder: Responder) {
        responder.send(Outcome::Unsupported);
    }

    /// Its current problems. They appear in `status`, on the page, in `cluster status` and in
    /// notifications.
    fn problems(&self, view: &View, mesh: &MeshReport) -> Vec<Diagnostic> {
        Vec::new()
    }

    /// Takes all problems of the node, and removes those that one of its own problems explains.
    #[allow(clippy::ptr_arg, reason = "implementations remove items")]
    fn drop_consequences(&self, problems: &mut Vec<Diagnostic>) {}

    /// Whether one of its threads or jobs has panicked, so that the node must restart.
    fn has_failed(&self) -> bool {
        false
    }

    /// Called when the node stops: after the requests between nodes have ended, and before k3s does.
    fn stop(self: Box<Self>) -> Stopping {
        Box::pin(async {})
    }
}
