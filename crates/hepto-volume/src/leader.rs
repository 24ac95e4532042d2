//! What the tasks that run beside the leading master's controller may use.

use std::cell::RefCell;
use std::sync::Arc;

use hepto_kube::storage::Storage;
use hepto_rpc::Members;

use crate::core::controller::Controller;
use crate::core::placement::World;
use crate::core::view::View;
use crate::keys::Keys;
use crate::system::now;

/// One term as the leader. A task shares the controller's thread, so it must not block.
#[derive(Clone, Copy)]
pub struct Leader<'a> {
    pub storage: &'a Storage,
    pub members: &'a Members,
    pub keys: &'a Keys,
    pub core: &'a RefCell<Controller>,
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
