//! Finds the Jobs and CronJobs that fail or cannot start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{Text, diagnostic, text};
use hepto_kube::field::is_terminating;
use serde_json::Value;

use crate::cause;
use crate::cron_job::CronJob;
use crate::object::{
    Key, NamespacedProblem, condition, count, identifier, is_unmonitored, items, text, time,
};
use crate::suppressions::Suppressions;
use crate::workloads::MIN_STALLED_TIME;

/// A Job gives up only after ten minutes by default, so fewer failed attempts count too.
const MIN_FAILED_ATTEMPTS: u64 = 2;

/// A scheduled run that takes longer is taken to hang. It may block all later ones.
const MAX_RUN_TIME: Duration = Duration::from_hours(24);

/// What the pods of one Job show.
#[derive(Default)]
struct Pods {
    nodes: BTreeSet<String>,
    /// Why one has not started.
    stuck: Option<Text>,
    /// Why one has failed.
    exit: Option<Text>,
    restarts: u64,
    /// One has been running for a while, so the earlier attempts may not matter.
    is_working: bool,
}

/// A Job that has failed, or makes no progress.
struct Failure {
    created_at: Option<Timestamp>,
    owner: Option<Key>,
    /// The Job has given up.
    is_final: bool,
    cause: Text,
    nodes: BTreeSet<String>,
}

/// Takes the pods, then the Jobs and CronJobs, and then the Events.
#[derive(Default)]
pub struct Jobs {
    pods: BTreeMap<Key, Pods>,
    /// The pods without a sandbox, and the Jobs without a pod, with what is reported for them.
    pending: BTreeMap<Key, Key>,
    /// The newest failure of each CronJob, and that of each other Job.
    failures: BTreeMap<Key, Failure>,
    /// By owner: the creation of its newest complete Job.
    successes: BTreeMap<Key, Option<Timestamp>>,
    /// Except the suspended ones.
    cron_jobs: BTreeMap<Key, CronJob>,
}

impl Jobs {
    /// Takes a pod that runs to completion.
    pub fn add_pod(&mut self, pod: &Value, now: Timestamp) {
        let owner = Key::of_workload(pod);
        let phase = text(pod, "/status/phase");
        let is_running = |status: &Value| status["state"]["running"].is_object();
        let is_gated = pod["spec"]["schedulingGates"].is_array();
        let is_stuck = phase == "Pending"
            && (!cause::containers(pod).any(is_running)
                || cause::containers(pod).any(cause::cannot_start))
            && !(is_gated || is_terminating(pod) || is_unmonitored(pod))
            && is_old(pod, now);
        let restarts = cause::containers(pod).map(|status| count(status, "/restartCount"));
        let restarts = restarts.max().unwrap_or(0);
        let pods = self.pods.entry(owner.clone()).or_default();
        let node = pod["spec"]["nodeName"].as_str();
        pods.nodes.extend(node.map(String::from));
        pods.restarts = pods.restarts.max(restarts);
        let is_working = |status: &Value| {
            let started_at = time(&status["state"]["running"]["startedAt"]);
            started_at.is_some_and(|time| now >= time + MIN_STALLED_TIME)
        };
        pods.is_working |=
            phase == "Running" && items(pod, "/status/containerStatuses").all(is_working);
        if !is_stuck {
            if phase == "Failed" || restarts > 0 {
                pods.exit = Some(cause::of_pod(pod));
            }
            return;
        }
        let cause = cause::of_pod(pod);
        pods.stuck = Some(cause.clone());
        if !cause::has_sandbox(pod) {
            self.pending.insert(Key::of("Pod", pod), owner.clone());
        }
        // The pods of a workflow engine have no Job. Their results are that engine's business.
        if owner.kind != "Job" {
            let failure = Failure {
                created_at: None,
                owner: None,
                is_final: false,
                cause,
                nodes: pods.nodes.clone(),
            };
            self.failures.insert(owner, failure);
        }
    }

