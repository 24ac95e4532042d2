//! Explains why a workload does not run. Whether it is reported never depends on this.
//!
//! Every member can read a problem. So a message of Kubernetes is quoted only where it names
//! objects, and not where it may have a container's output or a field's value.

use hepto_base::plain_text;
use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};
use hepto_kube::runtime_error::{SandboxError, excerpt};
use serde_json::Value;

use crate::crash_loop::CrashLoops;
use crate::object::{condition, identifier, items, text, workload};

const MAX_QUOTE_CHARS: usize = 300;
/// runc's exit code if it cannot execute the container's program.
const EXEC_FAILURE: i32 = 255;
const START_ERRORS: [&str; 6] = [
    "ErrImagePull",
    "ErrImageNeverPull",
    "ImagePullBackOff",
    "InvalidImageName",
    "CreateContainerConfigError",
    "CreateContainerError",
];

/// Returns the statuses of a pod's containers, starting with the init containers.
pub fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    items(pod, "/status/initContainerStatuses").chain(items(pod, "/status/containerStatuses"))
}

/// Whether a container lacks its image or its configuration.
pub fn cannot_start(status: &Value) -> bool {
    START_ERRORS.contains(&text(status, "/state/waiting/reason"))
}

/// Whether a pod's volumes are mounted and its sandbox exists. Events about those are then outdated.
pub fn has_sandbox(pod: &Value) -> bool {
    condition(pod, "PodReadyToStartContainers", "True").is_some()
}

/// Returns the crash loop or start error of the first container that has one. `crash_loops`
/// observes them all.
pub fn crash(object: &Value, crash_loops: &mut CrashLoops) -> Option<Diagnostic> {
    let namespace = text(object, "/metadata/namespace");
    let workload = workload(object);
    let pod = text(object, "/metadata/name");
    let mut crash = None;
    for status in containers(object) {
        let is_looping = crash_loops.observe(text(object, "/metadata/uid"), status);
        let reason = text(status, "/state/waiting/reason");
        if cannot_start(status) {
            crash.get_or_insert(diagnostic!(
                W_WORKLOAD_CRASHING::cannot_start,
                namespace,
                workload,
                pod,
                reason
            ));
        } else if is_looping {
            let exit = &status["lastState"]["terminated"];
            let reason = exit_reason(exit);
            let container = identifier(text(status, "/name"));
            crash.get_or_insert(if exit["exitCode"] == EXEC_FAILURE {
                let node = text(object, "/spec/nodeName");
                diagnostic!(
                    W_WORKLOAD_CRASHING::cannot_execute,
                    namespace,
                    workload,
                    pod,
                    container,
                    reason,
                    node
                )
            } else {
                diagnostic!(
                    W_WORKLOAD_CRASHING::exits,
                    namespace,
                    workload,
                    pod,
                    container,
                    reason
                )
            });
        }
    }
    crash
}

/// Explains why a pod is not ready, as far as its status shows.
pub fn of_pod(pod: &Value) -> Text {
    if let Some(unscheduled) = condition(pod, "PodScheduled", "False") {
        let message = text(unscheduled, "/message");
        // Later sentences are about evicting other pods.
        let message = message.split(". ").next().unwrap_or_default();
        return text!(cause_unscheduled, message = quote(message));
    }
    let unready = || containers(pod).filter(|status| status["ready"] != true);
    let failing = unready().find(|status| cannot_start(status));
    let Some(status) = failing.or_else(|| unready().next()) else {
        return match text(pod, "/status/reason") {
            "" => text!(cause_unknown),
            reason => Text::verbatim(identifier(reason)),
        };
    };
    let container = identifier(text(status, "/name"));
    let exits = [&status["state"], &status["lastState"]].map(|state| &state["terminated"]);
    let waiting = identifier(text(status, "/state/waiting/reason"));
    if status["state"]["running"].is_object() {
        text!(cause_not_ready, container)
    } else if let Some(exit) = exits.into_iter().find(|exit| exit.is_object()) {
        text!(cause_exited, container, reason = exit_reason(exit))
    } else {
        text!(cause_waiting, container, reason = waiting)
    }
}

/// Explains a warning Event, or a condition of the same form, if it keeps a pod from existing or starting.
pub fn of_warning(warning: &Value) -> Option<Text> {
    let message = text(warning, "/message");
    match text(warning, "/reason") {
        "FailedMount" | "FailedAttachVolume" => {
            // The output of a mount helper or a driver may repeat its options. A gRPC code cannot.
            let starts = ["mount failed", " desc = "].map(|start| message.find(start));
            let end = starts.into_iter().flatten().min().unwrap_or(message.len());
            Some(Text::verbatim(quote(
                message[..end].trim_end_matches([' ', ':']),
            )))
        }
        "FailedCreatePodSandBox" => Some(of_sandbox_error(message)),
        // The first part has the pod's name, which changes with each attempt.
        "FailedCreate" => Some(match message.split_once(" is forbidden: ") {
            Some((_, message)) => text!(cause_rejected, message = quote(message)),
            None => text!(cause_rejected, message = "FailedCreate"),
        }),
        _ => None,
    }
}

fn of_sandbox_error(message: &str) -> Text {
    let error = SandboxError::parse(message);
    let cause = error.text();
    match error {
        SandboxError::Image { .. } | SandboxError::MissingPlugin(_) => cause,
        SandboxError::Network | SandboxError::Runtime => {
            text!(cause_with_error, cause, error = excerpt(message))
        }
    }
}

/// Explains why a Deployment or a ReplicaSet cannot create a pod.
pub fn of_replica_failure(object: &Value) -> Option<Text> {
    of_warning(condition(object, "ReplicaFailure", "True")?)
}

fn exit_reason(exit: &Value) -> String {
    let code = exit["exitCode"].as_i64().unwrap_or_default();
    format!("{} ({code})", identifier(text(exit, "/reason")))
}

/// The status page would show text between backticks as a command.
fn quote(message: &str) -> String {
    let message = plain_text(message).replace('`', "'");
    format!("{:.MAX_QUOTE_CHARS$}", message.trim_end_matches('.'))
}
