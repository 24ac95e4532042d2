//! The controller's decisions: what to change in a record, and what to send to a node.
//!
//! Its durable state is the records alone. Create a new controller whenever the leadership or the
//! connection to the datastore was lost, since it trusts every report that it has ever received.

mod adoption;
mod assumed;
mod automatic_failover;
mod context;
mod lost_replicas;
mod operation;
pub(super) mod outage_plan;
mod polling;
mod record_size;
mod repair;
mod replication;
mod rewind;
mod steady;
mod steps;
#[cfg(test)]
mod tests;
mod transitions;
mod usage;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hepto_diagnostic::Diagnostic;

use self::assumed::AssumedRecords;
use self::context::{Context, Ids, Timers};
pub use self::context::{Effect, ObjectTask, Plan};
use self::outage_plan::OutagePlan;
pub use self::polling::Poll;
use self::polling::Schedule;
pub use self::record_size::check_record_size;
use super::checks::Pods;
use super::peers::Peers;
use super::placement::{self, World};
use super::view::View;
use crate::keys::Keys;
use crate::model::{Now, Record, VolumeId};

const OPERATION_TICK: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_secs(5);
/// A tick visits every application, so a large cluster ticks less often while all nodes are Ready.
const IDLE_TICK_PER_APPLICATION: Duration = Duration::from_millis(400);
const MAX_IDLE_TICK: Duration = Duration::from_secs(15);

/// One master's controller. Only the leader reconciles; the others only poll.
pub struct Controller {
    keys: Keys,
    recipient: Option<String>,
    ids: Ids,
    /// The nodes' last reports.
    pub peers: Peers,
    schedules: BTreeMap<String, Schedule>,
    /// By application.
    timers: BTreeMap<String, Timers>,
    /// By volume and recipient. Each encryption differs, and makes the nodes write the key again.
    recovery_keys: RefCell<BTreeMap<(VolumeId, String), Option<String>>>,
    assumed: AssumedRecords,
    outage_plan: OutagePlan,
}

impl Controller {
    /// `seed` must be random.
    pub fn new(keys: Keys, recipient: Option<String>, seed: u64) -> Controller {
        Controller {
            keys,
            recipient,
            ids: Ids(seed),
            peers: Peers::default(),
            schedules: BTreeMap::new(),
            timers: BTreeMap::new(),
            recovery_keys: RefCell::default(),
            assumed: AssumedRecords::default(),
            outage_plan: OutagePlan::default(),
        }
    }

    /// Returns the applications to reconcile.
    pub fn applications(&self, view: &View) -> BTreeSet<String> {
        let found = view.found.values().map(|found| &found.volume);
        let mut all: BTreeSet<_> = found.map(|volume| volume.application()).collect();
        let reported = self
            .peers
            .0
            .values()
            .flat_map(|peer| peer.volume_ids.keys());
        all.extend(reported.cloned());
        all.extend(view.records.keys().cloned());
        all.retain(|name| view.is_in_use() && !view.unreadable.contains(name));
        all
    }

    /// Returns the next change for one application. If the plan needs the namespace's pods, call it
    /// again with them. `view` must not be older than in any earlier call.
    pub fn reconcile(
        &mut self,
        view: &View,
        application: &str,
        pods: Option<&Pods>,
        now: Now,
    ) -> Plan {
        let empty = Record::default();
        let old = view.records.get(application).unwrap_or(&empty);
        self.assumed.expire(view, now);
        // No target is selected without the pods.
        let view = match pods {
            Some(_) => self.assumed.apply(view, application),
            None => view,
        };
        let peers = &self.peers;
        let mut context = Context {
            world: World { view, peers, now },
            application,
            old,
            record: old.clone(),
            pods,
            timers: self.timers.entry(application.into()).or_default(),
            ids: &mut self.ids,
            outage_plan: &mut self.outage_plan,
            plan: Plan::default(),
        };
        // Each change is written before the next one builds on it.
        let adopted = adoption::run(&mut context, &self.keys);
        replication::track(&mut context);
        if context.record == *old && !rewind::run(&mut context) {
            match &old.operation {
                Some(current) => steps::run(&mut context, current),
                None => steady::run(&mut context, self.recipient.as_deref()),
            }
        }
        if let Some(result) = &context.timers.export {
            context.record.export_error = result.clone().err();
        }
        let mut record = context.record;
        let mut plan = context.plan;
        for (id, entry) in &mut record.volumes {
            let previous = old.volumes.get(id).map(|entry| &entry.assignment);
            if previous != Some(&entry.assignment) && !adopted.contains(id) {
                entry.assignment.version.revision += 1;
                self.keys.sign(&mut entry.assignment);
            }
        }
        placement::reserve(&mut self.peers, old, &record, now);
        if plan.needs_scheduler && record.operation.is_some() && record != *old {
            self.assumed.insert(application, old, &record, now);
        }
        plan.record = (record != *old).then_some(record);
        plan
    }

    /// Drops the state of an application that no longer exists.
    pub fn forget(&mut self, application: &str) {
        self.timers.remove(application);
    }

    /// Records that the API server keeps rejecting a request of the application's current step.
    pub fn rejected(&mut self, application: &str, error: hepto_kube::Error) {
        self.timers.entry(application.into()).or_default().rejection = Some(error);
    }

    /// Records the result of a plan's [`ObjectTask`].
    pub fn restored_objects(&mut self, application: &str, result: Result<(), Diagnostic>) {
        self.timers.entry(application.into()).or_default().objects = Some(result);
    }

    /// Records the result of [`Plan::rewind`].
    pub fn published_rewind(&mut self, application: &str, result: Result<(), String>) {
        let timers = self.timers.entry(application.into()).or_default();
        timers.rewind.result = Some(result);
    }

    /// Records whether the application's objects are on its backup nodes.
    pub fn exported(&mut self, application: &str, result: Result<(), Diagnostic>) {
        self.timers.entry(application.into()).or_default().export = Some(result);
    }

    /// Returns how soon a timer may need another reconciliation.
    pub fn tick(view: &View) -> Option<Duration> {
        let is_busy = view
            .records
            .values()
            .any(|record| record.operation.is_some());
        if is_busy {
            Some(OPERATION_TICK)
        } else if view.records.is_empty() && view.found.is_empty() {
            None
        } else if view.nodes().into_iter().all(|node| view.is_ready(node)) {
            let applications = view.records.len() as u32;
            Some((IDLE_TICK_PER_APPLICATION * applications).clamp(TICK, MAX_IDLE_TICK))
        } else {
            Some(TICK)
        }
    }
}
