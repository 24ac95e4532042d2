//! The pod CIDRs of this node. They are immutable in a Node, but the Node can be replaced.

use serde_json::json;

use crate::Error;
use crate::context::Context;
use crate::state::State;

/// flannel writes this at each start, if it is missing.
const BACKEND_ANNOTATION: &str = "flannel.alpha.coreos.com/backend-type";

/// Returns them, separated by commas, if they are assigned and known.
pub fn assigned(state: &State) -> Option<String> {
    let cidrs = state.own_node()?.spec.as_ref()?.pod_cidrs.as_ref()?;
    Some(cidrs.join(","))
}

/// Other nodes see a rolled-back Node as an update, which their flannel ignores unless one of its
/// annotations has changed (`handleUpdateLeaseEvent` in its pkg/subnet/kube).
pub async fn invalidate_routes(context: &Context) -> Result<(), Error> {
    let patch = json!({ "metadata": { "annotations": { BACKEND_ANNOTATION: null } } });
    context.patch_node(&context.target.node, &patch).await?;
    Ok(())
}
