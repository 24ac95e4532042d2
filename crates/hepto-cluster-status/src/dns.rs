//! The cluster's DNS, which nearly every application needs.

use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};
use hepto_kube::runtime_error::{PullError, sanitize_name};
use serde_json::Value;

use crate::cause::containers;
use crate::object::{Key, identifier, text};

/// Returns the Deployment that k3s creates.
pub fn deployment() -> Key {
    Key {
        namespace: "kube-system".into(),
        kind: "Deployment".into(),
        name: "coredns".into(),
    }
}

/// Returns the problem of a DNS without any ready pod, if this pod of it cannot pull its image.
pub fn image_problem(pod: &Value) -> Option<Diagnostic> {
    let status = containers(pod).find(|status| {
        let reason = text(status, "/state/waiting/reason");
        matches!(reason, "ErrImagePull" | "ImagePullBackOff")
    })?;
    let image = sanitize_name(text(status, "/image"));
    let reason = PullError::parse(text(status, "/state/waiting/message")).text();
    let cause = text!(cause_image, image, reason);
    let node = identifier(text(pod, "/spec/nodeName"));
    Some(diagnostic!(W_WORKLOAD_DNS::image, cause, node))
}

/// Returns the problem of a DNS without any ready pod, for any other cause.
pub fn problem(cause: Text) -> Diagnostic {
    diagnostic!(W_WORKLOAD_DNS::other, cause)
}
