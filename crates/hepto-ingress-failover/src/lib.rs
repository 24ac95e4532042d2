//! Checks ingress nodes from outside, and keeps DNS names pointing to a healthy one.
//!
//! [`Ingress`] runs on each ingress node, and [`Checker`] on every node. Both are pure state
//! machines: the caller supplies the time, delivers [`Message`]s over the overlay and performs the
//! [`Action`]s. Nothing here does I/O or needs a master.
//!
//! All times are on a clock that never goes back, also across restarts. Clocks of different
//! nodes are never compared.

mod announcements;
mod check_admission;
mod check_round;
mod checker_selection;
mod diagnosis;
mod dns_records;
mod failover;
mod health;
mod ingress;
mod message;
mod reachability;
#[cfg(test)]
mod simulation;
mod status;

pub use check_admission::{Admission, Checker};
pub use checker_selection::Member;
pub use dns_records::Lookup;
pub use ingress::{Action, Ingress, Inputs, Setup, State};
pub use message::{Announcement, CheckRequest, CheckResponse, CheckResult, Message, is_check_id};
pub use status::{DnsNameStatus, DnsRole, FamilyState, ReachabilityStatus};
