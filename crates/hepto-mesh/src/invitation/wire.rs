//! The messages between guests and members. Integers are big-endian; parsing checks every length.
//!
//! Each body starts with type (1 byte), counter (8, echoed in the response) and token (16, issued
//! by the member for the guest's address; 0 means none). Then:
//!
//! - 1 REQUEST: the guest's ephemeral X25519 key (32), statement length (2) and statement (empty
//!   without a token). Zero-padded to a datagram of [`REQUEST_LENGTH`] bytes, so that a response to
//!   a spoofed source address is always smaller.
//! - 2 TOKEN: the sequence number (8) for the guest's statement. The next REQUEST must carry the
//!   token.
//! - 3 WELCOME: the member's ephemeral X25519 key (32), and the invitation, encrypted with the
//!   shared secret.
//! - 4 REFUSAL: the reason (1). A guest ignores a reason that it does not know.

use blake2::{Blake2s256, Digest};
use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};
use hepto_base::ByteReader;
use rand_core::CryptoRng;
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

use crate::key_derivation::hmac;
use crate::seal::token::Token;
use crate::statement::STATEMENT_MAX;

/// First two bytes of every datagram: magic and version. A node of an earlier release drops it.
pub const MAGIC: [u8; 2] = [0xe8, 0x02];
/// Length of every request datagram, in bytes.
pub const REQUEST_LENGTH: usize = 600;
/// Bytes before the body: magic, invitation ID, nonce.
const HEADER: usize = 2 + 8 + 24;
/// Length of the shortest valid datagram, in bytes.
pub const MIN_LENGTH: usize = HEADER + BODY_HEADER + 16;
/// Type, counter, token.
const BODY_HEADER: usize = 1 + 8 + 16;

const _: () = assert!(
    MIN_LENGTH + 32 + STATEMENT_MAX + 16 < REQUEST_LENGTH,
    "a response is smaller than its request"
);

/// The reason why a guest is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The invitation has expired.
    Expired = 1,
    /// Another machine has used the invitation.
    Used = 2,
    /// The guest's identity is revoked.
    Revoked = 3,
    /// A later decision about the name overrides the invitation.
    Cancelled = 4,
    /// The member cannot persist the claim. The guest may retry.
    NotSaved = 5,
}

/// The type-specific part of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body<'a> {
    /// A guest's request for the invitation.
    Request {
        /// The guest's ephemeral public key.
        key: [u8; 32],
        /// The signed claim to the name; empty until the guest has a token.
        statement: &'a [u8],
    },
    /// A challenge: the guest must prove its address.
    Token {
        /// The sequence number for the guest's statement.
        sequence: u64,
    },
    /// A successful response.
    Welcome {
        /// The member's ephemeral public key.
        key: [u8; 32],
        /// The encrypted invitation.
        sealed: &'a [u8],
    },
    /// The request is refused.
    Refusal(Reason),
}

/// A decrypted request or response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message<'a> {
    /// A response echoes the counter of its request.
    pub counter: u64,
    /// The address validation token, issued by the member.
    pub token: Token,
    /// The type-specific content.
    pub body: Body<'a>,
}

impl<'a> Message<'a> {
    /// Parses a decrypted body.
    pub fn parse(body: &'a [u8]) -> Option<Self> {
        let mut reader = ByteReader::new(body);
        let kind = reader.u8()?;
        let counter = reader.u64()?;
        let token = reader.array()?;
        let body = match kind {
            1 => {
                let key = reader.array()?;
                let length = reader.u16()?.into();
                let statement = reader.take(length)?;
                Body::Request { key, statement }
            }
            2 => Body::Token {
                sequence: reader.u64()?,
            },
            3 => Body::Welcome {
                key: reader.array()?,
                sealed: reader.rest(),
            },
            4 => Body::Refusal(match reader.u8()? {
                1 => Reason::Expired,
                2 => Reason::Used,
                3 => Reason::Revoked,
                4 => Reason::Cancelled,
                5 => Reason::NotSaved,
                _ => return None,
            }),
            _ => return None,
        };
        Some(Self {
            counter,
            token,
            body,
        })
    }

    fn write(&self) -> Vec<u8> {
        let kind = match self.body {
            Body::Request { .. } => 1,
            Body::Token { .. } => 2,
            Body::Welcome { .. } => 3,
            Body::Refusal(_) => 4,
        };
        let mut out = vec![kind];
        out.extend_from_slice(&self.counter.to_be_bytes());
        out.extend_from_slice(&self.token);
        match self.body {
            Body::Request { key, statement } => {
                out.extend_from_slice(&key);
                let length =
                    u16::try_from(statement.len()).expect("a statement is below 512 bytes");
                out.extend_from_slice(&length.to_be_bytes());
                out.extend_from_slice(statement);
                out.resize(REQUEST_LENGTH - HEADER - 16, 0);
            }
            Body::Token { sequence } => out.extend_from_slice(&sequence.to_be_bytes()),
            Body::Welcome { key, sealed } => {
                out.extend_from_slice(&key);
                out.extend_from_slice(sealed);
            }
            Body::Refusal(reason) => out.push(reason as u8),
        }
        out
    }
}

/// Returns the invitation ID from a datagram's header.
pub fn invitation_id(datagram: &[u8]) -> Option<[u8; 8]> {
    if datagram.len() < MIN_LENGTH {
        return None;
    }
    datagram.strip_prefix(&MAGIC)?.first_chunk().copied()
}

/// Derives an invitation's wire ID from its one-time public key.
pub fn derive_id(guest: &[u8; 32]) -> [u8; 8] {
    let hash = Blake2s256::new_with_prefix(b"hepto v1 invitation name")
        .chain_update(guest)
        .finalize();
    *hash.first_chunk().expect("a hash of 32 bytes")
}

