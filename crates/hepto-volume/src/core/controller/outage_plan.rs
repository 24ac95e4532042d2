//! The plan that the automatic failovers of one outage share.

use std::collections::BTreeMap;
use std::time::Duration;

use hepto_diagnostic::Diagnostic;

use crate::core::checks::{Candidates, Group, Pods};
use crate::core::evacuation::{self, Goal, Item, Outcome};

/// Every application of a node needs the plan at about the same time.
const LIFETIME: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct OutagePlan {
    items: Vec<Item>,
    expires_at: Duration,
}

impl OutagePlan {
    /// Returns the target of a failover. It fails if more important applications need the room.
    pub fn target(&mut self, group: Group, pods: &Pods) -> Result<String, Diagnostic> {
        let (nodes, _) = group.recovery(Candidates::Allowed, false, pods)?;
        let world = group.world;
        let name = group.volumes[0].volume.name();
        let is_own = |item: &Item| item.primary == group.primary() && item.volumes.contains(&name);
        if world.now.boot >= self.expires_at || !self.items.iter().any(is_own) {
            self.items = evacuation::plan(world, Goal::Outage, &pods.scheduler, &BTreeMap::new());
            self.expires_at = world.now.boot + LIFETIME;
        }
        let item = self.items.iter().find(|item| is_own(item));
        // The plan lacks the workloads' replica counts, by which volumes belong together or apart.
        let is_split = evacuation::parts(world, &group.volumes[0].volume.application()).len() > 1;
        match item.map(|item| &item.outcome) {
            Some(Outcome::NoRoom(error)) => Err(error.clone()),
            Some(Outcome::Planned(target))
                if !is_split && nodes.contains(&target.node.as_str()) =>
            {
                Ok(target.node.clone())
            }
            _ => Ok(nodes[0].into()),
        }
    }
}
