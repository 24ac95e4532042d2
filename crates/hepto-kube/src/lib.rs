//! The node's Kubernetes client and controllers.
//!
//! [`Kube`] runs on a runtime in the node's network namespace. The caller publishes a [`MeshView`]
//! and the [`K3sState`], and reads a [`Report`]. It keeps one connection to an API server
//! (`api_server_selection`), one cache of Nodes (`node_cache`), and runs each job in `controllers` as a reconciler.
//! On masters, `election` decides who runs the cluster-wide ones, and periodic reads use the [`Cache`].
//!
//! Jobs with a beginning and an end, such as a [`drain`] or the masters' restart lock ([`ha`]), are
//! [`Task`]s on the same runtime. Commands that run in another process use [`blocking`].
//! The volume controller and its commands use [`storage`], and all untyped requests go through
//! [`JsonClient`]. Other crates add reconcilers through
//! [`feature`].
//!
//! Start reading in `handle.rs`, then `state.rs` and `reconciler.rs`.

mod addon;
mod api_server_selection;
mod backoff;
mod backup_offer;
pub mod blocking;
mod cache;
mod client;
mod context;
mod controllers;
pub mod drain;
mod election;
mod error;
pub mod feature;
pub mod field;
pub mod ha;
mod handle;
pub mod ingress_names;
mod input;
mod json;
mod lease;
mod node;
mod node_cache;
pub mod node_local_volumes;
mod pod;
mod pod_cidr;
pub mod pod_volumes;
pub mod rbac;
mod ready;
mod reconciler;
mod report;
pub mod routes;
pub mod runtime_error;
mod spawner;
mod startup_heartbeat;
mod state;
pub mod storage;
mod task;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod x509;

pub use self::cache::Cache;
pub use self::error::Error;
pub use self::handle::{Enter, Kube};
pub use self::input::{Credentials, Home, K3sState, Master, MeshView, PathMetrics, Role, Target};
pub use self::json::{Applied, JsonClient, ObjectVersion};
pub use self::ready::Ready;
pub use self::report::{Registration, Report};
pub use self::task::Task;
