//! Refuses the operations that a master of an earlier release cannot run.

use hepto_diagnostic::{Diagnostic, diagnostic};

use crate::core::checks::Group;
use crate::core::placement::World;
use crate::model::OperationKind;

/// A master that knows only format 1 of the record would leave such an operation waiting.
pub fn check_masters(group: Group, kind: &OperationKind) -> Result<(), Diagnostic> {
    let World { view, peers, .. } = group.world;
    let masters = view.cluster.nodes.iter().filter(|(_, node)| node.is_master);
    // Those releases do not report their time.
    let is_old = |name: &&String| peers.is_reachable(name) && peers.0[*name].time.is_none();
    match masters.map(|(name, _)| name).find(is_old) {
        Some(node) if kind.needs_format_2(group.volumes) => {
            Err(diagnostic!(E_VOLUME_REFUSED::old_master, node))
        }
        _ => Ok(()),
    }
}
