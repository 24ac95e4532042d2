//! Handles pause requests.

use hepto_config::Config;
use hepto_control::LifecycleResponse;
use hepto_diagnostic::diagnostic;
use tokio::sync::oneshot;

use crate::control_socket::Response;
use crate::failure::log_leftovers;
use crate::workload::Workload;

/// This node's pending pause.
#[derive(Default)]
pub(super) struct Pauses {
    /// The clients that wait for the pause to complete.
    waiting: Vec<oneshot::Sender<Response>>,
}

impl Pauses {
    /// Pauses the node. The response is sent once k3s and its pods have stopped.
    pub fn pause(
        &mut self,
        workload: &mut Workload,
        config: &Config,
        responder: oneshot::Sender<Response>,
    ) {
        match workload.pause(config) {
            Ok(true) => {
                tracing::info!("paused: k3s and its pods are stopped, the mesh keeps running");
                self.waiting.push(responder);
            }
            // The client may have disconnected, here and below.
            Ok(false) => drop(responder.send(Response::Lifecycle(LifecycleResponse::Paused))),
            Err(error) => drop(responder.send(Response::refused(error))),
        }
    }

    /// Responds to the waiting clients after the workload has stopped.
    pub fn on_paused(&mut self, failures: &[String]) {
        log_leftovers(failures);
        for responder in self.waiting.drain(..) {
            let response = match failures.first() {
                None => Response::Lifecycle(LifecycleResponse::Paused),
                Some(error) => Response::refused(diagnostic!(E_PAUSE_LEFTOVERS, error)),
            };
            let _ = responder.send(response);
        }
    }
}
