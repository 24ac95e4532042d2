//! Persists a driver's state, so that a restart neither repeats an update nor skips a backoff.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hepto_base::{PersistentClock, StateFile, Timestamp};
use hepto_diagnostic::Diagnostic;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Saved<T> {
    /// Absent from a file whose value has no times.
    #[serde(skip_serializing_if = "Option::is_none")]
    saved_at: Option<Timestamp>,
    #[serde(flatten)]
    value: T,
}

/// A file, and the value that it should have.
pub struct Store<T> {
    /// `None` until it is first used.
    clock: Option<PersistentClock>,
    file: StateFile<Saved<T>>,
    saved: Option<Saved<T>>,
    /// The first call of `set` always writes, so that it also deletes a damaged file.
    was_set: bool,
    describe: fn(&Path, io::Error) -> Diagnostic,
    failure: Option<(Instant, Diagnostic)>,
}

impl<T: PartialEq + Serialize + DeserializeOwned> Store<T> {
    /// Reads the file, and ignores one that is damaged. `describe` explains a failed write.
    pub fn open(path: PathBuf, describe: fn(&Path, io::Error) -> Diagnostic) -> Self {
        let file = StateFile::<Saved<T>>::new(path);
        let saved = match file.read() {
            Err(hepto_base::state_file::LoadError::Newer(_)) => file.load(),
            // A damaged file is not set aside, since it would keep an old token.
            result => result,
        };
        Store {
            clock: None,
            file,
            saved: saved.ok().flatten(),
            was_set: false,
            describe,
            failure: None,
        }
    }

    /// Returns the clock for the value's times. From now on, it is saved with the value.
    pub fn resume_clock(&mut self) -> PersistentClock {
        let saved_at = self.saved.as_ref().and_then(|saved| saved.saved_at);
        let resumed = PersistentClock::resume(saved_at.unwrap_or_default());
        *self.clock.get_or_insert(resumed)
    }

    /// Returns the value that was last read or set.
    pub fn get(&self) -> Option<&T> {
        Some(&self.saved.as_ref()?.value)
    }

    /// Writes the value if it has changed. `None` deletes the file.
    pub fn set(&mut self, value: Option<T>) {
        if !std::mem::replace(&mut self.was_set, true) || self.get() != value.as_ref() {
            let saved_at = self.clock.map(|clock| clock.now());
            self.saved = value.map(|value| Saved { saved_at, value });
            self.write();
        }
    }

    /// Repeats a failed write or deletion at intervals.
    pub fn retry(&mut self, now: Instant) {
        if self
            .failure
            .as_ref()
            .is_some_and(|(at, _)| now >= *at + RETRY_INTERVAL)
        {
            self.write();
        }
    }

    /// Returns why the file is outdated.
    pub fn problem(&self) -> Option<Diagnostic> {
        Some(self.failure.as_ref()?.1.clone())
    }

    fn write(&mut self) {
        let result = match &self.saved {
            Some(saved) => self.file.save(saved),
            None => self.file.remove(),
        };
        let had_failed = self.failure.take().is_some();
        if let Err(error) = result {
            let problem = (self.describe)(self.file.path(), error);
            if !had_failed {
                problem.log();
            }
            self.failure = Some((Instant::now(), problem));
        }
    }
}
