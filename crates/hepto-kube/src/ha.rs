//! Coordination of the masters of a highly available cluster: restarts (`restart_lock`), removal of
//! a master (`leaving`), and promotion of a joining one (`learner`). An agent's upgrade waits for
//! the masters (`version_skew`).
//!
//! These decisions can cost the quorum, so they read from the API servers and never from the cache.

pub(crate) mod learner;
pub(crate) mod leaving;
mod masters;
mod member;
mod offline;
pub(crate) mod restart_lock;
pub(crate) mod version_skew;

pub use self::leaving::{Datastore, LocalMember, Progress};
pub use self::offline::remove_offline_member;
pub use self::restart_lock::LockStatus;
