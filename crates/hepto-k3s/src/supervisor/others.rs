//! What this master has to agree on with the other ones: when it may end its k3s, and when it may leave them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Supervisor;
use crate::acquire::PROGRAM;
use crate::finding::Finding;
use crate::lifecycle::{Event, Lifecycle, State};
use crate::several_masters::api::Masters;
use crate::several_masters::learner;
use crate::several_masters::leaving::{self, Progress};
use crate::several_masters::turn::{self, Standing};
use crate::several_masters::version_skew;
use crate::worker::Worker;
use crate::{Role, config_files};

/// A master that leaves the others is through by then, if nothing is in the way.
const LONG: Duration = Duration::from_secs(30);

/// What is under way with them.
#[derive(Debug, Default)]
pub(super) struct Others {
    turn: Option<Worker<Standing>>,
    leaving: Option<Worker<Progress>>,
    /// Who joins, and the worker that has them vote as soon as they may.
    joining: Option<(BTreeSet<String>, Worker<()>)>,
}

impl Others {
    /// Waits for news; for ever where nothing is under way. Cancel-safe.
    pub async fn heard(&mut self) -> Option<Event> {
        let Others { turn, leaving, .. } = self;
        tokio::select! {
            standing = news(turn) => match standing {
                Some(Standing::Waits(what)) => {
                    tracing::info!("k3s is to be restarted, and waits until {what}");
                    None
                }
                // None: nobody could be asked at all.
                Some(Standing::Ours) | None => Some(Event::Turn),
            },
            progress = news(leaving) => match progress {
                Some(Progress::Waits(what)) => {
                    tracing::info!("this node leaves the masters, and waits for {what}");
                    None
                }
                Some(Progress::Left) | None => None,
            },
        }
    }

    /// Whether the other masters count on this one no more.
    fn has_left(&self) -> bool {
        let leaving = self.leaving.as_ref();
        leaving.is_some_and(|leaving| leaving.last == Some(Progress::Left))
    }

    /// For whom a k3s waits that works meanwhile.
    pub fn awaited(&self, lifecycle: &Lifecycle) -> Option<String> {
        let turn = self.turn.as_ref().filter(|_| lifecycle.awaits_turn())?;
        Some(match &turn.last {
            Some(Standing::Waits(what)) => {
                format!("its turn to be restarted, until {what}")
            }
            Some(Standing::Ours) | None => "its turn to be restarted".into(),
        })
    }
}

impl Supervisor {
    /// Begins to leave the other masters.
    pub(super) fn begin_to_leave(&mut self) {
        self.others.leaving = Some(leaving::begin(self.masters(), self.enter.clone()));
    }

    /// Has masters vote in the datastore as soon as they may: `joining` have a part of it, and do not serve. To be called again
    /// and again.
    pub fn admit(&mut self, joining: BTreeSet<String>) {
        if self.role != Role::Server || self.told != State::Ready || joining.is_empty() {
            self.others.joining = None;
            return;
        }
        let before = self.others.joining.as_ref().map(|(names, _)| names);
        if before != Some(&joining) {
            let worker = learner::promote(joining.clone(), self.target(), self.enter.clone());
            self.others.joining = Some((joining, worker));
        }
    }

    /// Whether k3s keeps its previous server settings, because not all masters are known to have the new ones.
    pub fn holds_server_settings(&self) -> bool {
        self.settings.held.is_some()
    }

    /// All masters have this one's server settings: restarts k3s with them if it was keeping the previous ones.
    pub fn release_server_settings(&mut self, lifecycle: &mut Lifecycle) {
        if self.settings.held.take().is_some() {
            let settings = config_files::started_with(&self.settings);
            let changed = true;
            lifecycle.handle(Instant::now(), Event::Prepared { settings, changed });
        }
    }

    fn masters(&self) -> Masters {
        Masters {
            target: self.target(),
            names: self.settings.arguments.masters.clone(),
            hosts: self.settings.hosts.clone(),
        }
    }

    /// Whether an agent's new k3s has to wait until the masters have theirs, which may take days.
    pub fn waits_for_masters(&self, lifecycle: &Lifecycle) -> bool {
        let turn = self.others.turn.as_ref();
        let last = turn.and_then(|turn| turn.last.as_ref());
        let waits = matches!(last, Some(Standing::Waits(_)));
        self.role == Role::Agent && lifecycle.awaits_turn() && waits
    }

    /// Waits for the turn to end k3s.
    fn begin_to_wait(&self, lifecycle: &Lifecycle) -> Worker<Standing> {
        let (masters, enter) = (self.masters(), self.enter.clone());
        match (self.role, lifecycle.target()) {
            (Role::Agent, Some(new)) => {
                let program = self.settings.store.path(&new.sha256, PROGRAM);
                version_skew::wait(masters, program, new.name.clone(), enter)
            }
            _ => turn::wait(masters, enter),
        }
    }

    /// Does with the other masters as the lifecycle has it, and tells it when this one has left them.
    pub(super) fn follow_others(&mut self, lifecycle: &mut Lifecycle) {
        // Only masters keep others from ending theirs.
        let wants = lifecycle.awaits_turn() || self.role == Role::Server && lifecycle.wants_turn();
        match (wants, &self.others.turn) {
            (true, None) => self.others.turn = Some(self.begin_to_wait(lifecycle)),
            (false, Some(_)) => self.others.turn = None,
            _ => {}
        }
        // A k3s that is just about to start was made a server.
        if self.others.has_left() && lifecycle.state() != State::Spawn {
            tracing::info!("the other masters count on this node no more: it becomes an agent");
            (self.role, self.others.leaving, self.dns) = (Role::Agent, None, None);
            lifecycle.handle(Instant::now(), Event::Left);
        }
    }

    /// That this node is still a master, against its config.
    pub(super) fn leaves(&self, since: Duration) -> Option<Finding> {
        let leaving = self.others.leaving.as_ref()?;
        let Some(Progress::Waits(what)) = &leaving.last else {
            return None;
        };
        (since >= LONG).then(|| {
            let what = format!("this node is to be a master no longer, and stays one until the others can do without it. It waits for {what}");
            Finding::new("W-K3S-LEAVES", what)
                .fix("have the nodes that it waits for reloaded with the same cluster.masters; or name this one there again, and reload it")
        })
    }
}

/// Waits for news; for ever where nothing is under way.
async fn news<T: Clone + PartialEq + Send + 'static>(worker: &mut Option<Worker<T>>) -> Option<T> {
    match worker {
        Some(worker) => worker.heard().await,
        None => std::future::pending().await,
    }
}
