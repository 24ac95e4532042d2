//! What an operation means for the databases among its volumes.

use std::collections::BTreeSet;

use crate::cloudnative_pg::requests::Disposal;
use crate::core::checks::{Group, Pods};
use crate::core::replicas::Member;
use crate::core::view::{Found, View};
use crate::model::{ExpectedPods, OperationKind};

/// See the fields of [`super::Plan`].
#[derive(Default)]
pub struct Impact {
    pub replaced: Vec<String>,
    pub kept: BTreeSet<String>,
    pub remaining: Vec<String>,
    pub instances: ExpectedPods,
    is_failover: bool,
}

impl Impact {
    fn remove(&mut self, member: Member, data: Disposal) {
        self.replaced.push(member.name());
        if data != Disposal::Delete {
            self.kept.insert(member.name());
        }
    }

    /// Returns whether another volume needs no warning. Nobody should roll back a database that has
    /// survived a failover.
    pub fn covers(&self, view: &View, other: &Found) -> bool {
        self.replaced.contains(&other.volume.name())
            || (self.is_failover && view.is_replicated(other.volume.id))
    }
}

pub fn impact(group: Group, kind: &OperationKind, pods: &Pods) -> Impact {
    let view = group.world.view;
    let mut impact = Impact {
        is_failover: matches!(
            kind,
            OperationKind::Failover { .. } | OperationKind::Replace { .. }
        ),
        ..Impact::default()
    };
    for member in group.members() {
        let siblings = member.siblings();
        let workload = member.instance.workload();
        let count = match kind {
            OperationKind::Replace { .. } => {
                impact.remove(
                    member,
                    member.disposal_in_replacement(group.world, &pods.workloads),
                );
                continue;
            }
            _ if siblings.is_empty() => continue,
            OperationKind::Failover { .. } => 1,
            // A hibernated database has no pods.
            OperationKind::Restore { .. } => pods
                .workloads
                .pods_of(&workload)
                .count()
                .min(view.usable_homes()),
            _ => continue,
        };
        for sibling in siblings {
            let data = if impact.is_failover {
                sibling.disposal_in_failover()
            } else {
                sibling.disposal_in_restore(member.is_online(group.world))
            };
            if sibling.claim.has_operator {
                impact.remove(sibling, data);
            }
        }
        impact.instances.insert(workload, count);
    }
    impact.replaced = impact
        .replaced
        .into_iter()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    if matches!(kind, OperationKind::Failover { .. }) {
        let lost = group
            .others()
            .filter(|other| other.node.as_deref() == Some(group.primary()));
        let replicas = lost.filter(|found| view.is_replicated(found.volume.id));
        let names = replicas.map(|found| found.volume.name());
        impact.remaining = names
            .filter(|name| !impact.replaced.contains(name))
            .collect();
    }
    impact
}
