//! etcd's member list on a master: from the running etcd, or from its database.

use std::path::Path;

use hepto_kube::ha::{EtcdClient, EtcdMember};

use crate::api_target::{ETCD_GATEWAY, etcd_credentials};
use crate::bolt::Database;
use crate::{cluster_reset, etcd_version, ha};

/// Returns a client for the etcd of the master in `<storage>/<node>`. Call it inside a runtime in
/// the node's network namespace.
pub fn client(directory: &Path) -> EtcdClient {
    EtcdClient::new(ETCD_GATEWAY, etcd_credentials(directory))
}

/// Returns the members as the local one has last stored them, which needs neither a quorum nor a
/// running k3s. Empty if there is no etcd, or its database is unreadable.
pub fn stored(directory: &Path) -> Vec<EtcdMember> {
    if !ha::has_etcd(directory) {
        return Vec::new();
    }
    let database = Database::open(&etcd_version::database(directory));
    let entries = database.map(|database| database.list(&["members"]));
    let members = entries.into_iter().flatten();
    let members = members.map(|entry| serde_json::from_slice(&entry.value).ok());
    members.collect::<Option<_>>().unwrap_or_default()
}

/// Whether this master has no etcd, or one that knows that it is only a learner or was removed.
pub fn lacks_vote(directory: &Path, node: &str) -> bool {
    if !ha::has_etcd(directory) {
        return !cluster_reset::is_requested(directory);
    }
    let members = stored(directory);
    let is_own_vote = |member: &EtcdMember| member.node() == Some(node) && !member.is_learner;
    ha::is_removed(directory)
        || ha::is_blank(directory)
        || !members.is_empty() && !members.iter().any(is_own_vote)
}
