//! What a feature in another crate needs to run its own reconcilers.
//!
//! It implements [`Reconciler`] for each, and joins their [`run`] futures in the function that it
//! passes to [`Kube::start_feature`](crate::Kube::start_feature). They share the client, the cache
//! of Nodes and the election with all others. The feature's own data is in [`State::feature`].

pub use crate::client::{Body, Https, Transport, full_body};
pub use crate::client::{FIELD_MANAGER, SYSTEM_NAMESPACE, delete_params, local_client};
pub use crate::context::{Change, Context};
pub use crate::error::{CONFLICT, NOT_FOUND, TOO_MANY_REQUESTS, tolerate};
pub use crate::node::{CONTROL_PLANE_LABEL, ETCD_LABEL, NodeExt};
pub use crate::pod::has_finished;
pub use crate::reconciler::{Outcome, Reconciler, Requeue, run};
pub use crate::state::{SharedState, State};
