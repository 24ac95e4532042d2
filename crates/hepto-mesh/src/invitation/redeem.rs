//! The guest's side: sends requests to the members until one responds.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};

use rand_core::CryptoRng;

use super::Secret;
use super::contacts::{ContactOutcome, Contacts};
use super::wire::{Body, Envelope, EphemeralKey, Message, Reason};
use crate::identity::{Identity, digest};
use crate::seal::token::{NONE, Token};
use crate::sealed_keys::Keys;
use crate::statement::{Content, Statement, StatementKind};
use hepto_base::name::{ClusterName, NodeName};

/// Interval between two requests to each member.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Time after the keys arrive in which other members still count as responders.
const SLOW_MEMBER_GRACE: Duration = Duration::from_millis(500);

/// The guest's inputs for redeeming an invitation.
#[derive(Debug, Clone, Copy)]
pub struct Redeem<'a> {
    /// The cluster that it is invited to.
    pub cluster: &'a ClusterName,
    /// The invited node name.
    pub node: &'a NodeName,
    /// The invitation's secret.
    pub secret: &'a Secret,
    /// Identifies the signer of the invitation: its digest, or its [`Secret::signer_tag`].
    pub operator: &'a [u8],
    /// The identity that the machine will have.
    pub identity: &'a Identity,
    /// The addresses of the members to contact.
    pub members: &'a [SocketAddr],
}

/// The reason why an invitation could not be redeemed.
#[derive(Debug, thiserror::Error)]
pub enum RedeemError {
    /// No member completed the exchange. Holds the outcome for each address.
    #[error("no member of the cluster responds to this invitation")]
    Unreachable(Vec<(SocketAddr, ContactOutcome)>),
    /// The invitation has expired.
    #[error("the invitation has expired")]
    Expired,
    /// Another machine has joined with it.
    #[error("another machine has used the invitation")]
    Used,
    /// A later decision about the name overrides it.
    #[error("the invitation was cancelled")]
    Cancelled,
    /// No member that responded could persist the claim.
    #[error("no member can record the use of the invitation")]
    NotSaved,
    /// The identity of this machine is revoked.
    #[error("the identity of this machine is revoked")]
    Revoked,
    /// The invitation in a member's response was not signed by the expected operator.
    #[error("a member responded with an invitation that the operator did not sign")]
    Forged,
}

/// The result of a successful redemption.
#[derive(Debug)]
pub struct Redeemed {
    /// The cluster's keys.
    pub keys: Keys,
    /// The addresses that responded, in the order of [`Redeem::members`].
    pub responders: Vec<SocketAddr>,
}

/// Requests the cluster's keys from all members at once, retrying until `timeout`.
///
/// # Errors
/// A member refused the invitation, or none completed the exchange.
pub fn redeem(
    request: &Redeem<'_>,
    rng: &mut impl CryptoRng,
    timeout: Duration,
) -> Result<Redeemed, RedeemError> {
    // Members reject replayed counters, so a second attempt must start above the first one's.
    let first = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let first = u64::try_from(first.as_millis()).unwrap_or_default();
    let mut guest = Guest::new(request, first, rng);
    let mut contacts = Contacts::new(request.members);
    let deadline = Instant::now() + timeout;
    let mut has_save_failed = false;
    while Instant::now() < deadline && !request.members.is_empty() {
        contacts.send_to_all(&guest.request(None, rng));
        let mut round_end = deadline.min(Instant::now() + RETRY_INTERVAL);
        let mut keys = None;
        let mut refusal = None;
        while let Some((datagram, from)) = contacts.receive(round_end) {
            let Some(response) = guest.handle_response(&datagram) else {
                continue;
            };
            contacts.mark_responded(from);
            match response {
                _ if keys.is_some() => {}
                Response::Token(token, sequence) => {
                    contacts.send(&guest.request(Some((token, sequence)), rng), from);
                }
                Response::Keys(received) => {
                    keys = Some(received);
                    round_end = Instant::now() + SLOW_MEMBER_GRACE;
                }
                // Not final: another member may have a working disk.
                Response::Refusal(RedeemError::NotSaved) => has_save_failed = true,
                // Members of earlier releases report a cancelled invitation as used.
                Response::Refusal(RedeemError::Used)
                    if matches!(refusal, Some(RedeemError::Cancelled)) => {}
                Response::Refusal(error) => refusal = Some(error),
            }
        }
        if let Some(keys) = keys {
            let responders = contacts.responders();
            return Ok(Redeemed { keys, responders });
        }
        // Decided only now: a member that lags behind may refuse what another one grants.
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
    }
    if has_save_failed {
        return Err(RedeemError::NotSaved);
    }
    Err(RedeemError::Unreachable(contacts.into_outcomes()))
}

