//! The node's readiness probe.
//!
//! k3s's READY only means that the API server is up (on a server, regardless of the kubelet) or
//! that the pod network is up (on an agent). The probe checks more, in two steps:
//!
//! 1. `probe_local` queries the kubelet's health and, on a server, the API server's `/readyz`
//!    (with the admin certificate, since anonymous requests get 401). Only this step can cause a
//!    restart of a hung k3s.
//! 2. `check_registration` reads from [`hepto_kube`]'s cache that the node is registered, that
//!    the cordon from the last stop is removed, and that an agent's kubelet reaches the API server.
//!
//! Neither sends anything over the uplink. The Node's `Ready` condition counts only when it is
//! `Unknown`: it stays true for the whole grace period after a node dies. An agent's k3s sends READY
//! only after the condition has become true, so this check does not delay a start or an upgrade.

use hepto_diagnostic::{Text, text};
use hepto_kube::{Enter, Error, Registration, Role, Target};
use tokio::sync::oneshot;

use super::api_request;
use super::api_target::KUBELET_HEALTH;

/// A failed readiness probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotReady {
    /// Description of the failed check.
    pub message: Text,
    /// Suggested fix.
    pub fix: Text,
    /// k3s's own API server or kubelet is unresponsive or reports itself unhealthy. An unreachable
    /// master does not count against an agent's k3s.
    pub liveness_failed: bool,
    /// The API server responds, but has no Node object for this node.
    pub is_unregistered: bool,
}

impl NotReady {
    /// Builds a failure of the local k3s, whose log has the details.
    fn local(message: Text, liveness_failed: bool) -> Self {
        NotReady {
            liveness_failed,
            ..NotReady::external(message, text!(k3s_fix_local))
        }
    }

    /// Builds a failure that a restart of k3s would not fix.
    pub(super) fn external(message: Text, fix: Text) -> Self {
        NotReady {
            message,
            fix,
            liveness_failed: false,
            is_unregistered: false,
        }
    }

    /// Builds the failure for a probe that could not be run.
    pub(super) fn probe_failed(message: Text) -> Self {
        NotReady::external(message, text!(k3s_fix_probe_limits))
    }
}

/// Checks the local k3s on a new thread in the node's network namespace, which takes at most 20 s.
/// The result is the first failure.
pub(crate) fn probe_local(target: Target, enter: Enter) -> oneshot::Receiver<Result<(), NotReady>> {
    let (sender, receiver) = oneshot::channel();
    let started = std::thread::Builder::new()
        .name("hepto-probe".into())
        .spawn(move || {
            let result = match enter() {
                Ok(()) => check_local(&target),
                Err(error) => Err(NotReady::probe_failed(text!(k3s_probe_no_namespace, error))),
            };
            // The receiver is gone if the supervisor was dropped in the meantime.
            let _ = sender.send(result);
        });
    // If the thread failed to start, the sender is dropped and the receiver gets an error.
    drop(started);
    receiver
}

/// Runs the checks in the order in which a node starts up.
fn check_local(target: &Target) -> Result<(), NotReady> {
    if target.role == Role::Master {
        let get = |path: &str| api_request::get(target.local_api, path, Some(&target.credentials));
        let unready = expect_ok(text!(k3s_api_server), get("/readyz?verbose"));
        // An unready API server may still be live. A slow readiness check must not cause a restart.
        unready.map_err(|message| {
            let liveness_failed = expect_ok(text!(k3s_api_server), get("/livez")).is_err();
            NotReady::local(message, liveness_failed)
        })?;
    }
    let kubelet = api_request::get(KUBELET_HEALTH, "/healthz", None);
    expect_ok(text!(k3s_kubelet), kubelet).map_err(|message| NotReady::local(message, true))
}

