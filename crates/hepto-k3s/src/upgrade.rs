//! Which k3s is to run: the one that the config wants, or, when that was not ready in time, the last that was. This is a part
//! of the [`Lifecycle`](super::Lifecycle), as pure as that; [`progress_file`] does what it asks of the disk.
//!
//! ```text
//! nothing → TRYING → SETTLING → nothing        a new k3s is started; ready; ready for a while
//!              └───→ RETURNING → FAILED         not ready in time: the earlier one, with its datastore, until the config changes
//! ```
//!
//! The stage is on the disk before anything is started, so that a supervisor that dies in between goes on from there, and
//! a k3s that failed is not tried again and again.
//!
//! If the earlier k3s cannot open the datastore any more, the rollback is cancelled: FAILED without `from`, and the new k3s stays.

pub mod progress_file;

use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::acquire::{History, Known};
use super::config_files;

/// After so long a health of a new k3s, the way back to the earlier one ends: its datastore is of no more use.
const SETTLED: Duration = Duration::from_secs(600);
/// A new k3s that ends so often before it is ready need not be waited for.
const ENDS: u32 = 5;

/// Another k3s in the earlier one's place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// The last that was ready, to which the node returns; none at a first start.
    pub from: Option<Known>,
    /// The one that is tried.
    pub to: Known,
    /// A digest of the settings: what failed with others may do with these.
    pub settings: String,
    /// How far it is.
    pub stage: Stage,
}

/// How far a trial is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// It was started, and has not been ready.
    Trying,
    /// It has been ready.
    Settling,
    /// It was not ready in time; the earlier one is about to be started.
    Returning(String),
    /// The earlier one runs again; without `from`, the rollback was cancelled and the new one stays.
    Failed(String),
}

/// What comes before the next start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Plan {
    /// Nothing.
    Start(Known),
    /// The datastore is copied, so that there is a way back; then this one is tried.
    Try(Trial),
    /// The datastore is put back; then it is asked again what comes before the start, this one being the last that ran.
    Return(Known),
}

impl Plan {
    /// The k3s that it is about.
    pub fn known(&self) -> &Known {
        match self {
            Plan::Start(known) | Plan::Return(known) => known,
            Plan::Try(trial) => &trial.to,
        }
    }
}

/// What is known from before about the k3s of a node.
#[derive(Debug, Default)]
pub struct Past {
    /// k3s was started in this storage before, so the node's overlay addresses stay.
    pub has_run: bool,
    /// The one that ran last still runs.
    pub runs: bool,
    /// The one that ran last.
    pub ran: Option<Known>,
    /// The last that was ready.
    pub good: Option<Known>,
    /// An upgrade that is under way, or failed.
    pub trial: Option<Trial>,
}

impl Past {
    /// What lies in the node's own folder. `runs`: a sandbox from before is there.
    pub fn read(directory: &Path, runs: bool) -> Past {
        let history = History::read(directory);
        Past {
            has_run: config_files::has_run(directory),
            runs,
            ran: history.ran,
            good: history.good,
            trial: progress_file::read(directory),
        }
    }
}

/// The k3s that the config wants.
#[derive(Debug)]
enum Wanted {
    /// It is not known yet: the digest of a program takes a moment to read, a download longer.
    Awaited,
    /// It cannot be had for now.
    Unavailable,
    /// It is there.
    There(Known),
}

/// Which k3s runs and which is to.
#[derive(Debug)]
pub(super) struct Upgrade {
    wanted: Wanted,
    /// What is started as long as the one that the config wants is not there.
    instead: Option<Known>,
    ran: Option<Known>,
    good: Option<Known>,
    /// A digest of the settings with which k3s is started; none before the sandbox is there.
    settings: Option<String>,
    /// What runs was started with other settings.
    stale: bool,
    timeout: Duration,
    trial: Option<Trial>,
    /// When the trial has failed, or is over.
    due: Option<Instant>,
    /// Ends of k3s since the trial began.
    ends: u32,
}

impl Upgrade {
    /// Nothing is known yet but the past.
    pub fn new(past: Past, timeout: Duration) -> Self {
        Upgrade {
            wanted: Wanted::Awaited,
            instead: past.ran.clone().filter(|_| past.runs),
            ran: past.ran,
            good: past.good,
            settings: None,
            stale: false,
            timeout,
            trial: past.trial,
            due: None,
            ends: 0,
        }
    }

    /// The sandbox is there, and k3s is started with these settings from now on. `changed`: what runs, or ran last, was
    /// started with others. A trial of before has all its time again. Gives why k3s has to be started anew, if it has to.
    pub fn prepared(&mut self, settings: String, changed: bool, now: Instant) -> Option<String> {
        (self.settings, self.stale, self.ends) = (Some(settings), changed, 0);
        self.due = self.is_trying().then(|| now + self.timeout);
        self.judge()
    }

    /// The sandbox is gone, and what ran in it.
    pub fn lost(&mut self) {
        (self.instead, self.settings) = (None, None);
    }

