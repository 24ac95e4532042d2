//! Recovers the applications of a master that is back without its volumes.
//!
//! `hepto_volume::command::takeover` decides each action.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use hepto_base::Timestamp;
use hepto_diagnostic::{Code, Diagnostic, diagnostic};
use hepto_kube::storage::{Scheduler, Workloads};
use hepto_volume::command::Plan;
use hepto_volume::command::takeover::outcome::{LostClaim, lost_claims, outcome};
use hepto_volume::command::takeover::{Action, lost_nodes, next_action, plan_failover};
use hepto_volume::core::checks::Pods;
use hepto_volume::core::evacuation::{self, Goal, Item};
use hepto_volume::core::placement::World;
use hepto_volume::core::replicas::may_fail_over;
use hepto_volume::core::uncovered;
use hepto_volume::core::view::View;
use hepto_volume::history::Selector;
use hepto_volume::model::{KeyState, Step, VolumeId};
use hepto_volume::status;
use hepto_volume::system::now;

use crate::{Admin, ObjectMode, api_error, databases, without_removed};

/// For the nodes to follow the new master. `--force` applies only afterwards.
const NODE_TIMEOUT: Duration = Duration::from_secs(90);
/// For the controllers of this master and of Kubernetes to act. The Leases in the snapshot last up to
/// 90 s, and a lost Node stays Ready for up to 165 s.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(300);
/// For the new zone, on which the final warnings depend.
const ZONE_TIMEOUT: Duration = Duration::from_secs(20);
/// An operation fails if a node reports a newer assignment meanwhile.
const MAX_ATTEMPTS: u8 = 2;

/// The state and the result of a recovery.
#[derive(Default)]
pub struct Takeover {
    /// By application: when it last made progress, and how many operations were started.
    attempts: BTreeMap<String, (Instant, u8)>,
    /// By application: since when its record has been behind the master's assignments.
    outdated: BTreeMap<String, Instant>,
    is_rebuild: bool,
    started: Option<Instant>,
    zone_reset: Option<Instant>,
    /// By application: the time of the backup that it has started from.
    pub recovered: BTreeMap<String, Timestamp>,
    /// By application.
    pub failed: BTreeMap<String, Diagnostic>,
    /// By unreachable primary: its applications.
    pub offline: BTreeMap<String, BTreeSet<String>>,
    /// What is lost or unprotected.
    pub warnings: Vec<Diagnostic>,
}

/// The plan for the failovers that are due, and what it was made from.
#[derive(Default)]
struct Failovers {
    scheduler: Scheduler,
    workloads: BTreeMap<String, Workloads>,
    placements: Vec<Item>,
}

impl Takeover {
    /// With `is_rebuild`, the other nodes are lost too.
    pub fn new(is_rebuild: bool) -> Takeover {
        Takeover {
            is_rebuild,
            ..Takeover::default()
        }
    }

