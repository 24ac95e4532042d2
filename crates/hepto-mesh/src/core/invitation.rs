//! The member's side of an invitation: a guest that proves its invitation is accepted and gets the
//! keys.

use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use hepto_base::Timestamp;
use rand_core::Rng;

use super::peer_store_format::MIN_VALID_CLOCK;
use super::unauthenticated_limits::Verdict;
use super::{Core, Output};
use crate::invitation::wire::{self, Body, Envelope, EphemeralKey, Message, Reason};
use crate::seal::token::NONE;
use crate::statement::{NOBODY, Statement, StatementKind};
use crate::wire::{canonical, canonical_socket};

impl Core {
    /// Handles a guest's request. A request without a known invitation gets no response.
    pub(super) fn handle_invitation_request(
        &mut self,
        datagram: &[u8],
        from: SocketAddr,
        to: Option<IpAddr>,
        clock: Timestamp,
        now: Instant,
    ) {
        let from = canonical_socket(from);
        let to = to.map(canonical);
        let Some(id) = wire::invitation_id(datagram) else {
            return;
        };
        let Some(invitation) = self.invitation(id) else {
            return;
        };
        let envelope = Envelope::new(&invitation.content().subject);
        let Some(body) = envelope.open(datagram) else {
            return;
        };
        let Some(Message {
            counter,
            token,
            body: Body::Request { key, statement },
        }) = Message::parse(&body)
        else {
            return;
        };
        let verdict = self.admission.check(from, id, counter, &token, now);
        let (token, sealed);
        let body = match verdict {
            Verdict::Token(issued) => {
                token = issued;
                Body::Token {
                    sequence: invitation.content().sequence,
                }
            }
            Verdict::Pass => {
                token = NONE;
                match self.admit_guest(&invitation, statement, clock) {
                    Ok(()) => {
                        let ephemeral = EphemeralKey::generate(&mut self.rng);
                        let Some(invitation) = ephemeral.seal(&key, invitation.raw()) else {
                            return;
                        };
                        sealed = invitation;
                        Body::Welcome {
                            key: ephemeral.public(),
                            sealed: &sealed,
                        }
                    }
                    Err(Some(reason)) => Body::Refusal(reason),
                    Err(None) => return,
                }
            }
            Verdict::Replayed | Verdict::Limited => return self.count_dropped(verdict),
        };
        let has_keys = matches!(body, Body::Welcome { .. });
        let mut seal = |body| {
            let mut nonce = [0; 24];
            self.rng.fill_bytes(&mut nonce);
            envelope.seal(
                &Message {
                    counter,
                    token,
                    body,
                },
                nonce,
            )
        };
        let bytes = seal(body);
        // The response goes the other way.
        let source = to;
        let to = from;
        let from = source;
        // Unless the claim is on disk, a restart makes the invitation usable again. This includes
        // retries, and claims that a peer has relayed.
        self.outputs.push_back(if has_keys {
            Output::SaveAndTransmit {
                to,
                from,
                on_success: bytes,
                on_failure: seal(Body::Refusal(Reason::NotSaved)),
            }
        } else {
            Output::Transmit { to, from, bytes }
        });
        self.counters.sent += 1;
    }

    /// Finds the invitation with this wire ID.
    fn invitation(&self, id: [u8; 8]) -> Option<Statement> {
        let mut statements = self.store.trust().latest_statements();
        let is_match = |statement: &&Statement| {
            let content = statement.content();
            content.kind == StatementKind::Invite
                && content.subject != NOBODY
                && wire::derive_id(&content.subject) == id
        };
        statements.find(is_match).cloned()
    }

    /// Validates and stores the guest's signed claim to the invited name.
    ///
    /// # Errors
    /// The reason for the refusal, or `None` if the request is dropped silently.
    fn admit_guest(
        &mut self,
        invitation: &Statement,
        statement: &[u8],
        clock: Timestamp,
    ) -> Result<(), Option<Reason>> {
        let guest = Statement::open(statement, &self.settings.cluster).map_err(|_| None)?;
        let invited = invitation.content();
        let claim = guest.content().clone();
        if *guest.signer() != invited.subject
            || claim.name != invited.name
            || claim.kind != StatementKind::Accept
            // An unset clock cannot check the expiry; another member will respond.
            || clock < MIN_VALID_CLOCK
        {
            return Err(None);
        }
        // A guest that lost the response may retry until the invitation expires.
        if invited.tail().until.is_none_or(|until| until <= clock) {
            return Err(Some(Reason::Expired));
        }
        if self.store.trust().is_revoked(&claim.subject) {
            return Err(Some(Reason::Revoked));
        }
        // A second claim would contest the first, so it is not admitted at all.
        let is_open = self
            .store
            .trust()
            .open_invitations()
            .any(|open| open == invited);
        if is_open {
            self.store.offer_statement(guest, false);
            self.merge_statements();
        }
        let trust = self.store.trust();
        match &claim.name {
            Some(name) if trust.accepts(name, &claim.subject) => Ok(()),
            _ if trust.is_claimed_by_other(invited, &claim.subject) => Err(Some(Reason::Used)),
            // The log did not admit the claim.
            _ if is_open => Err(None),
            _ => Err(Some(Reason::Cancelled)),
        }
    }
}

#[cfg(test)]
mod tests;
