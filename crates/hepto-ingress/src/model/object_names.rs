//! The names of the objects that `ingress enable` creates. Installed clusters depend on them.

pub use hepto_kube::ingress_names::{APPROVED_LABEL, CHECK, NAMESPACE, STATUS_ANNOTATION};

/// The Secret with the setup, and the Role and RoleBinding for reading it, in `kube-system`.
pub const SETUP: &str = "hepto-ingress";
/// Traefik's HelmChart, DaemonSet, IngressClass, GatewayClass and Gateway, and the Service whose status it publishes.
pub const TRAEFIK: &str = "hepto-traefik";
/// cert-manager's HelmChart, and the prefix of its Deployments.
pub const CERT_MANAGER: &str = "hepto-cert-manager";
/// The ClusterIssuer.
pub const ISSUER: &str = "hepto-acme";
/// The owner of the nodes' hairpin Services. Earlier releases use it in their place.
pub const HAIRPIN: &str = "hepto-ingress-hairpin";

/// Set to `true` by a node on its own Node when its owner opts in. It grants nothing.
pub const NODE_LABEL: &str = "hepto-node/ingress";
/// Set by the leader on each of Traefik's pods: the name of its node.
pub const HAIRPIN_NODE_LABEL: &str = "hepto-node/ingress-node";
/// Set by the leader on each Node that may read the setup. It changes with the Secret.
pub const REVISION_ANNOTATION: &str = "hepto-node/ingress-revision";
/// Set by the leader on the same Nodes: the host names of all sites, separated by commas.
pub const HOSTS_ANNOTATION: &str = "hepto-node/ingress-hosts";

/// The TCP port of the check route's backend on an ingress node.
pub const RESPONDER_PORT: u16 = 7955;
