//! Which objects a restore may change.

use serde_json::Value;

use crate::model::{ObjectRestore, Scope};
use crate::object::Object;

/// The masters create the binding of a namespace's administrators, once they have checked its limits.
const DELEGATIONS: [&str; 2] = ["RoleBinding/hepto-admin", "RoleBinding/hepto-delegate"];

/// By default, a restore creates every missing object and changes nothing else.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rules<'a> {
    /// It also reverts objects that differ, and deletes newer ones.
    pub is_reverting: bool,
    /// Limits it to a part of the application.
    pub scope: Option<&'a Scope>,
}

impl<'a> Rules<'a> {
    /// Returns the rules of a recorded restore.
    pub fn of(restore: &'a ObjectRestore) -> Rules<'a> {
        Rules {
            is_reverting: restore.reverts,
            scope: restore.scope.as_ref(),
        }
    }

    /// Returns whether the restore concerns the object at all.
    pub fn includes(self, object: &Value) -> bool {
        let objects = self.scope.and_then(|scope| scope.objects.as_ref());
        let title = object.title();
        !DELEGATIONS.contains(&&*title) && objects.is_none_or(|objects| objects.contains(&title))
    }

    /// Returns whether it may overwrite or delete the object.
    pub fn reverts(self, object: &Value) -> bool {
        let is_listed = |scope: &Scope| scope.reverted.contains(&object.title());
        self.is_reverting && self.scope.is_none_or(is_listed)
    }

    /// Returns whether it may revert more than the Secrets of recreated claims.
    pub fn is_rollback(self) -> bool {
        let has_others = |scope: &Scope| {
            scope
                .reverted
                .iter()
                .any(|title| !title.starts_with("Secret/"))
        };
        self.is_reverting && self.scope.is_none_or(has_others)
    }

    /// Returns whether it replaces the pods of the workload `KIND/NAME`.
    pub fn restarts(self, workload: &str) -> bool {
        let is_listed = |scope: &Scope| scope.restarted.contains(workload);
        self.is_reverting && self.scope.is_none_or(is_listed)
    }
}
