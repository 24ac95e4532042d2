//! restic's authenticated encryption: a 16-byte nonce, the AES-256-CTR ciphertext, and a 16-byte Poly1305-AES tag.

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::AeadInPlace;
use rustix::io::retry_on_intr;
use rustix::rand::{GetRandomFlags, getrandom};
use zeroize::Zeroizing;

use crate::key::MasterKey;

const NONCE_BYTES: usize = 16;

/// Returns up to 256 random bytes, which is as many as getrandom(2) always returns in full.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    const { assert!(N <= 256) };
    let mut bytes = [0; N];
    retry_on_intr(|| getrandom(&mut bytes[..], GetRandomFlags::empty()))
        .expect("getrandom exists since Linux 3.17");
    bytes
}

pub(crate) struct Cipher(Aes256CtrPoly1305Aes);

impl Cipher {
    /// Takes the AES key, then Poly1305-AES's `k` and `r`.
    pub(crate) fn from_bytes(key: &[u8; 64]) -> Self {
        Self(Aes256CtrPoly1305Aes::new(key.as_slice().into()))
    }

    pub(crate) fn new(key: &MasterKey) -> Self {
        let mut bytes = Zeroizing::new([0; 64]);
        bytes[..32].copy_from_slice(&key.encrypt);
        bytes[32..48].copy_from_slice(&key.mac.k);
        bytes[48..].copy_from_slice(&key.mac.r);
        Self::from_bytes(&bytes)
    }

    /// Appends the encrypted form of `plaintext` to `output`.
    pub(crate) fn encrypt_into(&self, plaintext: &[u8], output: &mut Vec<u8>) {
        self.encrypt_with(random(), plaintext, output);
    }

    /// Converts data from the key `old` to this one. It keeps the nonce, so the result is always the same.
    pub(crate) fn reencrypt(&self, old: &Cipher, data: &[u8]) -> Option<Vec<u8>> {
        let mut output = Vec::with_capacity(data.len());
        self.encrypt_with(*data.first_chunk()?, &old.decrypt(data)?, &mut output);
        Some(output)
    }

    fn encrypt_with(&self, nonce: [u8; NONCE_BYTES], plaintext: &[u8], output: &mut Vec<u8>) {
        output.extend_from_slice(&nonce);
        let start = output.len();
        output.extend_from_slice(plaintext);
        let tag = self
            .0
            .encrypt_in_place_detached(&nonce.into(), &[], &mut output[start..])
            .expect("a buffer in memory is shorter than the key stream");
        output.extend_from_slice(&tag);
    }

    pub(crate) fn encrypt(&self, plaintext: &[u8]) -> Vec<u8> {
        let mut output = Vec::with_capacity(plaintext.len() + 2 * NONCE_BYTES);
        self.encrypt_into(plaintext, &mut output);
        output
    }

    /// Returns `None` if the data is truncated, modified, or encrypted with another key.
    pub(crate) fn decrypt(&self, data: &[u8]) -> Option<Vec<u8>> {
        let mut plaintext = Vec::new();
        self.decrypt_into(data, &mut plaintext).map(|()| plaintext)
    }

    /// Like `decrypt`, but replaces the content of `output`.
    pub(crate) fn decrypt_into(&self, data: &[u8], output: &mut Vec<u8>) -> Option<()> {
        let (nonce, rest) = data.split_at_checked(NONCE_BYTES)?;
        rest.clone_into(output);
        self.0.decrypt_in_place(nonce.into(), &[], output).ok()
    }
}
