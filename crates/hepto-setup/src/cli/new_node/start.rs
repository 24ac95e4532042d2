//! Starting a new node and waiting for it.

use std::time::{Duration, Instant};

use hepto_config::secret_file::quote;
use hepto_control::node_selection::Target;
use hepto_control::terminal::print;
use hepto_diagnostic::{Exit, Text, diagnostic};

use super::NewNode;
use crate::cli::wait::{Goal, wait};
use crate::systemd::{self, systemctl};

/// A state that lasts less than this is not reported.
const PROGRESS_DELAY: Duration = Duration::from_secs(3);

impl NewNode {
    /// Enables and starts the node's unit. Without systemd, prints the command that starts the node
    /// and returns `false`.
    ///
    /// # Errors
    /// `E-SETUP-START` if systemd cannot start it.
    pub fn start(&self) -> anyhow::Result<bool> {
        let Some(unit) = systemd::unit(&self.files.config) else {
            let text = format!(
                "The node is set up, but systemd does not manage it on this machine. Start it with this command, \
                 and at every boot:\n\n    hepto-node run --config {}\n",
                quote(&self.files.config)
            );
            print(text.as_bytes())?;
            return Ok(false);
        };
        systemctl(&["enable", "--now", &unit])
            .map_err(|error| diagnostic!(E_SETUP_START, unit, error))?;
        Ok(true)
    }

    /// Waits for the goal, and reports what is still missing.
    ///
    /// # Errors
    /// `E-SETUP-WAIT` (exit code 3) after the timeout.
    pub fn wait(&self, goal: Goal, timeout: Duration) -> anyhow::Result<()> {
        wait_for(&self.target(), self.files.node.as_str(), goal, timeout)
    }
}

/// Like [`NewNode::wait`], for any node on this machine.
pub fn wait_for(target: &Target, node: &str, goal: Goal, timeout: Duration) -> anyhow::Result<()> {
    let mut progress = ProgressPrinter::new();
    let missing = wait(target, goal, timeout, |missing| progress.report(missing))?;
    let Some(missing) = missing else {
        return Ok(());
    };
    Err(diagnostic!(E_SETUP_WAIT, node, reason = missing)
        .with_exit(Exit::NotReady)
        .into())
}

/// Prints what a wait is for, once for each state that lasts.
pub(super) struct ProgressPrinter {
    state: String,
    since: Instant,
    is_reported: bool,
}

impl ProgressPrinter {
    pub fn new() -> ProgressPrinter {
        ProgressPrinter {
            state: String::new(),
            since: Instant::now(),
            is_reported: false,
        }
    }

    pub fn report(&mut self, missing: &Text) {
        // Counters and percentages change all the time, and are no new state.
        let mut words = missing.to_string();
        words.retain(|c| !c.is_ascii_digit());
        if words != self.state {
            self.state = words;
            self.since = Instant::now();
            self.is_reported = false;
        }
        if !self.is_reported && self.since.elapsed() > PROGRESS_DELAY {
            eprintln!("Waiting: {missing}");
            self.is_reported = true;
        }
    }
}
