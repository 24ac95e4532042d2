//! Finds PostgreSQL's files that would reach another CPU architecture.
//!
//! `char` is signed on x86 and unsigned on ARM. The server starts on the copy, but indexes such as
//! those of `pg_trgm` then miss rows. A failover may have no other target, so this only warns.

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::placement::World;
use super::view::View;
use crate::model::{Assignment, Entry, OperationKind};

/// A volume whose files do not suit a node.
struct Mismatch<'a> {
    volume: String,
    /// The architecture of the files.
    source: &'a str,
    /// That of the node.
    architecture: &'a str,
}

fn of_node<'a>(view: &'a View, node: &str) -> Option<&'a str> {
    view.cluster.nodes.get(node)?.architecture.as_deref()
}

/// Copies the primary's finding into the record, which outlasts the primary and the claim.
pub fn track(entry: &mut Entry, world: World) {
    let Assignment { primary, .. } = &entry.assignment;
    let report = world.peers.volume(primary, entry.assignment.id());
    if let Some(has_postgresql) = report.and_then(|report| report.facts.has_postgresql)
        && let Some(architecture) = of_node(world.view, primary)
    {
        entry.postgresql_architecture = has_postgresql.then(|| architecture.into());
    }
}

fn of_files<'a>(view: &'a View, assignment: &Assignment) -> Option<&'a str> {
    let record = view.records.get(&assignment.volume.application())?;
    let entry = record.volumes.get(&assignment.id())?;
    // A primary of an earlier release reports nothing, but CloudNativePG labels its claims.
    let of_instance = || of_node(view, view.member(assignment.id())?.node()?);
    let recorded = entry.postgresql_architecture.as_deref();
    recorded.or_else(of_instance)
}

fn mismatch<'a>(view: &'a View, assignment: &Assignment, target: &str) -> Option<Mismatch<'a>> {
    let source = of_files(view, assignment)?;
    let architecture = of_node(view, target)?;
    (source != architecture).then(|| Mismatch {
        volume: assignment.volume.name(),
        source,
        architecture,
    })
}

/// Returns whether `target` has another architecture than PostgreSQL's files in the volumes.
pub fn differs(view: &View, volumes: &[&Assignment], target: &str) -> bool {
    let mut volumes = volumes.iter();
    volumes.any(|assignment| mismatch(view, assignment, target).is_some())
}

/// Returns the warnings about an operation. A failover must have its target.
pub fn operation_warnings(
    view: &View,
    volumes: &[&Assignment],
    kind: &OperationKind,
) -> Vec<Diagnostic> {
    let warning = |assignment: &&Assignment| {
        let target = match kind {
            OperationKind::Move { to } | OperationKind::RestoreInto { node: to, .. } => to,
            OperationKind::Failover { to, .. } => to.as_ref()?,
            OperationKind::RestoreClaims { nodes, .. } => nodes.get(&assignment.id())?,
            _ => return None,
        };
        let Mismatch {
            volume,
            source,
            architecture,
        } = mismatch(view, assignment, target)?;
        Some(diagnostic!(
            W_VOLUME_ARCHITECTURE::operation,
            volume,
            source,
            target,
            architecture
        ))
    };
    volumes.iter().filter_map(warning).collect()
}

/// Returns the problems of a future failover to `target`. A manual one warns again before it starts.
pub fn failover_problems(view: &View, volumes: &[&Assignment], target: &str) -> Vec<Diagnostic> {
    let problem = |assignment: &&Assignment| {
        let Mismatch {
            volume,
            source,
            architecture,
        } = mismatch(view, assignment, target)?;
        Some(match assignment.failover_delay {
            Some(_) => diagnostic!(
                W_DATABASE_ARCHITECTURE::automatic,
                volume,
                source,
                target,
                architecture
            ),
            None => diagnostic!(
                W_VOLUME_ARCHITECTURE::failover,
                volume,
                source,
                target,
                architecture
            ),
        })
    };
    volumes.iter().filter_map(problem).collect()
}

/// Returns the problems of the replicas among the volumes, which copy their primary's files.
pub fn replica_problems(view: &View, volumes: &[&Assignment]) -> Vec<Diagnostic> {
    let problems = volumes.iter().filter_map(|assignment| {
        let replica = view.member(assignment.id())?;
        let target = replica.node()?;
        let source = of_node(view, replica.upstream()?.node()?)?;
        let architecture = of_node(view, target)?;
        (source != architecture).then(|| {
            diagnostic!(
                W_DATABASE_ARCHITECTURE::replica,
                volume = replica.name(),
                source,
                target,
                architecture
            )
        })
    });
    problems.collect()
}
