//! Turns a command into an operation. No I/O.

mod databases;
mod omissions;
pub mod takeover;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use hepto_base::Timestamp;
use hepto_diagnostic::{Diagnostic, diagnostic};

pub use self::omissions::Omissions;
use crate::core::checks::{Group, Pods};
use crate::core::exclusions;
use crate::core::objects::old_master;
use crate::core::placement::World;
use crate::core::readiness;
use crate::core::replicas;
use crate::core::view::View;
use crate::model::{
    Assignment, Cancel, ExpectedPods, Lifecycle, ObjectRestore, Operation, OperationKind, Record,
    RestorePoints, TaskId, VolumeId,
};

/// An id may be abbreviated to this many digits.
const MIN_ID_DIGITS: usize = 8;

/// What a person requests. A `volume` is a volume's name or id. A `name` may also be a namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are the command's options")]
pub enum Command {
    /// Backs up to every backup node. `force` accepts a directory that was replaced.
    Backup { name: String, force: bool },
    /// Restores in place, or into a new claim. `points` selects the volumes.
    Restore {
        name: String,
        points: RestorePoints,
        path: Option<PathBuf>,
        into: Option<String>,
    },
    /// Brings back deleted claims, each on its node, and then restores the other volumes in place.
    Undelete {
        name: String,
        points: RestorePoints,
        nodes: BTreeMap<VolumeId, String>,
        in_place: RestorePoints,
    },
    /// Restores volumes into claims of another namespace, which are not backed up.
    Copy {
        name: String,
        points: RestorePoints,
        namespace: String,
        node: String,
    },
    /// Moves the volumes with nothing lost.
    Move { name: String, to: String },
    /// Starts the application from its newest backup.
    Failover {
        name: String,
        to: Option<String>,
        force: bool,
    },
    /// Deletes a volume's diverged data, or else the history of a deleted claim.
    Discard { volume: String },
}

/// What a command would do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The namespace, or `node.NODE`.
    pub application: String,
    /// The names of the volumes.
    pub volumes: Vec<String>,
    /// The current primary of the first.
    pub primary: String,
    /// The node that gets the data.
    pub target: Option<String>,
    /// The same, if the namespace restricts its backup nodes to others.
    pub unlisted_target: Option<String>,
    /// For a move after which fewer homes have backups.
    pub fewer_backups: Option<Diagnostic>,
    /// For a failover: the oldest capture and the newest arrival of the snapshots that it would restore.
    pub backup_times: Option<(Timestamp, Timestamp)>,
    /// The operation.
    pub kind: OperationKind,
    /// The application's volumes that the operation leaves as they are.
    pub others: Vec<OtherVolume>,
    /// What else the operation leaves out.
    pub omissions: Omissions,
    /// The names of the volumes whose directories are missing.
    pub missing: Vec<String>,
    /// The paths in the volumes that backups leave out, as text. For a discard, those that it deletes.
    pub excluded: Option<String>,
    /// For a restore in place: the data already equals the backup.
    pub is_unchanged: bool,
    /// The pods that use the volumes and are not Ready. The operation does not wait for them.
    pub unready: ExpectedPods,
    /// The claims of the replicas that are deleted, and copied again by their operator.
    pub replaced: Vec<String>,
    /// Those of them whose directories are kept.
    pub kept_replicas: BTreeSet<String>,
    /// The claims of the replicas on the same node that a failover leaves alone.
    pub remaining_replicas: Vec<String>,
    /// See [`Operation::instances`].
    pub instances: ExpectedPods,
    /// The Kubernetes objects to restore, if any.
    pub objects: Option<ObjectRestore>,
    /// See [`Operation::backup_name`].
    pub backup_name: Option<String>,
    primaries: BTreeMap<VolumeId, String>,
}

impl Plan {
    /// Returns the part of the operation that restores volumes in place, if any.
    pub fn restore_in_place(&self) -> Option<Command> {
        let (points, path) = match self.kind.clone() {
            OperationKind::Restore { points, path, .. } => (points, path),
            OperationKind::RestoreClaims { in_place, .. } if !in_place.is_empty() => {
                (in_place, None)
            }
            _ => return None,
        };
        Some(Command::Restore {
            name: self.application.clone(),
            points,
            path,
            into: None,
        })
    }
}

/// A volume that an operation does not affect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherVolume {
    /// `NAMESPACE/CLAIM`.
    pub name: String,
    /// Its primary.
    pub node: String,
    /// It is not excluded from backups.
    pub is_included: bool,
}

