//! What one administrator may use through one gateway, so that nobody can lock out another.

use std::collections::BTreeMap;
use std::sync::Arc;

use hepto_base::name::NodeName;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::list::{Grant, GrantId, Scope};

/// With HTTP/1.1, every watch needs one.
const MAX_CONNECTIONS: usize = 64;
/// Each is a process on the master. More than one, because a dead connection lingers.
const MAX_PULLS: usize = 3;
/// Further connections reach a master only to be refused, since a gateway cannot respond inside TLS.
const MAX_REFUSED_CONNECTIONS: usize = 192;
/// Each has a connection to the API server.
pub const MAX_REQUESTS: usize = 512;
/// Of the requests that are being received or forwarded.
pub const MAX_BUFFERED_BYTES: usize = 64 << 20;

/// The capacity that remains.
pub struct Quota {
    pub max_connections: usize,
    connections: Arc<Semaphore>,
    refused_connections: Arc<Semaphore>,
    pub requests: Arc<Semaphore>,
    pub buffered_bytes: Semaphore,
}

/// One connection's place in a quota.
pub struct Slot {
    pub quota: Arc<Quota>,
    /// The connection only learns that the limit is reached.
    pub is_refused: bool,
    _permit: OwnedSemaphorePermit,
}

#[derive(Default)]
pub struct Limits(BTreeMap<(GrantId, NodeName), Arc<Quota>>);

impl Limits {
    pub fn acquire(&mut self, grant: &Grant, gateway: NodeName) -> Option<Slot> {
        let max_connections = match grant.scope {
            Scope::Backups => MAX_PULLS,
            _ => MAX_CONNECTIONS,
        };
        let quota = self.0.entry((grant.id, gateway)).or_insert_with(|| {
            Arc::new(Quota {
                max_connections,
                connections: Semaphore::new(max_connections).into(),
                refused_connections: Semaphore::new(MAX_REFUSED_CONNECTIONS).into(),
                requests: Semaphore::new(MAX_REQUESTS).into(),
                buffered_bytes: Semaphore::new(MAX_BUFFERED_BYTES),
            })
        });
        let permit = quota.connections.clone().try_acquire_owned().ok();
        let is_refused = permit.is_none();
        let refusal = || quota.refused_connections.clone().try_acquire_owned().ok();
        Some(Slot {
            quota: quota.clone(),
            is_refused,
            _permit: permit.or_else(refusal)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{grant, name};

    #[test]
    fn connections_beyond_the_limit_are_refused_and_then_dropped() {
        let mut limits = Limits::default();
        let vault = grant(1, Scope::Backups);
        let mut slots: Vec<_> =
            std::iter::from_fn(|| limits.acquire(&vault, name("mars"))).collect();
        assert_eq!(slots.len(), MAX_PULLS + MAX_REFUSED_CONNECTIONS);
        assert_eq!(
            slots.iter().filter(|slot| !slot.is_refused).count(),
            MAX_PULLS
        );
        assert!(!limits.acquire(&vault, name("venus")).unwrap().is_refused);
        let other = limits.acquire(&grant(2, Scope::Cluster), name("mars"));
        assert!(!other.unwrap().is_refused);
        slots.remove(0);
        assert!(!limits.acquire(&vault, name("mars")).unwrap().is_refused);
    }
}
