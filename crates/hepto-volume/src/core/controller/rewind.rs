//! Notifies an application of a [`Rewind`]: publishes its ID, and replaces the pods that read it.
//!
//! Both happen while no pod can use the volumes. Earlier, a pod could handle the new ID on the old
//! data. Later, one could serve the restored data with the old ID.

use std::collections::BTreeSet;
use std::time::Duration;

use hepto_base::{Backoff, plain_text};
use hepto_diagnostic::diagnostic;
use hepto_kube::storage::Pod;

use super::context::{Context, Effect, RewindProgress};
use crate::model::{Cancel, Operation, OperationKind, Record, Rewind, Step};

const BACKOFF: Backoff = Backoff::from_secs(1, 60);
/// How long the pods may take to exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_ERROR_CHARS: usize = 500;

/// Returns whether the rest of this reconciliation must be skipped.
pub fn run(context: &mut Context) -> bool {
    let old = context.old;
    let operation = old.operation.as_ref();
    let Some(rewind) = &old.rewind else {
        return false;
    };
    if !operation.is_none_or(allows_publication) {
        return false;
    }
    let namespaces = &context.world.view.cluster.namespaces;
    if operation.is_none() && !namespaces.contains_key(context.application) {
        context.record.rewind = None;
        return true;
    }
    let progress = &mut context.timers.rewind;
    if progress.id != Some(rewind.id) {
        *progress = RewindProgress {
            id: Some(rewind.id),
            ..RewindProgress::default()
        };
    }
    match progress.result.clone() {
        None if context.world.now.boot < progress.retry_at => {
            return operation.is_some_and(|operation| {
                let is_needed = rewind.problem.is_some();
                can_wait(operation) && (is_needed || progress.failures < min_attempts(operation))
            });
        }
        None => context.plan.rewind = Some(rewind.id),
        Some(Err(error)) => schedule_retry(context, rewind, &error),
        Some(Ok(())) if rewind.restarts_readers => replace_readers(context),
        Some(Ok(())) => context.record.rewind = None,
    }
    true
}

fn allows_publication(operation: &Operation) -> bool {
    match operation.step {
        Step::Attach | Step::CreateClaim => true,
        Step::Restore => matches!(operation.kind, OperationKind::Failover { .. }),
        _ => false,
    }
}

/// Returns whether delaying the operation keeps pods from starting, and nobody has objected to that.
fn can_wait(operation: &Operation) -> bool {
    operation.cancel == Cancel::No && operation.waiting_for_pods.is_none()
}

/// Returns how many attempts an operation waits for although no pod reads the ID.
fn min_attempts(operation: &Operation) -> u32 {
    match operation.kind {
        // The pods of a deleted application do not exist yet.
        OperationKind::RestoreClaims { .. } => 6,
        _ => 3,
    }
}

fn schedule_retry(context: &mut Context, rewind: &Rewind, error: &str) {
    let Some(pods) = context.pods() else {
        return;
    };
    let progress = &mut context.timers.rewind;
    progress.result = None;
    progress.retry_at = context.world.now.boot + BACKOFF.delay(progress.failures);
    progress.failures = progress.failures.saturating_add(1);
    let has_reader = pods.workloads.pods.iter().any(|pod| pod.reads_rewind_id);
    let application = context.application;
    let error: String = plain_text(error).chars().take(MAX_ERROR_CHARS).collect();
    context.record.rewind = Some(Rewind {
        problem: has_reader.then(|| diagnostic!(W_VOLUME_REWIND, application, error)),
        ..rewind.clone()
    });
}

fn replace_readers(context: &mut Context) {
    if context.timers.rewind.outdated_pods.is_none() {
        context.require_current_pods();
    }
    let Some(pods) = context.pods() else {
        return;
    };
    let old = context.old;
    let world = context.world;
    let all = pods.workloads.pods.iter();
    let progress = &mut context.timers.rewind;
    let since = *progress.stopping_since.get_or_insert(world.now.boot);
    if world.now.boot >= since + STOP_TIMEOUT {
        context.record.rewind = None;
        return;
    }
    // They are selected once, since their replacements read the ID too.
    let outdated = progress.outdated_pods.get_or_insert_with(|| {
        let stopped = stopped_claims(old);
        let readers = all.clone().filter(|pod| needs_restart(pod, &stopped));
        readers.map(|pod| pod.uid.clone()).collect()
    });
    // A pod on an offline node stays terminating.
    let is_online = |node: &str| world.view.is_ready(node) && !world.peers.is_failing(node);
    let mut is_any_running = false;
    for pod in all.filter(|pod| outdated.contains(&pod.uid)) {
        is_any_running |= pod.node.as_deref().is_some_and(is_online);
        if !pod.is_terminating {
            context.plan.effects.push(Effect::DeletePod {
                pod: pod.clone(),
                force: false,
            });
        }
    }
    if !is_any_running || !old.operation.as_ref().is_some_and(can_wait) {
        context.require_current_pods();
        context.record.rewind = None;
    }
}

/// An unscheduled pod has read nothing yet, and one without a controller would not come back.
fn needs_restart(pod: &Pod, stopped: &BTreeSet<&str>) -> bool {
    let is_stopped = stopped.iter().any(|claim| pod.claims.contains(*claim));
    pod.reads_rewind_id && pod.node.is_some() && pod.kind() != "Pod" && !is_stopped
}

/// Returns the claims whose pods the operation itself replaces.
fn stopped_claims(record: &Record) -> BTreeSet<&str> {
    let Some(Operation {
        kind: OperationKind::Restore { .. } | OperationKind::Failover { .. },
        waiting_for_pods: None,
        volumes,
        ..
    }) = &record.operation
    else {
        return BTreeSet::new();
    };
    let entries = volumes.iter().filter_map(|id| record.volumes.get(id));
    entries
        .filter_map(|entry| entry.assignment.volume.claim())
        .collect()
}