    pub fn add_job(&mut self, job: &Value, now: Timestamp) {
        let key = Key::of("Job", job);
        let pods = self.pods.remove(&key).unwrap_or_default();
        let has = |kind| condition(job, kind, "True");
        let is_ignored = job["spec"]["suspend"] == true || is_unmonitored(job);
        let owner = Key::of_owner(job);
        let created_at = time(&job["metadata"]["creationTimestamp"]);
        if has("Complete").is_some() {
            if let Some(owner) = owner {
                let newest = self.successes.entry(owner).or_default();
                *newest = created_at.max(*newest);
            }
            return;
        } else if is_ignored || is_terminating(job) {
            return;
        }
        let cron_job = owner.clone().filter(|owner| owner.kind == "CronJob");
        let failed = count(job, "/status/failed");
        let succeeded = count(job, "/status/succeeded");
        let attempts = (failed + pods.restarts).saturating_sub(succeeded);
        let has_no_pod = count(job, "/status/active") + failed + succeeded == 0;
        let cause = if let Some(failure) = has("Failed") {
            let reason = identifier(text(failure, "/reason"));
            pods.exit.unwrap_or_else(|| Text::verbatim(reason))
        } else if let Some(cause) = pods.stuck {
            cause
        } else if attempts >= MIN_FAILED_ATTEMPTS && !pods.is_working {
            pods.exit.unwrap_or_else(|| text!(cause_job_failed))
        } else if has_no_pod && is_old(job, now) {
            text!(cause_no_pod)
        } else if cron_job.is_some() && created_at.is_some_and(|time| now > time + MAX_RUN_TIME) {
            text!(cause_job_hangs)
        } else {
            return;
        };
        let reported = cron_job.unwrap_or_else(|| key.clone());
        for owner in self.pending.values_mut().filter(|owner| **owner == key) {
            owner.clone_from(&reported);
        }
        if has_no_pod {
            self.pending.insert(key, reported.clone());
        }
        let failure = Failure {
            created_at,
            owner,
            is_final: has("Failed").is_some(),
            cause,
            nodes: pods.nodes,
        };
        let known = self.failures.get(&reported);
        if known.is_none_or(|known| known.created_at <= failure.created_at) {
            self.failures.insert(reported, failure);
        }
    }

    pub fn add_cron_job(&mut self, object: &Value) {
        if object["spec"]["suspend"] == true || is_unmonitored(object) {
            return;
        }
        self.cron_jobs
            .insert(Key::of("CronJob", object), CronJob::new(object));
    }

    /// Takes the explanation in a warning Event about `object`, and when it last occurred.
    pub fn add_warning(&mut self, object: &Key, warning: &Text, time: Option<Timestamp>) {
        let reported = self.pending.get(object);
        if let Some(failure) = reported.and_then(|key| self.failures.get_mut(key)) {
            failure.cause = warning.clone();
        } else if let Some(cron_job) = self.cron_jobs.get_mut(object) {
            cron_job.add_rejection(time, warning);
        }
    }

    /// Whether an Event could show or explain anything.
    pub fn needs_events(&self) -> bool {
        !self.pending.is_empty() || !self.cron_jobs.is_empty()
    }

    /// Returns the problems. `state` holds the previous poll's CronJobs, and receives this one's.
    pub fn finish(
        mut self,
        state: &mut BTreeMap<Key, CronJob>,
        suppressions: &Suppressions,
    ) -> Vec<NamespacedProblem> {
        let mut previous = std::mem::take(state);
        let mut problems = Vec::new();
        self.failures
            .retain(|_, failure| failure.is_final || !suppressions.has_node(&failure.nodes));
        for (key, mut cron_job) in self.cron_jobs {
            let newest = self.failures.remove(&key);
            let newest = newest.filter(|failure| failure.created_at > cron_job.last_success);
            if let Some(failure) = newest.as_ref().filter(|failure| failure.is_final) {
                cron_job.failure = Some(failure.cause.clone());
            }
            cron_job.add_inferred_failure(previous.remove(&key));
            if let Some(cause) = newest
                .map(|failure| failure.cause)
                .or(cron_job.failure.clone())
            {
                let Key {
                    namespace, name, ..
                } = &key;
                problems.push(key.problem(diagnostic!(
                    W_WORKLOAD_JOB::cron_job,
                    namespace,
                    name,
                    cause
                )));
            }
            state.insert(key, cron_job);
        }
        for (key, failure) in self.failures {
            let success = failure.owner.and_then(|owner| *self.successes.get(&owner)?);
            let is_superseded = failure.is_final && success > failure.created_at;
            if key.kind != "CronJob" && !is_superseded {
                let Key {
                    namespace,
                    kind,
                    name,
                } = &key;
                let cause = failure.cause;
                problems.push(key.problem(diagnostic!(
                    W_WORKLOAD_JOB::job,
                    kind,
                    namespace,
                    name,
                    cause
                )));
            }
        }
        problems.retain(|problem| !suppressions.namespaces.contains(&problem.namespace));
        problems
    }
}

/// The time comes from a master's clock.
fn is_old(object: &Value, now: Timestamp) -> bool {
    let created_at = time(&object["metadata"]["creationTimestamp"]);
    created_at.is_some_and(|time| now >= time + MIN_STALLED_TIME)
}