/// Converts anything but [`Registration::Registered`] to a failure.
pub(crate) fn check_registration(role: Role, registration: Registration) -> Result<(), NotReady> {
    let component = match role {
        Role::Master => text!(k3s_api_server),
        Role::Agent => text!(k3s_master_api_server),
    };
    let blame_master = |message| NotReady::external(message, text!(k3s_fix_check_master));
    Err(match registration {
        Registration::Registered => return Ok(()),
        Registration::Unknown(Some(error)) => blame_master(describe(component, &error)),
        Registration::Unknown(None) => blame_master(text!(k3s_probe_no_response, component)),
        Registration::Unregistered => NotReady {
            is_unregistered: true,
            ..blame_master(text!(k3s_probe_unregistered))
        },
        Registration::NoHeartbeat => {
            NotReady::external(text!(k3s_probe_no_heartbeat), text!(k3s_fix_local))
        }
        Registration::Cordoned(None) => blame_master(text!(k3s_probe_uncordoning)),
        Registration::Cordoned(Some(error)) => {
            let fix = error.fix_text().cloned();
            let fix = fix.unwrap_or_else(|| text!(k3s_check_log));
            NotReady::external(text!(k3s_probe_cordoned, error = error.message()), fix)
        }
    })
}

/// Converts anything but a 200 response to an error message about `component`.
fn expect_ok(component: Text, response: Result<api_request::Response, Error>) -> Result<(), Text> {
    let response = response.map_err(|error| describe(component.clone(), &error))?;
    if response.status == 200 {
        return Ok(());
    }
    // `/readyz` lists one check per line. `[-]` marks failures, whose reason is always withheld.
    let failed = response.body.lines().filter_map(|line| {
        let check = line.strip_prefix("[-]")?;
        Some(check.split(" failed").next().unwrap_or(check))
    });
    let checks = failed.collect::<Vec<_>>().join(", ");
    Err(if checks.is_empty() {
        describe_status(component, response.status)
    } else {
        text!(k3s_probe_checks_failed, component, checks)
    })
}

fn describe(component: Text, error: &Error) -> Text {
    match error {
        Error::Status { code, .. } => describe_status(component, *code),
        // This message starts with the address.
        Error::Unreachable { .. } => text!(k3s_probe_unreachable, component, error),
        _ => text!(k3s_probe_request_failed, component, error),
    }
}

fn describe_status(component: Text, status: u16) -> Text {
    match status {
        401 | 403 => text!(k3s_probe_certificate_rejected, component),
        _ => text!(k3s_probe_http_error, component, status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api_target;

    fn response(status: u16, body: &str) -> Result<api_request::Response, Error> {
        Ok(api_request::Response {
            status,
            body: body.into(),
        })
    }

    #[test]
    fn missing_heartbeat_is_no_reason_for_a_restart() {
        let failure = check_registration(Role::Agent, Registration::NoHeartbeat).unwrap_err();
        assert_eq!(failure.message, text!(k3s_probe_no_heartbeat));
        assert!(!failure.liveness_failed && !failure.is_unregistered);
    }

    #[test]
    fn failed_checks_are_listed() {
        let body = "[+]ping ok\n[-]etcd failed: reason withheld\n[+]log ok\n[-]poststarthook/rbac failed: x\nreadyz check failed";
        let error_for =
            |status, body| expect_ok(text!(k3s_api_server), response(status, body)).unwrap_err();
        let component = text!(k3s_api_server);
        let checks = "etcd, poststarthook/rbac";
        assert_eq!(
            error_for(500, body),
            text!(k3s_probe_checks_failed, component, checks)
        );
        assert_eq!(
            error_for(503, "try later"),
            text!(k3s_probe_http_error, component, status = 503)
        );
        assert_eq!(
            error_for(401, ""),
            text!(k3s_probe_certificate_rejected, component)
        );
        assert_eq!(expect_ok(text!(k3s_kubelet), response(200, "ok")), Ok(()));
    }

    #[test]
    fn missing_certificate_is_reported() {
        let directory = std::path::Path::new("/nonexistent");
        let target = api_target::new(crate::Role::Server, "grumpy".into(), directory, None);
        let missing = check_local(&target).unwrap_err().message.to_string();
        assert!(missing.contains("/server/tls/server-ca.crt"), "{missing}");
    }

    #[test]
    fn only_a_registered_node_is_ready_and_no_registration_fails_liveness() {
        let check = |registration| check_registration(Role::Agent, registration);
        assert_eq!(check(Registration::Registered), Ok(()));
        for (registration, is_unregistered) in [
            (Registration::Unknown(None), false),
            (Registration::Unknown(Some(Error::NoMaster)), false),
            (Registration::Cordoned(None), false),
            (Registration::Unregistered, true),
        ] {
            let failure = check(registration).unwrap_err();
            assert!(!failure.liveness_failed);
            assert_eq!(failure.is_unregistered, is_unregistered);
        }
    }
}
