//! Handles incoming statements: admits and confirms them, and applies them to the membership.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use hepto_diagnostic::Code;

use super::conflict::Conflict;
use super::peer_store::Entry;
use super::refusal::Refusal;
use super::trust::{Holder, StatementOutcome};
use super::{Core, Input, Notice};
use crate::statement::{CLOSED, Content, Statement, StatementKind};
use hepto_base::name::NodeName;

/// Time for the rest of a command's statements to arrive. A node waits for it before it acts on the
/// absence of one: before it drops a member that a lock does not accept, or leaves a void key.
pub(super) const BATCH_TIMEOUT: Duration = Duration::from_secs(15);
/// A reachable member is reported after it has enforced a different membership for this long.
const DISAGREEMENT_TIMEOUT: Duration = Duration::from_secs(90);

/// State kept between merges.
#[derive(Debug, Default)]
pub(super) struct Enforced {
    /// The holder of each name at the last merge.
    holders: BTreeMap<NodeName, Holder>,
    /// Deadline for dropping the members that a lock does not accept.
    pub drop_unaccepted_at: Option<Instant>,
    /// Time since which each reachable member has published a different membership hash.
    disagreeing: BTreeMap<NodeName, Instant>,
}

impl Core {
    /// Applies the statements of one command. Returns how many took effect: each must be valid and
    /// in the log, and the last, which is the decision itself, must be effective.
    pub fn submit(&mut self, statements: &[Vec<u8>], now: Instant) -> usize {
        let open = |raw: &Vec<u8>| Statement::open(raw, &self.settings.cluster).ok();
        let opened: Vec<Statement> = statements.iter().filter_map(open).collect();
        let trust = self.store.trust();
        let is_confirmation = |statement: &&Statement| {
            trust.is_valid(statement.content()) && !trust.contains(statement)
        };
        let decision = opened
            .last()
            .filter(|statement| !is_confirmation(statement));
        for raw in statements {
            self.offer_statement(raw, None);
        }
        self.schedule.broadcast();
        self.merge_statements();
        self.handle(Input::Timeout, now);
        let trust = self.store.trust();
        let is_applied = |statement: &&Statement| {
            let has_effect =
                Some(*statement) != decision || trust.is_effective(statement.content());
            trust.contains(statement) && trust.is_valid(statement.content()) && has_effect
        };
        opened.iter().filter(is_applied).count()
    }

    /// Offers the log a statement from any source; `voucher` is the member that relayed it. Returns
    /// `None` if it is malformed. It takes effect at [`Core::merge_statements`].
    pub(super) fn offer_statement(
        &mut self,
        raw: &[u8],
        voucher: Option<&NodeName>,
    ) -> Option<(Content, StatementOutcome)> {
        let Ok(statement) = Statement::open(raw, &self.settings.cluster) else {
            self.counters.statements_refused += 1;
            return None;
        };
        let content = statement.content().clone();
        let voucher = voucher.and_then(|name| self.store.get(name));
        let is_vouched = self.is_operator()
            && voucher
                .is_some_and(|voucher| voucher.record.content().identity != *statement.signer());
        let outcome = self.store.offer_statement(statement, is_vouched);
        self.counters.statements_refused += u64::from(outcome == StatementOutcome::Refused);
        Some((content, outcome))
    }

    /// Applies the log to the membership. A master first signs the decisions that it should
    /// confirm.
    pub(super) fn merge_statements(&mut self) {
        self.store.merge();
        if !self.store.take_merged() {
            return;
        }
        if self.is_operator() {
            for content in self.store.trust().to_confirm(&self.identity.public()) {
                let confirmation = Statement::sign(content, &self.settings.cluster, &self.identity);
                self.store.offer_statement(confirmation, false);
            }
            self.store.merge();
        }
        self.store_changed = true;
        let holders = self.store.trust().view().holders.iter();
        let holders = holders.map(|(name, (holder, _))| (name.clone(), *holder));
        let previous = std::mem::replace(&mut self.enforced.holders, holders.collect());
        let names = previous.keys().chain(self.enforced.holders.keys());
        let changed = names.filter(|name| previous.get(*name) != self.enforced.holders.get(*name));
        let changed: BTreeSet<NodeName> = changed.cloned().collect();
        self.check_own_membership(changed.contains(&self.settings.node));
        for name in changed {
            self.applicants.remove(&name);
            // Allow notices about this name to be reported again.
            self.reported_notices
                .retain(|(_, about)| *about != name.as_str());
            self.notice(Notice::NameDecided { name });
        }
    }

    /// Merges the stored log at the start, without reporting old decisions as new.
    pub(super) fn resume_statements(&mut self) {
        let holders = self.store.trust().view().holders.iter();
        self.enforced.holders = holders
            .map(|(name, (holder, _))| (name.clone(), *holder))
            .collect();
        self.merge_statements();
    }

