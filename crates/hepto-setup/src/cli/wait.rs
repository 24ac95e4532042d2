//! `hepto-node wait`: blocks until a node reaches a given state, for scripts.

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use hepto_base::units::parse_duration;
use hepto_control::node_selection::{self, Target};
use hepto_diagnostic::{Code, Diagnostic, Exit, Text, diagnostic, text};
use hepto_status::{AnchorStatus, K3sStatus, MeshStatus, Role, Status, StatusClient};

/// Time between two status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A state to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Goal {
    /// A peer is connected or, if the node is the cluster's only anchor, the node is running
    Mesh,
    /// k3s is ready
    K3s,
    /// Everything that the node is configured to run is ready
    Ready,
}

/// Arguments of `wait`.
#[derive(Debug, Args)]
pub struct WaitArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// The state to wait for
    #[arg(long = "for", value_enum, value_name = "GOAL", default_value = "ready")]
    pub goal: Goal,
    /// Maximum time to wait, such as 90s, 5m or 1h
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_duration)]
    pub timeout: Duration,
}

/// Waits for the goal. The node does not have to be running yet.
///
/// # Errors
/// `E-WAIT-TIMEOUT` (exit code 3) on a timeout. Fails immediately if the goal can never be reached.
pub fn run(args: WaitArgs) -> anyhow::Result<ExitCode> {
    match wait(&args.target, args.goal, args.timeout, |_| {})? {
        None => Ok(ExitCode::SUCCESS),
        Some(missing) => Err(diagnostic!(
            E_WAIT_TIMEOUT,
            seconds = args.timeout.as_secs(),
            reason = missing
        )
        .with_exit(Exit::NotReady)
        .into()),
    }
}

/// Polls until the goal is reached, passing what is still missing to `on_poll` each time. Returns
/// `None` on success, or what was missing at the timeout.
pub fn wait(
    target: &Target,
    goal: Goal,
    timeout: Duration,
    mut on_poll: impl FnMut(&Text),
) -> anyhow::Result<Option<Text>> {
    let deadline = Instant::now() + timeout;
    loop {
        let missing = match status(target, deadline) {
            Ok(status) => match missing(goal, &status)? {
                None => return Ok(None),
                Some(missing) => missing,
            },
            Err(error) => unavailable_reason(error)?,
        };
        on_poll(&missing);
        if Instant::now() >= deadline {
            return Ok(Some(missing));
        }
        thread::sleep(POLL_INTERVAL.min(deadline.saturating_duration_since(Instant::now())));
    }
}

/// Polls once. Does not wait for a node that is starting, so that the caller's timeout holds.
fn status(target: &Target, deadline: Instant) -> anyhow::Result<Status> {
    let mut client =
        node_selection::connect_within(&node_selection::resolve(target)?, Duration::ZERO)?;
    client.limit_timeout(deadline.saturating_duration_since(Instant::now()))?;
    client.status()
}

/// Turns a transient error into a reason to keep waiting. Passes on permanent errors, such as
/// missing permissions or a missing config file.
fn unavailable_reason(error: anyhow::Error) -> anyhow::Result<Text> {
    match error.downcast::<Diagnostic>() {
        Ok(error) if error.exit() == Exit::NotReady => Ok(error.message_text().clone()),
        Ok(error) => Err(error.into()),
        // The node exited during the request.
        Err(error) => Ok(Text::verbatim(error)),
    }
}

/// Describes what is missing for the goal, or returns `None` if it is reached. Fails if waiting
/// cannot help.
fn missing(goal: Goal, status: &Status) -> Result<Option<Text>, Diagnostic> {
    let mesh = &status.mesh;
    let missing = match goal {
        // Anchors and members are unknown until the mesh's first report.
        Goal::Mesh if mesh.addresses.is_empty() => Some(text!(wait_mesh_starting)),
        Goal::Mesh if mesh.reachable > 1 || is_alone(mesh) => None,
        Goal::Mesh => Some(text!(wait_no_peer, count = mesh.members - 1)),
        Goal::K3s => match &status.k3s {
            Some(k3s) if k3s.ready => None,
            Some(k3s) => Some(k3s_state(k3s)),
            None => {
                return Err(diagnostic!(E_WAIT_NO_K3S, node = status.node));
            }
        },
        Goal::Ready if status.ready => None,
        Goal::Ready if status.k3s.as_ref().is_some_and(|k3s| !k3s.ready) => {
            missing(Goal::K3s, status)?
        }
        Goal::Ready => Some(text!(wait_uplink, state = status.network.uplink.state)),
    };
    // A master's k3s does not depend on other nodes.
    let needs_others = goal == Goal::Mesh || status.role == Role::Agent;
    let mut problems = status.problems.iter();
    match problems.find(|problem| problem.code() == Code::E_MESH_ANCHOR_FAMILY) {
        Some(problem) if missing.is_some() && needs_others => Err(problem.clone()),
        _ => Ok(missing),
    }
}

/// Describes a k3s that is not ready.
pub(super) fn k3s_state(k3s: &K3sStatus) -> Text {
    match &k3s.detail {
        Some(detail) => text!(wait_k3s_detail, state = k3s.state, detail),
        None => text!(wait_k3s, state = k3s.state),
    }
}

/// Returns whether there is no peer to wait for: every anchor is either this node or permanently
/// unreachable.
fn is_alone(mesh: &MeshStatus) -> bool {
    let is_own = |anchor: &AnchorStatus| anchor.answers.is_none();
    let mut anchors = mesh.anchors.iter();
    mesh.members == 1
        && (mesh.anchors.is_empty() || mesh.anchors.iter().any(is_own))
        && anchors.all(|anchor| is_own(anchor) || anchor.lacks_common_family())
}

#[cfg(test)]
mod tests {
    use hepto_status::AnchorContact::{self, Ipv6Only, Pending, ThisNode};
    use hepto_status::testing::sample;

    use super::*;

    /// Evaluates the mesh goal for a lone node whose anchors are in these states.
    fn mesh(states: &[AnchorContact], problems: &[Code]) -> Result<Option<Text>, Diagnostic> {
        let mut status = sample();
        status.mesh.members = 1;
        let anchor = |state: &AnchorContact| AnchorStatus {
            anchor: "sleepy.example.org:51820".into(),
            answers: (*state != ThisNode).then_some(false),
            state: *state,
        };
        status.mesh.anchors = states.iter().map(anchor).collect();
        let problem = |code: &Code| Diagnostic::received(*code, "", None);
        status.problems = problems.iter().map(problem).collect();
        missing(Goal::Mesh, &status)
    }

    #[test]
    fn unreachable_anchor_is_not_waited_for() {
        let is_reached =
            |states: &[AnchorContact]| mesh(states, &[]).expect("goal is reachable").is_none();
        assert!(is_reached(&[ThisNode]) && is_reached(&[ThisNode, Ipv6Only]));
        assert!(!is_reached(&[ThisNode, Pending]) && !is_reached(&[Ipv6Only]));
        let unreachable = mesh(&[Ipv6Only], &[Code::E_MESH_ANCHOR_FAMILY]);
        assert_eq!(
            unreachable.expect_err("fails immediately").code(),
            Code::E_MESH_ANCHOR_FAMILY
        );
    }
}
