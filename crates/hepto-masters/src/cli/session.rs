//! Carries out a change of masters. The signed list is its only record, so a repeated command
//! continues wherever the last one stopped.

use std::cell::OnceCell;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use hepto_base::name::NodeName;
use hepto_base::plain_text;
use hepto_base::units::parse_duration;
use hepto_config::paths::RunDirectory;
use hepto_control::node_selection::{self, Target};
use hepto_control::terminal::{self, print};
use hepto_diagnostic::{Exit, diagnostic};
use hepto_master_snapshot::control::request_snapshot;
use serde::de::DeserializeOwned;

use crate::commands::{Command, Proposal, SERVICE_NAME};
use crate::plan;
use crate::survey::Survey;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A k3s may still be ready just before its restart, so one good poll is not enough.
const STABLE_POLLS: u32 = 3;
/// After this time without a result, a proposal is sent again: its arbiter may have restarted.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(20);

/// The options of every command that changes the masters.
#[derive(Debug, Clone, Args)]
pub struct ChangeOptions {
    /// The node.
    #[command(flatten)]
    pub target: Target,
    /// Do not prompt
    #[arg(long)]
    pub yes: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Maximum time to wait for the nodes, which continue without this command
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = parse_duration)]
    pub timeout: Duration,
}

/// A command's access to its node, across that node's reloads.
pub struct Session {
    /// The node.
    pub run: RunDirectory,
    options: ChangeOptions,
    /// The start of the first wait.
    started: OnceCell<Instant>,
}

pub(super) fn call<T: DeserializeOwned>(
    run: &RunDirectory,
    command: &Command,
) -> anyhow::Result<T> {
    retry_once(|| {
        node_selection::connect(run)?.call_service(SERVICE_NAME, command, COMMAND_TIMEOUT)
    })
}

/// Repeats a failed request, because a reload closes the connection.
fn retry_once<T>(request: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    request().or_else(|_| {
        sleep(POLL_INTERVAL);
        request()
    })
}

/// Prints a plan. Returns `false` for a dry run, and fails if the user declines.
pub(super) fn confirm(lines: &[String], dry_run: bool, yes: bool) -> anyhow::Result<bool> {
    for line in lines {
        print(format!("{}\n", plain_text(line)).as_bytes())?;
    }
    if dry_run {
        return Ok(false);
    }
    if !yes {
        let is_confirmed = terminal::confirm("Continue?", diagnostic!(E_MASTERS_CONFIRM))?;
        ensure!(is_confirmed, "nothing was changed");
    }
    Ok(true)
}

impl Session {
    /// Finds the node.
    pub fn open(options: &ChangeOptions) -> anyhow::Result<Session> {
        Ok(Session {
            run: node_selection::resolve_master(&options.target)?,
            options: options.clone(),
            started: OnceCell::new(),
        })
    }

    /// Returns what is left of `--timeout`. The time at the prompt does not count.
    pub fn remaining(&self) -> Duration {
        let started = self.started.get_or_init(Instant::now);
        self.options.timeout.saturating_sub(started.elapsed())
    }

    /// Queries all nodes.
    pub fn survey(&self) -> anyhow::Result<Survey> {
        call(&self.run, &Command::Survey)
    }

    /// Prints a plan. Returns `false` for a dry run, and fails if the user declines.
    pub fn confirm(&self, lines: &[String]) -> anyhow::Result<bool> {
        confirm(lines, self.options.dry_run, self.options.yes)
    }

    /// Changes the masters from `previous` to `masters`, and waits until the nodes have followed.
    pub fn change(&self, previous: &[NodeName], masters: &[NodeName]) -> anyhow::Result<()> {
        let start = self.survey()?;
        if start.masters != previous && start.masters != masters {
            bail!(diagnostic!(
                E_MASTERS_CONCURRENT,
                masters = start.masters.join(", ")
            ));
        }
        plan::check(&start, masters)?;
        let own = start
            .state(&start.own)
            .context("the node did not report its own state")?;
        if own.migration_error.is_some() && start.masters == masters {
            eprintln!("trying the migration again");
            node_selection::connect(&self.run)?.reload(COMMAND_TIMEOUT)?;
        }
        if start.migrates(masters) && own.takes_snapshots {
            eprintln!("taking a snapshot");
            let timeout = self.remaining().max(POLL_INTERVAL);
            let snapshot =
                retry_once(|| request_snapshot(node_selection::connect(&self.run)?, timeout))?;
            eprintln!("the snapshot is {}", snapshot.name);
        }
        for node in start.candidates(masters) {
            if start.masters == masters && start.reports(&node, |state| state.has_grant) {
                continue;
            }
            eprintln!("sending the cluster key to {node}");
            call::<()>(&self.run, &Command::Deliver(node))?;
        }
        let has_conflict = masters.iter().any(|name| {
            start.reports(name, |state| {
                state.version == own.version && state.listed != masters
            })
        });
        if start.masters != masters || has_conflict {
            eprintln!("signing the new list of masters");
            self.propose(&start, start.next_version(), masters)?;
        }
        self.wait(&start, masters)
    }

