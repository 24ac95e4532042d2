//! Coordination of the masters of a highly available cluster: etcd's members (`etcd`) and restarts
//! (`restart_lock`). An agent's upgrade waits for the masters (`version_skew`).
//!
//! These decisions can cost the quorum, so they read from etcd and the API servers, and never from
//! the cache.

mod etcd;
mod masters;
pub(crate) mod restart_lock;
pub(crate) mod version_skew;

pub use self::etcd::{EtcdClient, EtcdMember};
pub use self::restart_lock::LockStatus;
pub use crate::controllers::former_masters::demotion_patch;
