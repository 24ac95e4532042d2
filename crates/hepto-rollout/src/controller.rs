//! Runs the stored rollout on the leading master.

use std::time::{Duration, Instant};

use hepto_diagnostic::{Code, Diagnostic};
use hepto_kube::Kube;
use hepto_kube::Ready;
use hepto_kube::feature::{SharedState, State};
use hepto_rpc::{Members, Reason};

use crate::cluster::WAKE_ANNOTATION;
use crate::health::Health;
use crate::node::{Node, Status};
use crate::{Cluster, Phase, Timers};

const ACTIVE_INTERVAL: Duration = Duration::from_secs(2);
/// While only an offline node or an owner is awaited.
const WAITING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, PartialEq)]
struct Problem(Option<Diagnostic>);

/// Starts the controller on this client unless it is running, and returns its problem.
pub fn ensure_started(kube: &Kube, members: &Members) -> Option<Diagnostic> {
    let state = kube.start_feature(Problem(None), |context| {
        let storage = kube.storage();
        let members = members.clone();
        let state = context.state;
        let cluster = Cluster { storage, members };
        async move {
            let mut timers = Timers::default();
            let mut lost_at = Instant::now();
            loop {
                state.wait(State::is_leading).await;
                timers.outage = Some(lost_at.elapsed());
                state
                    .run_while(
                        State::is_leading,
                        Box::pin(lead(&cluster, &state, &mut timers)),
                    )
                    .await;
                lost_at = Instant::now();
            }
        }
    });
    // A problem outlasts a restart of k3s, unless another master reports it by then.
    let is_standby = state.read(|state| state.is_operational() && !state.is_leading());
    if is_standby {
        state.set(State::feature_mut, Problem(None));
    }
    state.read(|state| state.feature::<Problem>().0.clone())
}

/// What changes after a command, and when a node joins, returns or gets another k3s.
fn triggers(state: &State) -> Vec<(Option<String>, Option<String>, bool)> {
    state
        .cached_nodes()
        .iter()
        .map(|node| {
            let annotations = node.metadata.annotations.as_ref();
            let revision = annotations.and_then(|all| all.get(WAKE_ANNOTATION).cloned());
            let info = node
                .status
                .iter()
                .flat_map(|status| &status.node_info)
                .next();
            let version = info.map(|info| info.kubelet_version.clone());
            (revision, version, node.is_ready())
        })
        .collect()
}

async fn lead(cluster: &Cluster, state: &SharedState, timers: &mut Timers) {
    let mut last_poll = Instant::now();
    loop {
        let before = state.read(triggers);
        let elapsed = std::mem::replace(&mut last_poll, Instant::now()).elapsed();
        let result = match poll(cluster, timers, elapsed).await {
            Err(error) if error.code() == Code::E_UPGRADE_RECORD => {
                Ok((WAITING_INTERVAL, Some(error)))
            }
            result => result,
        };
        let interval = match result {
            Ok((interval, problem)) => {
                state.set(State::feature_mut, Problem(problem));
                interval
            }
            Err(error) => {
                tracing::debug!(%error, "cannot continue the upgrade yet");
                ACTIVE_INTERVAL
            }
        };
        let changed = state.wait(|state| triggers(state) != before);
        let _ = tokio::time::timeout(interval, changed).await;
    }
}

/// Advances the rollout once. Returns the time until the next poll, and the problem to report.
async fn poll(
    cluster: &Cluster,
    timers: &mut Timers,
    elapsed: Duration,
) -> Result<(Duration, Option<Diagnostic>), Diagnostic> {
    let (Some(stored), mut revision) = cluster.load().await? else {
        return Ok((Duration::MAX, None));
    };
    let mut rollout = stored.clone();
    let nodes = cluster.nodes().await?;
    let is_upgradable = |node: &Node| node.status(&stored.version) == Status::Upgradable;
    let mut health = Health::default();
    if !stored.is_aborted() && (stored.step.is_some() || nodes.iter().any(is_upgradable)) {
        health = cluster.health(&nodes).await?;
    }
    // Not before a step, which must know what is already unhealthy.
    if stored.step.is_some() {
        cluster.exempt_operations(&mut health).await?;
    }
    let request = rollout.advance(timers, &nodes, &health, elapsed);
    if rollout != stored {
        revision = cluster.store(&rollout, &revision).await?;
        tracing::info!(k3s = %rollout.version, phase = ?rollout.phase, "cluster upgrade: {}", rollout.message);
    }
    if let Some((node, version)) = request
        && let Err(error) = cluster.request(node, Some(version)).await
        && error.is(Reason::Failed)
    {
        rollout.stop(&format!("{node}: {error}"));
        cluster.store(&rollout, &revision).await?;
    }
    let is_offline = |name| {
        nodes
            .iter()
            .any(|node| node.name == name && node.report().is_none())
    };
    let interval = match (rollout.phase, &rollout.step) {
        (Phase::Running, _) => ACTIVE_INTERVAL,
        (_, Some(step)) if !is_offline(step.node.as_str()) => ACTIVE_INTERVAL,
        (Phase::Waiting, _) | (_, Some(_)) => WAITING_INTERVAL,
        _ => Duration::MAX,
    };
    Ok((interval, rollout.problem(timers)))
}
