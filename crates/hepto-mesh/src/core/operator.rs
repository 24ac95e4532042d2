//! Statements as they reach this node: admitting and confirming them, and what follows for its members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::book::Entry;
use super::conflict::Conflict;
use super::refusal::Refusal;
use super::trust::{Holder, Taken};
use super::{Core, Input, Notice};
use crate::name::NodeName;
use crate::statement::{CLOSED, Content, Statement, StatementKind};

/// Time for the rest of a command's statements to arrive. A node waits for it before it acts on the
/// absence of one: before it drops a member that a lock does not accept, or leaves a void key.
pub(super) const BATCH_TIMEOUT: Duration = Duration::from_secs(15);
/// A reachable member that enforces another membership for so long is reported.
const DISAGREEMENT_TIMEOUT: Duration = Duration::from_secs(90);

/// What the core remembers between two merges.
#[derive(Debug, Default)]
pub(super) struct Enforced {
    /// The holder of each name at the last merge.
    holders: BTreeMap<NodeName, Holder>,
    /// When the members that a lock does not accept are dropped.
    pub drop_unaccepted_at: Option<Instant>,
    /// Since when each reachable member has published another membership hash.
    disagreeing: BTreeMap<NodeName, Instant>,
}

impl Core {
    /// Applies the statements of one command. Returns how many of them hold: all are in the log, and
    /// the last, which is the decision itself, has its effect.
    pub fn submit(&mut self, statements: &[Vec<u8>], now: Instant) -> usize {
        let open = |raw: &Vec<u8>| Statement::open(raw, &self.settings.cluster).ok();
        let opened: Vec<Statement> = statements.iter().filter_map(open).collect();
        let trust = self.book.trust();
        let is_confirmation = |it: &&Statement| trust.is_valid(it.content()) && !trust.contains(it);
        let decision = opened.last().filter(|it| !is_confirmation(it));
        for raw in statements {
            self.take_statement(raw, None);
        }
        self.schedule.tell_everyone();
        self.merge_statements();
        self.handle(Input::Timeout, now);
        let trust = self.book.trust();
        let holds = |it: &&Statement| {
            let has_effect = Some(*it) != decision || trust.is_effective(it.content());
            trust.contains(it) && trust.is_valid(it.content()) && has_effect
        };
        opened.iter().filter(holds).count()
    }

    /// Offers the log a statement from any source; `voucher` is the member that relayed it. Returns
    /// `None` if it is malformed. It takes effect at [`Core::merge_statements`].
    pub(super) fn take_statement(
        &mut self,
        raw: &[u8],
        voucher: Option<&NodeName>,
    ) -> Option<(Content, Taken)> {
        let Ok(statement) = Statement::open(raw, &self.settings.cluster) else {
            self.counters.statements_refused += 1;
            return None;
        };
        let content = statement.content().clone();
        let voucher = voucher.and_then(|name| self.book.get(name));
        let is_vouched = self.is_operator()
            && voucher.is_some_and(|it| it.record.content().identity != *statement.signer());
        let taken = self.book.offer_statement(statement, is_vouched);
        self.counters.statements_refused += u64::from(taken == Taken::Refused);
        Some((content, taken))
    }

    /// Brings the members in line with the log. A master first confirms what it should.
    pub(super) fn merge_statements(&mut self) {
        self.book.merge();
        if !self.book.take_merged() {
            return;
        }
        if self.is_operator() {
            for content in self.book.trust().to_confirm(&self.identity.public()) {
                let confirmation = Statement::sign(content, &self.settings.cluster, &self.identity);
                self.book.offer_statement(confirmation, false);
            }
            self.book.merge();
        }
        self.book_changed = true;
        let holders = self.book.trust().view().holders.iter();
        let holders = holders.map(|(name, (holder, _))| (name.clone(), *holder));
        let previous = std::mem::replace(&mut self.enforced.holders, holders.collect());
        let names = previous.keys().chain(self.enforced.holders.keys());
        let changed = names.filter(|name| previous.get(name) != self.enforced.holders.get(name));
        let changed: BTreeSet<NodeName> = changed.cloned().collect();
        self.check_own_membership(changed.contains(&self.settings.node));
        for name in changed {
            self.applicants.remove(&name);
            // Notices about this name are new again from here on.
            self.noticed.retain(|(_, about)| *about != name.as_str());
            self.notice(Notice::Settled { name });
        }
    }

    /// Merges the stored log at the start, without reporting old decisions as new.
    pub(super) fn resume_statements(&mut self) {
        let holders = self.book.trust().view().holders.iter();
        self.enforced.holders =
            (holders.map(|(name, (holder, _))| (name.clone(), *holder))).collect();
        self.merge_statements();
    }

