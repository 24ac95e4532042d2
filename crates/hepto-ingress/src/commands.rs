//! The logic and the output of `ingress enable`, `ingress disable` and `ingress status`.

mod admin;
mod approval;
mod report;
mod setup_change;
pub mod update_url;

pub use self::admin::{Admin, Overview, with_timeout};
pub use self::approval::ApprovalChange;
pub use self::report::IngressReport;
pub use self::setup_change::{Server, SetupChange};
pub use crate::cluster::install::Pending;