/// Encrypts and decrypts the messages for one invitation.
pub struct Envelope {
    id: [u8; 8],
    cipher: XChaCha20Poly1305,
}

impl Envelope {
    /// Derives the key from the invitation's one-time public key.
    pub fn new(guest: &[u8; 32]) -> Self {
        let key = Zeroizing::new(hmac(guest, &[b"hepto v1 invitation envelope"]));
        Self {
            id: derive_id(guest),
            cipher: XChaCha20Poly1305::new((&*key).into()),
        }
    }

    /// Encrypts a message into a datagram.
    pub fn seal(&self, message: &Message<'_>, nonce: [u8; 24]) -> Vec<u8> {
        let header = [&MAGIC[..], &self.id].concat();
        let payload = Payload {
            msg: &message.write(),
            aad: &header,
        };
        let sealed = self.cipher.encrypt(&XNonce::from(nonce), payload);
        let sealed = sealed.expect("a datagram is within the cipher's limit");
        [&header[..], &nonce, &sealed].concat()
    }

    /// Decrypts a datagram's body; `None` if it is not authentic for this invitation.
    pub fn open(&self, datagram: &[u8]) -> Option<Vec<u8>> {
        if invitation_id(datagram)? != self.id {
            return None;
        }
        let (header, rest) = datagram.split_at(2 + 8);
        let (nonce, sealed) = rest.split_first_chunk::<24>()?;
        let payload = Payload {
            msg: sealed,
            aad: header,
        };
        self.cipher.decrypt(&XNonce::from(*nonce), payload).ok()
    }
}

/// One side's X25519 key for a single response.
pub struct EphemeralKey(StaticSecret);

impl EphemeralKey {
    /// Generates a random key.
    pub fn generate(rng: &mut impl CryptoRng) -> Self {
        let mut secret = Zeroizing::new([0; 32]);
        rng.fill_bytes(&mut secret[..]);
        Self(StaticSecret::from(*secret))
    }

    /// The public key to send to the other side.
    pub fn public(&self) -> [u8; 32] {
        PublicKey::from(&self.0).to_bytes()
    }

    /// Encrypts a response for `guest`.
    pub fn seal(&self, guest: &[u8; 32], plain: &[u8]) -> Option<Vec<u8>> {
        let cipher = self.cipher(guest, &self.public(), guest)?;
        cipher.encrypt(&XNonce::default(), plain).ok()
    }

    /// Decrypts a response from `member`.
    pub fn open(&self, member: &[u8; 32], sealed: &[u8]) -> Option<Vec<u8>> {
        let cipher = self.cipher(member, member, &self.public())?;
        cipher.decrypt(&XNonce::default(), sealed).ok()
    }

    /// The key encrypts only one message, so a constant nonce is safe.
    fn cipher(
        &self,
        other: &[u8; 32],
        member: &[u8; 32],
        guest: &[u8; 32],
    ) -> Option<XChaCha20Poly1305> {
        let shared = self.0.diffie_hellman(&PublicKey::from(*other));
        let parts: [&[u8]; 3] = [b"hepto v1 invitation answer", member, guest];
        let key = Zeroizing::new(hmac(shared.as_bytes(), &parts));
        shared
            .was_contributory()
            .then(|| XChaCha20Poly1305::new((&*key).into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    fn message(body: Body<'_>) -> Message<'_> {
        Message {
            counter: 7,
            token: [2; 16],
            body,
        }
    }

    #[test]
    fn messages_round_trip_and_responses_never_exceed_requests() {
        let envelope = Envelope::new(&[1; 32]);
        let statement = [9; STATEMENT_MAX];
        let request = message(Body::Request {
            key: [3; 32],
            statement: &statement,
        });
        let sealed = [5; STATEMENT_MAX + 16];
        let responses = [
            message(Body::Token { sequence: 5 }),
            message(Body::Welcome {
                key: [4; 32],
                sealed: &sealed,
            }),
            message(Body::Refusal(Reason::Used)),
        ];
        let encoded = envelope.seal(&request, [1; 24]);
        assert_eq!(encoded.len(), REQUEST_LENGTH);
        for message in [request].iter().chain(&responses) {
            let datagram = envelope.seal(message, [1; 24]);
            assert!(datagram.len() <= REQUEST_LENGTH);
            let body = envelope.open(&datagram).expect("it decrypts");
            assert_eq!(Message::parse(&body).as_ref(), Some(message));
            assert_eq!(Envelope::new(&[2; 32]).open(&datagram), None);
            for at in 0..datagram.len() {
                let mut damaged = datagram.clone();
                damaged[at] ^= 1;
                assert_eq!(envelope.open(&damaged), None, "byte {at}");
                assert_eq!(envelope.open(&datagram[..at]), None, "cut to {at}");
            }
        }
    }

    #[test]
    fn only_the_requester_can_decrypt_a_response() {
        let rng = &mut ChaCha20Rng::seed_from_u64(1);
        let [guest, member, other] = [(); 3].map(|()| EphemeralKey::generate(rng));
        let sealed = member.seal(&guest.public(), b"keys").expect("a key");
        assert_eq!(
            guest.open(&member.public(), &sealed).as_deref(),
            Some(&b"keys"[..])
        );
        assert_eq!(other.open(&member.public(), &sealed), None);
        assert_eq!(member.seal(&[0; 32], b"keys"), None, "a low-order key");
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..700)) {
            let _ = Message::parse(&bytes);
            prop_assert_eq!(Envelope::new(&[1; 32]).open(&bytes), None);
        }
    }
}
