//! Collects the checks of a test and their observed values.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::{Duration, Instant};

use hepto_tests::isolated_for;

use crate::check::seconds_since;

/// Directory for the rows of the report in `target/cluster-test*.md`. If it is unset, no rows are
/// written.
pub const RESULT_DIR_ENV: &str = "HEPTO_OUTPUT";

/// Selects the scenarios of a test; see [`selected_rows`].
pub const ROWS_ENV: &str = "HEPTO_ROWS";
/// The prerequisites that the caller does without, separated by spaces.
const EXCLUDE_ENV: &str = "EXCLUDE";

/// Returns the names in [`ROWS_ENV`], or else in `all`, separated by commas. An absolute path names
/// a FIFO instead, from which the running cluster takes one name per line.
pub fn selected_rows(all: &str) -> Box<dyn Iterator<Item = String>> {
    let rows = std::env::var(ROWS_ENV).unwrap_or_else(|_| all.to_owned());
    if rows.starts_with('/') {
        let fifo = File::open(&rows).unwrap_or_else(|error| panic!("{rows}: {error}"));
        return Box::new(BufReader::new(fifo).lines().map_while(Result::ok));
    }
    let rows: Vec<String> = rows.split(',').map(str::to_owned).collect();
    Box::new(rows.into_iter())
}

/// Runs the checks of a test in isolation, and reports them under `title`.
pub fn run(title: &'static str, timeout: Duration, checks: impl FnOnce(&mut Report)) {
    isolated_for(timeout, || Report::new(title).run(checks));
}

/// The checks of one test.
#[derive(Debug)]
pub struct Report {
    title: &'static str,
    rows: Vec<(String, String)>,
    failed: Vec<String>,
}

impl Report {
    /// Creates an empty report.
    pub fn new(title: &'static str) -> Report {
        Report {
            title,
            rows: Vec::new(),
            failed: Vec::new(),
        }
    }

    /// Runs a check, which returns its observation or an error. A failure does not stop the test.
    pub fn check(&mut self, what: &str, probe: impl FnOnce() -> Result<String, String>) {
        let start = Instant::now();
        match probe() {
            Ok(observed) => self.record(what, &observed),
            Err(error) => {
                let took = start.elapsed().as_secs_f64();
                println!("FAILED {what} ({took:.1} s): {error}");
                self.failed.push(what.to_owned());
            }
        }
    }

    /// Like [`Report::check`], for a step whose only observation is its duration.
    pub fn step(&mut self, what: &str, run: impl FnOnce() -> anyhow::Result<()>) {
        let start = Instant::now();
        self.check(what, || {
            run().map_err(|error| format!("{error:#}"))?;
            Ok(seconds_since(start))
        });
    }

    /// Like [`Report::check`], for a scenario that may also panic.
    pub fn scenario(&mut self, what: &str, run: impl FnOnce() -> anyhow::Result<String>) {
        self.check(what, || match catch_unwind(AssertUnwindSafe(run)) {
            Ok(result) => result.map_err(|error| format!("{error:#}")),
            Err(_) => Err("panicked".to_owned()),
        });
    }

    /// Records a measurement, or a check that would have panicked on failure.
    pub fn record(&mut self, what: &str, observed: &str) {
        // A table row is a single line, but command output contains newlines.
        let observed = observed.split_whitespace().collect::<Vec<_>>().join(" ");
        println!("ok: {what}: {observed}");
        self.rows.push((what.to_owned(), observed));
    }

    /// Returns whether the check `what` can run. If the caller has excluded its prerequisite, this
    /// records a row that says so. Otherwise, a prerequisite that is not available fails the test.
    pub fn require(&mut self, what: &str, prerequisite: &str, is_available: bool) -> bool {
        let excluded = std::env::var(EXCLUDE_ENV).unwrap_or_default();
        if excluded.split_whitespace().any(|name| name == prerequisite) {
            println!("EXCLUDED {what}: {prerequisite}");
            self.rows
                .push((what.to_owned(), format!("EXCLUDED: {prerequisite}")));
            return false;
        }
        if !is_available {
            let fix = format!("see docs/development/cluster-tests.md, or add it to {EXCLUDE_ENV}");
            self.check(what, || Err(format!("{prerequisite} is missing; {fix}")));
        }
        is_available
    }

    /// Like [`Report::require`], for a prerequisite whose path is in an environment variable.
    pub fn require_path(&mut self, what: &str, prerequisite: &str, variable: &str) -> bool {
        let exists = std::env::var_os(variable).is_some_and(|path| Path::new(&path).exists());
        self.require(what, prerequisite, exists)
    }

    /// Runs the checks of a test, and writes their rows.
    ///
    /// # Panics
    /// If any check failed, or if there was none.
    pub fn run(mut self, checks: impl FnOnce(&mut Report)) {
        checks(&mut self);
        assert!(
            self.failed.is_empty(),
            "{} of {} checks failed:\n{}",
            self.failed.len(),
            self.failed.len() + self.rows.len(),
            self.failed.join("\n")
        );
        assert!(!self.rows.is_empty(), "the test has checked nothing");
        let Some(dir) = std::env::var_os(RESULT_DIR_ENV) else {
            return;
        };
        let mut text = format!("## {}\n\n| check | result |\n|---|---|\n", self.title);
        for (what, observed) in &self.rows {
            let _ = writeln!(text, "| {what} | {observed} |");
        }
        let file = Path::new(&dir).join(self.title.to_lowercase().replace(' ', "-") + ".md");
        fs::write(&file, text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    }
}
