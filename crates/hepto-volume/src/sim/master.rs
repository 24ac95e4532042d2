//! A model of the controller's driver around the real [`Controller`], and of the commands.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hepto_diagnostic::Diagnostic;
use hepto_kube::storage::Cluster;

use super::api::NAMESPACE;
use super::{NAMES, SECOND, World, index};
use crate::command::{Command, cancel_in, plan, submit_to};
use crate::core::checks::Pods;
use crate::core::controller::{Controller, Effect, Poll};
use crate::core::peers::Peers;
use crate::core::placement;
use crate::core::view::View;
use crate::keys::Keys;
use crate::model::{Record, TaskId};
use crate::requests::SyncRequest;
use crate::status::{self, Status};

/// What the masters have sent.
#[derive(Debug, Default)]
pub struct Requests {
    /// To the API server. An effect counts as one, and a read of the cache as none.
    pub api: usize,
    pub polls: usize,
    /// As JSON, with the responses. Counted only in a large world.
    pub poll_bytes: usize,
}

pub struct Master {
    /// Both may believe it.
    pub is_leader: bool,
    /// Its watches deliver nothing until then, and it does not notice.
    pub stalled_until: Duration,
    core: Option<Controller>,
    pub view: Rc<View>,
    /// Counts the controllers, so that the results of an earlier one's requests are dropped.
    term: u64,
    /// The applications whose plans are being applied.
    applying: BTreeSet<String>,
    /// When its timers next need attention.
    wake_at: Duration,
}

impl Master {
    pub fn new(is_leader: bool) -> Master {
        Master {
            is_leader,
            stalled_until: Duration::ZERO,
            core: None,
            view: Rc::default(),
            term: 0,
            applying: BTreeSet::new(),
            wake_at: Duration::ZERO,
        }
    }
}

/// The rest of a plan.
struct Remaining {
    application: String,
    term: u64,
    version: Option<String>,
    effects: VecDeque<Effect>,
    record: Option<Record>,
}

impl World {
    pub fn reset_master(&mut self, index: usize) {
        if let Some(master) = self.masters.get_mut(index) {
            master.core = None;
            master.applying.clear();
            master.term += 1;
        }
    }

    pub fn wake_master(&mut self, index: usize) {
        let is_stalled = self.time < self.masters[index].stalled_until;
        let is_available = self.reaches_api(index) || (is_stalled && self.api.is_up);
        // A master that does not lead only polls, which changes nothing.
        if self.machines[index].node.is_none() || !is_available || !self.masters[index].is_leader {
            return self.reset_master(index);
        }
        let master = &mut self.masters[index];
        let current = &mut self.api.data.cluster;
        current.is_leader = true;
        if master.core.is_none() || (!is_stalled && *master.view.cluster != *current) {
            let previous = Rc::unwrap_or_clone(std::mem::take(&mut master.view));
            master.view = Rc::new(previous.updated(Arc::new(current.clone())));
            master.wake_at = Duration::ZERO;
        }
        let keys = || Keys::new("cluster key".to_owned().into());
        master
            .core
            .get_or_insert_with(|| Controller::new(keys(), None, self.random.next()));
        if self.time >= master.wake_at {
            self.run_master(index);
        }
    }

    fn run_master(&mut self, index: usize) {
        let now = self.now(index);
        let reaches_api = self.reaches_api(index);
        let master = &mut self.masters[index];
        let view = master.view.clone();
        let core = master.core.as_mut().unwrap();
        let (polls, next) = core.polls(&view, now);
        let delay = next
            .map(|time| time - now.boot)
            .into_iter()
            .chain(Controller::tick(&view));
        master.wake_at = self.time
            + delay.min().map_or(60 * SECOND, |delay| {
                Duration::from_millis(delay.as_millis() as u64)
            });
        for application in core.applications(&view) {
            if reaches_api && !self.masters[index].applying.contains(&application) {
                self.reconcile(index, &view, &application);
            }
        }
        for (node, poll) in polls {
            self.send_poll(index, &view, node, poll);
        }
    }

    fn reconcile(&mut self, index: usize, view: &View, application: &str) {
        let now = self.now(index);
        let master = &mut self.masters[index];
        let core = master.core.as_mut().unwrap();
        let mut plan = core.reconcile(view, application, None, now);
        if plan.needs_pods {
            let pods = if application == NAMESPACE {
                self.api.pods()
            } else {
                Pods::default()
            };
            plan = core.reconcile(view, application, Some(&pods), now);
        }
        self.requests.api += usize::from(plan.needs_current_pods)
            + usize::from(plan.record.is_some())
            + plan.events.len();
        // A read of the record precedes each of these.
        self.requests.api += 2 * (plan.effects.len() + usize::from(plan.rewind.is_some()));
        if let Some(id) = plan.rewind {
            self.ledger.rewind_ids.insert(id);
            core.published_rewind(application, Ok(()));
            master.wake_at = Duration::ZERO;
        }
        let remaining = Remaining {
            application: application.into(),
            term: master.term,
            version: view.version(application).map(String::from),
            effects: plan.effects.into(),
            record: plan.record,
        };
        self.apply(index, remaining);
    }

