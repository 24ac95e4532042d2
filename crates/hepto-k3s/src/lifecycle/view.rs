//! What the machine tells of itself.

use std::time::Instant;

use super::super::acquire::Known;
use super::super::argument::Join;
use super::super::ready::NotReady;
use super::super::role::Role;
use super::super::upgrade::{Stage as TrialStage, Trial};
use super::cluster::Membership;
use super::health::Health;
use super::stage::{Probe, Running, Stage};
use super::{Lifecycle, State, Turn};

impl Lifecycle {
    /// The state as the operator sees it.
    pub fn state(&self) -> State {
        match &self.stage {
            Stage::Off => State::Off,
            Stage::Waiting { .. } if !self.upgrade.is_known() => State::Acquiring,
            Stage::Waiting { .. } => State::Waiting,
            Stage::Lost { .. } => State::Lost,
            Stage::Prepare => State::Prepare,
            Stage::MeshUp => State::MeshUp,
            Stage::Spawn => State::Spawn,
            Stage::Running(Running { health, .. }) => match health {
                Health::Joining => State::Joining,
                Health::Ready { .. } => State::Ready,
                Health::Degraded => State::Degraded,
            },
            Stage::Ending(_) => State::Restarting,
            Stage::Backoff { .. } => State::Backoff,
            Stage::Pausing => State::Pausing,
            Stage::Paused => State::Paused,
            Stage::Stopping => State::Stopping,
        }
    }

    /// When the state last changed.
    pub fn since(&self) -> Instant {
        self.since
    }

    /// Whether the mesh lets k3s do its work: an agent's cannot without its master.
    pub fn mesh_allows_k3s(&self) -> bool {
        self.mesh.allows_k3s()
    }

    /// What a node of a cluster with several masters waits for, before k3s can do its work.
    pub fn awaited(&self) -> Option<&str> {
        let several = self.mesh.several.as_ref()?;
        several.awaited().filter(|_| !self.mesh.allows_k3s())
    }

    /// Which masters have to be back before anything in the cluster can be changed, and since when they are missed.
    pub fn missing_masters(&self) -> Option<(&str, Instant)> {
        // Of a cluster that was founded anew there may be only one master yet: it needs no other.
        let is_ready = self.state() == State::Ready;
        self.mesh.several.as_ref()?.missing().filter(|_| !is_ready)
    }

    /// When the cluster to which this node belongs was founded anew, seconds since 1970; 0 for never.
    pub fn refounded(&self) -> u64 {
        self.mesh.several.as_ref().map_or(0, |it| it.refounded)
    }

    /// How the k3s that was started last comes to its cluster.
    pub fn join(&self) -> &Join {
        &self.join
    }

    /// Whether this node is one of several masters, or keeps the datastore of such.
    pub fn is_one_of_several(&self) -> bool {
        self.mesh.role == Role::Server && self.mesh.several.is_some()
    }

    /// Whether this node, as one of several masters, has a part of the datastore, or may have it any moment.
    pub fn holds_data(&self) -> bool {
        let several = self.mesh.several.as_ref();
        // One that runs may still be the agent that this master was.
        let joins = self.join != Join::Known;
        several.is_some_and(|several| several.membership != Membership::None)
            || joins && (self.pid().is_some() || self.state() == State::Spawn)
    }

    /// Whether this node has joined a cluster of several masters, or has begun to create one.
    pub fn is_member(&self) -> bool {
        let several = self.mesh.several.as_ref();
        several.is_some_and(|it| matches!(it.membership, Membership::Founds | Membership::Joined))
    }

    /// What the only master still waits for, to become the first of several; it works meanwhile.
    pub fn grows_with(&self) -> Option<&str> {
        let several = self.mesh.several.as_ref()?;
        let is_alone = several.membership == Membership::Alone && self.mesh.allows_k3s();
        several.awaited().filter(|_| is_alone)
    }

