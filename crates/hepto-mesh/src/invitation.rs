//! Joining by invitation: a new machine (the guest) uses a one-time secret to get the cluster's
//! keys from any member.
//!
//! The operator's [`Invite`](crate::statement::StatementKind::Invite) statement contains a public
//! key derived from the secret, and the cluster's [keys](crate::sealed_keys), encrypted with the
//! secret. Every member stores the statement, and none can decrypt it. The guest signs a claim to
//! the name for its identity with the one-time key and sends it to a member, which stores the claim
//! and responds with the invitation. The secret is useless to anyone who finds it later.
//!
//! Wire format: `E8 02`, an 8-byte invitation ID, a 24-byte nonce, then the message (see
//! `invitation/wire.rs`) encrypted with XChaCha20-Poly1305. The key is derived from the
//! invitation's public key, so unauthenticated packets are rejected before any expensive
//! computation. The invitation in the response is encrypted again, with an ephemeral key that both
//! sides agree on.

mod contacts;
mod redeem;
pub(crate) mod wire;

use rand_core::CryptoRng;
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

pub use contacts::ContactOutcome;
#[cfg(test)]
pub(crate) use redeem::{Guest, Response};
pub use redeem::{Redeem, RedeemError, Redeemed, redeem};

use crate::identity::Identity;
use crate::key_derivation::{hmac, message};
use hepto_base::name::ClusterName;

/// Whether a datagram has the header and size of a guest's request.
pub fn may_be_request(datagram: &[u8]) -> bool {
    datagram.len() <= wire::REQUEST_LENGTH && wire::invitation_id(datagram).is_some()
}

/// Length of a secret in bytes: short enough to paste, and too long to guess.
pub const SECRET_LENGTH: usize = 16;

/// Length of a [`Secret::signer_tag`] in bytes.
pub const SIGNER_TAG_LENGTH: usize = 6;

/// The one-time secret that is handed to an invited machine.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct Secret([u8; SECRET_LENGTH]);

impl Secret {
    /// Generates a random secret.
    pub fn generate(rng: &mut impl CryptoRng) -> Self {
        let mut bytes = [0; SECRET_LENGTH];
        rng.fill_bytes(&mut bytes);
        Self(bytes)
    }

    /// The raw bytes, as encoded in a join token.
    pub fn as_bytes(&self) -> &[u8; SECRET_LENGTH] {
        &self.0
    }

    /// Derives the one-time signing key, whose holder can assign the invited name to a machine.
    pub fn guest(&self, cluster: &ClusterName) -> Identity {
        Identity::from_secret(&self.derive("invitation", cluster))
    }

    /// Derives the key that encrypts the cluster's keys.
    pub fn seal(&self, cluster: &ClusterName) -> Zeroizing<[u8; 32]> {
        self.derive("invitation-keys", cluster)
    }

    /// A short stand-in for the digest of the invitation's signer. It is keyed by the secret,
    /// which members do not have, so a forger cannot search for a match offline.
    pub fn signer_tag(&self, signer: &[u8; 20]) -> [u8; SIGNER_TAG_LENGTH] {
        let mac = hmac(&self.0, &[&b"hepto v1 invitation signer"[..], signer]);
        *mac.first_chunk().expect("a MAC has 32 bytes")
    }

    fn derive(&self, purpose: &str, cluster: &ClusterName) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(hmac(&self.0, &message(purpose, cluster)))
    }
}

impl From<[u8; SECRET_LENGTH]> for Secret {
    fn from(bytes: [u8; SECRET_LENGTH]) -> Self {
        Self(bytes)
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(hidden)")
    }
}