    fn send_poll(&mut self, master: usize, view: &View, node: String, poll: Poll) {
        let term = self.masters[master].term;
        let mut versions = BTreeMap::new();
        if self.reaches_api(master) && !poll.grants.is_empty() {
            self.requests.api += 1;
            for (application, record) in &self.api.data.cluster.records {
                versions.insert(application.clone(), record.version.clone());
            }
        }
        let request = poll.into_request(view, &versions);
        self.requests.polls += 1;
        self.count_bytes(&request);
        self.call((master, index(&node)), request, move |world, result| {
            if let Ok(response) = &result {
                world.count_bytes(response);
            }
            let now = world.now(master);
            let state = &mut world.masters[master];
            if state.term == term
                && let Some(core) = state.core.as_mut()
            {
                core.polled(&node, result, now);
                state.wake_at = Duration::ZERO;
            }
        });
    }

    fn count_bytes(&mut self, message: &impl serde::Serialize) {
        if self.is_large {
            self.requests.poll_bytes += serde_json::to_vec(message).unwrap().len();
        }
    }

    /// Sends the plan's next request. It may take effect long after the record was last read.
    fn apply(&mut self, master: usize, mut plan: Remaining) {
        if plan.term != self.masters[master].term {
            return;
        }
        let is_current =
            self.reaches_api(master) && plan.version == self.api.version_of(&plan.application);
        let is_applying = is_current && (plan.record.is_some() || !plan.effects.is_empty());
        let applying = &mut self.masters[master].applying;
        if !is_applying {
            applying.remove(&plan.application);
            return;
        }
        applying.insert(plan.application.clone());
        let delay = self.latency();
        self.after(delay, move |world| {
            match plan.effects.pop_front() {
                _ if !world.api.is_up => plan.version = Some("failed".into()),
                Some(Effect::Place { manifest, .. }) if world.maybe_crash(master) => {
                    // Between the deletion and the creation.
                    world.api.data.cluster.volumes.remove(&manifest);
                }
                Some(Effect::Database { change, .. }) => world.change_database(change),
                Some(effect) => world.api.apply(effect),
                None => {
                    let record = plan.record.take().unwrap();
                    world.write_record_of(&plan.application, plan.version.clone(), record);
                    world.maybe_crash(master);
                }
            }
            world.apply(master, plan);
        });
    }

    /// Returns what a command on a master sees.
    pub fn observe(&mut self, master: usize) -> (View, Peers) {
        let mut peers = Peers::default();
        let sent = self.now(master).boot;
        for (machine, name) in NAMES.into_iter().enumerate() {
            if !self.has_joined(machine) {
                continue;
            }
            let request = SyncRequest::default();
            let response = self
                .is_connected(master, machine)
                .then(|| self.serve(master, machine, request));
            let timeout = hepto_rpc::Error::Io(std::io::ErrorKind::TimedOut.into());
            peers.update(name, sent, response.flatten().ok_or(timeout));
        }
        let cluster = Cluster::clone(&self.api.data.cluster);
        (View::new(Arc::new(cluster)), peers)
    }

    pub fn status(&mut self) -> Status {
        let (view, peers) = self.observe(0);
        status::cluster(&view, &peers, self.now(0))
    }

    /// Runs a command whose prompt is confirmed after `delay`, so that two of them can race.
    pub fn command(
        &mut self,
        master: usize,
        command: &Command,
        delay: Duration,
    ) -> Result<(), Diagnostic> {
        let (view, peers) = &self.observe(master);
        let now = self.now(master);
        let pods = &self.api.pods();
        let plan = plan(placement::World { view, peers, now }, command, pods)?;
        let id = TaskId(self.random.next());
        let prediction = self.predict(master, &plan.kind);
        self.after(delay, move |world| {
            let mut record = world.api.data.record.clone();
            let version = world.api.record_version();
            if world.api.is_up && submit_to(&mut record, &plan, id).is_ok() {
                world.write_record(version, record);
                if let Some(prediction) = prediction {
                    world.ledger.predictions.push((id, prediction));
                }
            }
        });
        Ok(())
    }

    pub fn cancel(&mut self) {
        let mut record = self.api.data.record.clone();
        if self.api.is_up && cancel_in(&mut record, NAMESPACE).is_ok() {
            self.write_record(self.api.record_version(), record);
        }
    }
}
