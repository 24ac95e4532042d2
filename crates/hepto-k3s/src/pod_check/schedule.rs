//! Decides when to run a test pod, and when its failure is a problem. It does no I/O.

use std::mem::discriminant;
use std::time::{Duration, Instant};

use hepto_base::Backoff;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::runtime_error::{SandboxError, excerpt};

/// Each attempt may count against a registry's rate limit, which a whole home shares.
const PULL_BACKOFF: Backoff = Backoff::from_secs(15, 1800);
const LOCAL_BACKOFF: Backoff = Backoff::from_secs(2, 300);
/// Between passed checks, while another pod keeps failing by its own mistake.
const RECHECK_BACKOFF: Backoff = Backoff::from_secs(15, 600);
/// The minimum interval between a failed check and one that a sign of recovery causes.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(15);
/// A failure is reported if it recurs after this time.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// A master is ready before flannel has a pod CIDR, and CNI fails until then.
const NETWORK_GRACE_PERIOD: Duration = Duration::from_secs(120);
/// Part of the name of k3s's pause image, which its image archive contains.
const K3S_PAUSE_IMAGE: &str = "rancher/mirrored-pause:";

/// The result of the pod check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// No test pod has started yet, and no failure has outlasted its grace period.
    Pending,
    /// A test pod has started, and no failure has outlasted its grace period since.
    Passed,
    /// Test pods keep failing.
    Failed(Diagnostic),
}

/// Consecutive failures of one component.
struct Failures {
    error: SandboxError,
    since: Instant,
    retries: u32,
}

/// The checks of one k3s process.
pub struct Schedule {
    verdict: Verdict,
    /// `None` while nothing casts doubt on the last check.
    due: Option<Instant>,
    /// The end of the last check.
    checked: Instant,
    /// The number of passed checks since the last failure.
    passes: u32,
    /// `None` unless the last check has failed.
    failures: Option<Failures>,
}

impl Schedule {
    /// The first check is due at once.
    pub fn new(now: Instant) -> Schedule {
        Schedule {
            verdict: Verdict::Pending,
            due: Some(now),
            checked: now,
            passes: 0,
            failures: None,
        }
    }

