//! How the node was over the last day, a quarter of an hour at a time. It lies in the node's folder, since a power cut is what it is
//! to show.

use std::fmt;
use std::fs;
use std::iter;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hepto_base::atomic_file;

use crate::status::{QUARTER, QUARTERS, SpanState, SpanStatus, Timestamp};

/// The file in the node's own folder: the number of the latest quarter since 1970, and a letter for each, the latest last.
const FILE: &str = "history";
/// How often the node is looked at.
const EVERY: Duration = Duration::from_secs(60);

/// The letter of each state in the file.
const LETTERS: [(char, SpanState); 5] = [
    ('o', SpanState::Off),
    ('w', SpanState::Well),
    ('p', SpanState::Paused),
    ('n', SpanState::NotReady),
    ('c', SpanState::CutOff),
];

/// The last day.
#[derive(Debug)]
pub(super) struct History {
    path: PathBuf,
    looked: Instant,
    quarters: Quarters,
}

impl History {
    /// What an earlier program has left in the node's folder; nothing where that cannot be read.
    pub fn read(directory: &Path) -> History {
        let path = directory.join(FILE);
        let text = fs::read_to_string(&path).unwrap_or_default();
        History {
            path,
            looked: Instant::now(),
            quarters: Quarters::parse(&text).unwrap_or_default(),
        }
    }

    /// Whether it is time to look at the node. The first minute is not judged.
    pub fn is_due(&mut self) -> bool {
        let is_due = self.looked.elapsed() >= EVERY;
        if is_due {
            self.looked = Instant::now();
        }
        is_due
    }

    /// Notes how the node is, on the disk where that is news.
    pub fn record(&mut self, state: SpanState) {
        if !self.quarters.record(state, Timestamp::now()) {
            return;
        }
        let (path, text) = (self.path.clone(), self.quarters.to_string());
        // A slow disk holds up nobody; the next news is written anyway.
        tokio::task::spawn_blocking(move || {
            if let Err(error) = atomic_file::write(&path, 0o600, text.as_bytes()) {
                tracing::debug!(%error, "the last day is not kept");
            }
        });
    }

    /// What `status` says of it.
    pub fn report(&self) -> Vec<SpanStatus> {
        self.quarters.spans(Timestamp::now())
    }
}

/// A state for each quarter of an hour.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Quarters {
    /// The number of the latest since 1970.
    latest: u64,
    /// At most a day, the latest last.
    states: Vec<SpanState>,
}

impl Quarters {
    /// As the file has it.
    fn parse(text: &str) -> Option<Quarters> {
        let (latest, letters) = text.trim_end().split_once(' ')?;
        let state = |letter| {
            let mut known = LETTERS.into_iter();
            known.find_map(|(of, state)| (of == letter).then_some(state))
        };
        let states: Vec<SpanState> = letters.chars().map(state).collect::<Option<_>>()?;
        let latest = latest.parse().ok()?;
        (states.len() <= QUARTERS).then_some(Quarters { latest, states })
    }

    /// Notes a state; whether that is news.
    fn record(&mut self, state: SpanState, now: Timestamp) -> bool {
        let before = self.clone();
        self.go_on(now.0 / QUARTER);
        if let Some(latest) = self.states.last_mut() {
            *latest = state.max(*latest);
        }
        *self != before
    }

    /// Begins the quarter of this number, unless it is there; the node was off in those between.
    fn go_on(&mut self, number: u64) {
        let passed = number.saturating_sub(self.latest);
        let is_back = self.latest - self.latest.min(number) >= QUARTERS as u64;
        // A clock that goes back a little stays in the latest quarter; one that was far ahead has left nothing true.
        if self.states.is_empty() || is_back {
            (self.latest, self.states) = (number, vec![SpanState::Off]);
            return;
        }
        let off = usize::try_from(passed).unwrap_or(QUARTERS).min(QUARTERS);
        self.states.extend(iter::repeat_n(SpanState::Off, off));
        self.states
            .drain(..self.states.len().saturating_sub(QUARTERS));
        self.latest = self.latest.max(number);
    }

