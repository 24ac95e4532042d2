//! Reads the pods that the assessment of the applications needs, and keeps only the results.

use std::sync::Arc;
use std::time::Duration;

use hepto_kube::Error;
use hepto_kube::storage::Storage;
use tokio::time::{Instant, sleep};

use super::Status;
use crate::core::checks::Pods;
use crate::core::recovery::{Recovery, assess};
use crate::core::uncovered::{self, Uncovered};
use crate::core::view::View;
use crate::leader::Leader;

/// Between assessments, which list all pods.
const MIN_INTERVAL: Duration = Duration::from_secs(10);
/// Pods are not watched, so a change to them takes this long to show.
const MAX_INTERVAL: Duration = Duration::from_secs(120);

/// The part of the status that depends on pods.
#[derive(Debug, Clone, Default)]
pub struct Assessment {
    applications: Vec<Recovery>,
    node_local: Vec<Uncovered>,
}

/// Calls `assess` with the pods of each application that has claims.
pub async fn read(
    storage: &Storage,
    view: &View,
    assess: &dyn Fn(&str, &Pods) -> Option<Recovery>,
) -> Result<Assessment, Error> {
    let mut pods = Pods {
        scheduler: storage.cached_scheduler().await?,
        ..Pods::default()
    };
    let mut all = Vec::new();
    for (application, record) in &view.records {
        if record.volumes.keys().any(|id| view.claims.contains_key(id)) {
            pods.workloads = storage.cached_workloads(application).await?;
            all.extend(assess(application, &pods));
        }
    }
    Ok(Assessment {
        applications: all,
        node_local: uncovered::node_local(view, &pods.scheduler),
    })
}

/// Publishes a new assessment when the view or a report has changed. Never completes.
pub async fn watch(master: Leader<'_>, publish: impl Fn(Assessment)) {
    let reports = || {
        let peers = &master.core.borrow().peers;
        Vec::from_iter(
            peers
                .0
                .values()
                .map(|peer| (peer.digest, peer.failing_since)),
        )
    };
    let assess = |name: &str, pods: &Pods| master.with_world(|world| assess(world, name, pods));
    // Until the first responses, every node would count as unreachable.
    sleep(MIN_INTERVAL).await;
    loop {
        let view = master.view();
        let known = reports();
        let start = Instant::now();
        let result = read(master.storage, &view, &assess).await;
        let result =
            result.inspect_err(|error| tracing::debug!(%error, "cannot assess the applications"));
        let lifetime = if result.is_ok() {
            MAX_INTERVAL
        } else {
            Duration::ZERO
        };
        publish(result.unwrap_or_default());
        sleep(MIN_INTERVAL).await;
        while Arc::ptr_eq(&view, &master.view()) && known == reports() && start.elapsed() < lifetime
        {
            sleep(MIN_INTERVAL).await;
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
        Status {
            applications: assessment.applications,
            node_local: assessment.node_local,
            ..self
        }
    }
}
