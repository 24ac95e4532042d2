//! Backs up and restores an application's Kubernetes objects.
//!
//! The leading master exports a namespace whenever its objects change, encrypts the export, and
//! stores it in the repositories of the namespace's volumes. A backup belongs to the export that was
//! current when it was captured, so volumes are backed up without a master as before.

pub(crate) mod apply;
mod changes;
mod churn;
mod clean;
mod cluster_scoped;
pub(crate) mod discovery;
mod export;
pub(crate) mod exporter;
pub(crate) mod file;
mod labels;
pub(crate) mod live;
pub(crate) mod managers;
pub(crate) mod members;
mod preview;
mod references;
pub(crate) mod remote;
pub(crate) mod secrets;
mod suspension;
#[cfg(test)]
mod tests;

pub use self::export::Export;
pub use self::labels::{LabelSelector, SelectorError};
pub use self::managers::Manager;
pub use self::members::Filter;
pub use self::preview::Preview;
