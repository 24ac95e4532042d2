//! Assesses the applications with the cached pods and HelmCharts, and keeps only the results.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hepto_diagnostic::Diagnostic;
use hepto_kube::Error;
use hepto_kube::storage::{Scheduler, Storage, Workloads};
use tokio::time::{Instant, sleep, timeout};

use super::{Status, helm_charts};
use crate::core::placement::World;
use crate::core::recovery::{Recovery, assess_all};
use crate::core::uncovered::{self, Uncovered};
use crate::core::view::View;
use crate::leader::Leader;

/// Between assessments.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
/// The same in a large cluster, where each takes more CPU time.
const INTERVAL_PER_APPLICATION: Duration = Duration::from_millis(500);
/// Pods change often, so that alone causes no earlier assessment.
const MAX_INTERVAL: Duration = Duration::from_secs(120);
/// How long an assessment is kept while the pods cannot be read.
const MAX_AGE: Duration = Duration::from_secs(300);
/// A broken custom resource must not delay the assessment for long.
const HELM_TIMEOUT: Duration = Duration::from_secs(5);

/// The part of the status that depends on pods and HelmCharts.
#[derive(Debug, Clone, Default)]
pub struct Assessment {
    applications: Vec<Recovery>,
    node_local: Vec<Uncovered>,
    helm_problems: Vec<Diagnostic>,
}

/// The pods of all applications that have claims.
pub struct ClusterPods {
    scheduler: Scheduler,
    workloads: BTreeMap<String, Workloads>,
}

impl ClusterPods {
    /// Reads them from the cache.
    pub async fn read(storage: &Storage, view: &View) -> Result<ClusterPods, Error> {
        let scheduler = storage.cached_scheduler().await?;
        let mut applications = Vec::new();
        for (application, record) in &view.records {
            if record.volumes.keys().any(|id| view.claims.contains_key(id)) {
                applications.push(application.clone());
            }
        }
        let workloads = storage.workloads_by_namespace(applications).await?;
        Ok(ClusterPods {
            scheduler,
            workloads,
        })
    }

    /// Assesses the applications together, so that no two count on the same room.
    pub fn assess(&self, world: World) -> Assessment {
        Assessment {
            applications: assess_all(world, &self.scheduler, &self.workloads),
            node_local: uncovered::node_local(world.view, &self.scheduler),
            helm_problems: Vec::new(),
        }
    }
}

/// Publishes a new assessment when the view or a report has changed. Never completes.
pub async fn watch(master: Leader<'_>, publish: impl Fn(Assessment)) {
    let mut assessed_at = Instant::now();
    let mut assessed_view = Weak::new();
    let mut assessed_reports = Vec::new();
    let mut helm_problems = Vec::new();
    // Until the first responses, every node would count as unreachable.
    let mut interval = MIN_INTERVAL;
    loop {
        sleep(interval).await;
        let view = master.view();
        interval = (INTERVAL_PER_APPLICATION * view.records.len() as u32)
            .clamp(MIN_INTERVAL, MAX_INTERVAL);
        let reports: Vec<_> = master.with_world(|world| {
            let peers = world.peers.0.values();
            peers
                .map(|peer| (peer.digest, peer.failing_since))
                .collect()
        });
        let is_unchanged =
            Arc::downgrade(&view).ptr_eq(&assessed_view) && reports == assessed_reports;
        if is_unchanged && assessed_at.elapsed() + interval <= MAX_INTERVAL {
            continue;
        }
        if view.claims.is_empty() {
            helm_problems.clear();
        } else {
            // After an error, the previous result stays, so that no problem seems resolved.
            match timeout(HELM_TIMEOUT, helm_charts::problems(&master.storage.cache)).await {
                Ok(Ok(problems)) => helm_problems = problems,
                error => tracing::debug!(?error, "cannot check the HelmCharts"),
            }
        }
        match ClusterPods::read(master.storage, &view).await {
            Ok(pods) => {
                publish(Assessment {
                    helm_problems: helm_problems.clone(),
                    ..master.with_world(|world| pods.assess(world))
                });
                assessed_at = Instant::now();
                assessed_view = Arc::downgrade(&view);
                assessed_reports = reports;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot assess the applications");
                if assessed_at.elapsed() >= MAX_AGE {
                    publish(Assessment::default());
                }
            }
        }
    }
}

impl Status {
    /// Adds the assessments. Their problems are transient during an operation.
    pub fn with_applications(mut self, assessment: Assessment) -> Status {
        for recovery in &assessment.applications {
            if self
                .operations
                .iter()
                .all(|operation| operation.application != recovery.application)
            {
                self.problems.extend_from_slice(&recovery.problems);
            }
        }
        self.problems.extend(assessment.helm_problems);
        Status {
            applications: assessment.applications,
            node_local: assessment.node_local,
            ..self
        }
    }
}