    /// Starts the operations that are due, and returns what it is waiting for. Call it until that
    /// is empty. `exists` checks a directory on the master. An error is transient.
    pub async fn advance(
        &mut self,
        admin: &Admin,
        master: &str,
        force: bool,
        exists: &dyn Fn(&Path) -> bool,
    ) -> Result<Vec<String>, Diagnostic> {
        let view = &admin.view().await?;
        // Not `all_nodes`: the snapshot may be from before any node offered backup space.
        let mut nodes = without_removed(view, view.known_nodes());
        nodes.insert(master);
        let peers = &admin.reports(nodes).await;
        let now = now();
        let world = World { view, peers, now };
        let elapsed = self.started.get_or_insert_with(Instant::now).elapsed();
        if self.is_rebuild {
            delete_lost_nodes(admin, view, master).await?;
            let lost = lost_nodes(world, master)?.join(", ");
            if !lost.is_empty() && elapsed < CONTROLLER_TIMEOUT {
                return Ok(vec![format!(
                    "waiting for Kubernetes to notice the loss of {lost}"
                )]);
            }
        }
        let mut steps = Vec::new();
        let reported = peers.volumes().map(|(_, report)| &report.assignment);
        let names = view
            .assignments()
            .chain(reported)
            .map(|assignment| assignment.volume.application());
        let names: BTreeSet<_> = names.collect();
        let failovers = &self.plan_failovers(admin, world, master, &names).await?;
        let mut names: Vec<_> = names.into_iter().collect();
        names.sort_by_cached_key(|name| {
            failovers
                .placements
                .iter()
                .position(|item| item.application == *name)
        });
        for application in names {
            if self.failed.contains_key(&application) {
                continue;
            }
            match self
                .advance_one(admin, world, master, &application, force, failovers)
                .await
            {
                Ok(step) => steps.extend(step.map(|step| format!("{application}: {step}"))),
                Err(error) if error.code() == Code::E_VOLUME_API => return Err(error),
                Err(error) if self.attempts[&application].0.elapsed() < NODE_TIMEOUT => {
                    steps.push(format!("{application}: retrying: {}", error.message()));
                }
                Err(error) => drop(self.failed.insert(application, error)),
            }
        }
        // Without these nodes, the result would miss backups and list applications as offline.
        // Any of them may have received a volume or a backup since the snapshot.
        for name in view.cluster.nodes.keys() {
            if elapsed < NODE_TIMEOUT && peers.is_failing(name) {
                steps.push(format!("waiting for {name}"));
            }
        }
        self.warnings = status::cluster(view, peers, now).problems;
        if steps.is_empty() {
            self.report_lost(lost_claims(world, master, self.is_rebuild, exists));
            let scheduler = admin.storage.scheduler().await.map_err(api_error)?;
            for data in uncovered::node_local(view, &scheduler) {
                if data.node.as_deref() == Some(master) {
                    let volume = data.name;
                    self.warnings.push(diagnostic!(
                        W_VOLUME_LOST::uncovered,
                        volume,
                        node = master
                    ));
                }
            }
        }
        self.offline.clear();
        for (id, found) in &view.found {
            let namespace = found.volume.application();
            if let Some(node) = found.node.clone().filter(|node| peers.is_failing(node))
                && found.volume.claim().is_some()
                && found.policy.interval.is_some()
                && may_fail_over(world, *id)
                && (!self.is_rebuild || view.cluster.nodes.contains_key(&node))
            {
                self.offline.entry(node).or_default().insert(namespace);
            }
        }
        let has_zone = view
            .cluster
            .nodes
            .get(master)
            .is_some_and(|node| node.zone.is_some());
        if steps.is_empty()
            && self
                .zone_reset
                .is_none_or(|time| !has_zone && time.elapsed() < ZONE_TIMEOUT)
        {
            // Only now has the master seen the other nodes of its home, whose disks must not count
            // as backups in another home.
            if self.zone_reset.is_none() {
                admin.storage.reset_zone(master).await.map_err(api_error)?;
                self.zone_reset = Some(Instant::now());
            }
            steps.push(format!("waiting for the zone of {master}"));
        }
        Ok(steps)
    }

    async fn plan_failovers(
        &self,
        admin: &Admin,
        world: World<'_>,
        master: &str,
        applications: &BTreeSet<String>,
    ) -> Result<Failovers, Diagnostic> {
        let mut due = Vec::new();
        for application in applications {
            let attempt = self.attempts.get(application);
            let may_wait = attempt.is_none_or(|(since, _)| since.elapsed() < NODE_TIMEOUT);
            let action = next_action(world, master, application, may_wait);
            if matches!(action, Action::Failover(_)) && !self.failed.contains_key(application) {
                due.push(application.clone());
            }
        }
        if due.is_empty() {
            return Ok(Failovers::default());
        }
        let scheduler = admin.storage.scheduler().await.map_err(api_error)?;
        let workloads = admin
            .storage
            .workloads_by_namespace(due)
            .await
            .map_err(api_error)?;
        let is_due = |name: &str| workloads.contains_key(name);
        let placements =
            evacuation::plan_selected(world, Goal::Outage, &scheduler, &workloads, &is_due);
        Ok(Failovers {
            scheduler,
            workloads,
            placements,
        })
    }

    /// An application that has already failed keeps that error.
    fn report_lost(&mut self, claims: Vec<LostClaim>) {
        for claim in claims {
            if self.failed.contains_key(&claim.application) {
                continue;
            }
            if claim.is_failure {
                self.failed.insert(claim.application, claim.diagnostic);
            } else {
                self.warnings.push(claim.diagnostic);
            }
        }
    }