    /// Returns once this node has stored the list.
    fn propose(&self, start: &Survey, version: u64, masters: &[NodeName]) -> anyhow::Result<()> {
        let arbiter = start
            .masters
            .iter()
            .find(|name| start.state(name).is_some())
            .unwrap_or(&start.own);
        let command = Command::Propose(Proposal {
            version,
            masters: masters.to_vec(),
            arbiter: arbiter.clone(),
        });
        call::<()>(&self.run, &command)?;
        let mut sent = Instant::now();
        self.poll(1, |survey| {
            if survey.reports(&survey.own, |state| state.version >= version) {
                return Ok(Vec::new());
            }
            if sent.elapsed() >= PROPOSAL_TIMEOUT
                && survey.reports(arbiter, |state| state.version < version)
            {
                call::<()>(&self.run, &command)?;
                sent = Instant::now();
            }
            Ok(vec![
                match survey.state(arbiter).and_then(|state| state.error.as_ref()) {
                    Some(error) => format!("{arbiter} reports: {}", error.message()),
                    None => format!("{arbiter} distributes the list"),
                },
            ])
        })?;
        Ok(())
    }

    fn wait(&self, start: &Survey, masters: &[NodeName]) -> anyhow::Result<()> {
        let mut start = start.clone();
        let end = self.poll(STABLE_POLLS, |survey| {
            if survey.masters != masters {
                bail!(diagnostic!(
                    E_MASTERS_CONCURRENT,
                    masters = survey.masters.join(", ")
                ));
            }
            for (name, peer) in &survey.nodes {
                if start.state(name).is_none() {
                    start.nodes.insert(name.clone(), peer.clone());
                }
            }
            plan::check_migration(survey)?;
            Ok(plan::pending(&start, survey, masters))
        })?;
        for name in end.nodes.keys() {
            if let Some(error) = end.state(name).and_then(|state| state.error.as_ref()) {
                eprintln!("warning: {name} reports: {}", plain_text(&error.message()));
            }
        }
        Ok(())
    }

    /// Prints the `pending` steps whenever they change, until there are none for `polls` polls.
    fn poll(
        &self,
        polls: u32,
        mut pending: impl FnMut(&Survey) -> anyhow::Result<Vec<String>>,
    ) -> anyhow::Result<Survey> {
        let mut shown = String::new();
        let mut has_warned = false;
        let mut complete_polls = 0;
        loop {
            let survey = self.survey();
            let steps = match &survey {
                Ok(survey) => plain_text(&pending(survey)?.join("; ")),
                Err(_) => format!("{} does not respond", self.run.node),
            };
            let own = survey.iter().find_map(|survey| survey.state(&survey.own));
            let warning = own.and_then(|state| state.warning.clone());
            if !has_warned && let Some(warning) = &warning {
                eprintln!("warning: {warning}");
            }
            has_warned = warning.is_some();
            if steps.is_empty() {
                complete_polls += 1;
                if complete_polls >= polls {
                    return survey;
                }
            } else if self.remaining().is_zero() {
                let mut error = diagnostic!(
                    E_MASTERS_TIMEOUT,
                    time = self.options.timeout,
                    pending = steps
                );
                if let Some(warning) = warning {
                    error = error.with_fix(warning.fix_text().cloned());
                }
                bail!(error.with_exit(Exit::NotReady));
            } else {
                complete_polls = 0;
                if steps != shown {
                    eprintln!("waiting: {steps}");
                    shown = steps;
                }
            }
            sleep(POLL_INTERVAL);
        }
    }
}
