//! What stands between k3s and ready, as a problem: none while it just comes up.

use std::time::{Duration, Instant};

use super::Supervisor;
use crate::finding::Finding;
use crate::lifecycle::{Lifecycle, State};
use crate::paths::outside;
use crate::{Arguments, LOG, LOOK, config_files, log_error};

/// A master that starts beside its agents is reached by then.
const MASTER: Duration = Duration::from_secs(30);
/// A k3s that has not been ready by then is slow, as [`crate::lifecycle::Timeouts`] has it too.
const SLOW: Duration = Duration::from_secs(180);
/// A k3s that has not said READY by then may have said why not.
const EARLY: Duration = Duration::from_secs(15);

/// After that long the k3s that runs has its own reasons, and why the one before it ended is of no use.
const PAST: Duration = Duration::from_secs(60);

/// Whether why an earlier k3s ended says less by now than the one that runs.
fn is_past(state: State, since: Duration) -> bool {
    state == State::Joining && since >= PAST
}

/// That an agent's master is not reached for that long, which is no fault of its own.
pub fn masterless(master: &str, since: Duration) -> Option<Finding> {
    (since >= MASTER).then(|| {
        let what = format!("the master {master} is not reached, and without it this node is not ready");
        Finding::new("W-K3S-MASTER", what).fix(format!(
            "see that {master} runs and that its mesh port is open: hepto-node peers here, hepto-node status there; this node \
             goes on by itself as soon as it is reached"
        ))
    })
}

/// That the only master has waited for so long to become the first of several.
pub fn growing(awaited: &str, since: Duration) -> Option<Finding> {
    (since >= MASTER).then(|| {
        let what = format!("this node is still the only master, and works as such. To become the first of several it waits for {awaited}");
        Finding::new("W-K3S-GROWS", what)
            .fix("give each of them the same cluster.masters and the cluster key, and reload it; or set cluster.master here as before, and restart it")
    })
}

/// That so few of several masters have been reached for that long that nothing can be changed.
pub fn quorumless(missing: &str, since: Duration) -> Option<Finding> {
    (since >= MASTER).then(|| {
        let what = format!("too few masters are reached, and nothing in the cluster can be changed: {missing}");
        Finding::new("W-K3S-QUORUM", what).fix(
            "see that their homes have power and a line: hepto-node peers says since when each is missed; pods run on meanwhile. If they \
             are lost for good, on a master that is left: hepto-node recover",
        )
    })
}

/// That for so long a node of a cluster with several masters has waited for this, which is no fault of its own.
pub fn clusterless(awaited: &str, since: Duration) -> Option<Finding> {
    (since >= MASTER).then(|| {
        let what = format!("this node waits for {awaited}, and until then it is not ready");
        Finding::new("W-K3S-MASTER", what).fix(
            "see that the masters run and that their mesh ports are open: hepto-node peers here, hepto-node status there; this \
             node goes on by itself",
        )
    })
}

impl Supervisor {
    /// What is wrong with k3s now.
    pub(super) fn problem(&self, lifecycle: &Lifecycle) -> Option<Finding> {
        let state = lifecycle.state();
        let since = Instant::now().saturating_duration_since(lifecycle.since());
        if !lifecycle.mesh_allows_k3s()
            && matches!(state, State::MeshUp | State::Joining | State::Degraded)
        {
            // A k3s that has just ended is told of first.
            let found = match lifecycle.awaited() {
                Some(awaited) => clusterless(awaited, since),
                None => masterless(self.settings.arguments.first_master(), since),
            };
            return found.or_else(|| fell(lifecycle));
        }
        let not_ready = || {
            lifecycle
                .not_ready()
                .map(|not_ready| (not_ready.what.clone(), not_ready.fix.clone()))
        };
        match state {
            State::Degraded | State::Restarting => {
                let (what, fix) = not_ready()?;
                let what = format!("k3s runs, and the node is not ready any more: {what}");
                Some(Finding::new("W-K3S-DEGRADED", what).fix(fix))
            }
            State::Backoff | State::Joining | State::Spawn | State::MeshUp => {
                if let Some(found) = fell(lifecycle).or_else(|| self.refused(state, since)) {
                    return Some(found);
                }
                if since < SLOW && lifecycle.fall().is_none() {
                    return None;
                }
                let (what, fix) = not_ready().unwrap_or_else(|| {
                    let said = self
                        .complaint(lifecycle)
                        .map(|said| format!("; its log says: {said}"));
                    let what = "k3s has not said that it serves".to_owned();
                    (what + &said.unwrap_or_default(), LOOK.to_owned())
                });
                let long = match since.as_secs() {
                    seconds @ ..120 => format!("{seconds} s"),
                    seconds => format!("{} minutes", seconds / 60),
                };
                let what = format!("the node is not ready after {long}: {what}");
                Some(Finding::new("W-K3S-SLOW", what).fix(fix))
            }
            State::Ready => self.leaves(since),
            _ => None,
        }
    }

