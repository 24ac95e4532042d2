//! Compares the pods that are wanted with those that are ready.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_base::Timestamp;
use hepto_diagnostic::{Code, Diagnostic, Text, diagnostic, text};
use hepto_kube::Ready;
use hepto_kube::field::{is_hibernated, is_terminating};
use serde_json::Value;

use crate::object::{Key, NamespacedProblem, count, is_unmonitored, text};
use crate::suppressions::Suppressions;
use crate::{cause, dns};

/// A workload must lack pods for this long without progress. With the delay of a
/// notification, that stays below 15 minutes.
pub const MIN_STALLED_TIME: Duration = Duration::from_secs(110);

/// What one poll shows of a workload.
#[derive(Default)]
struct Workload {
    /// `None` if its owner's kind is unknown. Each of its pods should then be ready.
    wanted: Option<u64>,
    /// The pods with the current template; `None` unless they replace the others by themselves.
    updated: Option<u64>,
    /// Nobody expects it to be ready.
    is_ignored: bool,
    /// Its operator's Job is preparing the next pod, which may copy data for hours.
    has_job: bool,
    pods: u64,
    ready: u64,
    /// The pods of a DaemonSet on nodes that are not ready. They count neither as ready nor as missing.
    absent: u64,
    /// Includes those of its terminating pods.
    nodes: BTreeSet<String>,
    cause: Option<Text>,
    /// Explains more than `cause`, which then only says that a container waits.
    warning: Option<Text>,
    crash: Option<Diagnostic>,
}

/// What the next poll needs to know of a workload.
#[derive(Clone, Default)]
pub struct Progress {
    /// The nodes of its pods since it was last complete.
    nodes: BTreeSet<String>,
    stall: Option<Stall>,
}

/// A period without all wanted pods, and without progress.
#[derive(Clone)]
struct Stall {
    since: Timestamp,
    /// The highest number in this period. Pods that come and go are no progress.
    ready: u64,
    /// The number at the last poll.
    updated: u64,
    /// It keeps its first code when the cause changes, so that it stays one alert.
    reported_as: Option<Code>,
}

/// Takes the pods and their owners in any order, and then the Events.
#[derive(Default)]
pub struct Workloads {
    all: BTreeMap<Key, Workload>,
    /// The pods that wait for their volumes or their sandbox, with their workloads.
    pending_pods: BTreeMap<Key, Key>,
    /// The objects that own a workload, which is reported in their place.
    parents: BTreeSet<Key>,
    /// Set if a pod of the cluster's DNS cannot pull its image.
    dns_image_problem: Option<Diagnostic>,
}

impl Workloads {
    fn add_owner(&mut self, kind: &str, object: &Value, wanted: u64) -> &mut Workload {
        self.parents.extend(Key::of_owner(object));
        let workload = self.all.entry(Key::of(kind, object)).or_default();
        workload.wanted = Some(wanted);
        workload.is_ignored |= is_unmonitored(object) || is_terminating(object);
        workload
    }

    pub fn add_deployment(&mut self, object: &Value) {
        let workload = self.add_owner("Deployment", object, count(object, "/spec/replicas"));
        if object["spec"]["paused"] != true {
            workload.updated = Some(count(object, "/status/updatedReplicas"));
        }
        workload.warning = cause::of_replica_failure(object);
    }

    /// Takes a ReplicaSet that belongs to no Deployment, or a ReplicationController.
    pub fn add_replica_set(&mut self, kind: &str, object: &Value) {
        let workload = self.add_owner(kind, object, count(object, "/spec/replicas"));
        workload.warning = cause::of_replica_failure(object);
    }

    pub fn add_stateful_set(&mut self, object: &Value) {
        let workload = self.add_owner("StatefulSet", object, count(object, "/spec/replicas"));
        let strategy = &object["spec"]["updateStrategy"];
        if strategy["type"] != "OnDelete" {
            let held_back = count(strategy, "/rollingUpdate/partition");
            workload.updated = Some(count(object, "/status/updatedReplicas") + held_back);
        }
    }

    pub fn add_daemon_set(&mut self, object: &Value) {
        let wanted = count(object, "/status/desiredNumberScheduled");
        let workload = self.add_owner("DaemonSet", object, wanted);
        if object["spec"]["updateStrategy"]["type"] != "OnDelete" {
            workload.updated = Some(count(object, "/status/updatedNumberScheduled"));
        }
    }

