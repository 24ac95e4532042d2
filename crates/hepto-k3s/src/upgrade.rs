//! Upgrades and rollbacks. Selects the configured k3s or, if that was not ready in time, the last
//! good one. This is a pure part of the [`Lifecycle`](super::Lifecycle); [`progress_file`] does the
//! disk I/O.
//!
//! ```text
//! none → TRYING → PROBATION → none        started; ready; ready for a while
//!           └───→ ROLLING_BACK → FAILED   not ready in time: the previous k3s and its datastore,
//!                                         until the config changes
//! ```
//!
//! The stage is persisted before each start. So a supervisor that dies midway resumes from there,
//! and a failed k3s is not retried in a loop.
//!
//! If the previous k3s can no longer open the datastore, the rollback is cancelled: FAILED without
//! `from`, and the new k3s stays.

pub mod progress_file;

use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::acquire::{BinaryInfo, History};
use super::config_files;

/// Once a new k3s has been ready for this long, the rollback data is obsolete and is removed.
const PROBATION_PERIOD: Duration = Duration::from_secs(600);
/// A new k3s that exits this many times before it is ready is rolled back without further waiting.
const MAX_EXITS: u32 = 5;

/// An attempt to replace the running k3s with another version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The rollback target: the last k3s that was ready, if any.
    pub from: Option<BinaryInfo>,
    /// The new k3s.
    pub to: BinaryInfo,
    /// Digest of the settings. A failed attempt is retried if they change.
    pub settings: String,
    /// Progress of the attempt.
    pub stage: Stage,
}

/// Stage of an upgrade attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The new k3s was started and has not been ready yet.
    Trying,
    /// The new k3s has been ready, and the rollback data is still kept.
    #[serde(rename = "settling")]
    Probation,
    /// The new k3s was not ready in time, and the previous one is about to be started.
    #[serde(rename = "returning")]
    RollingBack(String),
    /// The previous k3s runs again. Without `from`, the rollback was cancelled and the new one
    /// stays.
    Failed(String),
}

/// The disk work that precedes the next start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Plan {
    /// Start this k3s without preparation.
    Start(BinaryInfo),
    /// Back up the datastore for a rollback, then start the new k3s.
    Upgrade(Attempt),
    /// Restore the datastore, then plan again with this k3s as the last started one.
    Rollback(BinaryInfo),
}

impl Plan {
    /// Returns the k3s that the plan is for.
    pub fn binary(&self) -> &BinaryInfo {
        match self {
            Plan::Start(binary) | Plan::Rollback(binary) => binary,
            Plan::Upgrade(attempt) => &attempt.to,
        }
    }
}

/// State from previous runs of a node's k3s.
#[derive(Debug, Default)]
pub struct PersistedState {
    /// k3s was started in this storage before, so the node's overlay addresses stay.
    pub has_run: bool,
    /// The last started k3s is still running.
    pub is_running: bool,
    /// The last started k3s.
    pub last_started: Option<BinaryInfo>,
    /// The last k3s that was ready.
    pub last_good: Option<BinaryInfo>,
    /// A current or failed upgrade.
    pub attempt: Option<Attempt>,
}

impl PersistedState {
    /// Reads the state from the node directory. `is_running`: a previous sandbox still exists.
    pub fn read(directory: &Path, is_running: bool) -> PersistedState {
        let history = History::read(directory);
        PersistedState {
            has_run: config_files::has_run(directory),
            is_running,
            last_started: history.last_started,
            last_good: history.last_good,
            attempt: progress_file::read(directory),
        }
    }
}

/// Availability of the configured k3s.
#[derive(Debug)]
enum Desired {
    /// Not known yet: hashing a binary takes a moment, and a download longer.
    Pending,
    /// The acquisition has failed for now.
    Unavailable,
    /// Verified and in the store.
    Available(BinaryInfo),
}

