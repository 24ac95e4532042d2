//! What a restored database needs: its instances, and a server that can open its files.

use std::collections::BTreeSet;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{Claim, Storage};
use hepto_volume::cloudnative_pg::requests::cluster_path;
use hepto_volume::cloudnative_pg::revert::major_version;
use hepto_volume::cloudnative_pg::{Instance, desired_instances, is_database};
use hepto_volume::command::takeover::is_recent_orphan;
use hepto_volume::command::takeover::operators::Restored;
use hepto_volume::command::{Plan, check_format_4};
use hepto_volume::core::placement::World;
use hepto_volume::core::view::View;
use hepto_volume::model::{OperationKind, RestorePoints, VolumeId};
use hepto_volume::object::Object;
use hepto_volume::object_rules::Rules;
use hepto_volume_objects::Export;

use crate::api_error;

/// Returns the Ready instances that a database must have after the restore of this deleted claim.
pub fn restored_instances(
    view: &View,
    export: Option<&Export>,
    rules: Rules,
    volume: VolumeId,
) -> Option<(String, usize)> {
    let entry = view
        .records
        .values()
        .find_map(|record| record.volumes.get(&volume))?;
    let instance = Instance::of(&entry.template)?;
    let mut objects = export.iter().flat_map(|export| &export.objects);
    let database = objects.find(|object| is_database(object) && object.name() == instance.database);
    let count = database
        .filter(|object| rules.includes(object))
        .map_or(0, desired_instances);
    Some((instance.workload(), count.min(view.usable_homes())))
}

/// Returns whether the `Cluster` is hibernated or gone.
async fn is_stopped(storage: &Storage, namespace: &str, name: &str) -> Result<bool, Diagnostic> {
    let database = storage
        .json
        .get(&cluster_path(namespace, name))
        .await
        .map_err(api_error)?;
    Ok(database.is_none_or(|database| desired_instances(&database) == 0))
}

/// Makes a failover wait for an instance of each database, whose pod may have gone with its Node.
pub async fn expect_instances(
    storage: &Storage,
    world: World<'_>,
    plan: &mut Plan,
) -> Result<(), Diagnostic> {
    if !matches!(plan.kind, OperationKind::Failover { .. }) || check_format_4(world).is_err() {
        return Ok(());
    }
    for id in world.view.claims.keys() {
        if let Some(member) = world.view.member(*id)
            && plan.volumes.contains(&member.name())
        {
            let is_stopped =
                is_stopped(storage, &plan.application, member.instance.database).await?;
            plan.instances
                .insert(member.instance.workload(), usize::from(!is_stopped));
        }
    }
    Ok(())
}

/// Returns a claim of a restored application whose operator has not started a pod yet.
pub async fn unused_claim<'a>(
    storage: &Storage,
    world: World<'a>,
    application: &str,
) -> Result<Option<&'a Claim>, Diagnostic> {
    let view = world.view;
    let Some(record) = view.records.get(application) else {
        return Ok(None);
    };
    let mut claims = Vec::new();
    let mut stopped_databases = BTreeSet::new();
    for (id, claim) in &view.claims {
        // The takeover reports these as offline or lost.
        let is_offline = view
            .attached_to(*id)
            .is_some_and(|node| world.peers.is_failing(node));
        if claim.namespace != application || is_offline || view.is_excluded(*id) {
            continue;
        }
        claims.push(claim);
        if let Some(instance) = Instance::of(&claim.template)
            && is_stopped(storage, application, instance.database).await?
        {
            stopped_databases.insert(instance.database);
        }
    }
    let workloads = storage
        .cached_workloads(application)
        .await
        .map_err(api_error)?;
    let restored = Restored {
        workloads: &workloads,
        stopped_databases,
        is_recreated: record
            .volumes
            .values()
            .any(|entry| is_recent_orphan(world, entry)),
    };
    Ok(restored.unused_claim(&claims))
}

/// Fails if an existing `Cluster` would get the files of another major version of PostgreSQL.
pub async fn check_major_versions(
    storage: &Storage,
    view: &View,
    export: &Export,
    points: &RestorePoints,
) -> Result<(), Diagnostic> {
    for (id, point) in points {
        let Some(member) = view.member(*id) else {
            continue;
        };
        let namespace = &member.claim.namespace;
        let database = member.instance.database;
        let mut objects = export.objects.iter();
        let saved = objects.find(|object| is_database(object) && object.name() == database);
        let current = storage
            .json
            .get(&cluster_path(namespace, database))
            .await
            .map_err(api_error)?;
        if let Some(saved) = saved.and_then(major_version)
            && let Some(current) = current.as_ref().and_then(major_version)
            && saved != current
        {
            let snapshot = format!("{:.8}", point.snapshot);
            return Err(diagnostic!(
                E_VOLUME_REFUSED::major_version,
                namespace,
                database,
                saved,
                current,
                snapshot
            ));
        }
    }
    Ok(())
}