    /// Drops the members that a lock does not accept. Keeping them would make membership depend on
    /// whom each node had met before the lock.
    pub(super) fn drop_unaccepted(&mut self, now: Instant) {
        if !self.store_changed && self.enforced.drop_unaccepted_at.is_none_or(|at| now < at) {
            return;
        }
        let trust = self.store.trust();
        let records = self.store.entries().map(|entry| &entry.record);
        let unaccepted =
            records.filter(|record| trust.check_member(record.content(), false).is_err());
        let names: Vec<NodeName> = unaccepted.map(|record| record.name().clone()).collect();
        let due = self
            .enforced
            .drop_unaccepted_at
            .unwrap_or(now + BATCH_TIMEOUT);
        self.enforced.drop_unaccepted_at = (!names.is_empty() && now < due).then_some(due);
        if now < due {
            return;
        }
        for name in &names {
            self.store.remove(name);
            self.store_changed = true;
        }
    }

    /// Whether this node's own identity may sign statements.
    pub(super) fn is_operator(&self) -> bool {
        self.store.trust().may_sign(&self.identity.public()) && !self.is_revoked()
    }

    /// Whether this node is revoked or forgotten, or its name was given away.
    pub(super) fn is_revoked(&self) -> bool {
        let verdict = self
            .store
            .trust()
            .check_member(self.store.own().content(), true);
        verdict.is_err_and(|refusal| !matches!(refusal, Refusal::Closed { .. }))
    }

    /// Reports when this node is revoked, and when an earlier refusal is over.
    fn check_own_membership(&mut self, has_name_changed: bool) {
        if self.is_revoked() {
            return self.notice(Notice::Revoked);
        }
        let was_reported = |code| self.reported_notices.contains(&(code, String::new()));
        let codes = [
            Code::E_MESH_SHUT_OUT,
            Code::E_MESH_CLOSED,
            Code::E_MESH_NAME_TAKEN,
        ];
        let [revoked, closed, name_taken] = codes.map(was_reported);
        let is_admitted = self.is_accepted() || has_name_changed && !self.store.trust().is_closed();
        if revoked || (closed || name_taken) && is_admitted {
            self.reported_notices
                .retain(|(code, _)| !codes.contains(code));
            self.notice(Notice::Admitted);
        }
    }

    fn is_accepted(&self) -> bool {
        let own = self.store.own().content();
        self.store.trust().accepts(&own.name, &own.identity)
    }

    /// Handles the statement that a peer sent as the reason for refusing this node. A node that has
    /// not met every master cannot verify it, so it only reports it. A node that has met them
    /// trusts only its own log.
    pub(super) fn on_refused(&mut self, content: &Content, outcome: StatementOutcome) {
        let is_unverified = outcome == StatementOutcome::Refused;
        if is_unverified && self.store.trust().authorities().is_complete() {
            return;
        }
        let own = self.store.own().content();
        let is_own = content.name.as_ref() == Some(&own.name) || content.subject == own.identity;
        let is_closed =
            content.subject == CLOSED && (is_unverified || self.store.trust().is_closed());
        match content.kind {
            StatementKind::Revoke if is_own && (is_unverified || self.is_revoked()) => {
                self.notice(Notice::Revoked);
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
        member.record.membership_hash() == self.store.trust().view().hash()
    }

    /// Records since when each reachable member disagrees.
    pub(super) fn track_disagreement(&mut self, now: Instant) {
        let live = self
            .membership
            .live(now)
            .filter_map(|state| self.store.get(&state.peer.name));
        let disagreeing = live.filter(|entry| entry.record.merges() && !self.agrees(entry));
        let since = |entry: &Entry| {
            let name = entry.record.name();
            (
                name.clone(),
                *self.enforced.disagreeing.get(name).unwrap_or(&now),
            )
        };
        self.enforced.disagreeing = disagreeing.map(since).collect();
    }

    /// Returns all membership and key conflicts that need manual action.
    pub(super) fn conflicts(&self, now: Instant) -> Vec<Conflict> {
        let records = self.store.entries().map(|entry| &entry.record);
        let members = records
            .chain([self.store.own()])
            .map(|record| record.content().identity);
        let mut conflicts = self.store.trust().conflicts(&members.collect());
        if self.uses_retired_key() {
            conflicts.push(Conflict::KeyRetired);
        }
        let disagreeing = self.enforced.disagreeing.iter();
        let lasting = disagreeing.filter(|(_, since)| now >= **since + DISAGREEMENT_TIMEOUT);
        let names: Vec<_> = lasting.map(|(name, _)| name.as_str()).collect();
        if !names.is_empty() {
            conflicts.push(Conflict::Disagreement {
                names: names.join(", "),
            });
        }
        conflicts
    }

    /// Whether the statement with these bytes is in the log.
    pub fn has_statement(&self, raw: &[u8]) -> bool {
        let statement = Statement::open(raw, &self.settings.cluster);
        statement.is_ok_and(|statement| self.store.trust().contains(&statement))
    }
}