    /// Whether k3s, as one of several masters, answers other nodes, as far as it was asked.
    pub fn serves(&self) -> bool {
        let several = self.mesh.several.as_ref();
        several.is_some_and(|several| several.membership == Membership::Joined)
            && matches!(
                &self.stage,
                Stage::Running(Running { health, probe, mute: None, .. })
                    if *probe != Probe::Early && *health != Health::Degraded
            )
    }

    /// Whether the k3s that runs has said that it is up, for which an agent has to have joined.
    pub fn is_up(&self) -> bool {
        matches!(&self.stage, Stage::Running(running) if running.probe != Probe::Early)
    }

    /// Whether an agent's node cannot be ready, since its master is no live peer: a question now would wait in the kernel
    /// for a second and more after the session is there. One that was ready is asked all the same, for its kubelet.
    pub fn awaits_master(&self) -> bool {
        !self.mesh.allows_k3s() && self.state() == State::Joining
    }

    /// Whether there are pods to send away before the node ends, and nodes for them to go to.
    pub fn can_drain(&self) -> bool {
        self.state() == State::Ready && self.mesh.has_peers
    }

    /// The process of k3s as the sandbox numbers it, while it runs.
    pub fn pid(&self) -> Option<i32> {
        match &self.stage {
            Stage::Running(running) => Some(running.pid),
            Stage::Ending(ending) => Some(ending.pid),
            _ => None,
        }
    }

    /// When k3s is started again.
    pub fn retry_at(&self) -> Option<Instant> {
        match self.stage {
            Stage::Backoff { until } => Some(until),
            _ => None,
        }
    }

    /// How often k3s was started after an end.
    pub fn restarts(&self) -> u32 {
        self.restarts
    }

    /// What last went wrong: how k3s ended, why it did not start, what it lacks to be ready.
    pub fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }

    /// Why k3s last ended, or was not started, when nobody wanted that; `None` once it is ready again.
    pub fn fall(&self) -> Option<&str> {
        self.fall.as_deref()
    }

    /// What the k3s that runs lacks to be ready, as far as it was asked.
    pub fn not_ready(&self) -> Option<&NotReady> {
        self.not_ready.as_ref()
    }

    /// An upgrade that is under way, or failed: to be on the disk before the next start.
    pub fn trial(&self) -> Option<&Trial> {
        self.upgrade.trial()
    }

    /// The k3s that runs, or ran last.
    pub fn running(&self) -> Option<&Known> {
        self.upgrade.running()
    }

    /// The k3s that is to run, once there is one.
    pub fn target(&self) -> Option<&Known> {
        self.upgrade.target()
    }

    /// Whether this node waits for its turn to end its k3s, or has it.
    pub fn wants_turn(&self) -> bool {
        self.turn != Turn::Unwanted
    }

    /// Whether it waits for its turn, and works meanwhile.
    pub fn awaits_turn(&self) -> bool {
        matches!(self.turn, Turn::Awaited(_))
    }

    /// The name of a k3s that has yet to show that it can be ready, or is to be started at this master's turn.
    pub fn trying(&self) -> Option<&str> {
        if self.awaits_turn() {
            return self.upgrade.target().map(|target| target.name.as_str());
        }
        let trial = self.trial().filter(|_| self.upgrade.is_trying())?;
        Some(&trial.to.name)
    }

    /// The k3s that the next upgrade rolls back to.
    pub fn good(&self) -> Option<&Known> {
        self.upgrade.good()
    }

    /// The name of a k3s that is not ready and cannot be rolled back, and why.
    pub fn rollback_refused(&self) -> Option<(&str, &str)> {
        let trial = self.trial().filter(|trial| trial.from.is_none())?;
        match &trial.stage {
            TrialStage::Failed(why) => Some((&trial.to.name, why)),
            _ => None,
        }
    }

    /// The name of a k3s that could not take another's place, and why.
    pub fn failed(&self) -> Option<(&str, &str)> {
        let trial = self.trial().filter(|trial| trial.from.is_some())?;
        match &trial.stage {
            TrialStage::Returning(why) | TrialStage::Failed(why) => Some((&trial.to.name, why)),
            TrialStage::Trying | TrialStage::Settling => None,
        }
    }
}