    async fn advance_one(
        &mut self,
        admin: &Admin,
        world: World<'_>,
        master: &str,
        application: &str,
        force: bool,
        failovers: &Failovers,
    ) -> Result<Option<&'static str>, Diagnostic> {
        let (since, attempts) = self
            .attempts
            .entry(application.into())
            .or_insert((Instant::now(), 0));
        let may_wait = since.elapsed() < NODE_TIMEOUT;
        let record = world.view.records.get(application);
        let outdated = self.outdated.remove(application);
        let has_keys = |state: KeyState| {
            let mut reports = world.peers.volumes();
            reports.any(|(_, report)| {
                report.facts.keys == Some(state)
                    && report.facts.repository.is_some()
                    && report.assignment.volume.application() == application
            })
        };
        let plan = match next_action(world, master, application, may_wait) {
            Action::AwaitAdoption => {
                *since = Instant::now();
                let outdated = outdated.unwrap_or(*since);
                self.outdated.insert(application.into(), outdated);
                if !world.view.is_in_use() {
                    // A first record, even an empty one, makes the controller poll the nodes.
                    admin.update(application, |_| Ok(())).await?;
                }
                if outdated.elapsed() < CONTROLLER_TIMEOUT {
                    return Ok(Some("waiting for the volume controller"));
                }
                let error = diagnostic!(E_VOLUME_FAILED::not_adopted, node = master);
                self.failed.insert(application.into(), error);
                return Ok(None);
            }
            Action::Wait => return Ok(Some(Step::Start.describe())),
            Action::AwaitBackup => return Ok(Some(Step::Backup.describe())),
            Action::Follow(operation) => {
                if let Some(nodes) = operation.waiting_for.first() {
                    let operation = operation.kind.name();
                    return Err(diagnostic!(W_VOLUME_STUCK, operation, application, nodes));
                }
                *since = Instant::now();
                return Ok(Some(operation.describe()));
            }
            Action::Cancel => {
                return admin
                    .cancel(application)
                    .await
                    .map(|_| Some("cancelling an operation"));
            }
            Action::Done => {
                let result = record.map(|record| outcome(world, master, record, *attempts > 0));
                let result = result.unwrap_or_default();
                if result.data_time.is_some()
                    && result.error.is_none()
                    && !self.recovered.contains_key(application)
                    && let Some(claim) =
                        databases::unused_claim(&admin.storage, world, application).await?
                {
                    let policy = world.view.policy(VolumeId::of_claim(&claim.uid));
                    if policy.is_some_and(|policy| since.elapsed() < policy.ready_timeout) {
                        return Ok(Some("waiting for an operator to start its pods"));
                    }
                    let error =
                        diagnostic!(E_VOLUME_FAILED::no_pod, application, claim = claim.name);
                    self.failed.insert(application.into(), error);
                    return Ok(None);
                }
                if let Some(time) = result.data_time {
                    self.recovered.insert(application.into(), time);
                }
                if let Some(error) = result.error {
                    self.failed.insert(application.into(), error);
                }
                return Ok(None);
            }
            // New keys change the IDs of the backups.
            _ if has_keys(KeyState::Changing) => {
                *since = Instant::now();
                return Ok(Some("encrypting its backups with the new keys"));
            }
            _ if has_keys(KeyState::Expired) && since.elapsed() < CONTROLLER_TIMEOUT => {
                return Ok(Some("sending the new keys of its backups"));
            }
            _ if *attempts == MAX_ATTEMPTS => {
                let error = record.and_then(|record| record.finished.last()?.error.clone());
                let error =
                    error.unwrap_or_else(|| diagnostic!(E_VOLUME_FAILED::unknown, application));
                self.failed.insert(application.into(), error);
                return Ok(None);
            }
            Action::Failover(name) => {
                // The wait for the nodes has ended since the plan was made.
                let Some(workloads) = failovers.workloads.get(application) else {
                    return Ok(Some(Step::Start.describe()));
                };
                let pods = &Pods {
                    workloads: workloads.clone(),
                    scheduler: failovers.scheduler.clone(),
                };
                let force = force && since.elapsed() >= NODE_TIMEOUT;
                let mut plan = plan_failover(world, &name, force, pods, &failovers.placements)?;
                databases::expect_instances(&admin.storage, world, &mut plan).await?;
                plan
            }
            Action::Restore => Box::pin(plan_restore(admin, application)).await?,
        };
        admin.submit(&plan).await?;
        *since = Instant::now();
        *attempts += 1;
        Ok(Some(Step::Start.describe()))
    }
}

/// Plans to restore the newest backup, even a triggered one, on the node that has it.
async fn plan_restore(admin: &Admin, application: &str) -> Result<Plan, Diagnostic> {
    let newest = &Selector::At(Timestamp::MAX);
    let backup = &admin.application_backup(application, newest).await?;
    let to = backup.points.values().next().map(|point| &*point.node);
    let prepared = admin.prepare_restore(application, backup, ObjectMode::Missing, to);
    let (plan, preview) = prepared.await?;
    // Nobody has confirmed that objects are left out.
    if !preview.skipped_kinds.is_empty() {
        let kinds = preview
            .skipped_kinds
            .into_iter()
            .collect::<Vec<_>>()
            .join(", ");
        return Err(diagnostic!(E_OBJECTS_REFUSED::missing_kind, kinds));
    }
    Ok(plan)
}

/// Deletes the other Node objects that are not Ready, so that all their pods are replaced.
async fn delete_lost_nodes(admin: &Admin, view: &View, master: &str) -> Result<(), Diagnostic> {
    for (name, node) in &view.cluster.nodes {
        if name != master && !node.is_ready {
            let path = format!("/api/v1/nodes/{name}");
            admin.storage.json.delete(&path).await.map_err(api_error)?;
        }
    }
    Ok(())
}
