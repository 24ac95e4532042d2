//! What the tasks that run beside the leading master's controller may use.

use std::cell::RefCell;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hepto_kube::storage::Storage;
use hepto_rpc::Members;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::core::controller::Controller;
use crate::core::placement::World;
use crate::core::view::View;
use crate::keys::Keys;
use crate::system::now;

/// How long one application's work may delay that of another.
const MAX_SLOT_TIME: Duration = Duration::from_secs(1);

/// One term as the leader. A task shares the controller's thread, so it must not block.
#[derive(Clone, Copy)]
pub struct Leader<'a> {
    /// The Kubernetes client.
    pub storage: &'a Storage,
    /// For requests to the nodes.
    pub members: &'a Members,
    /// Derived from the cluster key.
    pub keys: &'a Keys,
    /// The controller. Do not hold it across an `await`.
    pub core: &'a RefCell<Controller>,
    /// The current view; see [`Leader::view`].
    pub view: &'a RefCell<Arc<View>>,
}

impl Leader<'_> {
    /// Returns the current view, without a request.
    pub fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    /// Reads the view and the nodes' last reports.
    pub fn with_world<T>(&self, read: impl FnOnce(World) -> T) -> T {
        read(World {
            view: &self.view(),
            peers: &self.core.borrow().peers,
            now: now(),
        })
    }
}

/// Runs `work` once a slot is free. Slow work gives up its slot, and continues.
pub async fn with_slot<T>(slots: &Semaphore, work: impl Future<Output = T>) -> T {
    let slot = slots.acquire().await;
    let mut work = pin!(work);
    if let Ok(result) = timeout(MAX_SLOT_TIME, &mut work).await {
        return result;
    }
    drop(slot);
    work.await
}
