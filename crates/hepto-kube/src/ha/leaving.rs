//! Removal of a master that the config no longer lists. It counts towards etcd's quorum until it is
//! removed, so it stays a master until then:
//!
//! 1. All configured masters must be voters, and the rest must have a quorum without this one.
//! 2. Holding the [`RestartLock`], it requests its removal from k3s. k3s uses etcd's member API,
//!    which rejects a removal that would break the quorum.
//! 3. Another master confirms the removal. Only then does the node become an agent, and its data is
//!    moved aside.

use std::time::Duration;

use hepto_base::name::NodeName;
use hepto_diagnostic::{Diagnostic, Text, text};
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::masters::Masters;
use super::member::{
    ADDRESS_ANNOTATION, ETCD_LABEL, Member, NAME_ANNOTATION, REMOVE_ANNOTATION, REMOVED_ANNOTATION,
    has_removed_member,
};
use super::restart_lock::{LockStatus, RestartLock};
use crate::Error;
use crate::client::patch;
use crate::context::Context;
use crate::error::{CONFLICT, NOT_FOUND, tolerate};
use crate::node::CONTROL_PLANE_LABEL;
use crate::task::Updates;

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Older k3s versions also set this label on servers.
const MASTER_LABEL: &str = "node-role.kubernetes.io/master";

/// Progress of the removal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The node is still a master. Holds the precondition that it waits for.
    Waiting(Text),
    /// The node is no longer an etcd member.
    Left,
}

/// What the local etcd's files show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalMember {
    /// The member name, `<node>-<8 digits>`.
    pub name: String,
    /// The local etcd knows that this member was removed.
    pub is_removed: bool,
}

/// Access to the master's data on disk.
pub struct Datastore {
    /// Reads the state of the local member.
    pub member: Box<dyn Fn() -> LocalMember + Send + Sync>,
    /// Records durably that this master has left etcd.
    pub record_left: Box<dyn Fn() -> Result<(), Diagnostic> + Send + Sync>,
}

/// Leaves etcd as soon as that is safe.
pub async fn run(context: Context, datastore: Datastore, updates: Updates<Progress>) {
    let mut lock = RestartLock::new(context.clone());
    let leave = async {
        while let Err(precondition) = step(&context, &datastore, &mut lock).await {
            updates.send(Progress::Waiting(precondition));
            sleep(POLL_INTERVAL).await;
        }
    };
    let has_left = updates.until_cancelled(leave).await.is_some();
    // Release before reporting: the report causes the master's credentials to be moved aside.
    lock.release().await;
    if has_left {
        updates.send(Progress::Left);
    }
}

/// Performs the next possible step. Succeeds once this master has left.
///
/// # Errors
/// Returns the precondition that is not met yet.
async fn step(
    context: &Context,
    datastore: &Datastore,
    lock: &mut RestartLock,
) -> Result<(), Text> {
    let node = &context.target.node;
    let member = (datastore.member)();
    if confirm_removal(&lock.masters, node, &member).await? {
        let recorded = (datastore.record_left)();
        return recorded.map_err(|error| text!(k3s_leaving_disk_space, error = error.message()));
    }
    if member.is_removed {
        // After a cluster reset, the Node still shows the member until its removal is requested.
        if let Err(error) = request_removal(lock.masters.any_other(), node).await {
            tracing::debug!(%error, "cannot request the confirmation of the removal");
        }
        return Err(text!(k3s_leaving_confirmation));
    }
    if !lock.masters.is_local_serving().await {
        return Err(text!(k3s_leaving_own_k3s));
    }
    let others = lock.masters.list_others().await;
    let others = others.map_err(|error| text!(k3s_leaving_own_api, error))?;
    let staying: Vec<NodeName> = context.state.read(|state| {
        let masters = state.view.masters.iter();
        masters.map(|master| master.name.clone()).collect()
    });
    if let Some(obstacle) = obstacle(&others, &staying) {
        return Err(obstacle);
    }
    if let LockStatus::Waiting(condition) = lock.acquire().await {
        return Err(text!(k3s_leaving_lock, condition));
    }
    let requested = request_removal(lock.masters.any(), node).await;
    requested.map_err(|error| text!(k3s_leaving_own_api, error))?;
    Err(text!(k3s_leaving_removal))
}

