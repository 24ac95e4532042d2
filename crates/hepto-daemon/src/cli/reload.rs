//! `hepto-node reload`.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use hepto_base::process::Process;
use hepto_base::units::parse_duration;
use hepto_control::Client;
use hepto_control::node_selection::{self, Target};
use hepto_control::state::{MASTERS_KEY, RunRecord};
use hepto_diagnostic::{Code, Diagnostic, Severity, Text, diagnostic, text};
use hepto_membership::operator::query_membership;
use hepto_status::{LinkState, StatusClient};

use crate::new_masters;

/// Longer than the new binary may take to check the config.
const CHECK_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for the node to return to its previous state, unless `--timeout` is given.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for the rollback after the new binary has exited.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(20);
/// Time between two status requests while the node comes back.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Arguments of `reload`.
#[derive(Debug, Args)]
pub struct ReloadArgs {
    /// The node.
    #[command(flatten)]
    pub target: Target,
    /// Wait until the peers are reconnected and k3s is as ready as before
    #[arg(long)]
    pub wait: bool,
    /// Maximum time to wait, such as 90s, 5m or 1h [default: 1m, extended during a k3s upgrade]
    #[arg(long, value_name = "TIME", requires = "wait", value_parser = parse_duration)]
    pub timeout: Option<Duration>,
}

/// Requests a reload with the installed binary, and optionally waits for it to complete.
pub fn run(args: ReloadArgs) -> anyhow::Result<ExitCode> {
    let run_directory = node_selection::resolve(&args.target)?;
    let mut client = node_selection::connect(&run_directory)?;
    let process = client.process()?;
    let before = NodeState::query(&mut client)?;
    let record = RunRecord::read(&run_directory.path);
    let masters = record.as_ref().and_then(|record| {
        let shared = hepto_config::read_shared(&record.config).ok()?;
        shared.settings.get(MASTERS_KEY).cloned()
    });
    if let (Some(record), Some(masters)) = (record, masters) {
        for consequence in new_masters::consequences(&record, &masters) {
            eprintln!("{consequence}");
        }
    }
    client.reload(CHECK_TIMEOUT)?;
    if args.wait {
        let (version, elapsed) = wait(&run_directory.path, &process, &before, args.timeout)?;
        let elapsed = elapsed.as_secs_f64();
        eprintln!(
            "{} is back after {elapsed:.1} s, with hepto-node {version}",
            run_directory.name()
        );
    } else {
        // The kernel may close the old listener after this connection. A request that it still
        // accepts fails once it is closed, so the user's next command cannot meet it.
        if let Ok(mut client) = Client::connect(&run_directory.path) {
            let _ = client.peers();
        }
        eprintln!("{} is reloading", run_directory.name());
    }
    Ok(ExitCode::SUCCESS)
}

/// The state that is compared before and after a reload.
struct NodeState {
    connected: BTreeSet<String>,
    /// Revoked nodes, which will not reconnect. Only [`NodeState::after_reload`] fills this in.
    revoked: BTreeSet<String>,
    uplink: LinkState,
    k3s_ready: bool,
    /// The k3s version to which an upgrade is in progress.
    upgrade: Option<String>,
    /// Current problems with a `-K3S-` code.
    k3s_problems: Vec<Diagnostic>,
    /// Whether the previous binary is still standing by for a rollback.
    on_probation: bool,
    /// Set if the reload was rolled back to the previous binary.
    rollback: Option<Diagnostic>,
    version: String,
}

impl NodeState {
    fn query(client: &mut Client) -> anyhow::Result<NodeState> {
        let status = client.status()?;
        let peers = client.peers()?;
        let connected = peers.into_iter().filter(|peer| peer.session);
        let problems = status.problems.iter();
        Ok(NodeState {
            connected: connected.map(|peer| peer.name).collect(),
            revoked: BTreeSet::new(),
            k3s_ready: status.k3s.as_ref().is_some_and(|k3s| k3s.ready),
            upgrade: status.k3s.and_then(|k3s| k3s.upgrade),
            k3s_problems: problems
                .filter(|problem| problem.code().topic() == Code::W_K3S_BACKOFF.topic())
                .cloned()
                .collect(),
            on_probation: status.on_probation,
            rollback: status
                .problems
                .into_iter()
                .find(|problem| problem.code() == Code::W_RELOAD_BACK),
            uplink: status.network.uplink.state,
            version: status.version,
        })
    }

