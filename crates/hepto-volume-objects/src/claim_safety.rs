//! Finds the claims that Kubernetes would delete as a result of a restore. No I/O.

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_volume::object::{CLAIM, Object};
use serde_json::Value;

/// Returns whether the garbage collector could delete a claim together with `object`.
pub fn owns_claim(object: &Value, objects: &[Value]) -> bool {
    let mut owners = vec![&object["metadata"]["uid"]];
    let mut remaining: Vec<_> = objects.iter().collect();
    while let Some(uid) = owners.pop() {
        let is_dependent =
            |other: &mut &Value| other.owners().iter().any(|owner| owner["uid"] == *uid);
        for dependent in remaining.extract_if(.., is_dependent) {
            // A pod's claim is an ephemeral volume, which ends with it by design.
            match dependent.built_in_kind() {
                CLAIM => return true,
                "Pod" => {}
                _ => owners.push(&dependent["metadata"]["uid"]),
            }
        }
    }
    false
}

/// Fails if reverting a StatefulSet to `saved` would delete the claims of its newer replicas.
pub fn check_revert(saved: &Value, objects: &[Value]) -> Result<(), Diagnostic> {
    let policy = saved.text("/spec/persistentVolumeClaimRetentionPolicy/whenScaled");
    if saved.built_in_kind() != "StatefulSet" || policy != "Delete" {
        return Ok(());
    }
    let start = saved["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
    let kept = start..start.saturating_add(saved["spec"]["replicas"].as_u64().unwrap_or(1));
    let mut claims = Vec::new();
    for template in saved.items("/spec/volumeClaimTemplates") {
        let prefix = format!("{}-{}-", template.name(), saved.name());
        for claim in objects
            .iter()
            .filter(|object| object.built_in_kind() == CLAIM)
        {
            let ordinal = claim.name().strip_prefix(&prefix).map(str::parse::<u64>);
            if matches!(ordinal, Some(Ok(ordinal)) if !kept.contains(&ordinal)) {
                claims.push(claim.name());
            }
        }
    }
    if claims.is_empty() {
        return Ok(());
    }
    Err(diagnostic!(
        E_OBJECTS_REFUSED::deletes_claims,
        object = saved.title(),
        claims = claims.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(kind: &str, name: &str, owner: &str) -> Value {
        let metadata = json!({ "name": name, "uid": name, "ownerReferences": [{ "uid": owner }] });
        json!({ "apiVersion": "v1", "kind": kind, "metadata": metadata })
    }

    #[test]
    fn indirect_owner_of_a_claim_counts_unless_the_claim_is_ephemeral() {
        for (kind, expected) in [("StatefulSet", true), ("Pod", false)] {
            let objects = [
                object("ConfigMap", "root", "middle"),
                object(kind, "middle", "root"),
                object(CLAIM, "data", "middle"),
            ];
            assert_eq!(owns_claim(&objects[0], &objects), expected);
        }
    }

    #[test]
    fn revert_that_would_delete_the_claim_of_a_replica_is_refused() {
        let claims =
            ["data-db-0", "data-db-1", "data-db-other-2"].map(|name| object(CLAIM, name, ""));
        for (policy, replicas, is_allowed) in [
            ("Delete", 1, false),
            ("Delete", 2, true),
            ("Retain", 1, true),
        ] {
            let mut saved = object("StatefulSet", "db", "");
            saved["spec"] = json!({
                "replicas": replicas,
                "persistentVolumeClaimRetentionPolicy": { "whenScaled": policy },
                "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
            });
            assert_eq!(check_revert(&saved, &claims).is_ok(), is_allowed);
        }
    }
}
