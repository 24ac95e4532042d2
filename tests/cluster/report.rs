//! Collects the checks of a test and their observed values.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Instant;

use crate::check::seconds_since;

/// Directory for the rows of the report in `target/cluster-test*.md`. If it is unset, no rows are
/// written.
const RESULT_DIR_ENV: &str = "HEPTO_CLUSTER_RESULT";

/// Returns the names in an environment variable, or else in `all`, separated by commas. An absolute
/// path names a FIFO instead, from which the running cluster takes one name per line.
pub fn selected_rows(variable: &str, all: &str) -> Box<dyn Iterator<Item = String>> {
    let rows = std::env::var(variable).unwrap_or_else(|_| all.to_owned());
    if rows.starts_with('/') {
        let fifo = File::open(&rows).unwrap_or_else(|error| panic!("{rows}: {error}"));
        return Box::new(BufReader::new(fifo).lines().map_while(Result::ok));
    }
    let rows: Vec<String> = rows.split(',').map(str::to_owned).collect();
    Box::new(rows.into_iter())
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

    /// Records a check that cannot run. `scripts/cluster.sh` counts these rows.
    pub fn skip(&mut self, what: &str, reason: &str) {
        println!("SKIPPED {what}: {reason}");
        let result = format!("SKIPPED: {reason}");
        self.rows.push((what.to_owned(), result));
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
