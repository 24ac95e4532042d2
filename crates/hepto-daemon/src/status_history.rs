//! The node's state over the last 24 hours, in 15-minute slots. It is stored in the node directory
//! so that it can show a power failure.

use std::path::{Path, PathBuf};
use std::{fmt, fs, iter};

use hepto_base::{Timestamp, atomic_file};
use hepto_status::{QUARTER, QUARTERS, SpanState, SpanStatus};

/// File in the node directory. It holds the index of the latest quarter hour since the Unix epoch,
/// and one letter per quarter hour, oldest first.
const FILE: &str = "history";

/// Encoding of the states in the file.
const LETTERS: [(char, SpanState); 5] = [
    ('o', SpanState::Off),
    ('w', SpanState::Healthy),
    ('p', SpanState::Paused),
    ('n', SpanState::NotReady),
    ('c', SpanState::Disconnected),
];

/// The history and its backing file.
#[derive(Debug)]
pub(super) struct History {
    path: PathBuf,
    quarters: Quarters,
}

impl History {
    /// Loads the history from the node directory. It is empty if the file cannot be read.
    pub fn read(directory: &Path) -> History {
        let path = directory.join(FILE);
        let text = fs::read_to_string(&path).unwrap_or_default();
        History {
            path,
            quarters: Quarters::parse(&text).unwrap_or_default(),
        }
    }

    /// Records a sample, and writes the file if the history has changed.
    pub fn record(&mut self, state: SpanState) {
        if !self.quarters.record(state, Timestamp::now()) {
            return;
        }
        let path = self.path.clone();
        let text = self.quarters.to_string();
        // A slow disk must not block the loop. After an error, the next change writes the file
        // again.
        tokio::task::spawn_blocking(move || {
            if let Err(error) = atomic_file::write(&path, 0o600, text.as_bytes()) {
                tracing::debug!(%error, "cannot save the status history");
            }
        });
    }

    /// The history as `status` shows it.
    pub fn report(&self) -> Vec<SpanStatus> {
        self.quarters.spans(Timestamp::now())
    }
}

/// One state per quarter hour.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Quarters {
    /// Index of the latest quarter hour since the Unix epoch.
    latest: u64,
    /// At most one day, oldest first.
    states: Vec<SpanState>,
}

impl Quarters {
    /// Parses the file's format.
    fn parse(text: &str) -> Option<Quarters> {
        let (latest, letters) = text.trim_end().split_once(' ')?;
        let state = |letter| {
            let mut known = LETTERS.into_iter();
            known.find_map(|(candidate, state)| (candidate == letter).then_some(state))
        };
        let states: Vec<SpanState> = letters.chars().map(state).collect::<Option<_>>()?;
        let latest = latest.parse().ok()?;
        (states.len() <= QUARTERS).then_some(Quarters { latest, states })
    }

    /// Records a sample. Returns whether anything changed.
    fn record(&mut self, state: SpanState, now: Timestamp) -> bool {
        let before = self.clone();
        self.advance_to(now.0 / QUARTER.as_secs());
        if let Some(latest) = self.states.last_mut() {
            *latest = state.max(*latest);
        }
        *self != before
    }

    /// Advances to quarter hour `number`. Skipped ones are recorded as off.
    fn advance_to(&mut self, number: u64) {
        let elapsed = number.saturating_sub(self.latest);
        let clock_jumped_back = self.latest - self.latest.min(number) >= QUARTERS as u64;
        // A small backward clock step stays in the latest quarter hour. If the clock was far ahead,
        // the history is invalid and is discarded.
        if self.states.is_empty() || clock_jumped_back {
            self.latest = number;
            self.states = vec![SpanState::Off];
            return;
        }
        let off = usize::try_from(elapsed).unwrap_or(QUARTERS).min(QUARTERS);
        self.states.extend(iter::repeat_n(SpanState::Off, off));
        self.states
            .drain(..self.states.len().saturating_sub(QUARTERS));
        self.latest = self.latest.max(number);
    }

