//! Masters end their k3s one after another, whoever reloads them and when: each waits until it holds the [`Lease`], and until all
//! others serve. The Lease is held until k3s is ready again.
//!
//! Nobody waits for ever. A master that stays dark is waited for as long as a home's power cut usually lasts, and where the API
//! is not there at all, k3s may be ended all the same: what it is to be started with may be the cure.

use std::time::{Duration, Instant};

use super::api::{Api, Masters};
use super::lease::{Lease, RENEWED};
use crate::api_target::Enter;
use crate::worker::Worker;

/// Between two tries to have the turn.
const EVERY: Duration = Duration::from_secs(2);
/// How long a master is waited for that does not serve.
const DARK: Duration = Duration::from_secs(900);
/// How long an API that does not answer is asked: longer than another master's k3s takes to be back.
pub const SILENT: Duration = Duration::from_secs(180);

/// How this master's turn stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// For whom it waits, in words that follow "waits until".
    Waits(String),
    /// It may end its k3s.
    Ours,
}

/// What is remembered while a turn is waited for, or held.
#[derive(Debug)]
pub struct Turn {
    api: Api,
    lease: Lease,
    /// Since when others are waited for that do not serve.
    dark: Option<Instant>,
    /// Since when no API answers.
    silent: Option<Instant>,
}

impl Turn {
    /// Nobody was asked yet.
    pub fn new(masters: Masters) -> Turn {
        Turn {
            api: Api::new(masters),
            lease: Lease::default(),
            dark: None,
            silent: None,
        }
    }

    /// The API that it asks.
    pub fn api(&mut self) -> &mut Api {
        &mut self.api
    }

    /// Asks for the turn, or for more time. Blocks; to be called inside the node's network.
    pub fn take(&mut self, now: Instant) -> Standing {
        match self.look(now) {
            Ok(standing) => {
                self.silent = None;
                standing
            }
            Err(why) => {
                let since = *self.silent.get_or_insert(now);
                if now.saturating_duration_since(since) >= SILENT {
                    tracing::warn!(
                        code = "W-K3S-TURN",
                        fix =
                            "see that more than half of the masters run: hepto-node status on each",
                        why,
                        "k3s is ended without a word of the other masters, since none answers"
                    );
                    return Standing::Ours;
                }
                Standing::Waits(format!("the cluster's API answers: {why}"))
            }
        }
    }

    /// Says once more that this master has it.
    fn renew(&mut self, now: Instant) {
        if let Err(why) = self.lease.take(&self.api, now) {
            tracing::debug!(why, "the Lease of the masters is not renewed");
        }
    }

    fn look(&mut self, now: Instant) -> Result<Standing, String> {
        self.api.others()?;
        // Another master answers: what is wrong is this one's own, and nothing is lost with its k3s.
        if !self.api.serves_itself() {
            return Ok(Standing::Ours);
        }
        if let Some(holder) = self.lease.take(&self.api, now)? {
            return Ok(Standing::Waits(format!(
                "{holder} is through: masters end their k3s one after another"
            )));
        }
        // Only now: whoever had the Lease before may have left its k3s half started.
        let others = self.api.others()?.to_vec();
        let missing = others.iter().filter(|other| !self.api.serves(other));
        let mut missing: Vec<String> = missing.map(|other| other.name.clone()).collect();
        // With one that joins the masters are more, and a majority of them too.
        missing.extend(self.api.joining());
        if missing.is_empty() {
            self.dark = None;
            return Ok(Standing::Ours);
        }
        let (missing, since) = (missing.join(", "), *self.dark.get_or_insert(now));
        if now.saturating_duration_since(since) >= DARK {
            tracing::warn!(
                code = "W-K3S-TURN",
                fix = "if it is gone for good, take it out: hepto-node kubectl delete node NAME",
                missing,
                "k3s is ended although another master does not serve: it was waited for long enough"
            );
            return Ok(Standing::Ours);
        }
        Ok(Standing::Waits(format!(
            "{missing} serves as a master: no two may be without k3s at a time"
        )))
    }

    /// Lets others have it.
    pub fn give_back(&self) {
        if let Err(why) = self.lease.give_back(&self.api) {
            tracing::debug!(
                why,
                "the Lease of the masters is over by itself in a minute"
            );
        }
    }
}

/// Waits for the turn, and holds it for as long as the worker is wanted.
pub fn wait(masters: Masters, enter: Enter) -> Worker<Standing> {
    Worker::begin("hepto-turn", enter, move |context| {
        let mut turn = Turn::new(masters);
        loop {
            let standing = turn.take(Instant::now());
            let is_ours = standing == Standing::Ours;
            context.tell(standing);
            if is_ours {
                break;
            }
            if !context.goes_on(EVERY) {
                return turn.give_back();
            }
        }
        while context.goes_on(RENEWED) {
            turn.renew(Instant::now());
        }
        turn.give_back();
    })
}