    /// The config wants this one from now on. Gives why k3s has to be started anew, if it has to.
    pub fn want(&mut self, wanted: Known) -> Option<String> {
        self.wanted = Wanted::There(wanted);
        self.judge()
    }

    /// What the config wants cannot be had for now: what runs goes on, else this one is started. Gives why k3s has to be
    /// started anew, if it has to.
    pub fn unavailable(&mut self, earlier: Option<Known>) -> Option<String> {
        if !matches!(self.wanted, Wanted::There(_)) {
            self.wanted = Wanted::Unavailable;
            self.instead = self.instead.take().or(earlier);
        }
        self.judge()
    }

    /// Whether there is a k3s to start.
    pub fn is_known(&self) -> bool {
        matches!(self.wanted, Wanted::There(_)) || self.instead.is_some()
    }

    /// Why k3s has to be started anew, now that both the settings and the word on what is to run are there.
    fn judge(&mut self) -> Option<String> {
        let settings = self.settings.as_ref()?;
        match self.wanted {
            Wanted::Awaited => return None,
            Wanted::Unavailable => {}
            Wanted::There(_) => {
                let same = self.is_wanted();
                if let Some(trial) = &self.trial
                    && matches!(trial.stage, Stage::Settling | Stage::Failed(_))
                    && !(same && trial.settings == *settings)
                {
                    (self.trial, self.due) = (None, None);
                }
                if let Some(why) = self.overtaken() {
                    return Some(why);
                }
            }
        }
        std::mem::take(&mut self.stale).then(|| "its settings have changed".into())
    }

    /// Why what runs, or was just started, is not what is to run: it may have been on its way when that was decided.
    pub fn overtaken(&self) -> Option<String> {
        self.settings.as_ref()?;
        let (ran, target) = (self.ran.as_ref()?, self.target()?);
        (ran.sha256 != target.sha256).then(|| format!("{} is to run", target.name))
    }

    /// Whether what is tried, or was, is what the config wants.
    fn is_wanted(&self) -> bool {
        let tried = self.trial.as_ref().map(|trial| trial.to.sha256);
        tried.is_some() && tried == self.wanted().map(|wanted| wanted.sha256)
    }

    /// The one that the config wants, or what stands in for it.
    fn wanted(&self) -> Option<&Known> {
        match &self.wanted {
            Wanted::There(wanted) => Some(wanted),
            Wanted::Awaited | Wanted::Unavailable => self.instead.as_ref(),
        }
    }

    /// The one that is to run, once there is one.
    pub fn target(&self) -> Option<&Known> {
        match &self.trial {
            Some(Trial {
                from: Some(from),
                stage: Stage::Returning(_) | Stage::Failed(_),
                ..
            }) => Some(from),
            _ => self.wanted(),
        }
    }

    /// What the next start takes, once there is a k3s to start.
    pub fn next(&self) -> Option<Plan> {
        let target = self.target()?.clone();
        Some(match &self.trial {
            Some(trial) if matches!(trial.stage, Stage::Returning(_)) => Plan::Return(target),
            // Something else is wanted before that one was ready: first the datastore from before it.
            Some(Trial {
                from: Some(from),
                stage: Stage::Trying,
                ..
            }) if !self.is_wanted() => Plan::Return(from.clone()),
            Some(trial) if self.is_wanted() && matches!(trial.stage, Stage::Trying) => {
                Plan::Start(target)
            }
            _ => match &self.ran {
                Some(ran) if ran.sha256 != target.sha256 => Plan::Try(Trial {
                    from: self
                        .good
                        .clone()
                        .filter(|good| good.sha256 != target.sha256),
                    to: target,
                    settings: self.settings.clone().unwrap_or_default(),
                    stage: Stage::Trying,
                }),
                _ => Plan::Start(target),
            },
        })
    }

    /// The plan was done: k3s is about to be started. To be saved before.
    pub fn start(&mut self, plan: Plan, now: Instant) -> Known {
        let known = plan.known().clone();
        // A return is never started by itself: see [`Upgrade::returned`].
        if let Plan::Try(trial) = plan {
            (self.trial, self.ends) = (Some(trial), 0);
        }
        // A trial that an earlier supervisor began has all its time again.
        self.due = self
            .is_trying()
            .then(|| self.due.unwrap_or(now + self.timeout));
        (self.ran, self.stale) = (Some(known.clone()), false);
        known
    }

    /// The datastore is as this one left it. What failed is remembered, as long as the config wants it; what was given up
    /// for another is not.
    pub fn returned(&mut self, from: Known) {
        let wanted = self.is_wanted();
        self.trial = self
            .trial
            .take()
            .and_then(Trial::returned)
            .filter(|_| wanted);
        self.ran = Some(from);
    }

    /// It cannot be tried at all: the earlier one goes on.
    pub fn refuse(&mut self, trial: Trial, why: String) {
        let stage = Stage::Failed(why);
        self.trial = Some(Trial { stage, ..trial });
    }

