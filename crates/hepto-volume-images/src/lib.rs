//! Keeps each application's images on its backup nodes, so that a failover needs no registry.
//!
//! The leading master records the names and digests, and sends each node its lists (`distributor`).
//! The node copies the images into its containerd, and pins them under private names (`keeper`).
//! An image gets its tag only where the application runs, and never replaces an existing tag:
//! otherwise a primary could choose the code that other applications run on its backup nodes.

pub mod blobs;
pub mod containerd;
mod distributor;
mod inventory;
pub mod keeper;
pub mod plan;
pub mod requests;
mod resolver;
#[cfg(test)]
mod tests;
pub mod transfer;

pub use self::distributor::run;
