//! The encrypted envelope of rendezvous messages.
//!
//! Layout: `E8 01 <key id> 00`, a 24-byte nonce, then XChaCha20-Poly1305 of the body with those
//! four bytes as associated data. A datagram has at most 1,200 bytes, so that no path needs to
//! fragment it. Only a PROBE may be longer, because it measures the path MTU. WireGuard's first
//! word is 1 to 4, little-endian, so the two protocols can share a port.

pub mod message;
pub mod probe;
pub mod relay;
pub mod replay;
pub mod token;

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};

use crate::key_derivation::DerivedKeys;

/// Maximum datagram size in bytes.
pub const DATAGRAM_MAX: usize = 1200;
/// Bytes that the envelope adds to a body: header, nonce and authentication tag.
pub const OVERHEAD: usize = 4 + 24 + 16;
/// Maximum body size in bytes.
pub const BODY_MAX: usize = DATAGRAM_MAX - OVERHEAD;
/// Maximum size of a PROBE datagram. With UDP and IPv4 headers it fills an Ethernet frame.
pub const PROBE_MAX: usize = 1500 - 28;
/// Minimum size of a valid datagram in bytes.
pub const DATAGRAM_MIN: usize = OVERHEAD + message::HEADER_LENGTH;

/// The random nonce of one datagram.
pub type Nonce = [u8; 24];

/// First two bytes of every datagram: magic and version.
pub const MAGIC: [u8; 2] = [0xe8, 0x01];

/// Classification of a datagram by its cleartext header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Our protocol and key ID. The datagram is not authenticated yet.
    Ours,
    /// Our protocol under another key id.
    Foreign,
    /// Another protocol.
    Unrelated,
}

/// Classifies a datagram without decrypting it. Cheap enough to run on every packet.
pub fn classify(datagram: &[u8], key_id: u8) -> Class {
    match datagram {
        [0xe8, 0x01, id, 0, ..] if (DATAGRAM_MIN..=PROBE_MAX).contains(&datagram.len()) => {
            if *id == key_id {
                Class::Ours
            } else {
                Class::Foreign
            }
        }
        _ => Class::Unrelated,
    }
}

/// The nonce of a datagram that was opened.
pub(crate) fn nonce(datagram: &[u8]) -> &[u8] {
    &datagram[4..28]
}

/// Seals and opens bodies.
pub struct Seal {
    cipher: XChaCha20Poly1305,
    header: [u8; 4],
}

impl Seal {
    /// Creates the cipher from the keys of one cluster.
    pub fn new(keys: &DerivedKeys) -> Self {
        let cipher = XChaCha20Poly1305::new((&keys.rendezvous).into());
        Self {
            cipher,
            header: [MAGIC[0], MAGIC[1], keys.key_id, 0],
        }
    }

    /// Encrypts `body` (at most [`BODY_MAX`] bytes, more in a PROBE) into a datagram. A random
    /// 24-byte nonce does not repeat in practice.
    pub fn seal(&self, body: &[u8], nonce: Nonce) -> Vec<u8> {
        debug_assert!(body.len() + OVERHEAD <= PROBE_MAX);
        let payload = Payload {
            msg: body,
            aad: &self.header,
        };
        let sealed = self
            .cipher
            .encrypt(&XNonce::from(nonce), payload)
            .expect("a datagram is within the cipher's limit");
        [self.header.as_slice(), &nonce, &sealed].concat()
    }

    /// Decrypts a datagram. Returns `None` unless it was sealed with this key.
    pub fn open(&self, datagram: &[u8]) -> Option<Vec<u8>> {
        if classify(datagram, self.header[2]) != Class::Ours {
            return None;
        }
        let (header, rest) = datagram.split_first_chunk::<4>()?;
        let (nonce, sealed) = rest.split_first_chunk::<24>()?;
        self.cipher
            .decrypt(
                &XNonce::from(*nonce),
                Payload {
                    msg: sealed,
                    aad: header,
                },
            )
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_derivation::OverlayKey;

    fn keys(text: &str) -> DerivedKeys {
        let key: OverlayKey = text.parse().expect("valid key");
        key.derive(&"acides".parse().expect("valid name"))
    }

    fn seal() -> Seal {
        Seal::new(&keys("abcdefghijklmnopqrstuvwxyz012345"))
    }

    #[test]
    fn the_envelope_is_golden() {
        let datagram = seal().seal(&[7; message::HEADER_LENGTH], [9; 24]);
        let hex = hex::encode(datagram);
        insta::assert_snapshot!(hex, @"e801fe000909090909090909090909090909090909090909090909097d81fa3f730856122ca0b96887af8c584393ede24f5b96b82261f0ec8bd16b15ab17ada2c2537cdbc4f70be5dbb683b83f");
    }

    #[test]
    fn round_trips_and_rejects_any_bit_flip() {
        let body = [5; 100];
        let datagram = seal().seal(&body, [1; 24]);
        assert_eq!(datagram.len(), body.len() + OVERHEAD);
        assert_eq!(seal().open(&datagram).as_deref(), Some(body.as_slice()));
        for bit in 0..datagram.len() * 8 {
            let mut corrupted = datagram.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(seal().open(&corrupted), None, "bit {bit}");
        }
        for length in 0..datagram.len() {
            assert_eq!(seal().open(&datagram[..length]), None, "cut to {length}");
        }
    }

    #[test]
    fn foreign_key_does_not_open_even_with_the_same_id() {
        let other = keys("ABCDEFGHIJKLMNOPQRSTUVWXYZ012345");
        let mut datagram = Seal::new(&other).seal(&[5; 100], [1; 24]);
        let own = keys("abcdefghijklmnopqrstuvwxyz012345").key_id;
        assert_ne!(own, other.key_id);
        assert_eq!(classify(&datagram, own), Class::Foreign);
        datagram[2] = own;
        assert_eq!(classify(&datagram, own), Class::Ours);
        assert_eq!(seal().open(&datagram), None);
    }

    #[test]
    fn wireguard_packets_are_unrelated() {
        for kind in 1..=4 {
            let mut datagram = [0; 148];
            datagram[0] = kind;
            assert_eq!(classify(&datagram, 0), Class::Unrelated);
        }
        assert_eq!(classify(&[0xe8, 1, 0, 0], 0), Class::Unrelated);
    }
}
