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
mod discovery;
mod export;
pub(crate) mod exporter;
pub(crate) mod file;
mod live;
pub(crate) mod object;
mod preview;
pub(crate) mod remote;
#[cfg(test)]
mod tests;

pub use self::export::Export;
pub use self::preview::Preview;
