//! What an operation does not bring along, although it passes its checks.

use hepto_diagnostic::Diagnostic;

use crate::core::checks::{Group, Pods};
use crate::core::uncovered::Uncovered;
use crate::model::OperationKind;

/// What a prompt names beside the operation's volumes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Omissions {
    /// The application's data that is not in local-path claims.
    pub uncovered: Vec<Uncovered>,
    /// The volumes that are deleted with the pods that it stops.
    pub ephemeral: Vec<String>,
    /// The volumes that a forced failover leaves behind, because they have no backup.
    pub without_backup: Vec<String>,
    /// A failed check of the pods that does not stop the operation, as with `--force`.
    pub obstacle: Option<Diagnostic>,
    /// A master that would not change the rewind ID, although a pod reads it.
    pub master_without_rewinds: Option<String>,
}

impl Omissions {
    pub(super) fn of(group: Group, kind: &OperationKind, pods: &Pods) -> Omissions {
        let mut omissions = Omissions {
            uncovered: group.uncovered(pods),
            master_without_rewinds: master_without_rewinds(group, kind, pods),
            ..Omissions::default()
        };
        if matches!(
            kind,
            OperationKind::Move { .. }
                | OperationKind::Failover { .. }
                | OperationKind::Restore { .. }
        ) {
            let is_rewind = !matches!(kind, OperationKind::Move { .. });
            omissions.ephemeral = group.ephemeral_volumes(pods, is_rewind);
        }
        if let OperationKind::Failover {
            to: Some(to),
            force: true,
            ..
        } = kind
        {
            let points = group.best_capture(Some(to), true).unwrap_or_default();
            let staying = group
                .volumes
                .iter()
                .filter(|own| !points.contains_key(&own.id()));
            omissions.without_backup = staying.map(|own| own.volume.name()).collect();
            let pods = group.without_replaced_instances(pods);
            let result = group.check_destination(to, &pods, false);
            omissions.obstacle = result.and_then(|()| group.check_room(to, &pods)).err();
        }
        omissions
    }
}

fn master_without_rewinds(group: Group, kind: &OperationKind, pods: &Pods) -> Option<String> {
    let is_rewind = matches!(
        kind,
        OperationKind::Failover { .. }
            | OperationKind::Restore { .. }
            | OperationKind::RestoreClaims { .. }
            | OperationKind::RestoreInto { .. }
    );
    if !is_rewind || !pods.workloads.pods.iter().any(|pod| pod.reads_rewind_id) {
        return None;
    }
    let peers = group.world.peers;
    let mut nodes = group.world.view.cluster.nodes.iter();
    // The same release added both features.
    let (name, _) = nodes.find(|(name, node)| node.is_master && peers.precedes_retention(name))?;
    Some(name.clone())
}