    /// Merges consecutive quarter hours with the same state.
    fn spans(&self, now: Timestamp) -> Vec<SpanStatus> {
        let mut until_now = self.clone();
        // A quarter hour that has just begun has no sample yet.
        if !self.states.is_empty() {
            until_now.advance_to(
                (now.0 / QUARTER.as_secs())
                    .saturating_sub(1)
                    .max(self.latest),
            );
        }
        let same = until_now.states.chunk_by(|one, next| one == next);
        let span = |states: &[SpanState]| SpanStatus {
            state: states[0],
            for_s: (QUARTER * states.len() as u32).into(),
        };
        same.map(span).collect()
    }
}

impl fmt::Display for Quarters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letter = |state: &SpanState| LETTERS.iter().find(|(_, candidate)| candidate == state);
        let letters = self.states.iter().filter_map(letter);
        let letters: String = letters.map(|(letter, _)| letter).collect();
        writeln!(f, "{} {letters}", self.latest)
    }
}

#[cfg(test)]
mod tests {
    use SpanState::{Disconnected, Healthy, NotReady, Off};

    use super::*;

    fn at(quarter: u64, minute: u64) -> Timestamp {
        Timestamp(quarter * QUARTER.as_secs() + minute * 60)
    }

    fn summary(quarters: &Quarters, now: Timestamp) -> Vec<(SpanState, u64)> {
        let spans = quarters.spans(now).into_iter();
        spans
            .map(|span| (span.state, span.for_s.0 / QUARTER.as_secs()))
            .collect()
    }

    #[test]
    fn quarter_keeps_worst_state_and_gaps_are_off() {
        let mut quarters = Quarters::default();
        assert!(summary(&quarters, at(1000, 0)).is_empty());
        assert!(quarters.record(Healthy, at(1000, 1)), "a change is written");
        assert!(
            !quarters.record(Healthy, at(1000, 2)),
            "no change, no write"
        );
        assert!(quarters.record(Disconnected, at(1000, 3)));
        assert!(!quarters.record(NotReady, at(1000, 4)));
        quarters.record(Healthy, at(1001, 0));
        // The file is read after a night without power.
        let mut quarters = Quarters::parse(&quarters.to_string()).expect("round trip");
        assert_eq!(
            summary(&quarters, at(1011, 0)),
            [(Disconnected, 1), (Healthy, 1), (Off, 9)]
        );
        quarters.record(Healthy, at(1011, 1));
        assert_eq!(
            summary(&quarters, at(1012, 0)),
            [(Disconnected, 1), (Healthy, 1), (Off, 9), (Healthy, 1)],
            "the current quarter hour has no sample yet"
        );
        quarters.record(Healthy, at(1096, 0));
        assert_eq!(
            summary(&quarters, at(1096, 9)),
            [
                (Healthy, 1),
                (Off, 9),
                (Healthy, 1),
                (Off, 84),
                (Healthy, 1)
            ]
        );
        quarters.record(Healthy, at(9999, 0));
        assert_eq!(summary(&quarters, at(9999, 0)), [(Off, 95), (Healthy, 1)]);
    }

    #[test]
    fn backward_clock_step_is_handled() {
        let mut quarters = Quarters::default();
        quarters.record(Healthy, at(1000, 0));
        quarters.record(Healthy, at(999, 0));
        assert_eq!(summary(&quarters, at(999, 0)), [(Healthy, 1)]);
        quarters.record(Healthy, at(10, 0));
        assert_eq!((quarters.latest, quarters.states.len()), (10, 1));
    }

    #[test]
    fn history_of_a_release_is_read() {
        for release in hepto_tests::releases_with("stored/history") {
            let quarters = History::read(&release.join("stored")).quarters;
            assert_eq!(
                (quarters.latest, quarters.states),
                (1_998_046, vec![Healthy])
            );
        }
    }

    #[test]
    fn malformed_history_is_rejected() {
        for text in ["", "7", "x w", "7 wz", &format!("7 {}", "w".repeat(97))] {
            assert_eq!(Quarters::parse(text), None, "{text:?}");
        }
    }
}
