//! Publishing websites: the cluster's ingress setup, and the `ingress` commands.
//!
//! [`Admin`] stores the [`Setup`] in a Secret and creates the objects that it implies. An ingress
//! node labels its Node and publishes a [`NodeStatus`] there. If the setup approves the node, the
//! leader sets [`APPROVED_LABEL`], lets it read the Secret, and lists its addresses in the Services
//! (`controllers/ingress_*.rs`).

mod admin;
mod approval;
pub(crate) mod certificates;
mod charts;
mod detect;
pub(crate) mod failure_policy;
pub(crate) mod helm;
mod install;
pub(crate) mod installed;
pub(crate) mod issuance;
pub(crate) mod manifests;
pub(crate) mod responder;

pub use self::admin::{Admin, Overview};
pub use self::approval::ApprovalChange;
pub use self::install::Pending;
pub use self::installed::InstalledChart;
pub use crate::ingress_objects::certificate::{
    CertificateState, Failure, HostCertificate, Issuance,
};
pub use crate::ingress_objects::chart::Chart;
pub use crate::ingress_objects::names::{APPROVED_LABEL, ISSUER, NODE_LABEL, RESPONDER_PORT};
pub use crate::ingress_objects::node_status::{
    ACTIVE, FamilyStatus, IngressNode, NodeStatus, Problem, REACHABLE, UNCHECKED,
};
pub use crate::ingress_objects::setup::{
    Acme, Approvals, Delivery, Dns, Settings, Setup, Token, check_path, parse_check_response,
};
