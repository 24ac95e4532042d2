//! Exports the objects of each application when they change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hepto_base::{Backoff, Timestamp};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::Storage;
use hepto_volume::clock;
use hepto_volume::core::objects::{Holders, destinations};
use hepto_volume::leader::Leader;
use hepto_volume::model::{ExportId, Step, StoredExport};
use hepto_volume::system::now;
use tokio::time::sleep;

use crate::baseline::{Baseline, skip_irrelevant_changes};
use crate::churn::Churn;
use crate::discovery::Resources;
use crate::export::Export;
use crate::index::Index;
use crate::live::{Live, Purpose};
use crate::remote::{Remote, StoreExport, all_ids, nodes_with};

/// Between checks of the records, which need no request.
const TICK: Duration = Duration::from_secs(2);
/// Between checks of the watched cache. It limits how often an application is exported.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// Between checks that the backup nodes still have an unchanged export.
const VERIFY_INTERVAL: Duration = Duration::from_secs(6 * 3600);
const RETRY: Backoff = Backoff::new(Duration::from_secs(10), VERIFY_INTERVAL);
/// A failure is reported when it has occurred this often in a row.
const REPORTED_FAILURES: u32 = 2;

/// An export that is on some or all of its backup nodes.
pub struct Outcome {
    /// Its ID, and the nodes that have it.
    pub stored: StoredExport,
    /// Why a node does not have it, or why it is incomplete.
    pub error: Option<Diagnostic>,
}

/// Exports an application for a command. Every backup that starts afterwards belongs to the export.
pub async fn export_now(
    storage: &Storage,
    remote: Remote<'_>,
    holders: &Holders,
) -> Result<Outcome, Diagnostic> {
    let resources = Resources::discover(storage).await?;
    let application = remote.application;
    loop {
        let read_at = clock::now();
        let live = Live::read(storage, &resources, application, Purpose::Export).await?;
        if !live.exists() {
            let object = format!("Namespace/{application}");
            return Err(diagnostic!(E_OBJECTS_REFUSED::terminating, object));
        }
        let outcome = store(remote, holders, &live, read_at).await;
        // Times have a resolution of one second.
        if outcome
            .as_ref()
            .is_none_or(|outcome| outcome.stored.id.since >= clock::now())
        {
            sleep(Duration::from_secs(1)).await;
        }
        if let Some(outcome) = outcome {
            return Ok(outcome);
        }
    }
}

/// Returns the ID for objects that were read at `read_at`, or `None` if `current` may be newer.
pub(super) fn next_id(
    current: Option<ExportId>,
    digest: u64,
    changed_at: Option<Timestamp>,
    read_at: Timestamp,
) -> Option<ExportId> {
    match current {
        Some(current) if current.digest == digest => return Some(current),
        Some(current) if current.since >= read_at => return None,
        _ => {}
    }
    // A deletion leaves no time behind, and an old time is from a write that changed nothing.
    let is_recent = |time: &Timestamp| time.until(read_at) <= 2 * POLL_INTERVAL.as_secs();
    let changed_at = changed_at
        .filter(|time| current.is_none_or(|current| *time > current.since && is_recent(time)));
    let since = changed_at.unwrap_or(read_at);
    Some(ExportId { since, digest })
}

/// Sends the objects to the nodes that lack them. Returns `None` if they must be read again.
async fn store(
    remote: Remote<'_>,
    holders: &Holders,
    live: &Live,
    read_at: Timestamp,
) -> Option<Outcome> {
    let lists = remote.list(holders, None).await;
    let local = Timestamp::now();
    let cluster = clock::now();
    // A time in the future is from a wrong clock.
    let current = all_ids(&lists).into_iter().rfind(|id| id.since <= cluster);
    let mut export = Export::of(live);
    let volumes: BTreeSet<_> = holders.values().flatten().copied().collect();
    let mut previous = None;
    if let Some(id) = current.filter(|_| !live.unreadable.is_empty()) {
        let mut stored = StoredExport {
            id,
            nodes: nodes_with(&lists, id),
            volumes: volumes.clone(),
        };
        match remote.read(&stored).await {
            Ok(export) => previous = Some(export),
            // A new export would lose the objects that only this one has.
            Err(error) => {
                stored.nodes.clear();
                let error = Some(error);
                return Some(Outcome { stored, error });
            }
        }
    }
    let mut failure = export.carry_over(live, previous);
    let json = serde_json::to_vec(&export).expect("JSON is serializable");
    let json: Arc<[u8]> = json.into();
    drop(export);
    let changed_at = live
        .changed_at()
        .map(|time| Timestamp(cluster.0.saturating_sub(time.until(local))));
    let id = next_id(
        current,
        remote.keys.export_digest(&json),
        changed_at,
        read_at,
    )?;
    let application = remote.application;
    let mut nodes = Vec::new();
    for (node, list) in lists {
        let request = StoreExport(id, holders[&node].clone());
        let result = match list {
            Ok(list) if list.complete != Some(id) => {
                remote.store(&node, request, json.clone()).await
            }
            list => list.map(drop),
        };
        match result {
            Ok(()) => nodes.push(node),
            Err(error) => {
                failure = Some(diagnostic!(
                    E_OBJECTS_EXPORT::not_stored,
                    application,
                    node,
                    error
                ))
            }
        }
    }
    Some(Outcome {
        stored: StoredExport { id, nodes, volumes },
        error: failure,
    })
}

