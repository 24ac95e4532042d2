//! Finds the Secrets that were generated again together with recreated claims. A chart or an
//! operator picks a new password then, which does not open the earlier data.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use hepto_base::Timestamp;
use hepto_volume::object::Object;
use serde_json::Value;

use crate::export::Export;
use crate::live::Live;
use crate::members::Graph;

/// Returns the existing Secrets that the workloads of `claims` use, and that are newer than the
/// export of this `time` and differ from it.
pub fn regenerated<'a>(
    graph: &Graph,
    claims: &BTreeSet<String>,
    export: &Export,
    time: Timestamp,
    live: &'a Live,
) -> Vec<&'a Value> {
    let used = graph.dependencies(&graph.users(claims));
    let is_recreated = |secret: &Value| {
        let created = humantime::parse_rfc3339(secret.text("/metadata/creationTimestamp"));
        created.is_ok_and(|created| created > UNIX_EPOCH + Duration::from_secs(time.0))
    };
    let secrets = export.objects.iter().filter(|saved| {
        // Certificates and tokens are not tied to the data.
        let has_password = matches!(
            saved.text("/type"),
            "" | "Opaque" | "kubernetes.io/basic-auth"
        );
        saved.built_in_kind() == "Secret" && has_password && used.contains(&saved.title())
    });
    let changed = secrets.filter_map(|saved| {
        live.find(saved)
            .filter(|object| object["data"] != saved["data"])
    });
    changed.filter(|secret| is_recreated(secret)).collect()
}