    pub fn verdict(&self) -> &Verdict {
        &self.verdict
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    /// The sandbox of another pod has failed. Only a test pod shows whether the node is at fault.
    pub fn on_other_failure(&mut self) {
        let delay = RECHECK_BACKOFF.delay(self.passes.saturating_sub(1));
        self.due.get_or_insert(self.checked + delay);
    }

    /// The sandbox of another pod has started, or an image has arrived.
    pub fn on_sign_of_recovery(&mut self) {
        if self.failures.is_some() {
            let earliest = self.checked + RECOVERY_INTERVAL;
            self.due = self.due.map(|due| due.min(earliest));
        }
    }

    pub fn on_pass(&mut self, now: Instant) {
        self.verdict = Verdict::Passed;
        self.due = None;
        self.checked = now;
        self.passes = self.passes.saturating_add(1);
        self.failures = None;
    }

    /// Takes containerd's error.
    pub fn on_failure(&mut self, message: &str, now: Instant) {
        let error = SandboxError::parse(message);
        let failures = match self.failures.take() {
            Some(earlier) if discriminant(&earlier.error) == discriminant(&error) => Failures {
                error,
                since: earlier.since,
                retries: earlier.retries.saturating_add(1),
            },
            _ => Failures {
                error,
                since: now,
                retries: 0,
            },
        };
        let backoff = match failures.error {
            SandboxError::Image { .. } => PULL_BACKOFF,
            _ => LOCAL_BACKOFF,
        };
        let grace_period = match failures.error {
            SandboxError::Network => NETWORK_GRACE_PERIOD,
            _ => GRACE_PERIOD,
        };
        if now >= failures.since + grace_period || matches!(self.verdict, Verdict::Failed(_)) {
            self.verdict = Verdict::Failed(problem(&failures.error, message));
        }
        self.due = Some(now + backoff.delay(failures.retries));
        self.checked = now;
        self.passes = 0;
        self.failures = Some(failures);
    }
}

fn problem(kind: &SandboxError, message: &str) -> Diagnostic {
    let cause = kind.text();
    let error = excerpt(message);
    match kind {
        SandboxError::Image { image, .. } if image.contains(K3S_PAUSE_IMAGE) => {
            diagnostic!(W_K3S_PODS::image, cause, error)
        }
        SandboxError::Image { .. } => diagnostic!(W_K3S_PODS::custom_image, cause, error),
        SandboxError::MissingPlugin(_) => diagnostic!(W_K3S_PODS::plugin, cause, error),
        SandboxError::Network => diagnostic!(W_K3S_PODS::network, cause, error),
        SandboxError::Runtime => diagnostic!(W_K3S_PODS::runtime, cause, error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE_LIMIT: &str =
        "failed to pull image \"rancher/mirrored-pause:3.6\": 429 Too Many Requests";
    const NO_SUBNET: &str = "failed to setup network for sandbox \"1\": subnet.env: no such file";
    const HOUR: u64 = 3600;

    struct Simulation {
        schedule: Schedule,
        now: Instant,
        other_pod_fails: bool,
    }

    impl Simulation {
        fn new() -> Simulation {
            let now = Instant::now();
            Simulation {
                schedule: Schedule::new(now),
                now,
                other_pod_fails: false,
            }
        }

        /// Returns the number of test pods in this time. Each fails with `error`, if there is one.
        fn run(&mut self, seconds: u64, error: Option<&str>) -> usize {
            let mut checks = 0;
            for _ in 0..seconds {
                if self.other_pod_fails {
                    self.schedule.on_other_failure();
                }
                if self.schedule.is_due(self.now) {
                    checks += 1;
                    match error {
                        Some(message) => self.schedule.on_failure(message, self.now),
                        None => self.schedule.on_pass(self.now),
                    }
                }
                self.now += Duration::from_secs(1);
            }
            checks
        }

        fn problem(&self) -> Option<String> {
            match self.schedule.verdict() {
                Verdict::Failed(problem) => Some(problem.to_string()),
                _ => None,
            }
        }
    }

    #[test]
    fn healthy_node_runs_one_test_pod() {
        let mut node = Simulation::new();
        assert_eq!(node.run(HOUR, None), 1);
        node.schedule.on_sign_of_recovery();
        assert_eq!(node.run(24 * HOUR, None), 0);
        assert_eq!(node.schedule.verdict(), &Verdict::Passed);
    }

    #[test]
    fn slow_flannel_and_one_failed_pull_are_not_reported() {
        let mut node = Simulation::new();
        node.run(120, Some(NO_SUBNET));
        assert_eq!(node.run(10, Some(RATE_LIMIT)), 1);
        assert_eq!(node.schedule.verdict(), &Verdict::Pending);
        node.run(15, None);
        assert_eq!(node.schedule.verdict(), &Verdict::Passed);
    }

    #[test]
    fn lasting_failure_is_reported_with_its_fix_until_it_stops() {
        let custom = "failed to pull image \"registry.test/pause:1\": not found";
        let plugin = "failed to find plugin \"flannel\" in path [/opt/cni/bin]";
        for (error, seconds, cause, fix) in [
            (
                RATE_LIMIT,
                16,
                "mirrored-pause:3.6 cannot be pulled",
                "airgap_images",
            ),
            (custom, 16, "registry.test/pause:1 cannot", "`pause-image`"),
            (plugin, 16, "plugin flannel is missing", "/opt/cni/bin"),
            (
                "runc: exec format error",
                16,
                "container runtime",
                "exec format error",
            ),
            (NO_SUBNET, 130, "CNI", "subnet.env"),
        ] {
            let mut node = Simulation::new();
            node.run(seconds, Some(error));
            let problem = node.problem().expect(error);
            let (message, advice) = problem.split_once("fix: ").unwrap();
            assert!(message.contains(cause) && advice.contains(fix), "{problem}");
            node.run(130, None);
            assert_eq!(node.schedule.verdict(), &Verdict::Passed);
        }
    }

    #[test]
    fn pulls_back_off_although_other_pods_fail() {
        let mut node = Simulation::new();
        node.other_pod_fails = true;
        assert!(node.run(HOUR, Some(RATE_LIMIT)) <= 8);
        assert!(node.run(6 * HOUR, Some(RATE_LIMIT)) <= 12);
        node.schedule.on_sign_of_recovery();
        node.run(16, None);
        assert_eq!(node.problem(), None);
    }

    #[test]
    fn reported_problem_follows_a_new_cause_without_a_gap() {
        let mut node = Simulation::new();
        node.run(130, Some(NO_SUBNET));
        assert_eq!(node.run(130, Some(RATE_LIMIT)), 1);
        assert!(node.problem().unwrap().contains("HTTP 429"));
    }

    #[test]
    fn failure_of_another_pod_is_reported_only_if_a_test_pod_fails_too() {
        let mut node = Simulation::new();
        node.other_pod_fails = true;
        assert!(node.run(HOUR, None) <= 12);
        assert_eq!(node.schedule.verdict(), &Verdict::Passed);
        node.run(620, Some("runc: exec format error"));
        assert!(node.problem().is_some());
    }
}
