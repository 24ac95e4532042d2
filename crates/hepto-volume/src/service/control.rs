//! Handles control requests, and requests leases from backup nodes.

use std::time::Duration;

use super::cancel::Cancel;
use super::runner::Runner;
use super::shared::Shared;
use super::state::Subject;
use super::{jobs, repositories};
use crate::clock;
use crate::message::{Lease, Request, Response, SyncRequest};
use crate::system::now;
use crate::wire::client::call_blocking;
use crate::worker::Priority;

/// The core sends another request soon, so a slow one is not worth waiting for.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the response to a peer's request. A long one calls `tick` at least once per second.
pub fn handle(
    shared: &Shared,
    (peer, cancel): (&str, &Cancel),
    request: Request,
    tick: &mut dyn FnMut(),
) -> Response {
    match request {
        Request::Renew(leases) => {
            Response::Grants(shared.update(|state| state.node.renew(peer, leases, now())))
        }
        _ if !shared.settings.is_master(peer) => {
            let node = &shared.settings.name;
            Response::Error(format!("{peer} is not a master in the config of {node}"))
        }
        Request::Sync(request) => sync(shared, request),
        Request::CheckRestore(check) => {
            let runner = Runner {
                shared,
                cancel,
                priority: Priority::Normal,
            };
            jobs::check_restore(runner, &check, tick).map_or_else(
                |error| Response::Error(error.message),
                Response::RestoreCheck,
            )
        }
        Request::History(volume) => {
            repositories::history(shared, volume).map_or_else(Response::Error, Response::History)
        }
    }
}

fn sync(shared: &Shared, request: SyncRequest) -> Response {
    if let Some(time) = request.time {
        clock::follow(time);
    }
    let known = request.known;
    let deliveries = request.deliveries.iter();
    let delivered: Vec<_> = deliveries.map(|it| it.assignment.id()).collect();
    shared.update(|state| {
        // The core must know whether a directory exists before it acts on a new assignment.
        state.observe(&shared.settings);
        state.node.sync(request, now());
        if !delivered.is_empty() {
            state.observe(&shared.settings);
        }
    });
    for volume in delivered {
        // It is reported as a problem, and to the primary when that sends a backup.
        let _ = repositories::reconcile(shared, volume);
    }
    let mut state = shared.state();
    if let Some(problem) = state.problems.get(&Subject::Save) {
        return Response::Error(problem.message());
    }
    let request = SyncRequest {
        known,
        ..SyncRequest::default()
    };
    let mut response = state.node.sync(request, now());
    // The cluster time must not confirm itself.
    response.time = Some(clock::local().wall);
    Response::Report(response)
}

/// Requests leases from a backup node.
pub fn renew(shared: &Shared, node: &str, leases: Vec<Lease>) {
    let Ok(route) = shared.directory.route(node) else {
        return;
    };
    let request = Request::Renew(leases);
    match call_blocking(route.source, route.address, &request, RENEWAL_TIMEOUT) {
        Ok(Response::Grants(grants)) => {
            shared.update(|state| state.node.renewed(node, grants, now()));
        }
        result => tracing::debug!(node, error = ?result.err(), "no lease was granted"),
    }
}
