//! Who speaks for the operator, what follows from it for this node, and who waits to be accepted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::refusal::Refusal;
use super::trust::Taken;
use super::{Core, Notice};
use crate::identity::{digest, fingerprint};
use crate::name::NodeName;
use crate::order::{Facts, Node};
use crate::record::Record;
use crate::statement::{CLOSED, Content, Statement, StatementKind};

/// Applicants that are remembered, the latest.
const APPLICANTS: usize = 16;

/// A node that asked to come in and was refused, and that the operator could accept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applicant {
    /// The name that it would like.
    pub name: NodeName,
    /// Its identity, an ed25519 public key.
    pub identity: [u8; 32],
    /// Where it asked from.
    pub from: IpAddr,
    /// Time since it last asked.
    pub ago: Duration,
}

/// Who was refused lately, by name.
#[derive(Debug, Default)]
pub(super) struct Applicants(BTreeMap<NodeName, ([u8; 32], IpAddr, Instant)>);

impl Applicants {
    pub fn insert(&mut self, name: &NodeName, identity: [u8; 32], from: IpAddr, now: Instant) {
        if !self.0.contains_key(name) && self.0.len() >= APPLICANTS {
            let longest = self.0.iter().min_by_key(|(_, (.., at))| *at);
            let longest = longest.map(|(name, _)| name.clone());
            longest.and_then(|name| self.0.remove(&name));
        }
        self.0.insert(name.clone(), (identity, from, now));
    }

    pub fn list(&self, now: Instant) -> Vec<Applicant> {
        let applicant =
            |(name, (identity, from, at)): (&NodeName, &([u8; 32], IpAddr, Instant))| Applicant {
                name: name.clone(),
                identity: *identity,
                from: *from,
                ago: now.saturating_duration_since(*at),
            };
        self.0.iter().map(applicant).collect()
    }
}

impl Core {
    /// Takes in a statement from whatever source. Gives what it says, and what became of it; `None`: it does not hold.
    pub(super) fn take_statement(&mut self, raw: &[u8]) -> Option<(Content, Taken)> {
        let Ok(statement) = Statement::open(raw, &self.settings.cluster) else {
            self.counters.statements_refused += 1;
            return None;
        };
        Some(self.take(statement))
    }

    /// The same of one whose signature holds.
    pub(super) fn take(&mut self, statement: Statement) -> (Content, Taken) {
        let content = statement.content().clone();
        let by_operator = self.speaks_for_operator(statement.signer());
        let taken = self.book.offer_statement(statement, by_operator);
        match taken {
            Taken::New => self.follow_statement(&content),
            Taken::Known => {}
            Taken::Refused => self.counters.statements_refused += 1,
        }
        (content, taken)
    }

    fn follow_statement(&mut self, content: &Content) {
        self.book_changed = true;
        self.look_at_own_standing();
        if let Some(name) = &content.name
            && matches!(content.kind, StatementKind::Accept | StatementKind::Revoke)
        {
            self.applicants.0.remove(name);
            let name = name.clone();
            // What is said of it from now on is news again.
            self.noticed.retain(|(_, about)| *about != name.as_str());
            self.notice(Notice::Settled { name });
        }
    }

    /// Whether the identity may make statements: the configured operator, else a master by its pinned identity.
    pub(super) fn speaks_for_operator(&self, identity: &[u8; 32]) -> bool {
        if let Some(operator) = &self.settings.operator {
            return digest(identity) == *operator;
        }
        let is_theirs = |master: &NodeName| {
            if *master == self.settings.node {
                return *identity == self.identity.public() && !self.is_shut_out();
            }
            let entry = self.book.get(master);
            entry.is_some_and(|entry| {
                entry.is_confirmed() && entry.record.content().identity == *identity
            })
        };
        self.settings.masters.iter().any(is_theirs)
    }

    /// Whether the operator has shut this node out, or has given its name away.
    pub(super) fn is_shut_out(&self) -> bool {
        self.book
            .trust()
            .judge(self.book.own().content(), true)
            .is_err()
    }

