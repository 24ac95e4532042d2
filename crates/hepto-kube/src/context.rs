//! What every job gets: the node, the clients and the shared state.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, ObjectReference};
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::{Api, Client};
use serde_json::Value;
use tokio::sync::Notify;

use crate::cache::Cache;
use crate::client::{self, FIELD_MANAGER, Route, Transport, within};
use crate::state::SharedState;
use crate::{MeshView, Target};

/// An Event is not worth delaying a controller for longer.
const EVENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Shared by all jobs of one node.
#[derive(Clone)]
pub struct Context {
    /// The node itself.
    pub target: Arc<Target>,
    /// The input and the observations of all jobs.
    pub state: SharedState,
    /// Uses the selected API server, and fails over to the other live ones.
    pub client: Client,
    /// For periodic reads.
    pub cache: Cache,
    /// Makes the monitor check the API servers now.
    pub(crate) recheck: Arc<Notify>,
    transport: Arc<dyn Transport>,
}

impl Context {
    /// Call it inside the runtime.
    pub(crate) fn new(target: Target, view: MeshView, transport: Arc<dyn Transport>) -> Context {
        let target = Arc::new(target);
        let state = SharedState::new(target.clone(), view);
        let client = client::new(transport.clone(), Route::Live(state.clone()));
        Context {
            cache: Cache::new(state.clone(), client.clone(), transport.clone()),
            client,
            recheck: Arc::default(),
            target,
            state,
            transport,
        }
    }

    /// Returns a client for exactly these API servers, which it tries in order.
    pub fn client_for(&self, endpoints: impl Into<Vec<SocketAddr>>) -> Client {
        client::new(self.transport.clone(), Route::Fixed(endpoints.into()))
    }

    /// Returns the API for Nodes.
    pub fn nodes(&self) -> Api<Node> {
        Api::all(self.client.clone())
    }

    /// Applies a JSON merge patch to a Node.
    pub async fn patch_node(&self, name: &str, patch: &Value) -> kube::Result<Node> {
        client::patch(&self.nodes(), name, patch).await
    }

    /// Logs a change that a controller has made, and records it as a Kubernetes Event.
    pub async fn record(&self, object: ObjectReference, change: Change) {
        let kind = object.kind.as_deref();
        let name = object.name.as_deref();
        tracing::info!(kind, name, "{}", change.note);
        let reporter = Reporter {
            controller: FIELD_MANAGER.into(),
            instance: Some(self.target.node.clone()),
        };
        let event = Event {
            type_: change.kind,
            reason: change.reason.into(),
            note: Some(change.note),
            action: "Reconcile".into(),
            secondary: None,
        };
        // A recorder that is kept would merge Events with different notes into one series.
        let recorder = Recorder::new(self.client.clone(), reporter);
        if let Err(error) = within(EVENT_TIMEOUT, recorder.publish(&event, &object)).await {
            tracing::debug!(%error, reason = change.reason, "cannot record an Event");
        }
    }
}

/// A change that an administrator should see.
pub struct Change {
    kind: EventType,
    /// Stable and in UpperCamelCase, as Kubernetes requires.
    reason: &'static str,
    note: String,
}

impl Change {
    /// Describes a routine change.
    pub fn normal(reason: &'static str, note: impl Into<String>) -> Change {
        let kind = EventType::Normal;
        let note = note.into();
        Change { kind, reason, note }
    }

    /// Describes the response to a failure.
    pub fn warning(reason: &'static str, note: impl Into<String>) -> Change {
        let kind = EventType::Warning;
        let note = note.into();
        Change { kind, reason, note }
    }
}
