//! Recently refused machines that an administrator could accept.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::refusal::Refusal;
use super::{Core, Notice};
use crate::identity::fingerprint;
use crate::record::{Content as Record, FLAG_MERGES};
use hepto_base::name::NodeName;

/// Max applicants that are remembered; the oldest goes first.
const MAX_APPLICANTS: usize = 16;
/// An applicant is no longer listed after this time without a request. A running one retries every
/// minute.
const APPLICANT_TIMEOUT: Duration = Duration::from_secs(600);

/// A node that applied for membership and was refused, and that the operator could accept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applicant {
    /// The name that it applies for.
    pub name: NodeName,
    /// Its identity, an ed25519 public key.
    pub identity: [u8; 32],
    /// The source address of its request.
    pub from: IpAddr,
    /// Time since its last request.
    pub ago: Duration,
    /// Whether it lacks the current overlay key, and its release cannot receive it from a peer.
    pub needs_key_file: bool,
}

/// Each applicant with the time of its last request.
#[derive(Debug, Default)]
pub(super) struct Applicants(BTreeMap<NodeName, (Applicant, Instant)>);

impl Applicants {
    pub fn insert(&mut self, applicant: Applicant, now: Instant) {
        if !self.0.contains_key(&applicant.name) && self.0.len() >= MAX_APPLICANTS {
            let oldest = self.0.iter().min_by_key(|(_, (_, at))| *at);
            let oldest = oldest.map(|(name, _)| name.clone());
            oldest.and_then(|name| self.0.remove(&name));
        }
        self.0.insert(applicant.name.clone(), (applicant, now));
    }

    pub fn remove(&mut self, name: &NodeName) {
        self.0.remove(name);
    }

    pub fn list(&self, now: Instant) -> Vec<Applicant> {
        let aged = |(applicant, at): &(Applicant, Instant)| Applicant {
            ago: now.saturating_duration_since(*at),
            ..applicant.clone()
        };
        let applicants = self.0.values().map(aged);
        applicants
            .filter(|applicant| applicant.ago < APPLICANT_TIMEOUT)
            .collect()
    }
}

impl Core {
    /// Records a node whose HELLO was refused. The record's signature has been verified.
    pub(super) fn record_applicant(
        &mut self,
        refusal: &Refusal,
        record: &Record,
        from: IpAddr,
        now: Instant,
    ) {
        let name = record.name.clone();
        let notice = match refusal {
            Refusal::Revoked { .. } => Some(Notice::RevokedNodeReturned { name, from }),
            Refusal::Closed { .. } => Some(Notice::Uninvited {
                name,
                presented: fingerprint(&record.identity),
            }),
            Refusal::EarlierKey { .. } => Some(Notice::EarlierKey { name, from }),
            Refusal::Identity { .. } => None,
            _ => return,
        };
        let has_key = record.key_ids.contains(&self.keyring.newest().key_id);
        let applicant = Applicant {
            name: record.name.clone(),
            identity: record.identity,
            from,
            ago: Duration::ZERO,
            needs_key_file: !has_key && record.flags & FLAG_MERGES == 0,
        };
        self.applicants.insert(applicant, now);
        if let Some(notice) = notice {
            self.notice(notice);
        }
    }
}
