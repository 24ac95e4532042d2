//! Backs up and restores an application's Kubernetes objects.
//!
//! The leading master exports a namespace whenever its objects change, encrypts the export, and
//! stores it in the repositories of the namespace's volumes. A backup belongs to the export that was
//! current when it was captured, so volumes are backed up without a master as before.

pub(crate) mod apply;
mod changes;
mod churn;
mod clean;
mod discovery;
mod export;
pub(crate) mod exporter;
pub(crate) mod file;
pub(crate) mod object;
pub(crate) mod remote;
#[cfg(test)]
mod tests;

pub use self::apply::Preview;
pub use self::export::Export;
