//! Checks that the workloads of deleted claims can run where those come back.

use std::sync::Arc;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{Claim, Scheduler, Template};
use hepto_volume::command::Plan;
use hepto_volume::core::checks::{Group, Pods};
use hepto_volume::core::placement::World;
use hepto_volume::core::uncovered;
use hepto_volume::core::view::View;
use hepto_volume::model::OperationKind;
use hepto_volume::object::Object;
use hepto_volume_objects::Export;
use serde_json::Value;

/// Adds the workloads that a restore of `objects` creates.
fn with_exported(mut scheduler: Scheduler, application: &str, objects: &[Value]) -> Pods {
    let templates = Arc::make_mut(&mut scheduler.templates);
    templates.retain(|template| template.namespace == application);
    for object in objects {
        if let Some(new) =
            Template::parse(application, object.built_in_kind(), object.name(), object)
            && templates
                .iter()
                .all(|live| live.pod.workload != new.pod.workload)
        {
            templates.push(new);
        }
    }
    Pods {
        scheduler,
        ..Pods::default()
    }
}

/// Returns the view in which a deleted namespace has its annotations back, and the claims that name
/// a foreign PersistentVolume.
fn with_namespace(view: &View, application: &str, export: Option<&Export>) -> View {
    let mut cluster = view.cluster.as_ref().clone();
    if let Some(export) = export {
        let annotations = export.namespace["metadata"]["annotations"].clone();
        let annotations = serde_json::from_value(annotations).unwrap_or_default();
        cluster
            .namespaces
            .entry(application.into())
            .or_insert(annotations);
        for (uid, volume) in &cluster.foreign_volumes {
            let mut objects = export.objects.iter();
            if let Some(claim) =
                objects.find(|object| object.text("/spec/volumeName") == volume.name)
            {
                cluster.claims.entry(uid.clone()).or_insert_with(|| Claim {
                    namespace: application.into(),
                    name: claim.name().into(),
                    ..Claim::default()
                });
            }
        }
    }
    View::new(Arc::new(cluster))
}

/// Completes the plan's omissions. Nobody can correct a workload inside a backup, so an obstacle is
/// an error only if the target `is_requested`, and a claim's former node would do.
pub fn check(
    world: World,
    scheduler: Scheduler,
    export: Option<&Export>,
    is_requested: bool,
    plan: &mut Plan,
) -> Result<(), Diagnostic> {
    let OperationKind::RestoreClaims { nodes, .. } = &plan.kind else {
        return Ok(());
    };
    let application = &plan.application;
    let objects = export.map(|export| &export.objects[..]).unwrap_or_default();
    let pods = &with_exported(scheduler, application, objects);
    let view = &with_namespace(world.view, application, export);
    let world = World { view, ..world };
    plan.omissions.uncovered = uncovered::of_application(view, application, &[], &pods.scheduler);
    for assignment in world.view.assignments() {
        let Some(node) = nodes.get(&assignment.id()) else {
            continue;
        };
        let volumes = &[assignment];
        let group = Group { world, volumes };
        let Err(obstacle) = group
            .check_data(pods, node)
            .and(group.check_templates(pods, node))
        else {
            continue;
        };
        if is_requested
            && group
                .check_destination(group.primary(), pods, false)
                .is_ok()
        {
            let cause = obstacle.message();
            return Err(diagnostic!(
                E_VOLUME_REFUSED::only_former_node,
                cause,
                application
            ));
        }
        plan.omissions.obstacle.get_or_insert(obstacle);
    }
    Ok(())
}
