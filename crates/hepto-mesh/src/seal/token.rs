//! Stateless address validation tokens. A token proves that the sender receives at its source
//! address.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use blake2::Blake2sMac256;
use blake2::digest::{KeyInit, Mac};
use subtle::{Choice, ConstantTimeEq};

use crate::wire::mapped;

/// An address validation token. All zeros means none.
pub type Token = [u8; 16];
/// No token yet.
pub const NONE: Token = [0; 16];
/// Minimum lifetime of a token. The maximum is twice that.
pub const LIFETIME: Duration = Duration::from_secs(60);

/// Issues and checks tokens without storing them. A token is the first 16 bytes of the keyed
/// BLAKE2s of epoch, address, port and boot ID. The epoch advances every [`LIFETIME`], and tokens
/// of the current and previous epoch are valid.
pub struct Tokens {
    secret: [u8; 32],
    start: Instant,
}

impl Tokens {
    /// Creates an issuer. `secret` must be fresh randomness.
    pub fn new(secret: [u8; 32], start: Instant) -> Self {
        Self { secret, start }
    }

    /// Issues the token for a sender at `address` with this boot ID.
    pub fn issue(&self, address: SocketAddr, boot: [u8; 8], now: Instant) -> Token {
        self.compute(self.epoch(now), address, boot)
    }

    /// Whether `token` was issued to this sender and has not expired.
    pub fn is_valid(
        &self,
        token: &Token,
        address: SocketAddr,
        boot: [u8; 8],
        now: Instant,
    ) -> bool {
        let epoch = self.epoch(now);
        let epochs = [Some(epoch), epoch.checked_sub(1)];
        // Always compute and compare both in full, to avoid a timing side channel.
        let mut found = Choice::from(0);
        for epoch in epochs.into_iter().flatten() {
            found |= self.compute(epoch, address, boot).ct_eq(token);
        }
        found.into()
    }

    fn epoch(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.start).as_secs() / LIFETIME.as_secs()
    }

    fn compute(&self, epoch: u64, address: SocketAddr, boot: [u8; 8]) -> Token {
        let mut mac =
            Blake2sMac256::new_from_slice(&self.secret).expect("BLAKE2s takes a key of 32 bytes");
        mac.update(&epoch.to_be_bytes());
        mac.update(&mapped(address.ip()).octets());
        mac.update(&address.port().to_be_bytes());
        mac.update(&boot);
        let tag: [u8; 32] = mac.finalize().into_bytes().into();
        *tag.first_chunk().expect("32 bytes hold 16")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_bound_to_address_and_boot_id_and_expires() {
        let start = crate::core::testing::now();
        let tokens = Tokens::new([3; 32], start);
        let address = "192.0.2.1:5".parse().expect("valid address");
        let issued = start + Duration::from_secs(59);
        let token = tokens.issue(address, [1; 8], issued);
        let is_valid = |address, boot, after| {
            tokens.is_valid(&token, address, boot, issued + Duration::from_secs(after))
        };
        assert!(is_valid(address, [1; 8], 0) && is_valid(address, [1; 8], 60));
        assert!(!is_valid(address, [1; 8], 121));
        assert!(!is_valid(address, [2; 8], 0));
        assert!(!is_valid(
            "192.0.2.1:6".parse().expect("valid address"),
            [1; 8],
            0
        ));
        assert!(!is_valid(
            "192.0.2.2:5".parse().expect("valid address"),
            [1; 8],
            0
        ));
        assert!(
            is_valid(
                "[::ffff:192.0.2.1]:5".parse().expect("valid address"),
                [1; 8],
                0
            ),
            "one address in two forms"
        );
        assert!(!tokens.is_valid(&NONE, address, [1; 8], issued));
        assert!(!Tokens::new([4; 32], start).is_valid(&token, address, [1; 8], issued));
    }
}
