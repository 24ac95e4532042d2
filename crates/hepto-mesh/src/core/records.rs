//! Stores the records of other nodes, and applies their consequences.

use std::time::Instant;

use super::peer_store::RecordOutcome;
use super::{Core, Notice, Output, Refusal};
use crate::identity::fingerprint;
use crate::record::{Endpoint, EndpointKind, RecordError, Unverified};

impl Core {
    /// Offers a record from any source to the store. Callers that know the sender act on the
    /// result.
    pub(super) fn offer_record(
        &mut self,
        offered: Unverified<'_>,
        now: Instant,
    ) -> Result<RecordOutcome, Refusal> {
        let public_key = offered.content().wireguard;
        let outcome = if self.is_new_with_old_key(offered.content()) {
            let name = offered.content().name.clone();
            Err(Refusal::EarlierKey { name })
        } else {
            self.store.offer(offered, now)
        };
        match &outcome {
            Ok(RecordOutcome::Known) => {}
            Ok(RecordOutcome::New) => self.on_record_stored(),
            Ok(RecordOutcome::Newer { removed }) => {
                self.on_record_stored();
                self.on_endpoints_changed(&public_key, removed, now);
            }
            Ok(RecordOutcome::OwnAhead { sequence, restored }) => {
                self.report_newer_own_record(*restored, now);
                if self.sequence_advances.take(now) {
                    self.advance_sequence(*sequence);
                }
            }
            Ok(RecordOutcome::Moved { generation }) => self.on_higher_generation(*generation, now),
            Err(refusal) => self.report_refusal(refusal),
        }
        outcome
    }

    /// Handles a newer record of a peer, which no longer lists the `removed` endpoints.
    pub(super) fn on_endpoints_changed(
        &mut self,
        public_key: &[u8; 32],
        removed: &[Endpoint],
        now: Instant,
    ) {
        let Some(state) = self.membership.peers.get_mut(public_key) else {
            return;
        };
        let was_removed = |own: bool| {
            let of_kind = |endpoint: &&Endpoint| (endpoint.kind != EndpointKind::Observed) == own;
            let mut removed = removed.iter().filter(of_kind);
            removed.any(|endpoint| state.endpoint == Some(endpoint.address))
        };
        // Either side may be behind a NAT that drops unsolicited packets, so we must send too.
        if was_removed(true) {
            state.invalidate_session(now);
        } else if was_removed(false) {
            // Observed endpoints come and go with their observers, so only a HELLO shows whether
            // the peer moved. It also opens our own NAT for the peer's packets.
            self.connect_peer(public_key, now);
        } else if state.needs_path(now) {
            state.next_retry = now;
        }
    }

    pub(super) fn on_record_stored(&mut self) {
        self.counters.records += 1;
        self.store_changed = true;
    }

    pub(super) fn report_refusal(&mut self, refusal: &Refusal) {
        if let Refusal::Record(error) = refusal {
            return self.report_bad_record(*error);
        }
        self.counters.records_refused += 1;
        self.notice(match refusal.clone() {
            Refusal::Identity {
                name,
                pinned,
                presented,
            } => Notice::IdentityRefused {
                name,
                pinned: fingerprint(&pinned),
                presented: fingerprint(&presented),
            },
            Refusal::NameTaken { presented } => Notice::NameTaken {
                presented: fingerprint(&presented),
            },
            Refusal::CopiedIdentity { name } => Notice::CopiedIdentity { name },
            Refusal::TunnelKey { name, holder } => Notice::TunnelKeyRefused { name, holder },
            Refusal::Full { name } => Notice::PeerStoreFull { name },
            // These are reported with an address when the node itself applies. Relayed records of
            // such nodes are stale.
            Refusal::Revoked { .. } | Refusal::Closed { .. } => return,
            Refusal::Forgotten { .. } | Refusal::EarlierKey { .. } => return,
            Refusal::Record(_) | Refusal::Limited { .. } | Refusal::Hash { .. } => return,
        });
    }

    pub(super) fn report_bad_record(&mut self, error: RecordError) {
        self.counters.records_bad += 1;
        self.notice(Notice::BadRecord { error });
    }

    /// Reconciles the peers, the hosts file and our own address with the store.
    pub(super) fn reconcile_store(&mut self, now: Instant) {
        self.merge_statements();
        self.drop_unaccepted(now);
        if !std::mem::take(&mut self.store_changed) {
            return;
        }
        self.apply_rotation(now);
        if self.store.own().membership_hash() != self.store.trust().view().hash() {
            self.republish(now);
        }
        self.compare_addressing();
        self.avoid_collision();
        let master = self.settings.first_master();
        let changes = self
            .membership
            .reconcile(&self.store, master, &self.keyring, now);
        self.outputs.extend(changes);
        self.outputs.push_back(Output::Roster);
        self.schedule.save_soon(now);
        self.schedule
            .propagate_soon(&self.store.digest(true).hash, now);
        self.store_changed = false;
    }
}
