//! Serves the requests of other nodes. `hepto_rpc::access` decides who may send each.

use std::sync::Arc;

use hepto_diagnostic::Diagnostic;
use hepto_rpc::{Call, Reason, Rejection, Request};
use hepto_volume::clock;
use hepto_volume::requests::{
    HistoryRequest, RenewRequest, RestoreCheck, RestorePreview, SyncRequest, SyncResponse,
};
use hepto_volume::system::now;

use super::shared::Shared;
use super::state::Subject;
use super::worker_runner::Runner;
use super::{exports, images, imports, jobs, repositories, repository_session, retention};
use crate::worker::Priority;

/// Starts serving.
pub fn register(shared: &Arc<Shared>) {
    let requests = &shared.requests;
    requests.handle_stream(bind(shared, repository_session::serve));
    requests.handle(bind(shared, check_restore));
    requests.handle_stream(bind(shared, imports::serve));
    requests.handle(bind(shared, |shared, call, request| {
        Ok(retention::erase(shared, call, request)?)
    }));
    requests.handle(bind(shared, |shared, _, HistoryRequest(volume)| {
        Ok(repositories::history(shared, volume)?)
    }));
    requests.handle(bind(shared, |shared, call, RenewRequest(leases)| {
        Ok(shared.update(|state| state.node.renew(&call.peer, leases, now())))
    }));
    requests.handle(bind(shared, |shared, _, request| {
        Ok(exports::list(shared, &request)?)
    }));
    requests.handle_stream(bind(shared, exports::store));
    requests.handle_stream(bind(shared, exports::read));
    requests.handle(bind(shared, images::resolve));
    requests.handle(bind(shared, images::keep));
    requests.handle_stream(bind(shared, images::read));
    // Last, so that a node that sends a report serves every request.
    requests.handle(bind(shared, sync));
}

/// Gives a handler access to the service, without keeping that alive.
fn bind<R: Request, T, E: From<Rejection>>(
    shared: &Arc<Shared>,
    handler: fn(&Shared, &mut Call, R) -> Result<T, E>,
) -> impl Fn(&mut Call, R) -> Result<T, E> + use<R, T, E> {
    let shared = Arc::downgrade(shared);
    move |call, request| match shared.upgrade() {
        Some(shared) if !shared.is_stopping() => handler(&shared, call, request),
        _ => Err(Reason::Unsupported.with("the node is stopping").into()),
    }
}

fn check_restore(
    shared: &Shared,
    call: &mut Call,
    check: RestoreCheck,
) -> Result<Result<RestorePreview, Diagnostic>, Rejection> {
    let runner = Runner {
        shared,
        cancel: &call.cancel,
        priority: Priority::Normal,
    };
    let mut keep_alive = || {
        if call.connection.keep_alive().is_err() {
            call.cancel.cancel();
        }
    };
    Ok(jobs::check_restore(runner, &check, &mut keep_alive)?)
}

fn sync(shared: &Shared, _: &mut Call, request: SyncRequest) -> Result<SyncResponse, Rejection> {
    if let Some(time) = request.time {
        clock::follow(time);
    }
    retention::apply(shared, &request);
    let known = request.known;
    let accepts_delta = request.accepts_delta;
    let accepts_unstored = request.accepts_unstored;
    let deliveries = request.deliveries.iter();
    let delivered: Vec<_> = deliveries.map(|new| new.assignment.id()).collect();
    shared.update(|state| {
        // The core must know whether a directory exists before it acts on a new assignment.
        state.observe(&shared.settings, &delivered);
        if let Some(sandbox) = &state.sandbox {
            let usage = &mut state.node.facts.usage;
            state
                .meter
                .sample(&shared.settings.run_directory, sandbox, usage);
        }
        state.node.receive(request, now());
        state.inspect_directories(&shared.settings, &delivered);
    });
    repositories::reconcile_all(shared, &delivered);
    let mut state = shared.state();
    if state.node.facts.disk_failures.affects_state() {
        if !accepts_unstored {
            return Err(Reason::Failed.with("the node's disk has failed"));
        }
    } else if let Some(problem) = state.problems.get(&Subject::Save) {
        return Err(Reason::Failed.with(problem.message()));
    }
    let mut response = state.node.respond(known, accepts_delta, now());
    if known != Some(response.digest) {
        // This node's own status must not be older than what a master knows.
        shared.publish_report(&state);
    }
    // The cluster time must not confirm itself.
    response.time = Some(clock::local().wall);
    Ok(response)
}
