//! The files of a master that a snapshot contains.

/// The parts of `<storage>/<node>` that are archived, besides the datastore. k3s regenerates the
/// rest: the API server and kubelet certificates are issued by the CAs in `tls`, the keys for
/// encrypted Secrets are in `cred`, and `etc-rancher` has the node password, the tokens and the
/// bootstrap settings.
pub const INCLUDED_PATHS: [&str; 14] = [
    "cluster",
    // Records who drained the node. Without it, the stop before a move would leave it cordoned
    // forever.
    "drained",
    "identity",
    // The version that `cluster upgrade` installed. An older k3s may not open the datastore.
    "k3s-version.json",
    hepto_config::master_state::FILE,
    "mesh/book",
    "notify.json",
    "etc-rancher",
    "rancher/server/token",
    "rancher/server/agent-token",
    "rancher/server/node-token",
    "rancher/server/tls",
    "rancher/server/cred",
    // Manifests that the operator added for k3s to deploy.
    "rancher/server/manifests",
];
