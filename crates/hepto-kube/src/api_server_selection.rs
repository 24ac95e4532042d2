//! Selects the API server to use, and notices when it fails.
//!
//! A watch stays silent when its server hangs or loses quorum, so the server's `/readyz` is checked
//! periodically. The mesh and a broken watch trigger a check at once. A server that is ready but
//! fails to list the Nodes is tried last for a while.
//!
//! The agent of a single master has no other server to move to, so it skips the periodic check. The
//! master restarts its own k3s if that hangs, and the watch fails at its next renewal at the latest.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::backoff::Failures;
use crate::client::check_ready;
use crate::context::Context;
use crate::state::State;
use crate::{Error, Role};

/// Interval between checks while an API server is ready. One costs about 800 bytes on the uplink.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Limits the backoff, because the node is not ready until a check has passed.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Keeps [`State::endpoint`] current while k3s runs.
pub async fn run(context: &Context) {
    let state = &context.state;
    loop {
        state.wait(State::is_k3s_running).await;
        // Start over without backoff whenever there is a reason to expect another result.
        let input = |state: &State| (state.endpoints(), state.k3s, state.k3s_stops);
        let current = state.read(input);
        let checks = check_repeatedly(context, &current.0);
        state.run_while(|new| input(new) == current, checks).await;
        // A check may have completed at the moment of the stop.
        if !state.read(State::is_k3s_running) {
            state.update(|state| state.disconnect(None));
        }
    }
}

async fn check_repeatedly(context: &Context, endpoints: &[SocketAddr]) {
    let state = &context.state;
    let mut backoff = Failures::default();
    loop {
        match first_ready(context, endpoints).await {
            Ok(endpoint) => {
                backoff.reset();
                state.set(|state| &mut state.endpoint, Some(endpoint));
                let is_due = async {
                    sleep(CHECK_INTERVAL).await;
                    let is_needed = |state: &State| !is_only_server(state, endpoint);
                    state.wait(is_needed).await;
                };
                tokio::select! {
                    () = is_due => {}
                    () = context.recheck.notified() => {}
                }
            }
            Err(error) => {
                tracing::debug!(%error, "no API server is ready");
                state.update(|state| state.disconnect(Some(error)));
                sleep(backoff.fail().min(MAX_RETRY_DELAY)).await;
            }
        }
    }
}

/// Returns whether this is an agent, and `endpoint` is the address of its only master.
fn is_only_server(state: &State, endpoint: SocketAddr) -> bool {
    state.target.role == Role::Agent
        && matches!(&state.view.masters[..], [only] if only.api == Some(endpoint))
}

/// Returns the first endpoint that is ready, or the error of the preferred one.
async fn first_ready(context: &Context, endpoints: &[SocketAddr]) -> Result<SocketAddr, Error> {
    let mut first_error = None;
    let mut endpoints = endpoints.to_vec();
    let now = Instant::now();
    context.state.read(|state| {
        endpoints.sort_by_key(|endpoint| {
            state
                .demoted
                .get(endpoint)
                .is_some_and(|until| now < *until)
        });
    });
    for endpoint in endpoints {
        let error = match check_ready(&context.client_for([endpoint])).await {
            Ok(()) => return Ok(endpoint),
            Err(Error::Timeout) => Error::timed_out(endpoint),
            Err(error) => error,
        };
        first_error.get_or_insert(error);
    }
    Err(first_error.unwrap_or(Error::NoMaster))
}
