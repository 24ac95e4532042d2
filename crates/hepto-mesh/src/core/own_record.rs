//! What this node says of itself: one record, signed anew when it would say anything new.

use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::Rng;

use super::{Core, Notice, Output, address_conflict};
use crate::record::{Content, Record, Sequence, put_membership_hash, tail};

/// The other nodes have told all that they hold by then.
const OLD_NEWS: Duration = Duration::from_secs(10);

/// Newer records of ours that are gone past at once, and then one in this time: two machines that run as one node do it for
/// ever, with a write to the disk each.
pub(super) const JUMPS: u32 = 8;
pub(super) const JUMP_INTERVAL: Duration = Duration::from_secs(600);

/// The first sequence of a run that goes past the start `seen`. A node that was brought up from a snapshot leaps, past what
/// the machine that it was moved from has said since.
///
/// Changes are counted from a number by chance: after a backup or a full disk two runs count from one start, and of two
/// records with one sequence nobody would ask for the other.
pub(super) fn past(seen: u32, restored: u64, rng: &mut ChaCha20Rng) -> Sequence {
    let step = if restored == 0 { 1 } else { 1 << 12 };
    Sequence {
        start: seen.saturating_add(step),
        change: rng.next_u32() >> 16,
    }
}

impl Core {
    /// Others hold a newer record of ours than our own. They bring what they hold when they are met: one that comes later was
    /// made since, by another machine.
    pub(super) fn doubt_own(&mut self, restored: u64, now: Instant) {
        let since = self.schedule.has_peers_since(OLD_NEWS, now);
        self.notice(match restored {
            _ if !since => Notice::SequenceBehind,
            before if before < self.settings.restored => Notice::OldMachine,
            _ => Notice::Twin,
        });
    }

    /// Goes past a newer record of ours, on disk first.
    pub(super) fn jump(&mut self, seen: Sequence) {
        let mut content = self.book.own().content().clone();
        content.sequence = past(seen.start, self.settings.restored, &mut self.rng);
        self.outputs.push_back(Output::Save);
        self.publish(content);
    }

    /// Signs a new record of ours if it would say anything new.
    pub(super) fn republish(&mut self, now: Instant) {
        let mut content = self.book.own().content().clone();
        content.endpoints = self.endpoints.own(now);
        content.flags = address_conflict::flags(&self.settings, self.settled, self.datastore);
        content.tail = tail(self.settings.restored, self.refounded);
        content.push_server_settings(&self.server_settings);
        put_membership_hash(&mut content.tail, self.book.trust().view().hash());
        content.key_ids = self.keyring.in_record();
        if content != *self.book.own().content() {
            content.sequence.change = content.sequence.change.saturating_add(1);
            self.publish(content);
        }
    }

    pub(super) fn publish(&mut self, content: Content) {
        let record = Record::sign(content, &self.settings.cluster, &self.identity);
        self.book.set_own(record);
        self.book_changed = true;
        self.outputs.push_back(Output::OwnRecord);
    }
}