    /// Queries the state after the reload. The new binary may enforce a revocation that the
    /// previous one ignored.
    fn after_reload(run_directory: &Path, remaining: Duration) -> anyhow::Result<NodeState> {
        let mut client = Client::connect(run_directory)?;
        client.limit_timeout(remaining)?;
        let mut state = NodeState::query(&mut client)?;
        // After a rollback to a release without revocations, this request fails.
        if let Ok(membership) = query_membership(&mut client) {
            let revoked = membership.list.revoked.into_iter();
            state.revoked = revoked.map(|node| node.name).collect();
        }
        Ok(state)
    }

    /// Describes the first part of this state that `now` has not regained.
    fn missing(&self, now: &NodeState) -> Option<Text> {
        let disconnected: Vec<&str> = self
            .connected
            .difference(&now.connected)
            .filter(|name| !now.revoked.contains(*name))
            .map(String::as_str)
            .collect();
        if self.uplink == LinkState::Up && now.uplink != LinkState::Up {
            return Some(text!(wait_uplink, state = now.uplink));
        }
        if !disconnected.is_empty() {
            return Some(text!(reload_peers_pending, peers = disconnected.join(", ")));
        }
        if let Some(version) = &now.upgrade {
            return Some(text!(reload_upgrade_pending, version));
        }
        if self.k3s_ready && !now.k3s_ready {
            return Some(text!(reload_k3s_pending));
        }
        now.on_probation.then(|| text!(reload_health_check_pending))
    }

    /// Returns a k3s problem that is new in `now`, preferring errors to warnings.
    fn new_problem<'a>(&self, now: &'a NodeState) -> Option<&'a Diagnostic> {
        let new = now.k3s_problems.iter();
        new.filter(|problem| !self.k3s_problems.contains(problem))
            .min_by_key(|problem| problem.code().severity() != Severity::Error)
    }
}

/// Builds the timeout error from what is still missing and, if k3s reports one, the cause.
fn timeout_error(
    elapsed: Duration,
    missing: Option<Text>,
    cause: Option<&Diagnostic>,
) -> Diagnostic {
    let reason = missing.unwrap_or_else(|| text!(reload_no_response));
    let seconds = elapsed.as_secs();
    match cause.map(Diagnostic::message) {
        Some(error) => diagnostic!(E_RELOAD_SLOW::k3s_error, seconds, reason, error),
        None => diagnostic!(E_RELOAD_SLOW::pending, seconds, reason),
    }
}

/// Waits until the node has regained the state `before`. Returns the new binary's version and the
/// elapsed time.
fn wait(
    run_directory: &Path,
    process: &Process,
    before: &NodeState,
    timeout: Option<Duration>,
) -> anyhow::Result<(String, Duration)> {
    let start = Instant::now();
    let mut since = start;
    let mut exited_at = None;
    loop {
        let remaining = timeout
            .unwrap_or(DEFAULT_TIMEOUT)
            .saturating_sub(since.elapsed());
        let now = NodeState::after_reload(run_directory, remaining);
        // Check this first: after a rollback, the previous binary may already be responding
        // normally.
        if process.has_exited().context("the node's process")? {
            match &now {
                Ok(now) => return Err(reload_failed(now.rollback.as_ref()).into()),
                Err(_)
                    if exited_at.get_or_insert_with(Instant::now).elapsed() >= ROLLBACK_TIMEOUT =>
                {
                    return Err(reload_failed(None).into());
                }
                Err(_) => {}
            }
        }
        let missing = match &now {
            Ok(now) => match before.missing(now) {
                // The state is regained, but the change itself may have failed. Ignore warnings:
                // they describe k3s's health, which was no better before.
                None => match before.new_problem(now) {
                    Some(problem) if problem.code().severity() == Severity::Error => {
                        return Err(problem.clone().into());
                    }
                    _ => return Ok((now.version.clone(), start.elapsed())),
                },
                missing => missing,
            },
            Err(_) => None,
        };
        // The node enforces its own timeout on a k3s upgrade.
        if timeout.is_none() && now.as_ref().is_ok_and(|now| now.upgrade.is_some()) {
            since = Instant::now();
        }
        if since.elapsed() >= timeout.unwrap_or(DEFAULT_TIMEOUT) {
            let why = now.as_ref().ok().and_then(|now| before.new_problem(now));
            return Err(timeout_error(start.elapsed(), missing, why).into());
        }
        sleep(POLL_INTERVAL);
    }
}