/// A member's decoded response.
#[derive(Debug)]
pub(crate) enum Response {
    /// Repeat the request with this address token, and a statement with this sequence number.
    Token(Token, u64),
    Keys(Keys),
    Refusal(RedeemError),
}

/// The guest's protocol state, without I/O.
pub(crate) struct Guest<'a> {
    params: Redeem<'a>,
    envelope: Envelope,
    one_time: Identity,
    key: EphemeralKey,
    /// The initial value of the request counter.
    first: u64,
    counter: u64,
}

impl<'a> Guest<'a> {
    pub(crate) fn new(params: &Redeem<'a>, first: u64, rng: &mut impl CryptoRng) -> Self {
        let one_time = params.secret.guest(params.cluster);
        Self {
            params: *params,
            envelope: Envelope::new(&one_time.public()),
            one_time,
            key: EphemeralKey::generate(rng),
            first,
            counter: first,
        }
    }

    pub(crate) fn request(
        &mut self,
        proof: Option<(Token, u64)>,
        rng: &mut impl CryptoRng,
    ) -> Vec<u8> {
        self.counter += 1;
        let statement = proof.map(|(_, sequence)| {
            let content = Content::claim(self.params.node, sequence, self.params.identity.public());
            Statement::sign(content, self.params.cluster, &self.one_time)
        });
        let message = Message {
            counter: self.counter,
            token: proof.map_or(NONE, |(token, _)| token),
            body: Body::Request {
                key: self.key.public(),
                statement: statement.as_ref().map_or(&[], Statement::raw),
            },
        };
        let mut nonce = [0; 24];
        rng.fill_bytes(&mut nonce);
        self.envelope.seal(&message, nonce)
    }

    pub(crate) fn handle_response(&self, datagram: &[u8]) -> Option<Response> {
        let body = self.envelope.open(datagram)?;
        let message = Message::parse(&body)?;
        Some(match message.body {
            _ if !(self.first..=self.counter).contains(&message.counter) => return None,
            Body::Request { .. } => return None,
            Body::Token { sequence } => Response::Token(message.token, sequence),
            Body::Welcome { key, sealed } => {
                let raw = self.key.open(&key, sealed)?;
                self.keys(&raw)
                    .map_or(Response::Refusal(RedeemError::Forged), Response::Keys)
            }
            Body::Refusal(Reason::Expired) => Response::Refusal(RedeemError::Expired),
            Body::Refusal(Reason::Cancelled) => Response::Refusal(RedeemError::Cancelled),
            Body::Refusal(Reason::NotSaved) => Response::Refusal(RedeemError::NotSaved),
            Body::Refusal(Reason::Used) => Response::Refusal(RedeemError::Used),
            Body::Refusal(Reason::Revoked) => Response::Refusal(RedeemError::Revoked),
        })
    }

    /// Decrypts the keys in the invitation, if the expected operator signed it.
    fn keys(&self, raw: &[u8]) -> Option<Keys> {
        let invitation = Statement::open(raw, self.params.cluster).ok()?;
        let content = invitation.content();
        let signer = digest(invitation.signer());
        let tag = self.params.secret.signer_tag(&signer);
        let is_match = [&signer[..], &tag].contains(&self.params.operator)
            && content.kind == StatementKind::Invite
            && content.name.as_ref() == Some(self.params.node)
            && content.subject == self.one_time.public();
        if !is_match {
            return None;
        }
        let sealed = content.tail().keys?;
        Keys::open(
            &sealed,
            &self.params.secret.seal(self.params.cluster),
            content.sequence,
        )
    }
}
