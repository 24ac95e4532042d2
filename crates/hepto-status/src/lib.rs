//! What a node reports about itself: the data and the text of `status`, `peers` and `node list`, the
//! status [`page`], and the [`metrics`].
//!
//! `hepto-daemon` fills in the [`Status`], and serves the page and the metrics. Commands query it with
//! [`requests`], and derive [`volume_warnings`] from it. Only those two modules do I/O.

pub mod metrics;
pub mod page;
mod report;
pub mod requests;
pub mod volume_warnings;

pub use self::report::*;
pub use self::requests::{StatusClient, query_members, query_status};
