//! Checks a command, and works out what it would do.

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::omissions::Omissions;
use super::selection::select;
use super::{Command, OtherVolume, Plan, databases};
use crate::core::checks::{Group, Pods};
use crate::core::objects::old_master;
use crate::core::placement::World;
use crate::core::{architecture, exclusions, readiness, replicas};
use crate::model::{Lifecycle, OperationKind, RestorePoints};

/// A master of an earlier release would leave an operation in a later format waiting.
pub fn check_masters(world: World) -> Result<(), Diagnostic> {
    old_master(world).map_or(Ok(()), |node| {
        Err(diagnostic!(E_VOLUME_REFUSED::old_master, node))
    })
}

/// Like [`check_masters`], for what a master of format 3 would get wrong.
pub fn check_format_4(world: World) -> Result<(), Diagnostic> {
    let mut nodes = world.view.cluster.nodes.iter();
    match nodes.find(|(name, node)| node.is_master && world.peers.precedes_format_4(name)) {
        Some((node, _)) => Err(diagnostic!(E_VOLUME_REFUSED::old_node, node)),
        None => Ok(()),
    }
}

/// Checks a command, and returns its plan. `pods` are those of the namespace.
pub fn plan(world: World, command: &Command, pods: &Pods) -> Result<Plan, Diagnostic> {
    let volumes = &select(world, command)?;
    let group = Group { world, volumes };
    plan_operation(group, operation_kind(group, command)?, pods)
}

/// Like [`plan`], for volumes that are already selected.
pub(super) fn plan_operation(
    group: Group,
    kind: OperationKind,
    pods: &Pods,
) -> Result<Plan, Diagnostic> {
    let Group { world, volumes } = group;
    let mut target = match &kind {
        OperationKind::Move { to } | OperationKind::RestoreInto { node: to, .. } => {
            Some(to.as_str())
        }
        OperationKind::Failover { to, .. } => to.as_deref(),
        _ => None,
    };
    if let Some(name) = target.filter(|target| !world.view.cluster.nodes.contains_key(*target)) {
        return Err(diagnostic!(E_VOLUME_UNKNOWN::node, name));
    }
    group.check(&kind, pods)?;
    if kind.needs_format_2(volumes) {
        check_masters(world)?;
    }
    let databases = databases::impact(group, &kind, pods);
    if kind.reads_earlier_claim()
        || !databases.replaced.is_empty()
        || !databases.instances.is_empty()
    {
        check_format_4(world)?;
    }
    let mut backup_times = None;
    if let OperationKind::Failover { force, .. } = kind {
        let (node, points) = group.failover_plan(target, force, pods)?;
        target = Some(node);
        let times = points.values().map(|(_, snapshot)| snapshot.time);
        let captures = points.values().map(|(_, snapshot)| snapshot.data_time());
        backup_times = captures.min().zip(times.max());
    }
    let target = target.map(str::to_owned);
    let kind = match kind {
        // The person confirms this target.
        OperationKind::Failover { force, .. } => OperationKind::Failover {
            to: target.clone(),
            force,
            is_automatic: false,
        },
        other => other,
    };
    let others = group
        .others()
        .filter(|found| found.volume.claim().is_some() && !databases.covers(world.view, found));
    let others = others.map(|found| OtherVolume {
        name: found.volume.name(),
        node: found.node.clone().unwrap_or_default(),
        is_included: found.policy.interval.is_some(),
    });
    let missing = volumes
        .iter()
        .filter(|volume| world.peers.is_missing(volume));
    let users = match kind {
        OperationKind::Move { .. }
        | OperationKind::Failover { .. }
        | OperationKind::Restore { .. } => group.users(pods),
        _ => Vec::new(),
    };
    let unready = users
        .into_iter()
        .filter(|pod| !pod.is_ready() && !pod.is_terminating);
    Ok(Plan {
        unlisted_target: target
            .clone()
            .filter(|node| !world.view.may_hold(&volumes[0].volume.application(), node)),
        fewer_backups: match &kind {
            OperationKind::Move { to } => world.move_warning(to, volumes),
            _ => None,
        },
        architecture_warnings: architecture::operation_warnings(world.view, volumes, &kind),
        others: others.collect(),
        omissions: Omissions::of(group, &kind, pods),
        replaced: databases.replaced,
        kept_replicas: databases.kept,
        remaining_replicas: databases.remaining,
        instances: databases.instances,
        missing: missing.map(|assignment| assignment.volume.name()).collect(),
        excluded: match kind {
            OperationKind::Discard { .. } => {
                exclusions::describe_left_behind(world.peers, volumes[0])
            }
            _ => exclusions::describe(world, volumes.iter().copied()),
        },
        is_unchanged: false,
        is_temporary: false,
        backup_name: None,
        objects: None,
        unready: readiness::count(unready),
        application: volumes[0].volume.application(),
        volumes: volumes
            .iter()
            .map(|assignment| assignment.volume.name())
            .collect(),
        primary: group.primary().into(),
        target,
        backup_times,
        kind,
        primaries: volumes
            .iter()
            .map(|volume| (volume.id(), volume.primary.clone()))
            .collect(),
    })
}

fn operation_kind(group: Group, command: &Command) -> Result<OperationKind, Diagnostic> {
    let World { view, peers, .. } = group.world;
    let first = group.volumes[0];
    Ok(match command.clone() {
        Command::Backup { force, .. } => OperationKind::Backup { force },
        Command::Undelete {
            name,
            points,
            nodes,
            in_place,
        } => OperationKind::RestoreClaims {
            points,
            namespace: name,
            nodes,
            in_place,
        },
        Command::Copy {
            points,
            namespace,
            node,
            ..
        } => OperationKind::RestoreClaims {
            nodes: points.keys().map(|id| (*id, node.clone())).collect(),
            points,
            namespace,
            in_place: RestorePoints::new(),
        },
        Command::Move { to, .. } => OperationKind::Move { to },
        Command::Failover { force, .. } if !replicas::may_fail_over(group.world, first.id()) => {
            OperationKind::Replace { force }
        }
        Command::Failover { to, force, .. } => OperationKind::Failover {
            to,
            force,
            is_automatic: false,
        },
        Command::Restore {
            points, path, into, ..
        } => match into {
            None => OperationKind::Restore {
                point: points[&first.id()].clone(),
                points,
                path,
                is_rollback: false,
            },
            Some(claim) => {
                let point = points[&first.id()].clone();
                // Beside the original, one pod can mount both.
                let is_usable = peers.is_reachable(&first.primary)
                    && view.is_ready(&first.primary)
                    && group.check_disks(&first.primary).is_ok();
                let node = if is_usable {
                    &first.primary
                } else {
                    &point.node
                }
                .clone();
                OperationKind::RestoreInto {
                    point,
                    path,
                    claim,
                    node,
                }
            }
        },
        Command::Discard { volume } => {
            let branches = exclusions::discardable(peers, first);
            if branches.is_empty() && first.lifecycle == Lifecycle::Bound {
                return Err(diagnostic!(E_VOLUME_REFUSED::nothing_to_discard, volume));
            }
            OperationKind::Discard { branches }
        }
    })
}
