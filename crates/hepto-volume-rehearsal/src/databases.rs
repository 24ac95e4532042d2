//! Makes sure that a copy runs on all restored data, although no operator manages it.

use std::collections::BTreeSet;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::Workloads;
use hepto_volume::cloudnative_pg::{self, Instance, copy};
use hepto_volume::model::{Entry, ExpectedPods};
use hepto_volume::object::Object;
use hepto_volume_objects::members::{Graph, claim_title};
use serde_json::Value;

/// Replaces each restored database with a pod, and drops the claims of its instances.
pub fn substitute(objects: &[Value], restored: &[&Entry]) -> Result<Vec<Value>, Diagnostic> {
    let claims: Vec<_> = restored
        .iter()
        .filter_map(|entry| {
            Some((
                entry.assignment.volume.claim()?,
                Instance::of(&entry.template)?,
            ))
        })
        .collect();
    let mut result = Vec::new();
    let mut stand_ins = Vec::new();
    for object in objects
        .iter()
        .filter(|object| Instance::of_object(object).is_none())
    {
        if !cloudnative_pg::is_database(object) {
            result.push(object.clone());
            continue;
        }
        let database = object.name();
        if claims
            .iter()
            .all(|(_, instance)| instance.database != database)
        {
            return Err(diagnostic!(
                E_REHEARSAL_REFUSED::no_database_backup,
                database
            ));
        }
        let objects = copy::objects(object, &claims);
        stand_ins
            .extend(objects.ok_or_else(|| diagnostic!(E_REHEARSAL_REFUSED::no_image, database))?);
    }
    result.extend(stand_ins);
    Ok(result)
}

/// Fails if the original runs on a restored claim that no pod of the copy would use.
pub fn check_used(
    objects: &[Value],
    restored: &BTreeSet<&str>,
    expected: &ExpectedPods,
    original: &Workloads,
) -> Result<(), Diagnostic> {
    let graph = Graph::new(objects.iter());
    for pod in original.pods.iter().filter(|pod| pod.kind() != "Job") {
        let is_copied = expected.contains_key(&pod.workload)
            || expected.contains_key(&pod.workload.replace("Cluster/", "Pod/"));
        let mut claims = pod
            .claims
            .iter()
            .filter(|claim| restored.contains(claim.as_str()));
        let unused = claims.find(|claim| graph.users(&[claim_title(claim)].into()).is_empty());
        if !is_copied && let Some(claim) = unused {
            return Err(diagnostic!(
                E_REHEARSAL_REFUSED::operator,
                claim,
                workload = pod.workload
            ));
        }
    }
    Ok(())
}
