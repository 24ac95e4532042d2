//! The names by which the cluster's status finds the objects of `hepto-ingress`. Installed
//! clusters depend on them.

/// The namespace of Traefik, cert-manager and the check route.
pub const NAMESPACE: &str = "hepto-ingress";
/// The Ingress, Service and EndpointSlice of the check route.
pub const CHECK: &str = "hepto-ingress-check";
/// Set to `true` by the leader on each Node that has opted in and is approved. The NodeRestriction
/// admission plugin keeps kubelets from setting a label with this prefix.
pub const APPROVED_LABEL: &str = "node-restriction.kubernetes.io/hepto-ingress";
/// Set by an ingress node on its own Node: its status as JSON.
pub const STATUS_ANNOTATION: &str = "hepto-node/ingress-status";