/// What the leader remembers of one application.
#[derive(Default)]
struct Progress {
    holders: Holders,
    baseline: Baseline,
    churn: Churn,
    /// When to contact the backup nodes even without a change.
    verify_at: Duration,
    failures: u32,
}

impl Progress {
    /// Returns whether to export at once, because a repository may lack the objects.
    fn set_holders(&mut self, holders: Holders) -> bool {
        let has_new_repository = holders.iter().any(|(node, volumes)| {
            let known = self.holders.get(node);
            known.is_none_or(|known| !volumes.is_subset(known))
        });
        // A node that is gone may have caused the failure.
        let is_urgent = has_new_repository || (self.failures > 0 && holders != self.holders);
        if is_urgent {
            self.verify_at = Duration::ZERO;
        }
        self.holders = holders;
        is_urgent
    }
}

/// Runs on the leading master until it is dropped.
pub async fn run(leader: Leader<'_>) {
    let mut applications = BTreeMap::<String, Progress>::new();
    let mut failing_kinds = BTreeSet::new();
    let mut poll_at = Duration::ZERO;
    loop {
        sleep(TICK).await;
        let is_poll_due = now().boot >= poll_at;
        let mut due = BTreeSet::new();
        let mut previous = std::mem::take(&mut applications);
        for application in leader.view().records.keys() {
            let holders = leader.with_world(|world| destinations(world, application));
            if holders.is_empty() || is_being_restored(leader, application) {
                continue;
            }
            let mut progress = previous.remove(application).unwrap_or_default();
            if progress.set_holders(holders) || is_poll_due {
                due.insert(application.clone());
            }
            applications.insert(application.clone(), progress);
        }
        if due.is_empty() {
            continue;
        }
        let selected = applications
            .iter_mut()
            .filter(|(application, _)| due.contains(*application))
            .collect();
        Box::pin(poll(leader, selected, &mut failing_kinds)).await;
        if is_poll_due {
            poll_at = now().boot + POLL_INTERVAL;
        }
    }
}

/// Its objects are then a mix of two instants.
fn is_being_restored(leader: Leader, application: &str) -> bool {
    let view = leader.view();
    let operation = view
        .records
        .get(application)
        .and_then(|record| record.operation.as_ref());
    operation.is_some_and(|operation| operation.objects.is_some() && operation.step < Step::Reopen)
}

async fn poll(
    leader: Leader<'_>,
    mut applications: Vec<(&String, &mut Progress)>,
    failing_kinds: &mut BTreeSet<String>,
) {
    // Timeouts come last.
    applications.sort_by_key(|(_, progress)| progress.failures);
    let mut index = Index::read(leader.storage, failing_kinds).await;
    if let Ok(index) = &index {
        let baselines = applications
            .iter_mut()
            .filter(|(_, progress)| now().boot < progress.verify_at)
            .map(|(application, progress)| (application.as_str(), &mut progress.baseline))
            .collect();
        skip_irrelevant_changes(leader.storage, index, baselines).await;
        applications.retain(|(application, progress)| {
            let time = now().boot;
            time >= progress.verify_at
                || progress.churn.has_overdue_change(time)
                || progress.baseline.is_outdated(index, application)
        });
    }
    for (application, progress) in applications {
        let result = match &mut index {
            Ok(index) => {
                index.refresh(leader.storage).await;
                update(leader, index, application, progress).await
            }
            Err(error) => Err(error.clone()),
        };
        match result {
            Ok(false) => {}
            Ok(true) => {
                progress.failures = 0;
                leader.core.borrow_mut().exported(application, Ok(()));
            }
            Err(error) => {
                tracing::debug!(
                    application,
                    error = error.message(),
                    "cannot export the objects"
                );
                progress.failures += 1;
                progress.verify_at = now().boot + RETRY.delay(progress.failures);
                if progress.failures >= REPORTED_FAILURES {
                    leader.core.borrow_mut().exported(application, Err(error));
                }
            }
        }
    }
}

/// Returns whether it has confirmed that all the nodes have the current objects.
async fn update(
    leader: Leader<'_>,
    index: &Index,
    application: &str,
    progress: &mut Progress,
) -> Result<bool, Diagnostic> {
    let time = now();
    let is_verifying = time.boot >= progress.verify_at;
    let baseline = &mut progress.baseline;
    let live = baseline.read(leader.storage, index, application).await?;
    if !live.exists() {
        return Ok(false);
    }
    if is_being_restored(leader, application) {
        progress.verify_at = Duration::ZERO;
        return Ok(false);
    }
    if !progress.churn.is_due(&Export::of(&live), time.boot) && !is_verifying {
        return Ok(false);
    }
    progress.churn.sent(time.boot);
    let remote = Remote {
        members: leader.members,
        keys: leader.keys,
        application,
    };
    let Some(outcome) = store(remote, &progress.holders, &live, time.wall).await else {
        progress.verify_at = Duration::ZERO;
        return Ok(false);
    };
    progress.verify_at = time.boot + VERIFY_INTERVAL;
    outcome.error.map_or(Ok(true), Err)
}
