//! Runs the [`Reconciler`] in a node: observes etcd and the other masters, and executes its steps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use hepto_base::name::NodeName;
use hepto_base::sync::lock;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_k3s::{etcd_members, ha};
use hepto_kube::Task;
use hepto_kube::ha::LockStatus;
use hepto_mesh::record::Datastore;
use hepto_service::{Peer, View};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::compat;
use crate::local::Local;
use crate::observation::{self, Attempts};
use crate::reconcile::{Reconciler, Step};
use crate::survey::NodeState;

const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// For this long after a change, a member runs a round every second. k3s would promote a learner
/// only every 15 s.
const ACTIVE_PERIOD: Duration = Duration::from_secs(300);

/// Whatever the node learns without a request, and may announce a change of etcd.
#[derive(PartialEq)]
struct Trigger {
    /// The other nodes that are masters, or have been.
    peers: Vec<Peer>,
    listed: Vec<NodeName>,
    is_ready: bool,
}

/// Starts one round at a time.
pub struct Controller {
    local: Arc<Local>,
    runtime: Handle,
    /// Its result is whether it needs the restart lock.
    round: Option<JoinHandle<bool>>,
    restart_lock: Option<Task<LockStatus>>,
    trigger: Option<Trigger>,
    active_until: Instant,
    next_round: Instant,
}

impl Controller {
    pub fn new(local: Arc<Local>, runtime: Handle) -> Controller {
        Controller {
            local,
            runtime,
            round: None,
            restart_lock: None,
            trigger: None,
            active_until: Instant::now(),
            next_round: Instant::now(),
        }
    }

    /// Call it every second.
    pub fn tick(&mut self, view: &View) {
        if let Some(round) = self.round.take_if(|round| round.is_finished()) {
            let needs_lock = matches!(round.now_or_never(), Some(Ok(true)));
            self.sync_lock(view, needs_lock);
        }
        if self.local.is_master()
            && let Some(kube) = view.kube
        {
            kube.set_etcd_members(self.members());
        }
        if self.round.is_none() && self.is_due(view) {
            let has_lock = self.has_lock();
            let round = run_round(self.local.clone(), view.peers.clone(), has_lock);
            self.round = Some(self.runtime.spawn(Box::pin(round)));
        }
    }

    /// Returns the members for the controller that turns the others' Nodes into agents.
    fn members(&self) -> Option<BTreeSet<NodeName>> {
        match &*lock(&self.local.etcd) {
            Some(etcd) if etcd.has_quorum => {
                let members = etcd.members.iter();
                Some(members.filter_map(|member| member.node.clone()).collect())
            }
            Some(_) => None,
            None => ha::has_sqlite(&self.local.directory).then(BTreeSet::new),
        }
    }

    fn is_due(&mut self, view: &View) -> bool {
        let now = Instant::now();
        let listed = self.local.listed();
        let is_involved =
            |peer: &&Peer| listed.contains(&peer.name) || peer.datastore != Datastore::Unknown;
        let trigger = Some(Trigger {
            peers: view.peers.iter().filter(is_involved).cloned().collect(),
            is_ready: view.is_k3s_ready,
            listed,
        });
        if trigger != self.trigger {
            self.trigger = trigger;
            self.active_until = now + ACTIVE_PERIOD;
            self.next_round = now;
        }
        let is_active = now < self.active_until || self.restart_lock.is_some();
        let is_member = self.local.is_master() || lock(&self.local.etcd).is_some();
        let is_due = now >= self.next_round || is_active && is_member;
        if is_due {
            self.next_round = now + IDLE_INTERVAL;
        }
        is_due
    }

    fn sync_lock(&mut self, view: &View, needs_lock: bool) {
        match view.kube {
            Some(kube) if needs_lock => {
                self.restart_lock.get_or_insert_with(|| {
                    let _current = self.runtime.enter();
                    kube.lock_restart(etcd_members::client(&self.local.directory))
                });
            }
            _ => self.restart_lock = None,
        }
    }

    fn has_lock(&mut self) -> bool {
        let Some(task) = &mut self.restart_lock else {
            return false;
        };
        while let Some(Some(status)) = task.recv().now_or_never() {
            if let LockStatus::Waiting(condition) = status {
                tracing::info!("this master leaves etcd when {condition}");
            }
        }
        task.last == Some(LockStatus::Acquired)
    }
}

/// Returns whether the next step needs the restart lock.
async fn run_round(local: Arc<Local>, peers: Vec<Peer>, has_lock: bool) -> bool {
    observation::refresh_etcd(&local, &peers).await;
    let own = local.report();
    if is_settled(&own, &peers) {
        *lock(&local.reconciler) = Reconciler::default();
        return false;
    }
    let is_member = |node| {
        own.etcd
            .as_ref()
            .is_some_and(|etcd| etcd.member(node).is_some())
    };
    let involved = peers
        .iter()
        .filter(|peer| own.listed.contains(&peer.name) || is_member(&peer.name));
    let involved: Vec<Peer> = involved.cloned().collect();
    let survey = observation::survey(&local, own, &involved, Attempts::One).await;
    let Some(step) = lock(&local.reconciler).next(&survey, Instant::now()) else {
        return false;
    };
    if step == Step::Leave {
        compat::demote_own_node(&local, &survey, &involved).await;
        *lock(&local.leave_error) = leave(&local).err();
        return false;
    }
    let needs_lock = matches!(step, Step::RemoveSelf(_));
    if has_lock || !needs_lock {
        change_etcd(&local, step).await;
    }
    needs_lock
}

/// Whether there is nothing to do or to report, so that no other node needs to be queried.
fn is_settled(own: &NodeState, peers: &[Peer]) -> bool {
    let listed = peers.iter().filter(|peer| own.listed.contains(&peer.name));
    let mut online = listed.filter(|peer| peer.is_online);
    let serves = |peer: &Peer| peer.datastore == Datastore::Serving;
    match &own.etcd {
        Some(etcd) => etcd.has_quorum && etcd.matches(&own.listed) && online.all(serves),
        None => !own.has_etcd && (own.listed.len() == 1 || online.any(serves)),
    }
}

fn leave(local: &Local) -> Result<(), Diagnostic> {
    ha::record_left(&local.directory).map_err(|error| {
        let precondition = hepto_diagnostic::text!(k3s_leaving_disk_space, error);
        diagnostic!(W_K3S_LEAVES, precondition)
    })
}

/// A refusal is routine: a learner is still behind, or a member has only just connected.
async fn change_etcd(local: &Local, step: Step) {
    let etcd = local.etcd_client();
    let (id, action, result) = match step {
        Step::Promote(id) => (id, "promoted a learner", etcd.promote(id).await),
        Step::Remove(id) | Step::RemoveSelf(id) => (id, "removed a member", etcd.remove(id).await),
        Step::TransferLeadership(id) => {
            let result = etcd.transfer_leadership(id).await;
            (id, "has a new leader", result)
        }
        Step::Leave => return,
    };
    let members = lock(&local.etcd).clone().unwrap_or_default().members;
    let member = members.iter().find(|member| member.id == id);
    let node = member.and_then(|member| member.node.as_deref());
    match result {
        Ok(()) => tracing::info!(node, "etcd {action}"),
        Err(error) => tracing::debug!(node, ?step, %error, "etcd has refused a change"),
    }
}