impl Command {
    /// Returns the namespace or the volume that it names.
    pub fn subject(&self) -> &str {
        match self {
            Command::Backup { name, .. }
            | Command::Restore { name, .. }
            | Command::Undelete { name, .. }
            | Command::Copy { name, .. }
            | Command::Move { name, .. }
            | Command::Failover { name, .. } => name,
            Command::Discard { volume } => volume,
        }
    }

    /// Returns whether its operation stops the application.
    pub fn stops_pods(&self) -> bool {
        matches!(
            self,
            Command::Move { .. } | Command::Failover { .. } | Command::Restore { into: None, .. }
        )
    }
}

/// Returns a volume's assignment, or `None` if the volume exists but has none. An existing claim
/// takes precedence over a deleted one of the same name.
pub fn find_volume<'a>(view: &'a View, name: &str) -> Result<Option<&'a Assignment>, Diagnostic> {
    let is_named = |it: &&Assignment| {
        let has_id = name.len() >= MIN_ID_DIGITS && it.id().to_string().starts_with(name);
        !it.is_purged() && (has_id || it.volume.name() == name)
    };
    let recency = |it: &&Assignment| match it.lifecycle {
        Lifecycle::Bound => u64::MAX,
        Lifecycle::Deleted(time) => time.0,
        _ => 0,
    };
    match view.assignments().filter(is_named).max_by_key(recency) {
        Some(assignment) => Ok(Some(assignment)),
        None if view.found.values().any(|it| it.volume.name() == name) => Ok(None),
        None => Err(diagnostic!(E_VOLUME_UNKNOWN::volume, name)),
    }
}

/// Returns the application that a namespace or a volume names.
pub fn find_application(view: &View, name: &str) -> Result<String, Diagnostic> {
    let mut found = view.found.values().map(|it| &it.volume);
    if view.records.contains_key(name) || found.clone().any(|it| it.application() == name) {
        return Ok(name.into());
    }
    match find_volume(view, name) {
        Ok(Some(assignment)) => Ok(assignment.volume.application()),
        Ok(None) => Ok(found
            .find(|it| it.name() == name)
            .map(|it| it.application())
            .unwrap_or_default()),
        Err(error) if name.contains('/') => Err(error),
        Err(_) => Err(diagnostic!(E_VOLUME_UNKNOWN::namespace, name)),
    }
}

/// Returns the volumes that the command affects.
pub fn select<'a>(world: World<'a>, command: &Command) -> Result<Vec<&'a Assignment>, Diagnostic> {
    let view = world.view;
    let name = command.subject();
    let application = find_application(view, name)?;
    let unassigned = || diagnostic!(E_VOLUME_REFUSED::no_backup_node, volume = name);
    let record = view.records.get(&application).ok_or_else(unassigned)?;
    check_idle(record, &application)?;
    let is_included = |it: &&Assignment| it.lifecycle == Lifecycle::Bound && it.interval.is_some();
    let included = record.assignments().filter(is_included);
    let on = |node: &str| -> Vec<_> { included.clone().filter(|it| it.primary == node).collect() };
    let whole: Option<Vec<_>> = match command {
        Command::Restore { points, .. }
        | Command::Undelete { points, .. }
        | Command::Copy { points, .. } => {
            let entries = points.keys().filter_map(|id| record.volumes.get(id));
            Some(entries.map(|entry| &entry.assignment).collect())
        }
        Command::Backup { .. } if name == application => Some(included.clone().collect()),
        _ => None,
    };
    if let Some(mut volumes) = whole {
        volumes.sort_by_key(|assignment| (&assignment.primary, assignment.volume.name()));
        return Some(volumes)
            .filter(|all| !all.is_empty())
            .ok_or_else(unassigned);
    }
    let is_single = matches!(command, Command::Discard { .. });
    // A failover takes the replicas only if it is about nothing else.
    let together = |node: &str, named: Option<VolumeId>| {
        let mut volumes = on(node);
        let may_fail_over = |id| replicas::may_fail_over(world, id);
        if matches!(command, Command::Failover { .. }) {
            let wanted = named.map_or(
                volumes.iter().any(|it| may_fail_over(it.id())),
                may_fail_over,
            );
            volumes.retain(|volume| may_fail_over(volume.id()) == wanted);
        }
        volumes
    };
    if is_single || name != application {
        let assignment = find_volume(view, name)?.ok_or_else(unassigned)?;
        return match assignment.lifecycle {
            Lifecycle::Bound if !is_single && !is_included(&assignment) => Err(unassigned()),
            Lifecycle::Bound if !is_single => {
                Ok(together(&assignment.primary, Some(assignment.id())))
            }
            _ => Ok(vec![assignment]),
        };
    }
    let all: BTreeSet<&str> = included.clone().map(|it| it.primary.as_str()).collect();
    let is_meant = |node: &&str| match command {
        Command::Move { to, .. } => node != to,
        _ => {
            let volumes = &on(node);
            !Group { world, volumes }.is_primary_healthy()
        }
    };
    let mut meant: Vec<&str> = all.iter().copied().filter(is_meant).collect();
    // The replicas of a database that is lost as a whole follow its primary instance.
    let needs_backup = |node: &&str| {
        on(node)
            .iter()
            .any(|it| replicas::may_fail_over(world, it.id()))
    };
    if matches!(command, Command::Failover { .. }) && meant.iter().any(needs_backup) {
        meant.retain(needs_backup);
    }
    match (&meant[..], &Vec::from_iter(all)[..]) {
        (_, []) => Err(unassigned()),
        ([node], _) | (_, [node]) => Ok(together(node, None)),
        (_, all) => {
            let nodes = all.join(", ");
            Err(diagnostic!(E_VOLUME_REFUSED::ambiguous, application, nodes))
        }
    }
}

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