/// Tracks the running k3s and selects the next one.
#[derive(Debug)]
pub(super) struct Upgrade {
    desired: Desired,
    /// The k3s to start while the configured one is unavailable.
    fallback: Option<BinaryInfo>,
    last_started: Option<BinaryInfo>,
    last_good: Option<BinaryInfo>,
    /// Digest of the current settings. `None` until the sandbox exists.
    settings: Option<String>,
    /// The running k3s was started with different settings.
    stale: bool,
    timeout: Duration,
    attempt: Option<Attempt>,
    /// End of the upgrade timeout, or of the probation period.
    due: Option<Instant>,
    /// Exits of k3s since the attempt began.
    exits: u32,
}

impl Upgrade {
    /// Creates the state from what was persisted.
    pub fn new(persisted: PersistedState, timeout: Duration) -> Self {
        Upgrade {
            desired: Desired::Pending,
            fallback: if persisted.is_running {
                persisted.last_started.clone()
            } else {
                None
            },
            last_started: persisted.last_started,
            last_good: persisted.last_good,
            settings: None,
            stale: false,
            timeout,
            attempt: persisted.attempt,
            due: None,
            exits: 0,
        }
    }

    /// Records that the sandbox exists and that future starts use `settings`. `changed`: the
    /// running or last started k3s has different ones. The timeout of a current attempt restarts.
    /// Returns the reason if k3s must be restarted.
    pub fn prepared(&mut self, settings: String, changed: bool, now: Instant) -> Option<String> {
        self.settings = Some(settings);
        self.stale = changed;
        self.exits = 0;
        self.due = self.is_trying().then(|| now + self.timeout);
        self.restart_reason()
    }

    /// Records that the sandbox and its processes are gone.
    pub fn lost(&mut self) {
        self.fallback = None;
        self.settings = None;
    }

    /// Sets the configured k3s. Returns the reason if k3s must be restarted.
    pub fn set_desired(&mut self, desired: BinaryInfo) -> Option<String> {
        self.desired = Desired::Available(desired);
        self.restart_reason()
    }

    /// Records that the configured k3s is unavailable. A running k3s is kept; otherwise `fallback`
    /// is started. Returns the reason if k3s must be restarted.
    pub fn unavailable(&mut self, fallback: Option<BinaryInfo>) -> Option<String> {
        if !matches!(self.desired, Desired::Available(_)) {
            self.desired = Desired::Unavailable;
            self.fallback = self.fallback.take().or(fallback);
        }
        self.restart_reason()
    }

    /// Whether there is a k3s to start.
    pub fn has_binary(&self) -> bool {
        matches!(self.desired, Desired::Available(_)) || self.fallback.is_some()
    }

    /// Returns the reason for a restart, once both the settings and the acquisition result are
    /// known.
    fn restart_reason(&mut self) -> Option<String> {
        let settings = self.settings.as_ref()?;
        match self.desired {
            Desired::Pending => return None,
            Desired::Unavailable => {}
            Desired::Available(_) => {
                let same = self.is_desired();
                if let Some(attempt) = &self.attempt
                    && matches!(attempt.stage, Stage::Probation | Stage::Failed(_))
                    && !(same && attempt.settings == *settings)
                {
                    self.attempt = None;
                    self.due = None;
                }
                if let Some(reason) = self.version_mismatch() {
                    return Some(reason);
                }
            }
        }
        std::mem::take(&mut self.stale).then(|| "its settings have changed".into())
    }

    /// Returns a restart reason if the last started k3s is not the target. The target may have
    /// changed during the start.
    pub fn version_mismatch(&self) -> Option<String> {
        self.settings.as_ref()?;
        let last_started = self.last_started.as_ref()?;
        let target = self.target()?;
        (last_started.sha256 != target.sha256)
            .then(|| format!("it is switching to {}", target.name))
    }

    /// Returns whether the current or failed attempt is for the configured k3s.
    fn is_desired(&self) -> bool {
        let tried = self.attempt.as_ref().map(|attempt| attempt.to.sha256);
        tried.is_some() && tried == self.desired().map(|desired| desired.sha256)
    }

    /// Returns the configured k3s, or else the fallback.
    fn desired(&self) -> Option<&BinaryInfo> {
        match &self.desired {
            Desired::Available(desired) => Some(desired),
            Desired::Pending | Desired::Unavailable => self.fallback.as_ref(),
        }
    }

