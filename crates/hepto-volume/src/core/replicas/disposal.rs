//! Decides what happens to the directory of an instance whose claim an operation deletes.

use hepto_base::deletion::{DataCopy, Deletion};
use hepto_kube::storage::Workloads;

use super::Member;
use crate::cloudnative_pg::requests::Disposal;
use crate::core::placement::World;

impl Member<'_> {
    /// Returns whether its assignment makes its node set the directory aside.
    pub fn is_retired(self) -> bool {
        let origin = self.assignment().and_then(|assignment| assignment.origin);
        origin.is_some() && origin == self.replication().and_then(|state| state.retired_origin)
    }

    /// In a failover, no instance is known to have all commits of another.
    pub fn disposal_in_failover(self) -> Disposal {
        self.disposal(None)
    }

    /// In a restore, the copy is the safety backup of the primary instance.
    pub fn disposal_in_restore(self, has_safety_backup: bool) -> Disposal {
        self.disposal(Some(DataCopy {
            version: (),
            is_complete: self.follows_primary(),
            is_verified: has_safety_backup,
        }))
    }

    /// In a replacement, the copy is the primary instance, if PostgreSQL runs on it.
    pub fn disposal_in_replacement(self, world: World, workloads: &Workloads) -> Disposal {
        self.disposal(self.upstream().map(|primary| DataCopy {
            version: (),
            is_complete: self.follows_primary(),
            is_verified: primary.has_ready_pod(workloads) && primary.is_online(world),
        }))
    }

    /// Returns whether all its commits have come from the present primary instance.
    fn follows_primary(self) -> bool {
        self.replication().is_some_and(|state| {
            let source = state.source.and_then(|id| self.view.member(id));
            !state.may_be_ahead && source.is_some_and(|source| source.instance.is_primary)
        })
    }

    fn disposal(self, copy: Option<DataCopy<()>>) -> Disposal {
        let is_redundant =
            !self.instance.is_initialized || Deletion::automatic(()).is_allowed(copy);
        let is_backed_up = self
            .assignment()
            .is_some_and(|assignment| assignment.interval.is_some());
        // A person has detached a claim without an owner in order to keep it.
        if is_redundant && self.claim.has_operator && !self.is_retired() {
            Disposal::Delete
        } else if is_backed_up {
            Disposal::SetAside
        } else {
            Disposal::Retain
        }
    }
}