    /// Takes a Cluster of CloudNativePG, which creates its pods without a StatefulSet.
    pub fn add_database(&mut self, object: &Value) {
        let fenced = object["metadata"]["annotations"]["cnpg.io/fencedInstances"].as_str();
        let is_stopped = is_hibernated(object) || fenced.is_some_and(|names| names.contains('"'));
        let wanted = count(object, "/spec/instances");
        let workload = self.add_owner("Cluster", object, if is_stopped { 0 } else { wanted });
        workload.is_ignored |= is_stopped;
    }

    /// Whether only its scale can show that an operator's object lacks pods. Call it last.
    pub fn needs_scale(&self, kind: &str, object: &Value) -> bool {
        let key = Key::of(kind, object);
        let is_paused = object["spec"]["paused"] == true || object["spec"]["suspend"] == true;
        let is_known = self
            .all
            .get(&key)
            .is_some_and(|workload| workload.wanted.is_some());
        !(is_paused || is_known || self.parents.contains(&key))
    }

    /// Takes an operator's object, and its `scale` subresource.
    pub fn add_scale(&mut self, kind: &str, object: &Value, scale: &Value) {
        let wanted = count(scale, "/spec/replicas");
        let workload = self.add_owner(kind, object, wanted);
        // Its pods may have another owner. Those that are not ready are reported with that one.
        if workload.pods == 0 {
            workload.pods = count(scale, "/status/replicas");
            workload.ready = workload.pods;
        }
    }

    pub fn add_job(&mut self, job: &Value) {
        if let Some(owner) = Key::of_owner(job)
            && count(job, "/status/active") > 0
        {
            self.all.entry(owner).or_default().has_job = true;
        }
    }

    /// Takes a crash loop on a ready node.
    pub fn add_crash(&mut self, pod: &Value, crash: Diagnostic) {
        let workload = self.all.entry(Key::of_workload(pod)).or_default();
        workload.is_ignored |= is_unmonitored(pod);
        workload.crash.get_or_insert(crash);
    }

    /// Never reports the pod's workload, because another problem does.
    pub fn ignore(&mut self, pod: &Value) {
        self.all
            .entry(Key::of_workload(pod))
            .or_default()
            .is_ignored = true;
    }

    /// Takes a pod that should keep running.
    pub fn add_pod(&mut self, pod: &Value, is_node_ready: bool) {
        let key = Key::of_workload(pod);
        let phase = text(pod, "/status/phase");
        // An owner replaces such a pod.
        if matches!(phase, "Succeeded" | "Failed") && key.kind != "Pod" {
            return;
        }
        let workload = self.all.entry(key.clone()).or_default();
        if key.kind == "DaemonSet" && !is_node_ready {
            workload.absent += 1;
            return;
        }
        let node = pod["spec"]["nodeName"].as_str();
        workload.nodes.extend(node.map(String::from));
        workload.is_ignored |= is_unmonitored(pod);
        if is_terminating(pod) {
            return;
        }
        workload.pods += 1;
        if pod.is_ready() {
            workload.ready += 1;
        } else {
            workload.cause.get_or_insert_with(|| cause::of_pod(pod));
        }
        if self.dns_image_problem.is_none() && key == dns::deployment() {
            self.dns_image_problem = dns::image_problem(pod);
        }
        if phase == "Pending" && node.is_some() && !cause::has_sandbox(pod) {
            self.pending_pods.insert(Key::of("Pod", pod), key);
        }
    }

    /// Takes the explanation in a warning Event about `object`.
    pub fn add_warning(&mut self, object: &Key, warning: &Text) {
        let owner = self.pending_pods.get(object);
        if let Some(workload) = self.all.get_mut(owner.unwrap_or(object))
            && (owner.is_some() || workload.missing() > 0)
        {
            workload.warning = Some(warning.clone());
        }
    }

    /// Whether the cluster's DNS has a ready pod; `None` if none is expected.
    pub fn is_dns_ready(&self) -> Option<bool> {
        let dns = self.all.get(&dns::deployment())?;
        (dns.wanted > Some(0) && !dns.is_ignored).then_some(dns.ready > 0)
    }

    /// Returns the problem that replaces the generic one of the DNS's Deployment.
    fn dns_outage(&self) -> Option<Diagnostic> {
        if self.is_dns_ready()? {
            return None;
        }
        let cause = self.all.get(&dns::deployment())?.cause();
        let image_problem = self.dns_image_problem.clone();
        Some(image_problem.unwrap_or_else(|| dns::problem(cause)))
    }

