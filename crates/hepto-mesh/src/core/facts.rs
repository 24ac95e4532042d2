//! The facts from which a command builds its statements.

use std::time::Instant;

use super::Core;
use super::trust::Holder;
use crate::key_derivation::short_digest;
use crate::record::Record;
use crate::revoke_accept_lock::{Facts, Invitation, LogFacts, Node};
use crate::statement::Content;

impl Core {
    pub(super) fn facts(&self, now: Instant) -> Facts {
        let trust = self.store.trust();
        let node = |record: &Record| {
            let content = record.content();
            Node {
                name: content.name.clone(),
                identity: content.identity,
                record: content.sequence.into(),
                accepted: trust.accepts(&content.name, &content.identity),
                wireguard: content.wireguard,
                supports_rotation: record.supports_rotation(),
                signs: trust.may_sign(&content.identity),
            }
        };
        let members = self.store.entries().filter(|entry| entry.is_confirmed());
        let records = [self.store.own()]
            .into_iter()
            .chain(members.map(|entry| &entry.record));
        let applicants = self.applicants.list(now).into_iter();
        Facts {
            cluster: self.settings.cluster.clone(),
            sequence: trust.sequence(),
            nodes: records.map(node).collect(),
            applicants: applicants
                .map(|applicant| (applicant.name, applicant.identity))
                .collect(),
            overlay_keys: self.keyring.facts().collect(),
            log: Some(self.log_facts()),
        }
    }

    fn log_facts(&self) -> LogFacts {
        let trust = self.store.trust();
        let own = self.identity.public();
        let (unsigned, votes) = trust.unsigned(self.is_operator().then_some(&own));
        let invitation = |content: &Content| {
            Some(Invitation {
                name: content.name.clone()?,
                sequence: content.sequence,
                until: content.tail().until?,
            })
        };
        let mut masters = self.settings.masters.iter();
        let mut facts = LogFacts {
            revocations: trust.revocations(),
            locks: trust.view().locks.iter().copied().collect(),
            invitations: trust.open_invitations().filter_map(invitation).collect(),
            unsigned,
            votes,
            rotated_key: trust
                .rotation()
                .map(|rotation| short_digest(&rotation.subject)),
            master_index: masters
                .position(|master| *master == self.settings.node)
                .unwrap_or(0),
            ..LogFacts::default()
        };
        for (name, (holder, sequence)) in &trust.view().holders {
            match holder {
                Holder::Accepted(identity) => facts.accepted.push((name.clone(), *identity)),
                Holder::Forgotten { .. } => facts.forgotten.push((name.clone(), *sequence)),
                Holder::Revoked(_) | Holder::Contested => {}
            }
        }
        facts
    }
}