    /// The previous k3s cannot open the datastore, so the new one stays and is what later upgrades roll back to. Returns whether
    /// there was a rollback to cancel.
    pub fn cancel_rollback(&mut self, obstacle: &str) -> bool {
        let Some(Trial {
            from: Some(from),
            to,
            stage,
            ..
        }) = self.trial.clone()
        else {
            return false;
        };
        let is_reverted = self.wanted().is_some_and(|it| it.sha256 == from.sha256);
        let (previous, tried, why) = match stage {
            // The config names the previous one again: that is a downgrade, and it is refused.
            _ if is_reverted => (Some(to.clone()), from, obstacle.to_owned()),
            Stage::Returning(why) | Stage::Failed(why) => (
                None,
                to.clone(),
                format!("{obstacle}; the upgrade failed because {why}"),
            ),
            Stage::Trying | Stage::Settling => (None, to.clone(), obstacle.to_owned()),
        };
        // With a third version in the config nothing has failed: that one is tried next.
        let is_wanted = is_reverted || self.is_wanted();
        self.trial = is_wanted.then(|| Trial {
            from: previous,
            to: tried,
            settings: self.settings.clone().unwrap_or_default(),
            stage: Stage::Failed(why),
        });
        (self.ran, self.good, self.due) = (Some(to.clone()), Some(to), None);
        true
    }

    /// The k3s that ran last has exited because its etcd is older than the data. Returns why another one is started, if one is.
    pub fn data_too_new(&mut self) -> Option<String> {
        const WHY: &str = "its etcd is older than the cluster's data";
        const OBSTACLE: &str = "the etcd of the previous k3s is older than the cluster's data";
        let trial = self.trial.as_ref()?;
        match trial.stage {
            Stage::Trying => self.fail(WHY.into()),
            // The new cluster version was still in etcd's log, or on another master, when the rollback was checked.
            Stage::Failed(_) => self.cancel_rollback(OBSTACLE).then(|| OBSTACLE.into()),
            Stage::Settling | Stage::Returning(_) => None,
        }
    }

    /// The k3s that the next upgrade rolls back to.
    pub fn good(&self) -> Option<&Known> {
        self.good.as_ref()
    }

    /// The node is ready.
    pub fn ready(&mut self, now: Instant) {
        self.good.clone_from(&self.ran);
        if let Some(trial) = &mut self.trial
            && (matches!(trial.stage, Stage::Trying | Stage::Settling) || trial.from.is_none())
        {
            trial.stage = Stage::Settling;
            self.due = Some(now + SETTLED);
        }
    }

    /// The node is not ready any more: what has to settle begins anew.
    pub fn unready(&mut self) {
        if !self.is_trying() {
            self.due = None;
        }
    }

    /// k3s ended by itself. Gives why it is given up, if it is.
    pub fn ended(&mut self, why: &str) -> Option<String> {
        if !self.is_trying() {
            return None;
        }
        self.ends += 1;
        (self.ends >= ENDS)
            .then(|| self.fail(format!("it ended {ENDS} times before it was ready: {why}")))
            .flatten()
    }

    /// When [`Upgrade::handle_timeout`] is next due.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    /// Does what is due. `possible`: the node could be ready, since the master is there. `why`: what it lacks. Gives why what
    /// runs is given up, if it is.
    pub fn handle_timeout(
        &mut self,
        now: Instant,
        possible: bool,
        why: Option<&str>,
    ) -> Option<String> {
        self.due.filter(|due| *due <= now)?;
        self.due = None;
        if !self.is_trying() {
            // It is over, in peace: the way back can be removed.
            self.trial = None;
            return None;
        }
        if !possible {
            self.due = Some(now + self.timeout);
            return None;
        }
        let why = why.unwrap_or("it did not say READY");
        let seconds = self.timeout.as_secs();
        self.fail(format!("it was not ready within {seconds} s: {why}"))
    }

    /// Returns to the earlier one, if there is one.
    fn fail(&mut self, why: String) -> Option<String> {
        let trial = self.trial.as_mut().filter(|trial| trial.from.is_some())?;
        let given_up = format!("{} is given up: {why}", trial.to.name);
        trial.stage = Stage::Returning(why);
        self.due = None;
        Some(given_up)
    }

    /// Whether a new k3s has yet to show that it can be ready.
    pub fn is_trying(&self) -> bool {
        let stage = self.trial.as_ref().map(|trial| &trial.stage);
        matches!(stage, Some(Stage::Trying | Stage::Returning(_)))
    }

    /// What is to be saved.
    pub fn trial(&self) -> Option<&Trial> {
        self.trial.as_ref()
    }

    /// What is to run, or runs.
    pub fn running(&self) -> Option<&Known> {
        self.ran.as_ref()
    }
}

impl Trial {
    /// What is to be remembered of a trial whose datastore was put back.
    fn returned(self) -> Option<Trial> {
        match self.stage {
            Stage::Returning(why) => Some(Trial {
                stage: Stage::Failed(why),
                ..self
            }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