/// Fails while an operation is in progress.
pub fn check_idle(record: &Record, application: &str) -> Result<(), Diagnostic> {
    match record.operation.as_ref().map(|it| it.kind.name()) {
        Some(operation) => Err(diagnostic!(E_VOLUME_BUSY, application, operation)),
        None => Ok(()),
    }
}

/// Checks a command, and returns its plan. `pods` are those of the namespace.
pub fn plan(world: World, command: &Command, pods: &Pods) -> Result<Plan, Diagnostic> {
    let volumes = &select(world, command)?;
    let group = Group { world, volumes };
    let kind = operation_kind(group, command)?;
    let mut target = match &kind {
        OperationKind::Move { to } | OperationKind::RestoreInto { node: to, .. } => {
            Some(to.as_str())
        }
        OperationKind::Failover { to, .. } => to.as_deref(),
        _ => None,
    };
    if let Some(name) = target.filter(|it| !world.view.cluster.nodes.contains_key(*it)) {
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
    let users = group
        .users(pods)
        .into_iter()
        .filter(|_| command.stops_pods() && !matches!(kind, OperationKind::Replace { .. }));
    Ok(Plan {
        unlisted_target: target
            .clone()
            .filter(|node| !world.view.may_hold(&volumes[0].volume.application(), node)),
        fewer_backups: match &kind {
            OperationKind::Move { to } => world.move_warning(to, volumes),
            _ => None,
        },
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
        backup_name: None,
        objects: None,
        unready: readiness::count(users.filter(|pod| !pod.is_ready() && !pod.is_terminating)),
        application: volumes[0].volume.application(),
        volumes: volumes.iter().map(|it| it.volume.name()).collect(),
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

/// Adds the operation to the record, unless the plan is out of date.
pub fn submit_to(record: &mut Record, plan: &Plan, id: TaskId) -> Result<(), Diagnostic> {
    // A request that was retried may have succeeded the first time.
    let known = record.operation.iter().map(|it| it.id);
    if known
        .chain(record.finished.iter().map(|it| it.id))
        .any(|it| it == id)
    {
        return Ok(());
    }
    check_idle(record, &plan.application)?;
    let primary = |id| record.volumes.get(id).map(|it| &it.assignment.primary);
    if plan
        .primaries
        .iter()
        .any(|(id, node)| primary(id) != Some(node))
    {
        let application = &plan.application;
        let operation = "move";
        return Err(diagnostic!(E_VOLUME_BUSY, application, operation));
    }
    record.operation = Some(Operation {
        objects: plan.objects.clone(),
        backup_name: plan.backup_name.clone(),
        instances: plan.instances.clone(),
        ..Operation::new(
            id,
            plan.kind.clone(),
            plan.primaries.keys().copied().collect(),
        )
    });
    Ok(())
}

/// Marks the operation as cancelled, and returns its id.
pub fn cancel_in(record: &mut Record, application: &str) -> Result<TaskId, Diagnostic> {
    let nothing = || diagnostic!(E_VOLUME_REFUSED::nothing_to_cancel, application);
    let operation = record.operation.as_mut().ok_or_else(nothing)?;
    operation.cancel = match operation.cancel {
        Cancel::No => Cancel::Requested,
        Cancel::Requested | Cancel::Forced => Cancel::Forced,
    };
    Ok(operation.id)
}