    /// Quarters of one state after another, together.
    fn spans(&self, now: Timestamp) -> Vec<SpanStatus> {
        let mut until_now = self.clone();
        // Nothing is known yet of a quarter that has just begun.
        if !self.states.is_empty() {
            until_now.go_on((now.0 / QUARTER).saturating_sub(1).max(self.latest));
        }
        let same = until_now.states.chunk_by(|one, next| one == next);
        let span = |states: &[SpanState]| SpanStatus {
            state: states[0],
            for_s: states.len() as u64 * QUARTER,
        };
        same.map(span).collect()
    }
}

impl fmt::Display for Quarters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let letter = |state: &SpanState| LETTERS.iter().find(|(_, of)| of == state);
        let letters = self.states.iter().filter_map(letter);
        let letters: String = letters.map(|(letter, _)| letter).collect();
        writeln!(f, "{} {letters}", self.latest)
    }
}

#[cfg(test)]
mod tests {
    use SpanState::{CutOff, NotReady, Off, Well};

    use super::*;

    fn at(quarter: u64, minute: u64) -> Timestamp {
        Timestamp(quarter * QUARTER + minute * 60)
    }

    fn said(quarters: &Quarters, now: Timestamp) -> Vec<(SpanState, u64)> {
        let spans = quarters.spans(now).into_iter();
        spans
            .map(|span| (span.state, span.for_s / QUARTER))
            .collect()
    }

    #[test]
    fn a_quarter_keeps_its_worst_and_silence_means_off() {
        let mut quarters = Quarters::default();
        assert!(said(&quarters, at(1000, 0)).is_empty());
        assert!(quarters.record(Well, at(1000, 1)), "news is written");
        assert!(!quarters.record(Well, at(1000, 2)), "the same is not");
        assert!(quarters.record(CutOff, at(1000, 3)));
        assert!(!quarters.record(NotReady, at(1000, 4)));
        quarters.record(Well, at(1001, 0));
        // A night without power, after which the file is read.
        let mut quarters = Quarters::parse(&quarters.to_string()).expect("it is its own");
        assert_eq!(
            said(&quarters, at(1011, 0)),
            [(CutOff, 1), (Well, 1), (Off, 9)]
        );
        quarters.record(Well, at(1011, 1));
        assert_eq!(
            said(&quarters, at(1012, 0)),
            [(CutOff, 1), (Well, 1), (Off, 9), (Well, 1)],
            "of the one that has just begun nothing is known"
        );
        quarters.record(Well, at(1096, 0));
        assert_eq!(
            said(&quarters, at(1096, 9)),
            [(Well, 1), (Off, 9), (Well, 1), (Off, 84), (Well, 1)]
        );
        quarters.record(Well, at(9999, 0));
        assert_eq!(said(&quarters, at(9999, 0)), [(Off, 95), (Well, 1)]);
    }

    #[test]
    fn a_clock_that_goes_back_does_no_harm() {
        let mut quarters = Quarters::default();
        quarters.record(Well, at(1000, 0));
        quarters.record(Well, at(999, 0));
        assert_eq!(said(&quarters, at(999, 0)), [(Well, 1)]);
        quarters.record(Well, at(10, 0));
        assert_eq!((quarters.latest, quarters.states.len()), (10, 1));
    }

    #[test]
    fn history_of_a_release_is_read() {
        for release in hepto_tests::releases_with("stored/history") {
            let quarters = History::read(&release.join("stored")).quarters;
            assert_eq!((quarters.latest, quarters.states), (1_998_046, vec![Well]));
        }
    }

    #[test]
    fn what_is_no_history_is_none() {
        for text in ["", "7", "x w", "7 wz", &format!("7 {}", "w".repeat(97))] {
            assert_eq!(Quarters::parse(text), None, "{text:?}");
        }
    }
}