async fn request_removal(client: Client, node: &str) -> Result<(), Error> {
    let request = json!({ "metadata": { "annotations": { REMOVE_ANNOTATION: "true" } } });
    let requested = patch(&Api::<Node>::all(client), node, &request).await;
    tolerate(&[NOT_FOUND, CONFLICT], requested)?;
    Ok(())
}

/// Returns whether another master confirms that this one has left etcd. If so, clears k3s's labels
/// and annotations on the Node, which would block a later removal.
async fn confirm_removal(
    masters: &Masters,
    node: &str,
    member: &LocalMember,
) -> Result<bool, Text> {
    let nodes = Api::<Node>::all(masters.any_other());
    match nodes.get_opt(node).await {
        Ok(Some(node)) if has_removed_member(&node, &member.name, member.is_removed) => {}
        Ok(None) if member.is_removed => return Ok(true),
        _ => return Ok(false),
    }
    let patched = patch(&nodes, node, &demotion_patch()).await;
    tolerate(&[NOT_FOUND], patched).map_err(|error| text!(k3s_leaving_other_api, error))?;
    Ok(true)
}

/// Returns the unmet precondition, phrased to follow "waits for". `others` are the masters except
/// the leaving one.
fn obstacle(others: &[Member], staying: &[NodeName]) -> Option<Text> {
    let mut missing = staying.to_vec();
    for voter in others.iter().filter(|other| other.is_voter) {
        missing.retain(|name| **name != voter.name);
    }
    if !missing.is_empty() {
        return Some(text!(k3s_leaving_new_masters, masters = missing.join(", ")));
    }
    let votes = others.iter().filter(|other| other.is_voter).count();
    let non_voters = others.iter().filter(|other| !other.is_voter);
    let non_voters: Vec<&str> = non_voters.map(|other| other.name.as_str()).collect();
    (votes * 2 <= others.len()).then(|| text!(k3s_leaving_quorum, masters = non_voters.join(", ")))
}

/// Returns a patch that removes all traces of the master role from a Node.
fn demotion_patch() -> Value {
    json!({ "metadata": {
        "labels": { ETCD_LABEL: null, CONTROL_PLANE_LABEL: null, MASTER_LABEL: null },
        "annotations": { NAME_ANNOTATION: null, ADDRESS_ANNOTATION: null, REMOVE_ANNOTATION: null, REMOVED_ANNOTATION: null },
    } })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fixture::name;

    fn members(all: &[(&str, bool)]) -> Vec<Member> {
        let member = |(name, is_voter): &(&str, bool)| Member {
            name: (*name).into(),
            api: None,
            is_voter: *is_voter,
        };
        all.iter().map(member).collect()
    }

    #[test]
    fn leaving_waits_for_all_configured_masters() {
        let staying = ["mars", "venus", "ceres"].map(name);
        let obstacle_with = |others: &[(&str, bool)]| obstacle(&members(others), &staying);
        let message = obstacle_with(&[("mars", true), ("venus", true)]).expect("ceres is missing");
        assert_eq!(message, text!(k3s_leaving_new_masters, masters = "ceres"));
        let joins = [("mars", true), ("venus", true), ("ceres", false)];
        assert!(obstacle_with(&joins).is_some());
        let all = [("mars", true), ("venus", true), ("ceres", true)];
        assert_eq!(obstacle_with(&all), None);
    }

    #[test]
    fn leaving_preserves_quorum() {
        let staying = [name("mars")];
        let obstacle_with = |others: &[(&str, bool)]| obstacle(&members(others), &staying);
        assert_eq!(obstacle_with(&[("mars", true)]), None);
        assert_eq!(obstacle_with(&[("mars", true), ("venus", true)]), None);
        let message =
            obstacle_with(&[("mars", true), ("venus", false)]).expect("one of two is no quorum");
        assert_eq!(message, text!(k3s_leaving_quorum, masters = "venus"));
    }
}
