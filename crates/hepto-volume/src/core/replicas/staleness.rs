//! Instances whose data is older than the backup of the primary instance.

use hepto_diagnostic::{Diagnostic, diagnostic};

use super::Member;
use crate::core::placement::World;
use crate::history::rfc3339;
use crate::model::Replication;

impl Member<'_> {
    /// Returns whether it was offline during a backup of the primary instance, and has not caught up.
    pub fn is_stale(self) -> bool {
        self.replication().is_some_and(Replication::is_stale)
    }

    /// Returns whether it is stale, and has not been promoted.
    pub fn is_stale_replica(self) -> bool {
        self.is_stale() && !self.instance.is_primary
    }

    /// Returns whether an instance of its database is catching up.
    pub fn is_any_catching_up(self) -> bool {
        let all = self.siblings().into_iter().chain([self]);
        all.filter_map(Member::replication)
            .any(Replication::is_catching_up)
    }

    /// Returns whether a stale replica was promoted in its place, and it has not returned since.
    pub(super) fn is_displaced(self) -> bool {
        let Some(state) = self.upstream().and_then(Member::replication) else {
            return false;
        };
        let former = state.source.and_then(|id| self.view.member(id));
        state.is_stale()
            && state.resumed_at.is_none()
            && former.is_some_and(|former| former.instance.name == self.instance.name)
    }

    /// Fails if a person must choose between this instance's backup and a stale instance that lives.
    pub fn check_no_stale_survivor(self, world: World) -> Result<(), Diagnostic> {
        if self.check_failover(world).is_err() {
            return Ok(());
        }
        let mut siblings = self.siblings().into_iter();
        let survivor = siblings.find(|other| other.is_stale() && other.may_be_alive(world));
        if let Some(survivor) = survivor
            && let Some(outage) = survivor.replication().and_then(|state| state.outage)
        {
            return Err(diagnostic!(
                E_VOLUME_REFUSED::stale_instance,
                instance = survivor.instance.name,
                time = rfc3339(outage.start),
                volume = self.name(),
                namespace = self.claim.namespace,
                lost = self.instance.name
            ));
        }
        Ok(())
    }

    /// Returns a warning, for one claim of the instance, if it was promoted while it was stale.
    pub fn stale_promotion(self) -> Option<Diagnostic> {
        if !self.instance.is_data_directory() || self.is_retired() {
            return None;
        }
        let state = self.replication()?;
        let snapshot = format!("{:.8}", state.missed_backup.as_ref()?);
        Some(diagnostic!(
            W_DATABASE_STALE,
            database = self.database(),
            instance = self.instance.name,
            time = rfc3339(state.outage?.start),
            volume = self.name(),
            snapshot
        ))
    }
}
