//! Checks that the workloads of deleted claims can run where those come back.

use std::collections::BTreeMap;

use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{Scheduler, Template};
use hepto_volume::core::checks::{Group, Pods};
use hepto_volume::core::placement::World;
use hepto_volume::model::VolumeId;
use hepto_volume::object::Object;
use serde_json::Value;

/// Adds the workloads that a restore of `objects` creates.
pub fn with_exported(mut scheduler: Scheduler, application: &str, objects: &[Value]) -> Pods {
    let templates = &mut scheduler.templates;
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

/// Returns an obstacle on the claims' `nodes`. Nobody can correct a workload inside a backup, so
/// that is an error only if the nodes `are_requested`, and a claim's former node would do.
pub fn check(
    world: World,
    nodes: &BTreeMap<VolumeId, String>,
    are_requested: bool,
    pods: &Pods,
) -> Result<Option<Diagnostic>, Diagnostic> {
    let mut first = None;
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
        if are_requested
            && group
                .check_destination(group.primary(), pods, false)
                .is_ok()
        {
            let application = assignment.volume.application();
            let cause = obstacle.message();
            return Err(diagnostic!(
                E_VOLUME_REFUSED::only_former_node,
                cause,
                application
            ));
        }
        first.get_or_insert(obstacle);
    }
    Ok(first)
}
