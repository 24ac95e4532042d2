//! The repairs and checks that precede each start of k3s.

use std::path::Path;

use hepto_diagnostic::{Code, Diagnostic, text};

use crate::{Join, Role, Supervisor, datastore_guard, repair};

/// The result of the slow part, which runs with the disk work. It is no failure of an upgrade.
#[derive(Default)]
pub(super) struct Preflight {
    repair_error: Option<Diagnostic>,
    datastore_damage: Option<Diagnostic>,
}

impl Preflight {
    /// Blocks on disk I/O.
    pub fn run(directory: &Path, init: Option<i32>, has_datastore: bool) -> Preflight {
        Preflight {
            repair_error: repair::run(directory, init).err(),
            datastore_damage: if has_datastore {
                datastore_guard::find_damage(directory)
            } else {
                None
            },
        }
    }

    /// Whether k3s can start.
    pub fn is_clean(&self) -> bool {
        self.repair_error.is_none() && self.datastore_damage.is_none()
    }
}

impl Supervisor {
    /// Whether k3s keeps the cluster's data on this node's disk.
    pub(super) fn has_local_datastore(&self) -> bool {
        let mut arguments = self.settings.arguments.extra.iter();
        self.role == Role::Server && !arguments.any(|word| word.starts_with("--datastore-endpoint"))
    }

    /// Fails if the node's files do not allow a start with this join method.
    pub(super) fn check_preflight(&self, join: &Join) -> Result<(), Diagnostic> {
        let directory = &self.settings.directory;
        if datastore_guard::has_been_ready(directory) {
            datastore_guard::record_ready(directory)?;
        }
        if self.has_local_datastore() {
            self.check_datastore(join)?;
            datastore_guard::repair_member_name(directory, &self.settings.arguments.node)?;
        }
        self.preflight.repair_error.clone().map_or(Ok(()), Err)
    }

    fn check_datastore(&self, join: &Join) -> Result<(), Diagnostic> {
        let directory = &self.settings.directory;
        let arguments = &self.settings.arguments;
        // Without `log_start`, the error may be from before a restore.
        let error = self.log_start.and_then(|_| self.last_error());
        let logged = error.and_then(|error| datastore_guard::logged_damage(directory, &error));
        let damage = self.preflight.datastore_damage.clone().or(logged);
        // A leaving master keeps the settings with which it was started, and must not join again.
        let is_leaving = self.role != arguments.role;
        let join = if is_leaving { &Join::Implicit } else { join };
        datastore_guard::admit(directory, join, damage).map_err(|error| {
            let restore = text!(k3s_fix_restore);
            if error.code() != Code::E_DATASTORE_DAMAGED {
                error
            } else if is_leaving {
                error.with_fix(text!(k3s_fix_damaged_leaving_master))
            } else if arguments.is_ha() {
                error.with_fix(text!(k3s_fix_rejoin, restore))
            } else {
                error.with_fix(restore)
            }
        })
    }
}
