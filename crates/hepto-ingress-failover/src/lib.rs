//! Checks ingress nodes from outside, and keeps DNS names pointing to a healthy one.
//!
//! [`Ingress`] runs on each ingress node, and [`Checker`] on every node. Both are pure state
//! machines: the caller supplies the time, delivers [`Message`]s over the overlay and performs the
//! [`Action`]s. Nothing here does I/O or needs a master.
//!
//! All times are seconds on a clock that never goes back, also across restarts. Clocks of different
//! nodes are never compared.

mod checker;
mod diagnosis;
mod failover;
mod health;
mod ingress;
mod member;
mod message;
mod names;
mod peers;
mod reachability;
mod round;
#[cfg(test)]
mod simulation;
mod status;

pub use checker::{Admission, Checker};
pub use ingress::{Action, Ingress, Inputs, Setup, State};
pub use member::Member;
pub use message::{Announcement, CheckRequest, CheckResponse, CheckResult, Message, is_check_id};
pub use names::Lookup;
pub use status::{DnsNameStatus, DnsRole, FamilyState, ReachabilityStatus};
