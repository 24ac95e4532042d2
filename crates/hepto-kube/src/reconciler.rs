//! Runs a reconciler: when its input changes, when it requests another run, and after a failure.
//!
//! Runs of one reconciler never overlap, and each takes the latest input. So a slow API server
//! cannot cause old input to be applied after new input.

use std::time::Duration;

use hepto_diagnostic::{Diagnostic, log};
use tokio::time::Instant;

use crate::backoff::Failures;
use crate::context::Context;
use crate::state::{Failure, SharedState, State};

/// A failure that lasts this long is logged and listed by `status`. Shorter ones are routine when
/// an API server restarts.
const WARNING_DELAY: Duration = Duration::from_secs(30);
/// A reconciler that is inactive for longer starts over, because its timers assume that it has
/// observed the cluster all along.
const MAX_INACTIVITY: Duration = Duration::from_secs(300);

/// When to run again even if the input is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requeue {
    /// Only a change causes another run.
    Never,
    /// At the latest after this time.
    After(Duration),
}

/// The result of one run.
pub type Outcome<E = crate::Error> = Result<Requeue, E>;

/// An idempotent job. A run is cancelled when the job stops being active. Its fields survive that
/// for `MAX_INACTIVITY`, so they must be consistent at every `await`.
pub trait Reconciler: Default {
    /// Identifies it in the log and in the state.
    const NAME: &'static str;
    /// The part of the state that it depends on.
    type Input: PartialEq;
    /// A failed run is retried with backoff.
    type Error: std::fmt::Display;

    /// Returns whether it may run.
    fn is_active(state: &State) -> bool;

    /// Extracts its input. This is called at every change of the state.
    fn input(state: &State) -> Self::Input;

    /// Makes the cluster match the input.
    fn reconcile(
        &mut self,
        context: &Context,
        input: &Self::Input,
    ) -> impl Future<Output = Outcome<Self::Error>>;

    /// Returns the message for `status`, or `None` if the failure does not concern the operator.
    fn diagnostic(_: &Self::Error) -> Option<Diagnostic> {
        None
    }
}

/// Runs `R` whenever it is active.
pub async fn run<R: Reconciler>(context: &Context) {
    let state = &context.state;
    let mut reconciler = R::default();
    loop {
        let inactive_since = Instant::now();
        state.wait(R::is_active).await;
        if inactive_since.elapsed() > MAX_INACTIVITY {
            reconciler = R::default();
        }
        // Boxed, so that an inactive reconciler takes little memory.
        let runs = Box::pin(reconcile_repeatedly(context, &mut reconciler));
        state.run_while(R::is_active, runs).await;
        clear_failure::<R>(state);
    }
}

async fn reconcile_repeatedly<R: Reconciler>(context: &Context, reconciler: &mut R) {
    let mut backoff = Failures::default();
    loop {
        let input = context.state.read(R::input);
        let requeue = match reconciler.reconcile(context, &input).await {
            Ok(requeue) => {
                backoff.reset();
                clear_failure::<R>(&context.state);
                requeue
            }
            Err(error) => {
                let delay = backoff.fail();
                record_failure::<R>(context, &error, backoff.elapsed() >= WARNING_DELAY);
                Requeue::After(delay)
            }
        };
        let changed = context.state.wait(|state| R::input(state) != input);
        match requeue {
            Requeue::Never => changed.await,
            Requeue::After(delay) => drop(tokio::time::timeout(delay, changed).await),
        }
    }
}

fn record_failure<R: Reconciler>(context: &Context, error: &R::Error, is_persistent: bool) {
    let why = error.to_string();
    tracing::debug!(reconciler = R::NAME, why, "reconcile failed");
    let Some(error) = R::diagnostic(error) else {
        return;
    };
    let was_persistent = |state: &State| {
        state
            .failures
            .get(R::NAME)
            .map(|failure| failure.is_persistent)
    };
    if is_persistent && context.state.read(was_persistent) != Some(true) {
        log!(WARN, error, why);
    }
    let failure = Failure {
        error,
        is_persistent,
    };
    let insert = |state: &mut State| drop(state.failures.insert(R::NAME, failure));
    context.state.update(insert);
}

fn clear_failure<R: Reconciler>(state: &SharedState) {
    if state.read(|state| state.failures.contains_key(R::NAME)) {
        state.update(|state| drop(state.failures.remove(R::NAME)));
    }
}