    /// Returns the k3s that should run, once one is available.
    pub fn target(&self) -> Option<&BinaryInfo> {
        match &self.attempt {
            Some(Attempt {
                from: Some(from),
                stage: Stage::RollingBack(_) | Stage::Failed(_),
                ..
            }) => Some(from),
            _ => self.desired(),
        }
    }

    /// Returns the plan for the next start, once a k3s is available.
    pub fn next(&self) -> Option<Plan> {
        let target = self.target()?.clone();
        Some(match &self.attempt {
            Some(attempt) if matches!(attempt.stage, Stage::RollingBack(_)) => {
                Plan::Rollback(target)
            }
            // The config changed before the new k3s was ready: restore the previous datastore
            // first.
            Some(Attempt {
                from: Some(from),
                stage: Stage::Trying,
                ..
            }) if !self.is_desired() => Plan::Rollback(from.clone()),
            Some(attempt) if self.is_desired() && matches!(attempt.stage, Stage::Trying) => {
                Plan::Start(target)
            }
            _ => match &self.last_started {
                Some(last_started) if last_started.sha256 != target.sha256 => {
                    Plan::Upgrade(Attempt {
                        from: self
                            .last_good
                            .clone()
                            .filter(|last_good| last_good.sha256 != target.sha256),
                        to: target,
                        settings: self.settings.clone().unwrap_or_default(),
                        stage: Stage::Trying,
                    })
                }
                _ => Plan::Start(target),
            },
        })
    }

    /// Records that the plan was executed and k3s is about to start. Persist the state before the
    /// start.
    pub fn start(&mut self, plan: Plan, now: Instant) -> BinaryInfo {
        let binary = plan.binary().clone();
        // A rollback plan never gets here: see [`Upgrade::rolled_back`].
        if let Plan::Upgrade(attempt) = plan {
            self.attempt = Some(attempt);
            self.exits = 0;
        }
        // An attempt from a previous supervisor gets the full timeout again.
        self.due = self
            .is_trying()
            .then(|| self.due.unwrap_or(now + self.timeout));
        self.last_started = Some(binary.clone());
        self.stale = false;
        binary
    }

    /// Records that the datastore of `from` was restored. A failed attempt is remembered while it
    /// is still configured; a superseded one is dropped.
    pub fn rolled_back(&mut self, from: BinaryInfo) {
        self.attempt = if self.is_desired() {
            self.attempt.take().and_then(Attempt::rolled_back)
        } else {
            None
        };
        self.last_started = Some(from);
    }

    /// Marks an attempt as failed before it starts. The previous k3s keeps running.
    pub fn refuse(&mut self, attempt: Attempt, reason: String) {
        let stage = Stage::Failed(reason);
        self.attempt = Some(Attempt { stage, ..attempt });
    }

    /// The previous k3s cannot open the datastore, so the new one stays and is what later upgrades
    /// roll back to. Returns whether there was a rollback to cancel.
    pub fn cancel_rollback(&mut self, obstacle: &str) -> bool {
        let Some(Attempt {
            from: Some(from),
            to,
            stage,
            ..
        }) = self.attempt.clone()
        else {
            return false;
        };
        let is_reverted = self
            .desired()
            .is_some_and(|desired| desired.sha256 == from.sha256);
        let (previous, tried, reason) = match stage {
            // The config names the previous one again: that is a downgrade, and it is refused.
            _ if is_reverted => (Some(to.clone()), from, obstacle.to_owned()),
            Stage::RollingBack(reason) | Stage::Failed(reason) => (
                None,
                to.clone(),
                format!("{obstacle}; the upgrade failed because {reason}"),
            ),
            Stage::Trying | Stage::Probation => (None, to.clone(), obstacle.to_owned()),
        };
        // With a third version in the config nothing has failed: that one is tried next.
        let is_desired = is_reverted || self.is_desired();
        self.attempt = is_desired.then(|| Attempt {
            from: previous,
            to: tried,
            settings: self.settings.clone().unwrap_or_default(),
            stage: Stage::Failed(reason),
        });
        self.last_started = Some(to.clone());
        self.last_good = Some(to);
        self.due = None;
        true
    }

