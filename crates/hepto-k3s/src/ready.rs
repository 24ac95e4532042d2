//! Whether the node is ready, asked of the node itself.
//!
//! k3s's own READY means that the API server is up (on a server, where it says nothing of the kubelet) or that the
//! pod network is (on an agent). Three more signs are asked for: the kubelet's health, on a server the API server's
//! `/readyz` (with the administrator's certificate: anonymous gets 401), and that this node is registered. Whether the
//! API calls a node Ready is not one of them: it goes on saying so for the whole grace period after a node's death.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::sync::oneshot;

use super::api_target::{Enter, Target};
use super::role::Role;
use super::{api_request, drain, pause_label};

/// The kubelet's health port, on the node's loopback alone.
const KUBELET_PORT: u16 = 10248;

/// What is missing for the node to be ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotReady {
    /// In words.
    pub what: String,
    /// What mends it.
    pub fix: String,
    /// Whether k3s itself gives no sign of life: its own API server or kubelet is silent, or calls itself dead. A master
    /// that cannot be reached is none of an agent's k3s's fault.
    pub mute: bool,
    /// The cluster answers, and does not know this node.
    pub is_unknown: bool,
}

impl NotReady {
    /// Of k3s's own part: its log has more.
    fn own(what: String, mute: bool) -> Self {
        let fix = format!(
            "give it a minute; if it stays, see that this machine has room on its disk and free memory, and {}",
            super::LOOK
        );
        NotReady {
            what,
            fix,
            mute,
            is_unknown: false,
        }
    }

    fn waits(what: String, fix: &str) -> Self {
        NotReady {
            what,
            fix: fix.into(),
            mute: false,
            is_unknown: false,
        }
    }

    /// The question could not be asked.
    pub(super) fn unasked(why: &str) -> Self {
        let what = format!("whether k3s is ready cannot be asked: {why}");
        NotReady::waits(
            what,
            "raise the limits of tasks and memory of this node's service; it is tried again",
        )
    }
}

/// Asks everything, on a thread of its own inside the namespace: at most a minute. The answer is what is
/// missing, first things first.
pub fn probe(target: Target, enter: Enter) -> oneshot::Receiver<Result<(), NotReady>> {
    let (answer, answered) = oneshot::channel();
    let started = std::thread::Builder::new()
        .name("hepto-probe".into())
        .spawn(move || {
            let result = match enter() {
                Ok(()) => ask(&target),
                Err(error) => Err(NotReady::unasked(&format!(
                    "the node's network cannot be entered ({error})"
                ))),
            };
            // Nobody listens any more when the supervisor was dropped meanwhile.
            let _ = answer.send(result);
        });
    // A thread that did not start drops the sender, and the receiver says so.
    drop(started);
    answered
}

/// The questions, in the order in which a node comes up.
pub fn ask(target: &Target) -> Result<(), NotReady> {
    let credentials = target.credentials();
    if target.role == Role::Server {
        let get = |path: &str| api_request::get(target.api(), path, Some(&credentials));
        let unready = expect("the API server", get("/readyz?verbose"));
        // One that is not ready may still live: a check that takes long is no reason to end it.
        unready.map_err(|what| {
            let mute = expect("the API server", get("/livez")).is_err();
            NotReady::own(what, mute)
        })?;
    }
    ask_kubelet().map_err(|what| NotReady::own(what, true))?;
    let path = format!("/api/v1/nodes/{}", target.node);
    let node = api_request::get(target.api(), &path, Some(&credentials));
    if let Ok(node) = &node
        && let Err(error) = pause_label::remove(target, &node.body)
    {
        tracing::debug!(
            error,
            "cannot remove the pause label; the next probe retries"
        );
    }
    match node {
        Ok(answer) if answer.status == 404 => {
            let what = "the node is not registered in the cluster yet".into();
            return Err(NotReady {
                is_unknown: true,
                ..NotReady::waits(what, MASTER)
            });
        }
        other => expect(target.registry(), other).map_err(|what| NotReady::waits(what, MASTER))?,
    }
    // What a stop had cordoned is given free before anybody counts on the node.
    drain::lift(target).map_err(|error| {
        let fix = error.fix().unwrap_or_default();
        NotReady::waits(format!("no pods come yet: {error}"), &fix)
    })
}

/// Whether the kubelet calls itself healthy.
pub(crate) fn ask_kubelet() -> Result<(), String> {
    let kubelet = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), KUBELET_PORT);
    expect("the kubelet", api_request::get(kubelet, "/healthz", None))
}

/// What to do when the cluster does not know the node, or cannot be asked.
const MASTER: &str = "see whether the master is well: hepto-node status there, hepto-node peers here; it is asked again by itself";

/// What an answer lacks, in words: `who` answers, and how.
fn expect(
    who: &str,
    answer: Result<api_request::Response, api_request::Error>,
) -> Result<(), String> {
    match answer {
        Ok(answer) if answer.status == 200 => Ok(()),
        Ok(answer) if matches!(answer.status, 401 | 403) => {
            Err(format!("{who} does not take this node's certificate"))
        }
        Ok(answer) => {
            // `/readyz` names each check on a line; `[-]` are those that failed, and why is always withheld.
            let failed = answer.body.lines().filter_map(|line| {
                let check = line.strip_prefix("[-]")?;
                Some(check.split(" failed").next().unwrap_or(check))
            });
            let failed: Vec<&str> = failed.collect();
            Err(match failed.is_empty() {
                true => format!("{who} answers with an error (HTTP {})", answer.status),
                false => format!("{who} is not ready: it waits for {}", failed.join(", ")),
            })
        }
        Err(error @ api_request::Error::Pem { .. }) => {
            Err(format!("{who} cannot be asked: {error}"))
        }
        // They begin with the address.
        Err(error) => Err(format!("{who} at {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, body: &str) -> Result<api_request::Response, api_request::Error> {
        Ok(api_request::Response {
            status,
            body: body.into(),
        })
    }

    #[test]
    fn a_failed_check_is_named() {
        let body = "[+]ping ok\n[-]etcd failed: reason withheld\n[+]log ok\n[-]poststarthook/rbac failed: x\nreadyz check failed";
        let said = |status, body| expect("the API server", answer(status, body)).unwrap_err();
        assert_eq!(
            said(500, body),
            "the API server is not ready: it waits for etcd, poststarthook/rbac"
        );
        assert_eq!(
            said(503, "try later"),
            "the API server answers with an error (HTTP 503)"
        );
        assert_eq!(
            said(401, ""),
            "the API server does not take this node's certificate"
        );
        assert_eq!(expect("x", answer(200, "ok")), Ok(()));
    }

    #[test]
    fn certificates_that_k3s_has_not_made_yet_are_named() {
        let target = Target {
            role: Role::Server,
            node: "grumpy".into(),
            directory: "/nonexistent".into(),
            data: "/nonexistent".into(),
            address: Ipv4Addr::LOCALHOST.into(),
        };
        let missing = ask(&target).unwrap_err().what;
        assert!(
            missing.contains("/nonexistent/server/tls/server-ca.crt"),
            "{missing}"
        );
    }
}
