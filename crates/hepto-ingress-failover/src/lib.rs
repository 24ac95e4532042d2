//! Checks ingress nodes from outside, and keeps DNS names pointing to a healthy one.
//!
//! [`Ingress`] runs on each ingress node, and [`Checker`] on every node. Both are pure state
//! machines: the caller supplies the time, delivers [`Message`]s over the overlay and performs the
//! [`Action`]s. Only [`http`] does I/O. Nothing here needs a master.
//!
//! All times are seconds on a clock that never goes back, also across restarts. Clocks of different
//! nodes are never compared.

mod checker;
mod diagnosis;
mod failover;
mod health;
pub mod http;
mod ingress;
mod member;
mod message;
mod names;
mod peers;
mod reachability;
mod round;
#[cfg(test)]
mod simulation;

pub use checker::{Admission, Checker};
pub use diagnosis::{DnsRole, FamilyReport, FamilyState, NameReport};
pub use ingress::{Action, Ingress, Inputs, Setup, State};
pub use member::Member;
pub use message::{Announcement, CheckResult, MAX_MESSAGE_BYTES, Message};
pub use names::Lookup;