/// Builds the error for a new binary that exited, with or without a rollback.
fn reload_failed(rollback: Option<&Diagnostic>) -> Diagnostic {
    match rollback {
        Some(problem) => diagnostic!(E_RELOAD_FAILED::rolled_back, reason = problem.message())
            .with_fix(problem.fix_text().cloned()),
        None => diagnostic!(E_RELOAD_FAILED::exited),
    }
}

#[cfg(test)]
mod tests {
    use LinkState::{Down, Up, Waiting};

    use super::*;

    fn state(connected: &[&str], uplink: LinkState, k3s_ready: bool) -> NodeState {
        NodeState {
            connected: connected.iter().map(ToString::to_string).collect(),
            revoked: BTreeSet::new(),
            uplink,
            k3s_ready,
            upgrade: None,
            k3s_problems: Vec::new(),
            on_probation: false,
            rollback: None,
            version: "0.1.0".into(),
        }
    }

    #[test]
    fn waits_only_for_state_from_before_the_reload() {
        let before = state(&["mars", "venus"], Up, true);
        let missing = |now: &NodeState| before.missing(now);
        assert_eq!(missing(&state(&["mars", "pluto", "venus"], Up, true)), None);
        assert_eq!(
            missing(&state(&["mars"], Up, true)),
            Some(text!(reload_peers_pending, peers = "venus"))
        );
        assert_eq!(
            missing(&state(&["mars", "venus"], Down, true)),
            Some(text!(wait_uplink, state = "down"))
        );
        assert_eq!(
            missing(&state(&["mars", "venus"], Up, false)),
            Some(text!(reload_k3s_pending))
        );
        let upgrading = NodeState {
            upgrade: Some("v2".into()),
            ..state(&["mars", "venus"], Up, true)
        };
        assert_eq!(
            missing(&upgrading),
            Some(text!(reload_upgrade_pending, version = "v2"))
        );
        let mesh_only = state(&[], Waiting, false);
        assert_eq!(mesh_only.missing(&state(&[], Waiting, false)), None);
    }

    #[test]
    fn revoked_node_is_not_waited_for() {
        let before = state(&["mars", "venus"], Up, true);
        let now = NodeState {
            revoked: BTreeSet::from(["venus".to_owned()]),
            ..state(&[], Up, true)
        };
        assert_eq!(
            before.missing(&now),
            Some(text!(reload_peers_pending, peers = "mars"))
        );
    }

    #[test]
    fn timeout_error_includes_new_k3s_problem() {
        let problem = |message| Diagnostic::received(Code::W_K3S_BACKOFF, message, None);
        let with = |k3s_problems: &[Diagnostic]| NodeState {
            k3s_problems: k3s_problems.to_vec(),
            ..state(&[], Up, false)
        };
        let old = problem("slow");
        let new = problem("k3s ended: no such flag");
        let before = with(std::slice::from_ref(&old));
        let now = with(&[old, new.clone()]);
        assert_eq!(before.new_problem(&now), Some(&new));
        assert_eq!(before.new_problem(&before), None);
        let error = timeout_error(
            Duration::from_secs(61),
            Some(text!(reload_k3s_pending)),
            Some(&new),
        );
        assert_eq!(
            error,
            diagnostic!(
                E_RELOAD_SLOW::k3s_error,
                seconds = 61,
                reason = text!(reload_k3s_pending),
                error = new.message()
            )
        );
    }
}
