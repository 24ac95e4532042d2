//! Waiting until it is known whether a new node can run applications.

use std::thread;
use std::time::{Duration, Instant};

use hepto_base::Seconds;
use hepto_cluster_status::ClusterStatus;
use hepto_control::Client;
use hepto_control::node_selection::request_with_retry;
use hepto_diagnostic::{Code, Diagnostic, Text, diagnostic, text};
use hepto_status::{PodCheck, Status, StatusClient};

use super::NewNode;
use super::start::ProgressPrinter;
use crate::cli::wait::k3s_state;

/// For k3s to start on an agent, for the pod check, and for the pull of CoreDNS's image.
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Each request for the cluster's status queries all nodes.
const DNS_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// A master that has just become ready may not have deployed CoreDNS yet.
const DNS_DEPLOY_TIME: Seconds = Seconds(30);

/// What one poll shows.
#[derive(Debug, PartialEq, Eq)]
enum Readiness {
    /// Nothing is wrong, and nothing remains to be checked.
    Ready,
    /// Says what is not known yet.
    Pending(Text),
    Failed(Diagnostic),
}

impl NewNode {
    /// Waits for k3s, the pod check and the cluster's DNS. Returns the problem of the first that
    /// fails, or a warning after the timeout.
    pub fn wait_for_pods(&self) -> Option<Diagnostic> {
        let deadline = Instant::now() + TIMEOUT;
        let mut progress = ProgressPrinter::new();
        loop {
            let readiness = self.poll_pods();
            // The node is restarting, for example.
            let unavailable = |error| Readiness::Pending(Text::verbatim(error));
            let reason = match readiness.unwrap_or_else(unavailable) {
                Readiness::Ready => return None,
                Readiness::Failed(problem) => return Some(problem),
                Readiness::Pending(reason) => reason,
            };
            if Instant::now() >= deadline {
                let node = &self.files.node;
                return Some(diagnostic!(W_SETUP_UNVERIFIED, node, reason));
            }
            progress.report(&reason);
            let is_dns = reason == text!(setup_dns_pending);
            thread::sleep(if is_dns {
                DNS_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            });
        }
    }

    fn poll_pods(&self) -> anyhow::Result<Readiness> {
        let status = request_with_retry(&self.target(), Client::status)?;
        let readiness = node_readiness(&status);
        let k3s = status.k3s.filter(|k3s| k3s.pod_check.is_some());
        let (Readiness::Ready, Some(k3s)) = (&readiness, k3s) else {
            return Ok(readiness);
        };
        let cluster = request_with_retry(&self.target(), Client::cluster_status)?;
        let is_deploying = self.is_master && k3s.since_s < DNS_DEPLOY_TIME;
        Ok(dns_readiness(&cluster, is_deploying))
    }
}

/// Prints the result of [`NewNode::wait_for_pods`], after the command's conclusion.
pub fn print_warning(warning: Option<Diagnostic>) {
    if let Some(warning) = warning {
        eprintln!("\nwarning: {warning}");
    }
}

/// Returns the end of the sentence that reports the command's success.
pub fn qualification(warning: Option<&Diagnostic>) -> &'static str {
    match warning.map(Diagnostic::code) {
        None => ".",
        Some(Code::W_SETUP_UNVERIFIED) => ", but it may be unable to run applications (see below).",
        Some(_) => ", but it cannot run applications yet (see below).",
    }
}

fn node_readiness(status: &Status) -> Readiness {
    let Some(k3s) = &status.k3s else {
        return Readiness::Ready;
    };
    let is_blocking = |code: Code| {
        let delays_k3s = code == Code::W_NODE_PAUSED || code.as_str().starts_with("E-K3S-");
        code == Code::W_K3S_PODS || (!k3s.ready && delays_k3s)
    };
    let mut problems = status.problems.iter();
    if let Some(problem) = problems.find(|problem| is_blocking(problem.code())) {
        return Readiness::Failed(problem.clone());
    }
    if !k3s.ready {
        Readiness::Pending(k3s_state(k3s))
    } else if k3s.pod_check == Some(PodCheck::Pending) {
        Readiness::Pending(text!(setup_pod_check_pending))
    } else {
        Readiness::Ready
    }
}

/// Only masters know the state of CoreDNS. One of an earlier release does not report it.
fn dns_readiness(cluster: &ClusterStatus, is_deploying: bool) -> Readiness {
    let code = Code::W_WORKLOAD_DNS;
    let online = cluster.nodes.iter().filter(|node| node.is_online());
    let summaries = online.flat_map(|node| &node.summary);
    let mut problems = summaries.flat_map(|summary| &summary.problems);
    if let Some(problem) = problems.find(|problem| problem.has_code(code)) {
        let fix = problem.fix.as_deref();
        return Readiness::Failed(Diagnostic::received(code, &problem.what, fix));
    }
    let inventory = cluster.inventory.as_ref();
    let is_ready = inventory.and_then(|inventory| inventory.dns_ready);
    if is_ready.unwrap_or(!is_deploying) {
        Readiness::Ready
    } else {
        Readiness::Pending(text!(setup_dns_pending))
    }
}

#[cfg(test)]
mod tests {
    use hepto_cluster_status::testing::{inventory, nodes, summary};
    use hepto_status::testing::sample;

    use super::*;

    #[test]
    fn node_is_pending_until_its_check_has_a_result() {
        let readiness = |ready, pod_check, codes: &[Code]| {
            let mut status = sample();
            let k3s = status.k3s.as_mut().unwrap();
            k3s.ready = ready;
            k3s.pod_check = pod_check;
            let problem = |code: &Code| Diagnostic::received(*code, "", None);
            status.problems = codes.iter().map(problem).collect();
            match node_readiness(&status) {
                Readiness::Ready => "ready",
                Readiness::Pending(_) => "pending",
                Readiness::Failed(problem) => problem.code().as_str(),
            }
        };
        assert_eq!(readiness(false, None, &[Code::W_K3S_SLOW]), "pending");
        assert_eq!(readiness(true, Some(PodCheck::Pending), &[]), "pending");
        assert_eq!(readiness(true, Some(PodCheck::Passed), &[]), "ready");
        assert_eq!(readiness(true, None, &[Code::E_K3S_UPGRADE]), "ready");
        for code in [Code::W_K3S_PODS, Code::E_K3S_KEY, Code::W_NODE_PAUSED] {
            assert_eq!(readiness(false, None, &[code]), code.as_str());
        }
    }

    #[test]
    fn dns_is_awaited_unless_the_cluster_has_none() {
        let mut nodes = nodes();
        let pending = Readiness::Pending(text!(setup_dns_pending));
        for (dns_ready, is_deploying, expected) in [
            (None, true, &pending),
            (None, false, &Readiness::Ready),
            (Some(true), true, &Readiness::Ready),
            (Some(false), false, &pending),
        ] {
            inventory(&mut nodes).dns_ready = dns_ready;
            let cluster = ClusterStatus::new("acides", "happy", nodes.clone());
            assert_eq!(&dns_readiness(&cluster, is_deploying), expected);
        }
        let problem = Diagnostic::received(Code::W_WORKLOAD_DNS, "down", Some("fix"));
        summary(&mut nodes[0]).problems.push((&problem).into());
        let cluster = ClusterStatus::new("acides", "happy", nodes);
        assert_eq!(dns_readiness(&cluster, false), Readiness::Failed(problem));
    }
}