    /// Says how this node stands with the operator.
    pub(super) fn look_at_own_standing(&mut self) {
        let said = self
            .noticed
            .contains(&(Notice::ShutOut.code(), String::new()));
        if self.is_shut_out() {
            self.notice(Notice::ShutOut);
        } else if said || self.is_accepted() && self.was_refused() {
            let codes = [Notice::ShutOut.code(), Notice::Closed.code()];
            self.noticed.retain(|(code, _)| !codes.contains(code));
            self.notice(Notice::LetIn);
        }
    }

    fn is_accepted(&self) -> bool {
        let own = self.book.own().content();
        self.book.trust().accepts(&own.name, &own.identity)
    }

    fn was_refused(&self) -> bool {
        let closed = (Notice::Closed.code(), String::new());
        self.noticed.contains(&closed)
    }

    /// Others refuse this node, and show what the operator said. Who has not met every master cannot tell whether it was one: it
    /// is told, and nothing more follows from it. Who has believes what it holds itself, and no liar.
    pub(super) fn refused_for(&mut self, content: &Content, taken: Taken) {
        let is_hearsay = taken == Taken::Refused;
        if is_hearsay && self.knows_operator() {
            return;
        }
        let own = self.book.own().content();
        let is_own = content.name.as_ref() == Some(&own.name) || content.subject == own.identity;
        let is_closed = content.subject == CLOSED && (is_hearsay || self.book.trust().is_closed());
        match content.kind {
            StatementKind::Revoke if is_own && (is_hearsay || self.is_shut_out()) => {
                self.notice(Notice::ShutOut);
            }
            StatementKind::Lock if is_closed && !self.is_accepted() => self.notice(Notice::Closed),
            StatementKind::Rotate if content.subject != self.overlay_key().digest() => {
                self.notice(Notice::OldKey);
            }
            _ => {}
        }
    }

    /// Whether this node can tell everyone who speaks for the operator.
    fn knows_operator(&self) -> bool {
        let is_known = |master: &NodeName| {
            let entry = self.book.get(master);
            *master == self.settings.node || entry.is_some_and(|entry| entry.is_confirmed())
        };
        self.settings.operator.is_some() || self.settings.masters.iter().all(is_known)
    }

    /// Somebody asked to come in, and is refused.
    pub(super) fn applied(
        &mut self,
        refusal: &Refusal,
        identity: [u8; 32],
        from: IpAddr,
        now: Instant,
    ) {
        let (name, notice) = match refusal {
            Refusal::Revoked { name } => (
                name,
                Some(Notice::Returned {
                    name: name.clone(),
                    from,
                }),
            ),
            Refusal::Closed { name } => {
                let presented = fingerprint(&identity);
                (
                    name,
                    Some(Notice::Uninvited {
                        name: name.clone(),
                        presented,
                    }),
                )
            }
            Refusal::Identity { name, .. } => (name, None),
            Refusal::EarlierKey { name } => {
                let name = name.clone();
                return self.notice(Notice::EarlierKey { name, from });
            }
            _ => return,
        };
        self.applicants.insert(name, identity, from, now);
        if let Some(notice) = notice {
            self.notice(notice);
        }
    }

    /// What orders depend on.
    pub(super) fn facts(&self, now: Instant) -> Facts {
        let trust = self.book.trust();
        let node = |record: &Record| {
            let content = record.content();
            Node {
                name: content.name.clone(),
                identity: content.identity,
                record: content.sequence.into(),
                accepted: trust.accepts(&content.name, &content.identity),
                wireguard: content.wireguard,
                takes_keys: record.takes_keys(),
            }
        };
        let members = self.book.entries().filter(|entry| entry.is_confirmed());
        let sequences = trust.statements().map(|held| held.content().sequence);
        let applicants = self.applicants.list(now).into_iter();
        Facts {
            cluster: self.settings.cluster.clone(),
            sequence: sequences.max().unwrap_or(0),
            nodes: [self.book.own()]
                .into_iter()
                .chain(members.map(|entry| &entry.record))
                .map(node)
                .collect(),
            applicants: applicants.map(|it| (it.name, it.identity)).collect(),
            overlay_keys: self.keyring.facts().collect(),
        }
    }

    /// Whether the statement with these bytes is held.
    pub fn holds(&self, raw: &[u8]) -> bool {
        let mut statements = self.book.trust().statements();
        statements.any(|held| held.raw() == raw)
    }
}
