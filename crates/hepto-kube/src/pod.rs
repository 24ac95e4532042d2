//! Accessors for the optional fields of a `Pod`.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::EvictParams;

use crate::client::delete_params;

/// Returns `namespace/name`.
pub fn qualified_name(pod: &Pod) -> String {
    format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any())
}

/// Returns whether all containers have exited for good.
pub fn has_finished(pod: &Pod) -> bool {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// Returns the field selector for the pods of a node. It is the only one that a kubelet may use.
pub fn on_node(node: &str) -> String {
    format!("spec.nodeName={node}")
}

/// Like [`delete_params`], for an eviction.
pub fn evict_params(uid: Option<String>) -> EvictParams {
    EvictParams {
        delete_options: Some(delete_params(uid)),
        ..EvictParams::default()
    }
}
