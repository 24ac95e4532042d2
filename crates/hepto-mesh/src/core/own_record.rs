//! This node's own record, which is signed again whenever its content changes.

use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::Rng;

use super::{Core, Notice, Output, address_conflict};
use crate::record::{Content, Record, Sequence, put_membership_hash, tail};

/// Time after the first session by which peers have sent all records that they have.
pub(super) const INITIAL_SYNC_TIME: Duration = Duration::from_secs(10);

/// Rate limit for advancing past a newer record of our own. Two machines that run as the same node
/// would do this forever, with a disk write each time.
pub(super) const SEQUENCE_ADVANCE_BURST: u32 = 8;
pub(super) const SEQUENCE_ADVANCE_INTERVAL: Duration = Duration::from_secs(600);

/// Returns the first sequence after the start counter `seen`. A node that was restored from a
/// snapshot skips far ahead, past any record that the old machine has published since.
///
/// The change counter starts at a random value. After a restored backup or a full disk, two runs
/// share a start counter, and peers would never exchange two records with the same sequence.
pub(super) fn sequence_after(seen: u32, restored: u64, rng: &mut ChaCha20Rng) -> Sequence {
    // Concurrent restores of one snapshot always share a start counter, so they get more bits.
    let (step, shift) = if restored == 0 { (1, 16) } else { (1 << 12, 1) };
    Sequence {
        start: seen.saturating_add(step),
        change: rng.next_u32() >> shift,
    }
}

impl Core {
    /// Reports that peers have a newer record of this node. Old records arrive during the initial
    /// sync, so one that arrives later was signed by another running machine.
    pub(super) fn report_newer_own_record(&mut self, restored: u64, now: Instant) {
        let is_synced = self.schedule.has_peers_since(INITIAL_SYNC_TIME, now);
        self.notice(match restored {
            _ if !is_synced => Notice::SequenceBehind,
            before if before < self.settings.restored => Notice::OldMachine,
            _ => Notice::DuplicateNode,
        });
    }

    /// Advances our sequence past `seen`, and persists it before publishing.
    pub(super) fn advance_sequence(&mut self, seen: Sequence) {
        let mut content = self.store.own().content().clone();
        content.sequence = sequence_after(seen.start, self.settings.restored, &mut self.rng);
        self.outputs.push_back(Output::Save);
        self.publish(content);
    }

    /// Signs and publishes a new record if its content has changed.
    pub(super) fn republish(&mut self, now: Instant) {
        let mut content = self.store.own().content().clone();
        content.endpoints = self.endpoints.own(now);
        content.flags = address_conflict::flags(&self.settings, self.settled, self.datastore);
        content.tail = tail(self.settings.restored, self.reset_at);
        content.push_server_settings(&self.server_settings);
        put_membership_hash(&mut content.tail, self.store.trust().view().hash());
        content.key_ids = self.keyring.record_key_ids();
        if content != *self.store.own().content() {
            content.sequence.change = content.sequence.change.saturating_add(1);
            self.publish(content);
        }
    }

    pub(super) fn publish(&mut self, content: Content) {
        let record = Record::sign(content, &self.settings.cluster, &self.identity);
        self.store.set_own(record);
        self.store_changed = true;
        self.outputs.push_back(Output::OwnRecord);
    }
}