    /// Handles a k3s whose etcd is older than the data. Returns the reason if another one is to be
    /// started.
    pub fn data_too_new(&mut self) -> Option<String> {
        const REASON: &str = "its etcd is older than the cluster's data";
        const OBSTACLE: &str = "the etcd of the previous k3s is older than the cluster's data";
        let attempt = self.attempt.as_ref()?;
        match attempt.stage {
            Stage::Trying => self.fail(REASON.into()),
            // The new cluster version was still in etcd's log, or on another master, when the
            // rollback was checked.
            Stage::Failed(_) => self.cancel_rollback(OBSTACLE).then(|| OBSTACLE.into()),
            Stage::Probation | Stage::RollingBack(_) => None,
        }
    }

    /// The k3s that the next upgrade rolls back to.
    pub fn last_good(&self) -> Option<&BinaryInfo> {
        self.last_good.as_ref()
    }

    /// Records that the node is ready, which starts the probation period.
    pub fn ready(&mut self, now: Instant) {
        self.last_good.clone_from(&self.last_started);
        if let Some(attempt) = &mut self.attempt
            && (matches!(attempt.stage, Stage::Trying | Stage::Probation) || attempt.from.is_none())
        {
            attempt.stage = Stage::Probation;
            self.due = Some(now + PROBATION_PERIOD);
        }
    }

    /// Records that the node is no longer ready, which cancels the probation timer.
    pub fn unready(&mut self) {
        if !self.is_trying() {
            self.due = None;
        }
    }

    /// Records an unexpected exit. Returns the reason if it triggers a rollback.
    pub fn exited(&mut self, reason: &str) -> Option<String> {
        if !self.is_trying() {
            return None;
        }
        self.exits += 1;
        if self.exits < MAX_EXITS {
            return None;
        }
        self.fail(format!(
            "it exited {MAX_EXITS} times before it was ready: {reason}"
        ))
    }

    /// Returns the time at which to call [`Upgrade::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    /// Handles the deadline. `can_be_ready`: the master is reachable. `reason`: the cause of the
    /// node's unreadiness. Returns the restart reason if it triggers a rollback.
    pub fn handle_timeout(
        &mut self,
        now: Instant,
        can_be_ready: bool,
        reason: Option<&str>,
    ) -> Option<String> {
        self.due.filter(|due| *due <= now)?;
        self.due = None;
        if !self.is_trying() {
            // The probation period has passed, so the rollback data can be removed.
            self.attempt = None;
            return None;
        }
        if !can_be_ready {
            self.due = Some(now + self.timeout);
            return None;
        }
        let reason = reason.unwrap_or("it did not report READY");
        let seconds = self.timeout.as_secs();
        self.fail(format!("it was not ready within {seconds} s: {reason}"))
    }

    /// Starts a rollback, if there is a previous k3s.
    fn fail(&mut self, reason: String) -> Option<String> {
        let attempt = self
            .attempt
            .as_mut()
            .filter(|attempt| attempt.from.is_some())?;
        let rollback_reason = format!("{} is rolled back: {reason}", attempt.to.name);
        attempt.stage = Stage::RollingBack(reason);
        self.due = None;
        Some(rollback_reason)
    }

    /// Returns whether a new k3s has not been ready yet, or is being rolled back.
    pub fn is_trying(&self) -> bool {
        let stage = self.attempt.as_ref().map(|attempt| &attempt.stage);
        matches!(stage, Some(Stage::Trying | Stage::RollingBack(_)))
    }

    /// Returns the state to persist.
    pub fn attempt(&self) -> Option<&Attempt> {
        self.attempt.as_ref()
    }

    /// Returns the running or last started k3s.
    pub fn running(&self) -> Option<&BinaryInfo> {
        self.last_started.as_ref()
    }
}

impl Attempt {
    /// Returns the state to keep after the datastore was restored.
    fn rolled_back(self) -> Option<Attempt> {
        match self.stage {
            Stage::RollingBack(reason) => Some(Attempt {
                stage: Stage::Failed(reason),
                ..self
            }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
