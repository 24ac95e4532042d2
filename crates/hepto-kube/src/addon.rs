//! Recognizes the objects that k3s deploys.

use kube::ResourceExt;

/// k3s sets this annotation to the name of the manifest (`deploy` in its pkg/deploy).
const ANNOTATION: &str = "objectset.rio.cattle.io/owner-name";

/// With `--disable=ADDON`, objects of the same names belong to the administrator.
pub fn is_from_k3s(object: &impl ResourceExt, addon: &str) -> bool {
    let owner = object.annotations().get(ANNOTATION);
    owner.is_some_and(|owner| owner == addon)
}
