//! Backs up and restores an application's Kubernetes objects.
//!
//! The leading master exports a namespace whenever its objects change, encrypts the export, and
//! stores it in the repositories of the namespace's volumes. A backup belongs to the export that was
//! current when it was captured, so volumes are backed up without a master as before.

mod addresses;
pub mod apply;
mod baseline;
mod bindings;
mod changes;
mod churn;
mod claim_safety;
mod clean;
mod cluster_scoped;
mod created;
pub mod discovery;
mod explicit;
mod export;
pub mod exporter;
pub mod file;
mod hash;
mod index;
mod labels;
pub mod live;
mod losses;
pub mod managers;
pub mod members;
mod preview;
mod references;
pub mod remote;
pub mod secrets;
mod suspension;
#[cfg(test)]
mod tests;

pub use self::created::CreatedObject;
pub use self::export::Export;
pub use self::labels::{LabelSelector, SelectorError};
pub use self::managers::Manager;
pub use self::members::Filter;
pub use self::preview::Preview;
