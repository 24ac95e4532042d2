//! Exports the objects of each application when they change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use hepto_base::{Backoff, Timestamp};
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::Storage;
use hepto_volume::clock;
use hepto_volume::core::objects::{Holders, destinations};
use hepto_volume::leader::{Leader, with_slot};
use hepto_volume::model::{ExportId, Step, StoredExport};
use hepto_volume::system::now;
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore};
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
/// Limits the memory of the exports that wait for a slow kind or node.
const MAX_SLOW_EXPORTS: usize = 8;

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
    let is_recent = |time: &Timestamp| read_at.duration_since(*time) <= 2 * POLL_INTERVAL;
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
    if !live.unreadable.is_empty()
        && let Some(id) = current
    {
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
        .map(|time| cluster - local.duration_since(time));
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

/// An export that is due.
struct Task {
    application: String,
    /// While it is locked, the application gets no other task.
    progress: OwnedMutexGuard<Progress>,
    /// Shared by the tasks of one poll.
    index: Result<Arc<Mutex<Index>>, Diagnostic>,
}

/// Finds the exports that are due.
#[derive(Default)]
struct Poller {
    applications: BTreeMap<String, Arc<Mutex<Progress>>>,
    failing_kinds: BTreeSet<String>,
    poll_at: Duration,
}

type Candidates = Vec<(String, OwnedMutexGuard<Progress>)>;

/// Runs on the leading master until it is dropped.
pub async fn run(leader: Leader<'_>) {
    let polls = stream::unfold(Poller::default(), |mut poller| async move {
        sleep(TICK).await;
        let tasks = Box::pin(poller.poll(leader)).await;
        Some((stream::iter(tasks), poller))
    });
    run_exports(polls.flatten().map(|task| Box::pin(task.run(leader)))).await;
}

/// Runs one export at a time, but does not wait for a slow one.
pub(super) async fn run_exports(exports: impl Stream<Item = impl Future<Output = ()>>) {
    let slot = Semaphore::new(1);
    exports
        .for_each_concurrent(MAX_SLOW_EXPORTS, |export| with_slot(&slot, export))
        .await;
}

impl Poller {
    fn candidates(&mut self, leader: Leader, is_poll_due: bool) -> Candidates {
        let mut candidates = Vec::new();
        let is_idle = |_: &String, progress: &mut Arc<Mutex<Progress>>| progress.try_lock().is_ok();
        let mut idle: BTreeMap<_, _> = self.applications.extract_if(.., is_idle).collect();
        for application in leader.view().records.keys() {
            let holders = leader.with_world(|world| destinations(world, application));
            if holders.is_empty() || is_being_restored(leader, application) {
                continue;
            }
            let entry = self.applications.entry(application.clone());
            let shared = entry.or_insert_with(|| idle.remove(application).unwrap_or_default());
            if let Ok(mut progress) = shared.clone().try_lock_owned()
                && (progress.set_holders(holders) || is_poll_due)
            {
                candidates.push((application.clone(), progress));
            }
        }
        candidates
    }

    async fn poll(&mut self, leader: Leader<'_>) -> Vec<Task> {
        let is_poll_due = now().boot >= self.poll_at;
        let mut candidates = self.candidates(leader, is_poll_due);
        if candidates.is_empty() {
            return Vec::new();
        }
        // Timeouts come last.
        candidates.sort_by_key(|(_, progress)| progress.failures);
        let index = Index::read(leader.storage, &mut self.failing_kinds).await;
        if let Ok(index) = &index {
            let baselines = candidates
                .iter_mut()
                .filter(|(_, progress)| now().boot < progress.verify_at)
                .map(|(application, progress)| (application.as_str(), &mut progress.baseline))
                .collect();
            skip_irrelevant_changes(leader.storage, index, baselines).await;
            candidates.retain(|(application, progress)| {
                let time = now().boot;
                time >= progress.verify_at
                    || progress.churn.has_overdue_change(time)
                    || progress.baseline.is_outdated(index, application)
            });
        }
        if is_poll_due {
            self.poll_at = now().boot + POLL_INTERVAL;
        }
        let index = index.map(|index| Arc::new(Mutex::new(index)));
        let tasks = candidates.into_iter().map(|(application, progress)| Task {
            application,
            progress,
            index: index.clone(),
        });
        tasks.collect()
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

impl Task {
    async fn run(mut self, leader: Leader<'_>) {
        let application = self.application.as_str();
        let progress = &mut *self.progress;
        let result = match &self.index {
            Ok(shared) => {
                let mut latest = shared.lock().await;
                latest.refresh(leader.storage).await;
                let index = latest.clone();
                drop(latest);
                update(leader, &index, application, progress).await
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
