//! Whether a node can run an application's images without a registry.

use std::collections::BTreeSet;

use hepto_diagnostic::{Diagnostic, Text, diagnostic, text};

use super::placement::World;
use crate::model::image::{
    Image, ImageReport, Images, MAX_IMAGES, PullPolicy, Unavailable, Usage, revision,
};
use crate::model::{Assignment, Lifecycle};

fn recorded<'a>(world: World<'a>, application: &str) -> Option<&'a Images> {
    let images = &world.view.records.get(application)?.images;
    (!images.is_empty()).then_some(images)
}

/// Returns the node's report, unless that refers to another list.
fn report<'a>(world: World<'a>, application: &str, node: &str) -> Option<&'a ImageReport> {
    let report = world
        .peers
        .report(node)?
        .images
        .as_ref()?
        .get(application)?;
    (report.revision == revision(recorded(world, application)?)).then_some(report)
}

/// Returns the required images that the node lacks, or `None` if that is unknown.
fn missing<'a>(
    world: World<'a>,
    application: &str,
    node: &str,
) -> Option<Vec<(&'a String, &'a Image, &'a Unavailable)>> {
    let unavailable = &report(world, application, node)?.unavailable;
    let required = recorded(world, application)?
        .iter()
        .filter(|(_, image)| image.usage.is_required());
    Some(
        required
            .filter_map(|(name, image)| Some((name, image, unavailable.get(name)?)))
            .collect(),
    )
}

fn failure(reason: &Unavailable) -> Option<Text> {
    match reason {
        Unavailable::NoSpace => Some(text!(image_no_space)),
        Unavailable::Failed(error) => {
            let error = format!("{error:.400}").replace(char::is_control, " ");
            Some(text!(image_copy_failed, error))
        }
        _ => None,
    }
}

/// Returns whether the node is reachable, and serves the requests for images.
pub fn keeps_images(world: World, node: &str) -> bool {
    let report = world.peers.report(node);
    world.peers.is_reachable(node) && report.is_some_and(|report| report.images.is_some())
}

/// Returns the claims that are being backed up. The images of Kubernetes itself are not kept.
pub fn protected_volumes<'a>(world: World<'a>, application: &str) -> Vec<&'a Assignment> {
    if application.starts_with("kube-") {
        return Vec::new();
    }
    let record = world.view.records.get(application);
    let mut volumes: Vec<_> = record
        .into_iter()
        .flat_map(|record| record.assignments())
        .collect();
    volumes
        .retain(|volume| volume.lifecycle == Lifecycle::Bound && volume.volume.claim().is_some());
    volumes.retain(|volume| volume.interval.is_some() && !volume.backup_nodes.is_empty());
    volumes
}

/// Returns whether the node is known to have every image that the application runs.
pub fn has_all(world: World, application: &str, node: &str) -> bool {
    missing(world, application, node).is_some_and(|missing| missing.is_empty())
}

/// Returns whether the target of an operation is still copying or tagging the images.
pub fn is_preparing(world: World, application: &str, node: &str) -> bool {
    let is_tagged = report(world, application, node).is_some_and(|report| report.is_tagged);
    let mut missing = missing(world, application, node).into_iter().flatten();
    let is_copying = missing.any(|(_, _, reason)| *reason == Unavailable::Copying);
    recorded(world, application).is_some()
        && keeps_images(world, node)
        && (!is_tagged || is_copying)
}

/// Returns why the pods with claims cannot start on the node, even if their registries work.
pub fn obstacle(world: World, application: &str, node: &str) -> Option<Diagnostic> {
    let is_target = report(world, application, node)?.is_tagged;
    let mut missing = missing(world, application, node)?.into_iter();
    missing.find_map(
        |(image, Image { usage, policy, .. }, reason)| match reason {
            _ if *usage != Usage::Stateful => None,
            Unavailable::Architecture => {
                Some(diagnostic!(E_IMAGE_UNAVAILABLE::architecture, image, node))
            }
            // A node tries again, with a smaller reserve, when it becomes the target.
            _ if *policy == PullPolicy::Never && is_target => {
                let cause = failure(reason)?;
                Some(diagnostic!(
                    E_IMAGE_UNAVAILABLE::never_pulled,
                    image,
                    node,
                    cause
                ))
            }
            _ => None,
        },
    )
}

/// Returns why a failover would need a registry, or would run another image.
pub fn problems(world: World, application: &str) -> Vec<Diagnostic> {
    let volumes = protected_volumes(world, application);
    let mut problems = Vec::new();
    for node in volumes
        .iter()
        .flat_map(|volume| volume.participants())
        .collect::<BTreeSet<_>>()
    {
        if world.peers.is_reachable(node) && !keeps_images(world, node) {
            problems.push(diagnostic!(W_IMAGE_RECOVERY::old_node, application, node));
        } else if keeps_images(world, node)
            && volumes.iter().any(|volume| volume.is_backup_node(node))
        {
            problems.extend(node_problem(world, application, node));
        }
    }
    let images = if volumes.is_empty() {
        None
    } else {
        recorded(world, application)
    };
    let mut required = images
        .into_iter()
        .flatten()
        .filter(|(_, image)| image.usage.is_required());
    if required.clone().count() >= MAX_IMAGES {
        problems.push(diagnostic!(
            W_IMAGE_RECOVERY::too_many,
            application,
            limit = MAX_IMAGES
        ));
    }
    if let Some((image, _)) = required.find(|(_, image)| image.policy == PullPolicy::Always) {
        problems.push(diagnostic!(
            W_IMAGE_RECOVERY::always_pulled,
            application,
            image
        ));
    }
    problems
}

/// Returns only the worst problem, since one cause usually affects all images.
fn node_problem(world: World, application: &str, node: &str) -> Option<Diagnostic> {
    let copying = diagnostic!(W_IMAGE_RECOVERY::copying, application, node);
    let Some(missing) = missing(world, application, node) else {
        return recorded(world, application).map(|_| copying);
    };
    let (image, _, reason) = missing
        .into_iter()
        .max_by_key(|(_, _, reason)| failure(reason).is_some())?;
    Some(match (reason, failure(reason)) {
        (_, Some(cause)) => diagnostic!(W_IMAGE_MISSING, application, image, node, cause),
        (Unavailable::Architecture, _) => {
            diagnostic!(W_IMAGE_RECOVERY::architecture, application, image, node)
        }
        (Unavailable::TagConflict, _) => {
            diagnostic!(W_IMAGE_RECOVERY::other_image, application, image, node)
        }
        _ => copying,
    })
}
