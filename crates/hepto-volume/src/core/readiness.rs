//! Which pods an operation waits for, and whether they are Ready.
//!
//! Pods are counted by workload, since replacements have other names. Those without a claim count
//! too: a web server is down while its database is.

use hepto_kube::storage::{Pod, Readiness, Workloads};

use super::checks::Group;
use crate::model::ExpectedPods;

/// A workload with too few Ready pods.
pub struct Shortfall<'a> {
    workload: &'a str,
    /// Its worst pod, or `None` if a pod is missing.
    pub pod: Option<&'a Pod>,
}

impl Shortfall<'_> {
    /// Returns the state of its worst pod. A missing one counts as starting.
    pub fn readiness(&self) -> Readiness {
        self.pod.map_or(Readiness::Starting, |pod| pod.readiness)
    }

    /// Returns which pod is not Ready, and why.
    pub fn describe(&self) -> String {
        match self.pod {
            Some(Pod { name, reason, .. }) => format!("the pod {name} is not Ready ({reason})"),
            None => format!("{} has not created its pod", self.workload),
        }
    }
}

/// Returns the pods that are Ready.
pub fn ready_pods(workloads: &Workloads) -> ExpectedPods {
    count(workloads.pods.iter().filter(|pod| pod.is_ready()))
}

/// Returns the pods that a failover must bring back. The outage has already changed their
/// readiness, so a workload counts unless it was failing before the backup.
pub fn ready_before_outage(group: Group, workloads: &Workloads) -> ExpectedPods {
    let backups = group
        .volumes
        .iter()
        .filter_map(|volume| group.world.peers.newest(volume.id()));
    let backup_time = backups
        .map(|snapshot| snapshot.time)
        .min()
        .unwrap_or_default();
    let pods = workloads.pods.iter();
    let is_elsewhere = |pod: &&Pod| pod.node.as_deref() != Some(group.primary());
    let mut expected = count(pods.clone().filter(|pod| {
        if group.is_used_by(pod) {
            !pod.is_terminating
        } else {
            pod.is_ready() && is_elsewhere(pod)
        }
    }));
    let affected = pods.filter(|pod| {
        let was_ready = pod.is_ready() || pod.changed_at >= backup_time;
        group.is_used_by(pod) || (was_ready && matches!(pod.kind(), "Deployment" | "StatefulSet"))
    });
    for workload in count(affected).into_keys() {
        expected.entry(workload).or_insert(1);
    }
    expected
}

/// Counts pods by workload, without those of Jobs, which finish by themselves.
pub fn count<'a>(pods: impl Iterator<Item = &'a Pod>) -> ExpectedPods {
    let mut counts = ExpectedPods::new();
    for pod in pods.filter(|pod| pod.kind() != "Job") {
        *counts.entry(pod.workload.clone()).or_default() += 1;
    }
    counts
}

/// Returns the workloads that lack Ready pods, the worst first. One that has been scaled down or
/// deleted needs fewer.
pub fn shortfalls<'a>(expected: &'a ExpectedPods, workloads: &'a Workloads) -> Vec<Shortfall<'a>> {
    let mut all = Vec::new();
    for (workload, &count) in expected {
        let pods = workloads.pods_of(workload);
        let (ready, others): (Vec<_>, Vec<_>) = pods.partition(|pod| pod.is_ready());
        if ready.len() < workloads.desired(workload).unwrap_or(count).min(count) {
            let pod = others.into_iter().max_by_key(|pod| pod.readiness);
            all.push(Shortfall { workload, pod });
        }
    }
    all.sort_by_key(|shortfall| std::cmp::Reverse(shortfall.readiness()));
    all
}