    /// Drops the members that a lock does not accept. Keeping them would make membership depend on
    /// whom each node had met before the lock.
    pub(super) fn drop_unaccepted(&mut self, now: Instant) {
        if !self.book_changed && self.enforced.drop_unaccepted_at.is_none_or(|at| now < at) {
            return;
        }
        let trust = self.book.trust();
        let records = self.book.entries().map(|entry| &entry.record);
        let unaccepted = records.filter(|it| trust.judge(it.content(), false).is_err());
        let names: Vec<NodeName> = unaccepted.map(|it| it.name().clone()).collect();
        let due = self
            .enforced
            .drop_unaccepted_at
            .unwrap_or(now + BATCH_TIMEOUT);
        self.enforced.drop_unaccepted_at = Some(due).filter(|due| !names.is_empty() && now < *due);
        for name in names.iter().filter(|_| due <= now) {
            self.book.part(name);
            self.book_changed = true;
        }
    }

    /// Whether this node's own identity may sign statements.
    pub(super) fn is_operator(&self) -> bool {
        self.book.trust().may_sign(&self.identity.public()) && !self.is_revoked()
    }

    /// Whether this node is revoked or forgotten, or its name was given away.
    pub(super) fn is_revoked(&self) -> bool {
        let verdict = self.book.trust().judge(self.book.own().content(), true);
        verdict.is_err_and(|refusal| !matches!(refusal, Refusal::Closed { .. }))
    }

    /// Reports when this node is revoked, and when an earlier refusal is over.
    fn check_own_membership(&mut self, has_name_changed: bool) {
        if self.is_revoked() {
            return self.notice(Notice::ShutOut);
        }
        let was_reported = |code| self.noticed.contains(&(code, String::new()));
        let codes = [
            Notice::ShutOut.code(),
            Notice::Closed.code(),
            super::notice::NAME_TAKEN,
        ];
        let [revoked, closed, name_taken] = codes.map(was_reported);
        let is_admitted = self.is_accepted() || has_name_changed && !self.book.trust().is_closed();
        if revoked || (closed || name_taken) && is_admitted {
            self.noticed.retain(|(code, _)| !codes.contains(code));
            self.notice(Notice::LetIn);
        }
    }

    fn is_accepted(&self) -> bool {
        let own = self.book.own().content();
        self.book.trust().accepts(&own.name, &own.identity)
    }

    /// A peer refused this node and sent the statement behind that. A node that has not met every
    /// master cannot verify it: it reports it, and nothing more follows. One that has met them
    /// believes only its own log.
    pub(super) fn refused_for(&mut self, content: &Content, taken: Taken) {
        let is_hearsay = taken == Taken::Refused;
        if is_hearsay && self.book.trust().authorities().is_complete() {
            return;
        }
        let own = self.book.own().content();
        let is_own = content.name.as_ref() == Some(&own.name) || content.subject == own.identity;
        let is_closed = content.subject == CLOSED && (is_hearsay || self.book.trust().is_closed());
        match content.kind {
            StatementKind::Revoke if is_own && (is_hearsay || self.is_revoked()) => {
                self.notice(Notice::ShutOut);
            }
            StatementKind::Lock if is_closed && !self.is_accepted() => self.notice(Notice::Closed),
            StatementKind::Rotate if content.subject != self.overlay_key().digest() => {
                self.notice(Notice::OldKey);
            }
            _ => {}
        }
    }

    /// Whether a member publishes the same membership hash as this node.
    pub(super) fn agrees(&self, member: &Entry) -> bool {
        member.record.membership_hash() == self.book.trust().view().hash()
    }

    /// Notes since when each reachable member disagrees.
    pub(super) fn track_disagreement(&mut self, now: Instant) {
        let live = self
            .membership
            .live(now)
            .filter_map(|it| self.book.get(&it.peer.name));
        let disagreeing = live.filter(|it| it.record.merges() && !self.agrees(it));
        let since = |entry: &Entry| {
            let name = entry.record.name();
            (
                name.clone(),
                *self.enforced.disagreeing.get(name).unwrap_or(&now),
            )
        };
        self.enforced.disagreeing = disagreeing.map(since).collect();
    }

    /// Everything about membership and keys that needs a person.
    pub(super) fn conflicts(&self, now: Instant) -> Vec<Conflict> {
        let records = self.book.entries().map(|entry| &entry.record);
        let members = records
            .chain([self.book.own()])
            .map(|it| it.content().identity);
        let mut conflicts = self.book.trust().conflicts(&members.collect());
        conflicts.extend(self.uses_retired_key().then_some(Conflict::KeyRetired));
        let disagreeing = self.enforced.disagreeing.iter();
        let lasting = disagreeing.filter(|(_, since)| now >= **since + DISAGREEMENT_TIMEOUT);
        let names = Vec::from_iter(lasting.map(|(name, _)| name.as_str())).join(", ");
        conflicts.extend((!names.is_empty()).then_some(Conflict::Disagreement { names }));
        conflicts
    }

    /// Whether the statement with these bytes is in the log.
    pub fn holds(&self, raw: &[u8]) -> bool {
        let statement = Statement::open(raw, &self.settings.cluster);
        statement.is_ok_and(|it| self.book.trust().contains(&it))
    }
}