    /// Whether an Event could explain anything.
    pub fn has_incomplete(&self) -> bool {
        self.all.values().any(Workload::is_incomplete)
    }

    /// Returns the number of pods that each workload wants and that do not exist.
    pub fn missing_pods(&self) -> impl Iterator<Item = (&Key, u64)> {
        let counts = self
            .all
            .iter()
            .map(|(key, workload)| (key, workload.missing()));
        counts.filter(|(_, missing)| *missing > 0)
    }

    /// Returns the problems. `progress` holds the previous poll's state, and receives this one's.
    pub fn finish(
        self,
        progress: &mut BTreeMap<Key, Progress>,
        suppressions: &Suppressions,
        now: Timestamp,
    ) -> Vec<NamespacedProblem> {
        let mut previous = std::mem::take(progress);
        let mut problems = Vec::new();
        let mut dns_outage = self.dns_outage();
        for (key, workload) in self.all {
            let mut state = previous.remove(&key).unwrap_or_default();
            if !workload.is_incomplete() {
                state = Progress::default();
            }
            state.nodes.extend(workload.nodes.iter().cloned());
            let is_waiting = workload.has_job || suppressions.has_node(&state.nodes);
            let is_reported = state.stall.iter().any(|stall| stall.reported_as.is_some());
            let problem = if workload.is_ignored || suppressions.namespaces.contains(&key.namespace)
            {
                state.stall = None;
                None
            } else if !workload.is_incomplete() || (is_waiting && !is_reported) {
                state.stall = None;
                workload.crash
            } else {
                workload.problem(&key, &mut state.stall, now)
            };
            if let Some(problem) = problem {
                let specific = dns_outage.take_if(|_| key == dns::deployment());
                problems.push(key.problem(specific.unwrap_or(problem)));
            }
            progress.insert(key, state);
        }
        problems
    }
}

impl Workload {
    fn missing(&self) -> u64 {
        self.wanted
            .unwrap_or(0)
            .saturating_sub(self.pods + self.absent)
    }

    fn is_incomplete(&self) -> bool {
        let is_outdated = self.updated.is_some() && self.updated < self.wanted && self.absent == 0;
        self.missing() > 0 || self.ready < self.pods || is_outdated
    }

    fn problem(self, key: &Key, stall: &mut Option<Stall>, now: Timestamp) -> Option<Diagnostic> {
        let updated = self.updated.unwrap_or(0);
        let stall = stall.get_or_insert(Stall {
            since: now,
            ready: self.ready,
            updated,
            reported_as: None,
        });
        // A new rollout starts from a lower number.
        if self.ready > stall.ready || (updated != stall.updated && self.ready > 0) {
            stall.since = now;
            stall.reported_as = None;
        }
        stall.ready = stall.ready.max(self.ready);
        stall.updated = updated;
        // After a step back of the clock, the period starts again.
        stall.since = stall.since.min(now);
        let is_stalled = now.duration_since(stall.since) >= MIN_STALLED_TIME;
        let problem = match stall.reported_as {
            Some(Code::W_WORKLOAD_UNAVAILABLE) => self.diagnostic(key),
            _ if self.crash.is_some() => self.crash?,
            Some(_) => {
                let Key {
                    namespace, name, ..
                } = key;
                diagnostic!(
                    W_WORKLOAD_CRASHING::not_recovered,
                    namespace,
                    name,
                    cause = self.cause()
                )
            }
            None if is_stalled => self.diagnostic(key),
            None => return None,
        };
        stall.reported_as = Some(problem.code());
        Some(problem)
    }

    fn cause(&self) -> Text {
        let cause = self.warning.as_ref().or(self.cause.as_ref()).cloned();
        cause.unwrap_or_else(|| text!(cause_no_pod))
    }

    fn diagnostic(self, key: &Key) -> Diagnostic {
        let Key {
            namespace,
            kind,
            name,
        } = key;
        let ready = self.ready;
        let wanted = self
            .wanted
            .map_or(self.pods, |wanted| wanted.saturating_sub(self.absent));
        let cause = self.cause();
        let state = if ready < wanted {
            text!(workload_lacks_pods, ready, wanted)
        } else {
            text!(workload_rollout_stuck)
        };
        diagnostic!(W_WORKLOAD_UNAVAILABLE, kind, namespace, name, state, cause)
    }
}