    /// That the master knows this node by another password: k3s waits for ever then.
    fn refused(&self, state: State, since: Duration) -> Option<Finding> {
        let log = outside(&self.settings.directory, LOG);
        let refused = state == State::Joining
            && since >= EARLY
            && log_error::says_password_refused(&log, self.log_begin);
        let Arguments { node, .. } = &self.settings.arguments;
        refused.then(|| {
            let master = config_files::joined_by(&self.settings.directory);
            let master = master.as_deref().unwrap_or(self.settings.arguments.first_master());
            let what = format!("k3s on {master} knows {node} by another password, and does not let it join");
            Finding::new("W-K3S-PASSWORD", what).fix(format!(
                "on {master}: hepto-node kubectl -n kube-system delete secret {node}.node-password.k3s"
            ))
        })
    }

    /// What a k3s that should serve by now complains of in its log.
    pub(super) fn complaint(&self, lifecycle: &Lifecycle) -> Option<String> {
        let since = Instant::now().saturating_duration_since(lifecycle.since());
        let mute = lifecycle.state() == State::Joining && lifecycle.not_ready().is_none();
        (mute && since >= EARLY)
            .then(|| self.last_error())
            .flatten()
    }
}

/// Why k3s last ended, as long as that says more than the one that runs does.
pub(super) fn recent_fall(lifecycle: &Lifecycle) -> Option<&str> {
    let since = Instant::now().saturating_duration_since(lifecycle.since());
    let is_past = is_past(lifecycle.state(), since);
    lifecycle.fall().filter(|_| !is_past)
}

/// That k3s has ended by itself, and was not ready since.
fn fell(lifecycle: &Lifecycle) -> Option<Finding> {
    let why = recent_fall(lifecycle)?;
    let now = match lifecycle.state() {
        State::Backoff => "it is started again in a moment",
        _ => "it was started again, and is not ready yet",
    };
    Some(Finding::new("W-K3S-BACKOFF", format!("{why}; {now}")).fix(after_end(why)))
}

/// What to do about a k3s that ended for this reason.
pub(super) fn after_end(why: &str) -> &'static str {
    // `join`'s text in k3s's pkg/etcd: a master that has lost its disk comes back as another one of the same name.
    if why.contains("duplicate node name found") {
        return "the other masters still count on the datastore that this node had: if that is lost, take the node out on one of them, \
                by its name, and it joins again: hepto-node kubectl delete node NAME";
    }
    if log_error::is_data_too_new(why) {
        return "this k3s is older than the cluster's data: configure the version that the other masters run, then hepto-node reload";
    }
    // `ErrDifferentToken`'s text in k3s's pkg/cluster: its data is encrypted with the token, which is the cluster key.
    match why.contains("encrypted with different token") {
        true => {
            "its data is of another cluster key than the file of cluster.cluster_key_file holds: put the earlier one back there, or the one \
             that `k3s token rotate` was given, then: hepto-node reload"
        }
        false => LOOK,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn why_the_last_k3s_ended_is_told_until_the_next_speaks_for_itself() {
        assert!(!is_past(State::Joining, PAST - Duration::from_millis(1)));
        assert!(is_past(State::Joining, PAST));
        assert!(!is_past(State::Backoff, PAST), "none runs");
    }

    #[test]
    fn a_master_that_starts_beside_its_agents_is_no_problem() {
        assert!(masterless("mars", MASTER - Duration::from_millis(1)).is_none());
        let fault = masterless("mars", MASTER).expect("a problem");
        assert_eq!(fault.code, "W-K3S-MASTER");
        assert!(fault.what.contains("the master mars is not reached"));
    }
}
