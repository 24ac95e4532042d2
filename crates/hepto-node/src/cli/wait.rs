//! `hepto-node wait`: blocks until a node is where a script needs it.

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use clap::{Args, ValueEnum};

use super::Target;
use crate::control::{Answer, Ask};
use crate::fault::{Exit, Fault};
use crate::status::{ANCHOR_FAMILY, AnchorStatus, MeshStatus, Status};
use crate::target;

/// How often the node is asked.
const EVERY: Duration = Duration::from_millis(250);

/// What can be waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Goal {
    /// Another node is reached; for the only anchor of its cluster: the node runs
    Mesh,
    /// k3s serves
    K3s,
    /// All that the node is configured to do is done
    Ready,
}

/// What `wait` takes.
#[derive(Debug, Args)]
pub struct WaitArgs {
    #[command(flatten)]
    pub target: Target,
    /// What to wait for
    #[arg(long = "for", value_enum, value_name = "GOAL", default_value = "ready")]
    pub goal: Goal,
    /// The longest time to wait, as 90s, 5m or 1h
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    pub timeout: Duration,
}

/// Waits; also for a node that does not run yet.
///
/// # Errors
/// `E-WAIT-TIMEOUT` (exit code 3) when the time is over; what can never come true at once.
pub fn run(args: WaitArgs) -> anyhow::Result<ExitCode> {
    match wait(&args.target, args.goal, args.timeout, |_| {})? {
        None => Ok(ExitCode::SUCCESS),
        Some(missing) => {
            let what = format!("still not after {} s: {missing}", args.timeout.as_secs());
            Err(Fault::new("E-WAIT-TIMEOUT", what)
                .fix("hepto-node status says more; --timeout sets a longer time")
                .exit(Exit::NotReady)
                .into())
        }
    }
}

/// Waits until the goal is reached or the time over; then it says what is missing, and tells `heard` so all the while.
pub(super) fn wait(
    target: &Target,
    goal: Goal,
    timeout: Duration,
    mut heard: impl FnMut(&str),
) -> anyhow::Result<Option<String>> {
    let until = Instant::now() + timeout;
    loop {
        let missing = match status(target) {
            Ok(Answer::Status(status)) => match missing(goal, &status)? {
                None => return Ok(None),
                Some(missing) => missing,
            },
            Ok(_) => bail!("the node answered another question"),
            Err(error) => absent(error)?,
        };
        heard(&missing);
        if Instant::now() >= until {
            return Ok(Some(missing));
        }
        thread::sleep(EVERY.min(until.saturating_duration_since(Instant::now())));
    }
}

/// One poll. It does not wait for a node that is starting, so that the caller's timeout holds.
fn status(target: &Target) -> anyhow::Result<Answer> {
    let mut client = target::resolve(target)?.connect_within(Duration::ZERO)?;
    client.ask(Ask::Status)
}

/// Why there is no report yet; as an error, what no waiting mends: another user's command, no such config.
fn absent(error: anyhow::Error) -> anyhow::Result<String> {
    match error.downcast::<Fault>() {
        Ok(fault) if fault.exit == Exit::NotReady => Ok(fault.what),
        Ok(fault) => Err(fault.into()),
        // The node went away while it was asked.
        Err(error) => Ok(error.to_string()),
    }
}

/// What is missing for the goal, in words; `None` when it is reached. An error is what no waiting mends.
fn missing(goal: Goal, status: &Status) -> Result<Option<String>, Fault> {
    let mesh = &status.mesh;
    let missing = match goal {
        // Before its first report nothing is known of anchors and members.
        Goal::Mesh if mesh.addresses.is_empty() => Some("the mesh begins".to_owned()),
        Goal::Mesh if mesh.reachable > 1 || is_alone(mesh) => None,
        Goal::Mesh => Some(format!(
            "no other node is reached, of {} known",
            mesh.members - 1
        )),
        Goal::K3s => match &status.k3s {
            Some(k3s) if k3s.ready => None,
            Some(k3s) => Some(match &k3s.detail {
                Some(detail) => format!("k3s is {}: {detail}", k3s.state),
                None => format!("k3s is {}", k3s.state),
            }),
            None => {
                let what = format!("{} runs no k3s: it will never serve", status.node);
                return Err(Fault::new("E-WAIT-NO-K3S", what)
                    .fix("wait with --for mesh or --for ready, or set k3s.enabled = true"));
            }
        },
        Goal::Ready if status.ready => None,
        Goal::Ready if status.k3s.as_ref().is_some_and(|k3s| !k3s.ready) => {
            missing(Goal::K3s, status)?
        }
        Goal::Ready => Some(format!("the uplink is {}", status.network.uplink.state)),
    };
    // A master's k3s needs nobody.
    let needs_others = goal == Goal::Mesh || status.role == "agent";
    let mut problems = status.problems.iter();
    match problems.find(|problem| problem.code == ANCHOR_FAMILY) {
        Some(problem) if missing.is_some() && needs_others => {
            let fault = Fault::new(ANCHOR_FAMILY, problem.what.clone());
            Err(fault.fix(problem.fix.clone().unwrap_or_default()))
        }
        _ => Ok(missing),
    }
}

/// Whether nobody else is to be met: each anchor is this very node, but for those that it can never ask.
fn is_alone(mesh: &MeshStatus) -> bool {
    let is_own = |anchor: &AnchorStatus| anchor.answers.is_none();
    let mut anchors = mesh.anchors.iter();
    mesh.members == 1
        && (mesh.anchors.is_empty() || mesh.anchors.iter().any(is_own))
        && anchors.all(|anchor| is_own(anchor) || anchor.is_out_of_reach())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::tests::sample;
    use crate::status::{OTHER_FAMILY, Problem, UNASKED};

    /// What is missing for the mesh of a lone node with anchors in these states; `this` is the node itself.
    fn mesh(states: &[&str], problems: &[&str]) -> Result<Option<String>, Fault> {
        let mut status = sample();
        status.mesh.members = 1;
        let anchor = |state: &&str| AnchorStatus {
            anchor: "sleepy.example.org:51820".into(),
            answers: (*state != "this").then_some(false),
            state: state.to_string(),
        };
        status.mesh.anchors = states.iter().map(anchor).collect();
        let problem = |code: &&str| Problem {
            code: code.to_string(),
            what: String::new(),
            fix: None,
        };
        status.problems = problems.iter().map(problem).collect();
        missing(Goal::Mesh, &status)
    }

    #[test]
    fn an_anchor_that_can_never_be_asked_is_not_waited_for() {
        let is_there = |states: &[&str]| mesh(states, &[]).expect("it may come true").is_none();
        assert!(is_there(&["this"]) && is_there(&["this", OTHER_FAMILY[1]]));
        assert!(!is_there(&["this", UNASKED]) && !is_there(&[OTHER_FAMILY[1]]));
        let never = mesh(&[OTHER_FAMILY[1]], &[ANCHOR_FAMILY]);
        assert_eq!(never.expect_err("it is told at once").code, ANCHOR_FAMILY);
    }
}
