//! The data that ingress nodes, masters and the `ingress` commands exchange through Kubernetes.

pub mod certificate_expiry;
pub mod chart;
pub mod node_status;
pub mod object_names;
pub mod setup;
pub mod site_hosts;
